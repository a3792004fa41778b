"""The simulation reaches the code behind size thresholds."""

import ast
import re

import pytest

from tests.simulation.thresholds import IMPLIED, IMPORTERS, THRESHOLDS
from tests.support.pages import ROOT

pytestmark = pytest.mark.slow


def test_every_threshold_exists_and_can_be_lowered_in_the_compiled_build():
    globs = re.findall(r'^    "(\S+\.py)",$', (ROOT / "setup.py").read_text(), re.MULTILINE)
    compiled = {path for glob in globs for path in (ROOT / "src/ottla").glob(glob)}
    assert compiled
    for name in (*THRESHOLDS, *dict(IMPLIED.values())):
        module, _, constant = name.rpartition(".")
        path = ROOT / "src/ottla" / f"{module.replace('.', '/')}.py"
        assert re.search(rf"^{constant} = " if path in compiled else rf"\b{constant}\b", path.read_text(), re.M), name


def test_every_copy_of_a_threshold_is_lowered_with_it():
    source, found = ROOT / "src/ottla", {}
    for path in sorted((source / "server").rglob("*.py")):
        module = ".".join(path.relative_to(source).with_suffix("").parts)
        for node in ast.parse(path.read_text()).body:
            for alias in node.names if isinstance(node, ast.ImportFrom) else ():
                name = f"{node.module}.{alias.name}".removeprefix("ottla.")
                if name in THRESHOLDS or name in dict(IMPLIED.values()):
                    found[name] = (*found.get(name, ()), module)
    assert found == IMPORTERS
