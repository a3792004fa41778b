"""The simulation reaches the code behind size thresholds, and notices planted faults."""

import re
import subprocess
import sys

import pytest

from tests.simulation.planted.catalog import PLANTED, SOURCE
from tests.simulation.thresholds import IMPLIED, THRESHOLDS

pytestmark = pytest.mark.slow


def test_every_threshold_exists_and_can_be_lowered_in_the_compiled_build():
    globs = re.findall(r'^    "(\S+\.py)",$', (SOURCE.parent / "setup.py").read_text(), re.MULTILINE)
    compiled = {path for glob in globs for path in (SOURCE / "ottla").glob(glob)}
    assert compiled
    for name in (*THRESHOLDS, *dict(IMPLIED.values())):
        module, _, constant = name.rpartition(".")
        path = SOURCE / "ottla" / f"{module.replace('.', '/')}.py"
        assert re.search(rf"^{constant} = " if path in compiled else rf"\b{constant}\b", path.read_text(), re.M), name


@pytest.mark.soak
@pytest.mark.parametrize("name", PLANTED)
def test_a_seed_of_ci_catches(name):
    command = [sys.executable, "-m", "tests.simulation.planted", name]
    result = subprocess.run(command, cwd=SOURCE.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_planted_fault_still_applies():
    for fault in PLANTED.values():
        compile(fault.source(), fault.path, "exec")
