"""The listings of `ottla/` and `ottla/client/` show the interface and the architecture. See docs/design/source.md."""

import ast
import re
from importlib import import_module

import pytest

from tests.support.pages import ROOT
from tools.reference.python import PUBLIC_MODULES

SOURCE = ROOT / "src"
KEPT_PATH = '"""Released import path of `'
LOOSE_AND_INTERNAL = {"ottla.clock", "ottla.engine", "ottla.launcher", "ottla.lazy_exports", "ottla.server"}


def name_of(path):
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


@pytest.fixture(scope="module")
def modules():
    return {name_of(path): path.read_text(encoding="utf-8") for path in SOURCE.rglob("*.py")}


@pytest.fixture(scope="module")
def kept_paths(modules):
    return {name: text for name, text in modules.items() if text.startswith(KEPT_PATH)}


def test_internal_modules_are_in_folders(kept_paths):
    loose = {name_of(path) for folder in ("ottla", "ottla/client") for path in (SOURCE / folder).glob("[!_]*.py")}
    assert loose - set(PUBLIC_MODULES) - set(kept_paths) == LOOSE_AND_INTERNAL


def test_a_kept_path_only_exports_names_of_other_modules(kept_paths):
    assert kept_paths
    for name, text in kept_paths.items():
        docstring, *imports, _ = ast.parse(text).body
        assert all(isinstance(statement, ast.ImportFrom) for statement in imports), name
        exported = {alias.name for statement in imports for alias in statement.names}
        assert set(import_module(name).__all__) == exported, name  # without `__all__`, mypy refuses the names
        assert set(re.findall("`(.+?)`", docstring.value.value)) <= {statement.module for statement in imports}, name


def test_the_source_imports_nothing_through_a_kept_path(modules, kept_paths):
    found = [
        f"{name} imports {module}"
        for name, text in modules.items()
        for module in re.findall(r"^\s*(?:from|import) (ottla\S*)", text, re.MULTILINE)
        if module in kept_paths
    ]
    assert found == []
