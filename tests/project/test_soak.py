"""The soak runs named steps, and resumes with those that have not passed on the commit."""

import os
import shutil
import subprocess

import pytest

from tests.support.pages import ROOT

SCRIPT = """
source "$(dirname "$0")/steps"
note() { echo "$1" >>"$RAN" && [ "$1" != "$FAILING" ]; }
steps() { for step in beside first second; do $1 $step note $step; done; }
source .ci/resumable
run_steps "$KEPT" short beside
"""


@pytest.fixture
def project(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / "project/.ci")
    (tmp_path / "project/.ci/soak").write_text(SCRIPT)
    commit = "git init -q && git add . && git -c user.name=t -c user.email=t@example.com commit -qm t"
    subprocess.run(commit, shell=True, cwd=tmp_path / "project", check=True)
    return tmp_path / "project"


def soak(project, steps="", failing=""):
    """Return the exit code and the steps that ran."""
    ran = project.with_name("ran")
    ran.write_text("")
    variables = {"STEPS": steps, "FAILING": failing, "RAN": str(ran), "KEPT": str(project.with_name("kept"))}
    done = subprocess.run(["bash", project / ".ci/soak"], env=os.environ | variables, check=False)
    return done.returncode, sorted(ran.read_text().split())


@pytest.mark.parametrize("failing", ["first", "beside"])
def test_a_second_run_repeats_only_what_failed(project, failing):
    assert soak(project, failing=failing) == (1, ["beside", "first", "second"])
    assert soak(project) == (0, [failing])
    assert soak(project) == (0, [])


def test_named_steps_run_alone_and_again(project):
    assert soak(project, "second") == soak(project, "second") == (0, ["second"])
    assert soak(project, "list") == (0, [])
    assert soak(project, "first secnod") == (2, [])
    assert soak(project) == (0, ["beside", "first"])


def test_results_do_not_carry_over_to_changed_code(project):
    soak(project)
    (project / "new.py").write_text("")
    assert soak(project) == (0, ["beside", "first", "second"])
