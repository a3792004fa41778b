"""Each test runs in CI or in the soak. The real commands of their steps collect the tests, without running them."""

import os
import shlex
import subprocess
import sys
from functools import cache

import pytest

from tests.support.pages import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

PYTEST = ".venv/bin/python -m pytest"


def lines_of(command, **variables):
    outer = ("MAKE", "MFLAGS", "PYTEST_", "OTTLA_")  # the options of the run that this test is part of
    environment = {name: value for name, value in os.environ.items() if not name.startswith(outer)} | variables
    done = subprocess.run(
        ["bash", "-c", command], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout.replace("\\\n", " ").splitlines()


def recipes_of(command):
    """Return the commands that `make` would run, or any other command as it is."""
    return lines_of(f"{command} --dry-run") if "make" in shlex.split(command) else [command]


@cache
def collected_by(command):
    lines = lines_of(command, PYTEST_ADDOPTS="--collect-only -o verbosity_test_cases=-1")
    return {line for line in lines if ".py::" in line}


def steps_of(script):
    """Yield the name, the pathspecs and the collected tests of each step.

    Runs in other environments, such as on another Python, do not count. So no test depends on them alone.
    """
    for line in lines_of(script, PRINT_STEPS="1"):
        name, pathspecs, command = line.split("\t")
        runs = [recipe for recipe in recipes_of(command) if PYTEST in recipe]
        yield name, pathspecs.split(), set().union(*map(collected_by, runs))


def test_each_test_is_run_by_ci_or_by_a_soak_step_whose_input_it_is():
    """Only the suites of other projects are left, which `make suites` runs before a release."""
    ci, soak = list(steps_of(".ci/run")), list(steps_of(recipes_of("make soak")[-1]))
    everything = collected_by(f"{PYTEST} -m 'not suites' -o norecursedirs='.* golden'")
    assert everything
    assert sorted(everything.difference(*(tests for _, _, tests in ci + soak))) == []

    for name, pathspecs, tests in soak:
        inputs = lines_of(shlex.join([sys.executable, ".ci/inputs.py", "--", *pathspecs]))
        assert {test.partition("::")[0] for test in tests} - set(inputs) == set(), f"add these to the tests of {name}"
