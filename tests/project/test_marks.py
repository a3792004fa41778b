"""Tests are selected by what they need and by samples, and one that hides a need fails."""

import os
import re
import subprocess
import sys

import pytest

from tests.safeguards.catalogue import read_catalogue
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
SLOW_TESTS = """
import pytest

@pytest.fixture(scope="module", autouse=True)
def of_every_test(): pass

@pytest.fixture(scope="module")
def broker(): pass

def test_quick(): pass

@pytest.mark.slow
@pytest.mark.parametrize("case", range(CASES))
def test_alone(case): pass

@pytest.mark.slow
@pytest.mark.parametrize("case", range(10))
def test_shared(broker, case): pass
"""
SEEDED_TESTS = """
import pytest

@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_one(seed): print(f"<{seed}>")

@pytest.mark.soak
@pytest.mark.parametrize("seeds", [range(3, 5)])
def test_many(seeds): print(*(f"<{seed}>" for seed in seeds))
"""


@pytest.fixture
def run_tests(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n postgres\n jvm\n go\n external\n slow\n soak")
    for program in ("initdb", "java"):
        (tmp_path / program).write_text("#!/bin/sh\n")
        (tmp_path / program).chmod(0o755)

    def run(*options, **variables):
        plugins = [f"-ptests.support.{name}" for name in ("needs", "parts", "seeds")]
        command = [sys.executable, "-m", "pytest", "-v", *plugins, *options]
        environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
        environment |= variables
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return f"{done.stdout}{done.stderr}exit code {done.returncode}"

    return run


def passed(output):
    return re.findall(r"::test_(\S+) PASSED", output)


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


def test_the_rest_is_exactly_what_the_sample_leaves_out(run_tests, tmp_path):
    (tmp_path / "test_it.py").write_text(SLOW_TESTS.replace("CASES", "200"))
    sample, rest = passed(run_tests("--sample=25")), passed(run_tests("--rest=25"))

    assert sorted(sample + rest) == sorted(passed(run_tests()))
    assert "quick" in sample
    assert 35 < sum(test.startswith("alone") for test in sample) < 65
    assert sum(test.startswith("shared") for test in sample) in (0, 10)


def test_new_tests_move_no_other_into_or_out_of_the_sample(run_tests, tmp_path):
    (tmp_path / "test_it.py").write_text(SLOW_TESTS.replace("CASES", "20, 40"))
    sample, rest = set(passed(run_tests("--sample=50"))), set(passed(run_tests("--rest=50")))
    (tmp_path / "test_it.py").write_text(SLOW_TESTS.replace("CASES", "60"))
    assert set(passed(run_tests("--sample=50"))) & (sample | rest) == sample


def test_a_full_sample_leaves_no_rest_and_that_is_no_error(run_tests):
    output = run_tests("--rest=100")
    assert passed(output) == []
    assert output.endswith("exit code 0")


def test_guards_of_stored_data_and_access_are_in_every_sample(run_tests, tmp_path):
    named = next(one.test for one in read_catalogue() if one.test.startswith("toolkit/mirror/test_promotion"))
    file, function = named.partition("[")[0].split("::")
    functions_by_file = {
        "server/storage/log/test_a.py": ["test_stored"],
        "server/console/test_permissions.py": ["test_permitted"],
        "server/console/test_b.py": ["test_page"],
        file: [function, "test_beside_a_safeguard"],
    }
    for name, functions in functions_by_file.items():
        path = tmp_path / "tests" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("import pytest\n" + "".join(f"@pytest.mark.slow\ndef {each}(): pass\n" for each in functions))

    assert sorted(passed(run_tests("--rest=0", "tests"))) == ["beside_a_safeguard", "page"]


def test_only_the_soaks_tests_get_new_seeds(run_tests, tmp_path):
    (tmp_path / "test_it.py").write_text(SEEDED_TESTS)
    assert re.findall(r"<(\d+)>", run_tests("-s")) == ["1", "2", "3", "4"]
    assert re.findall(r"<(\d+)>", run_tests("-s", SEED="100")) == ["1", "102", "103", "104"]
