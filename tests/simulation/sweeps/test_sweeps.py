"""Nothing is lost after a crash at any file operation of the scripts, or of the recoveries that follow."""

import subprocess
import sys

import pytest

from tests.simulation.planted.catalog import SOURCE
from tests.simulation.sweeps.scripts import CI_STEP, SCRIPTS


@pytest.mark.parametrize("step", [CI_STEP, pytest.param(1, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", SCRIPTS)
def test_the_broker_recovers_from_every_crash_in(name, step):
    command = [sys.executable, "-m", "tests.simulation.sweeps", name, f"--step={step}"]
    result = subprocess.run(command, cwd=SOURCE.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
