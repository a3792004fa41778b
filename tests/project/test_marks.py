"""Tests are selected by what they need, and one that hides a need fails."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.needs import program_of
from tests.support.pages import ROOT

pytestmark = pytest.mark.slow

TESTS = """
import subprocess, pytest

@pytest.fixture
def postgres(): subprocess.run(["./initdb"], check=True)

@pytest.fixture
def database(postgres): pass

def test_pure(): subprocess.run(["true"], check=True)

def test_through_a_fixture(database): pass

@pytest.mark.jvm
def test_marked(): subprocess.run(["./java"], check=True)

@pytest.mark.go
def test_with_another_mark(): subprocess.run(["./java"], check=True)
"""


@pytest.fixture
def run_tests(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n postgres\n jvm\n go\n external")
    for program in ("initdb", "java"):
        (tmp_path / program).write_text("#!/bin/sh\n")
        (tmp_path / program).chmod(0o755)

    def run(*options):
        command = [sys.executable, "-m", "pytest", "-v", "-ptests.support.needs", "-ptests.support.parts", *options]
        environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    return run


def passed(output):
    return re.findall(r"::test_(\w+) PASSED", output)


def test_a_fixture_marks_the_tests_that_depend_on_it(run_tests):
    assert passed(run_tests("-m", "postgres")) == ["through_a_fixture"]
    assert passed(run_tests("-m", "not external")) == ["pure"]


def test_a_test_that_starts_a_program_without_its_mark_fails(run_tests):
    output = run_tests()
    assert passed(output) == ["pure", "through_a_fixture", "marked"]
    assert "test_with_another_mark starts java, so it needs @pytest.mark.jvm" in output


def test_a_program_is_recognized_in_each_form_of_a_command():
    commands = ["java -version", ["env", "A=b/c", "/usr/bin/java", "node"], [ROOT / "java"]]
    assert list(map(program_of, commands)) == ["java"] * 3


def test_the_parts_contain_each_test_once(run_tests):
    first, second = passed(run_tests("--part=1/2")), passed(run_tests("--part=2/2"))
    assert first and second and sorted(first + second) == ["marked", "pure", "through_a_fixture"]
    assert "expected K/N" in run_tests("--part=0/2")
