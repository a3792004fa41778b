"""Each test belongs to one of the three runs. Their steps' real commands collect the tests, without running them."""

import os
import re
import shlex
import subprocess
from functools import cache

import pytest

from tests.support.pages import ROOT

pytestmark = pytest.mark.slow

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
    """Return the command of each step by its name."""
    return dict(line.split("\t") for line in lines_of(script, PRINT_STEPS="1"))


def run_by(script):
    """Return the tests of all steps.

    Runs in other environments, such as on another Python, do not count. So no test depends on them alone.
    """
    runs = [recipe for command in steps_of(script).values() for recipe in recipes_of(command) if PYTEST in recipe]
    return set().union(*map(collected_by, runs))


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_each_test_is_run_by_ci_the_release_check_or_the_soak():
    """Only the suites of other projects are left, which `make suites` runs before a release."""
    ci, release, soak = map(run_by, (".ci/run", recipes_of("make release-check")[-1], recipes_of("make soak")[-1]))
    collect_all = f"{PYTEST} -o norecursedirs='.* golden'"
    assert ci

    assert sorted(collected_by(f"{collect_all} -m 'not suites and not soak'") - ci - release) == []
    assert sorted(collected_by(f"{collect_all} -m 'not suites and soak'") - release - soak) == []
    assert sorted(ci & release) == []


def test_the_hosted_jobs_run_all_of_ci_and_each_installs_what_it_needs():
    workflow = (ROOT / ".github/workflows/ci.yml").read_text(encoding="utf-8")
    parts = re.search(r"part: \[(.+)\]", workflow)[1].split(", ")
    jobs = [steps_of(f".ci/run {part}") for part in parts]

    assert {name: command for job in jobs for name, command in job.items()} == steps_of(".ci/run")
    assert set.intersection(*map(set, jobs)) == {"tools", "dependencies", "build"}


def test_the_release_check_installs_the_dependencies_before_two_steps_need_them_at_once():
    commands = [command.strip() for command in steps_of(".ci/release").values()]
    assert "make .venv/.dependencies" in commands[: commands.index("make test-host")]


def test_listing_the_soaks_steps_builds_nothing():
    (recipe,) = recipes_of("make soak STEPS=list --always-make")
    assert recipe.endswith(".ci/soak")


def test_ci_refuses_an_unknown_part():
    assert lines_of(".ci/run core clutser 2>&1; echo $?", PRINT_STEPS="1") == [
        "there is no part clutser; the parts are: core cluster interop",
        "2",
    ]
