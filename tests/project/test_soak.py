"""The soak takes its steps in turn within its time, and records those that pass."""

import os
import shutil
import subprocess

import pytest

from tests.support.pages import ROOT

pytestmark = pytest.mark.slow

# Each step takes 20 minutes on a clock that is kept in a file.
SCRIPT = """
source "$(dirname "$0")/steps"
source .ci/rotation
now() { cat "$CLOCK"; }
work() { echo "$1 $SEED" >>"$RAN" && echo $(($(now) + 1200)) >"$CLOCK" && [ "$1" != "${FAILING:-}" ]; }
for each in one one-more two three; do step $each work $each; done
run_steps
"""
ALL = ["one", "one-more", "two", "three"]


class Project:
    def __init__(self, folder):
        self.folder = folder

    def git(self, *arguments):
        command = ["git", "-c", "user.name=t", "-c", "user.email=t@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.folder, text=True).strip()

    def commit(self):
        self.git("add", ".")
        self.git("commit", "-qm", "t")
        return self.git("rev-parse", "--short=8", "HEAD")

    def soak(self, minutes=600, **variables):
        """Return the exit code and the steps that ran."""
        ran = self.folder.with_name("ran")
        ran.write_text("")
        variables |= {"MINUTES": str(minutes), "RAN": str(ran), "CLOCK": str(self.folder.with_name("clock"))}
        environment = {"PATH": os.environ["PATH"]} | variables
        done = subprocess.run(["bash", self.folder / ".ci/soak"], env=environment, check=False)
        seed_by_step = [line.split() for line in ran.read_text().splitlines()]
        self.seeds = {seed for _, seed in seed_by_step}
        return done.returncode, [step for step, _ in seed_by_step]

    def recorded_commits(self):
        lines = (self.folder / ".ci/soak-passed").read_text().splitlines()
        return {step: commit for step, _, commit, *_ in map(str.split, lines)}


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path / "project")
    shutil.copytree(ROOT / ".ci", project.folder / ".ci")
    for name, text in {".ci/soak": SCRIPT, ".ci/soak-passed": "", ".gitignore": ".cache", "../clock": "0"}.items():
        (project.folder / name).write_text(text)
    project.git("init", "-q")
    project.commit()
    return project


def test_no_step_starts_after_the_time_is_up(project, capfd):
    assert project.soak(minutes=21) == (0, ["one", "one-more"])
    assert "Not started: two three" in capfd.readouterr().out
    assert project.soak(minutes=0) == (0, [])


def test_a_run_begins_with_the_step_that_has_not_passed_for_the_longest_time(project):
    assert project.soak(minutes=60) == (0, ["one", "one-more", "two"])
    assert project.soak(minutes=40) == (0, ["three", "one"])
    assert project.soak() == (0, ["one-more", "two", "three", "one"])


def test_a_fresh_clone_goes_on_where_the_last_run_stopped(project, tmp_path):
    project.soak(minutes=40)
    project.commit()
    project.git("clone", "-q", ".", tmp_path / "clone")
    assert Project(tmp_path / "clone").soak(minutes=40) == (0, ["two", "three"])


def test_a_failed_step_stops_no_other_and_comes_first_in_the_next_run(project):
    assert project.soak(FAILING="two") == (1, ALL)
    assert "two" not in project.recorded_commits()
    assert project.soak(minutes=1) == (0, ["two"])


def test_the_record_names_the_tested_commit_and_admits_uncommitted_changes(project):
    commit = project.git("rev-parse", "--short=8", "HEAD")
    project.soak(STEPS="one")
    project.soak(STEPS="two")  # the record itself has changed by now
    (project.folder / "broker.py").touch()
    project.soak(STEPS="three")
    assert project.recorded_commits() == {"one": commit, "two": commit, "three": f"{commit}-dirty"}


def test_named_steps_run_alone(project):
    assert project.soak(STEPS="three one") == (0, ["three", "one"])
    assert project.soak(STEPS="list") == (0, [])
    assert project.soak(STEPS="one tow") == (2, [])


def test_each_run_takes_a_new_seed_and_prints_it(project, capfd):
    project.soak()
    (seed,) = project.seeds
    assert f"SEED={seed}" in capfd.readouterr().out

    project.soak()
    assert project.seeds != {seed}
    project.soak(SEED=seed)
    assert project.seeds == {seed}
