"""The client's simulation notices planted faults."""

import subprocess
import sys

import pytest

from tests.simulation.applications.planted import PLANTED_IN_CLIENT
from tests.simulation.planted.catalog import SOURCE


@pytest.mark.soak
@pytest.mark.parametrize("name", PLANTED_IN_CLIENT)
def test_a_seed_of_ci_catches(name):
    command = [sys.executable, "-m", "tests.simulation.planted", name]
    result = subprocess.run(command, cwd=SOURCE.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_planted_fault_still_applies():
    for fault in PLANTED_IN_CLIENT.values():
        compile(fault.source(), fault.path, "exec")
