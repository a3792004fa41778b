"""The simulation reaches the code behind size thresholds."""

import re

import pytest

from tests.simulation.thresholds import IMPLIED, THRESHOLDS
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
