"""The listings of `ottla/` and `ottla/client/` show the interface and the architecture. See docs/design/source.md."""

import ast

from tests.support.pages import ROOT
from tools.reference.python import PUBLIC_MODULES

SOURCE = ROOT / "src"
LOOSE_AND_INTERNAL = {"ottla.launcher"}


def name_of(path):
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


def test_internal_modules_are_in_folders():
    loose = {name_of(path) for folder in ("ottla", "ottla/client") for path in (SOURCE / folder).glob("[!_]*.py")}
    assert loose - set(PUBLIC_MODULES) == LOOSE_AND_INTERNAL


def test_the_folders_that_hold_many_parts_import_none_of_them():
    for folder in ("common", "server", "toolkit"):
        module = ast.parse((SOURCE / "ottla" / folder / "__init__.py").read_text(encoding="utf-8"))
        assert ast.get_docstring(module) and len(module.body) == 1, folder
