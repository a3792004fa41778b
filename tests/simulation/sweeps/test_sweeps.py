"""Nothing is lost after a crash at any file operation of the scripts, or of the recoveries that follow."""

import subprocess
import sys

import pytest

from tests.simulation.sweeps.scripts import CI_STEP, SCRIPTS
from tests.support.pages import ROOT

pytestmark = pytest.mark.slow


def check_sweep(*arguments):
    command = [sys.executable, "-m", "tests.simulation.sweeps", *arguments]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("step", [CI_STEP, pytest.param(1, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", SCRIPTS)
def test_the_broker_recovers_from_every_crash_in(name, step):
    check_sweep(name, f"--step={step}")


@pytest.mark.parametrize("step", [CI_STEP, pytest.param(1, marks=pytest.mark.soak)])
def test_a_backup_at_any_point_restores_what_was_acknowledged(step):
    check_sweep("--backups", f"--step={step}")


def test_a_swap_that_a_kill_left_unsynced_survives_a_power_cut_in_its_recovery():
    check_sweep("compaction", "--step=1", r"--first=a kill .*\(size \S+\.log\.swap\)")


def test_a_move_that_a_kill_left_unsynced_survives_a_power_cut_in_its_recovery():
    check_sweep("move", "--step=1", r"--first=a kill .*\(sync_directory /more\)")
