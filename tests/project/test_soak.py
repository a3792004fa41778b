"""The soak runs named steps, and resumes with those that have not passed with their present inputs."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.pages import ROOT

pytestmark = pytest.mark.soak

SCRIPT = """
source "$(dirname "$0")/steps"
note() { echo "$1" >>"$RAN" && eval "${DURING:-}" && [ "$1" != "$FAILING" ]; }
steps() { for step in beside first second; do $1 $step tests/$step note $step ${ARGUMENT:-}; done; }
source .ci/resumable
run_steps "$KEPT" beside
"""
FILES = {
    ".ci/soak": SCRIPT,
    ".gitignore": "ignored",
    "src/broker.py": "",
    "docs/guide.md": "",
    "docs/cluster/backup.md": "",
    "docs/unread.md": "",
    "tests/helpers.py": "PAGE = ROOT / 'docs/cluster' / 'backup.md'",
    "tests/beside/test_it.py": "",
    "tests/first/test_it.py": "PAGE = ROOT / 'docs/guide.md'",
    "tests/second/test_it.py": "from tests import helpers",
}
COMMIT = "git add . && git -c user.name=t -c user.email=t@example.com commit -qm t"
ALL = ["beside", "first", "second"]


def write(project, files):
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)


@pytest.fixture
def project(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / "project/.ci")
    write(tmp_path / "project", FILES)
    subprocess.run(f"git init -q && {COMMIT}", shell=True, cwd=tmp_path / "project", check=True)
    return tmp_path / "project"


def soak(project, steps="", failing="", **variables):
    """Return the exit code and the steps that ran."""
    ran = project.with_name("ran")
    ran.write_text("")
    variables |= {"STEPS": steps, "FAILING": failing, "RAN": str(ran), "KEPT": str(project.with_name("kept"))}
    environment = os.environ | variables | {"PYTHON": sys.executable}
    done = subprocess.run(["bash", project / ".ci/soak"], env=environment, check=False)
    return done.returncode, sorted(ran.read_text().split())


def inputs(project, *options):
    return subprocess.check_output([sys.executable, "-IS", ".ci/inputs.py", *options], cwd=project).decode().split()


@pytest.mark.parametrize("failing", ["first", "beside"])
def test_a_second_run_repeats_only_what_failed(project, failing):
    assert soak(project, failing=failing) == (1, ALL)
    assert soak(project) == (0, [failing])
    assert soak(project) == (0, [])


def test_named_steps_run_alone_and_again(project):
    assert soak(project, "second") == soak(project, "second") == (0, ["second"])
    assert soak(project, "list") == (0, [])
    assert soak(project, "first secnod") == (2, [])
    assert soak(project) == (0, ["beside", "first"])


def test_a_commit_voids_only_the_steps_that_read_its_files(project):
    soak(project)
    subprocess.run(f"echo more | tee docs/guide.md docs/unread.md && {COMMIT}", shell=True, cwd=project, check=True)
    assert soak(project) == (0, ["first"])


@pytest.mark.parametrize("variable", ["ARGUMENT", "OTTLA_ANYTHING", "PYTEST_ADDOPTS", "PART"])
def test_a_result_does_not_count_for_another_command(project, variable):
    soak(project)
    assert soak(project, **{variable: "1"}) == (0, ALL)


def test_an_edit_during_a_step_voids_its_result(project):
    assert soak(project, "first", DURING="echo more >docs/guide.md") == (1, ["first"])
    assert soak(project) == (0, ALL)


def test_an_edit_of_the_source_also_voids_the_later_steps_since_they_test_the_earlier_build(project):
    assert soak(project, "first second", DURING='[ "$1" = second ] || echo more >src/broker.py')[0] == 1
    assert soak(project) == (0, ALL)


def test_a_run_fails_if_an_edit_voids_one_of_its_earlier_results(project):
    assert soak(project, "first second", DURING='[ "$1" = first ] || echo more >docs/guide.md')[0] == 1


@pytest.mark.parametrize(
    ("edit", "voided"),
    [
        ("echo more >docs/unread.md; touch docs/new.md ignored src/broker.py", []),
        ("echo more >docs/cluster/backup.md", ["second"]),
        ("rm docs/guide.md", ["first"]),
        ("echo more >tests/first/test_it.py", ["first"]),
        ("touch tests/second/test_new.py", ["second"]),
        ("echo more >>tests/helpers.py", ["first", "second"]),
        ("echo more >src/broker.py", ["first", "second"]),
        ("chmod +x src/broker.py", ["first", "second"]),
        ("mv src/broker.py src/other.py", ["first", "second"]),
        ("touch unknown.md", ["first", "second"]),
        ("touch docs/unknown.txt", ["first", "second"]),
    ],
)
def test_any_file_is_an_input_except_pages_and_tests_that_a_step_does_not_read(project, edit, voided):
    before = {step: inputs(project, "--digest", f"tests/{step}") for step in ("first", "second")}
    subprocess.run(edit, shell=True, cwd=project, check=True)
    assert [step for step in before if inputs(project, "--digest", f"tests/{step}") != before[step]] == voided


@pytest.mark.parametrize("code", ["DOCS.rglob('*.md')", "DOCS / f'{name}.md'", "page.with_suffix('.md')"])
def test_a_computed_name_makes_every_page_an_input(project, code):
    write(project, {"tests/first/test_it.py": code})
    assert "docs/unread.md" in inputs(project, "tests/first")
