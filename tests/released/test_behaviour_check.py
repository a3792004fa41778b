"""The check of earlier releases' programs, `python -m tests.released`, on small source trees."""

import shutil
import subprocess
from textwrap import dedent

import pytest

from tests.released import history
from tests.released.__main__ import changed_tests, check, is_of_repository, run, select
from tests.released.history import LATEST, MissingHistory, extract
from tests.released.selection import Suite

PUBLIC = {"ottla.model.TopicPartition"}
MIXED = """
    from ottla.model import TopicPartition, gone
    from tests.helpers import internal_helper, public_helper

    def test_public():
        assert public_helper() == TopicPartition("t", 0)
    def test_command(ottla_broker): ...
    def test_internal_name(): gone()
    def test_internal_helper(): internal_helper()
    def test_internal_fixture(engine): TopicPartition
    def test_private_attribute(): TopicPartition._fields
    def test_patch(monkeypatch): monkeypatch.setattr("ottla.model.gone", TopicPartition)
    def test_script(): print(TopicPartition, "from ottla.storage import Log")
    def test_script_imports_a_module(): print(TopicPartition, "import sys, ottla.gone")
    def test_script_looks_up_a_module(): print(TopicPartition, "sys.modules['ottla.gone']")
    def test_repository(): ...
"""
HELPERS = """
    from ottla.model import TopicPartition
    from ottla.gone import Engine

    def public_helper(): return TopicPartition("t", 0)
    def internal_helper(): return Engine()
"""
CONFTEST = """
    import pytest
    from tests.helpers import internal_helper

    @pytest.fixture
    def engine(): return internal_helper()
"""
ORIGINAL = """
    from ottla.model import TopicPartition

    def first(room): return TopicPartition(room, 0)
    def test_old_name(): assert first("guide.md").partition == 0
"""
OUTCOMES = """
    import pytest

    def test_passes(): ...
    @pytest.mark.parametrize("case", [0, 1])
    def test_fails(case): assert case
"""
PRIVATE = """
    import asyncio
    from ottla.clock import Clock, gone
    from ottla.model import TopicPartition

    def test_public(): TopicPartition
    def test_passes(): assert TopicPartition._fields
    def test_import(): gone()
    def test_attribute(): assert Clock._gone
    def test_parameter(): assert TopicPartition._make(gone=1)
    class TestClass:
        def test_method(self): Clock._gone
    def test_task():
        async def use(): Clock._gone
        async def main():
            async with asyncio.TaskGroup() as group: group.create_task(use())
        asyncio.run(main())
"""
FAILS_AT_IMPORT = """
    from ottla.clock import Clock

    GONE = Clock._gone
    def test_one(): GONE
    def test_two(): GONE
"""
HIDDEN_FAILURES = """
    import asyncio
    import pytest
    from ottla.clock import Clock

    def test_cleanup():
        try: assert False
        finally: Clock._gone
    def test_no_error():
        try:
            with pytest.raises(ValueError): Clock
        finally: Clock._gone
    @pytest.mark.parametrize("error", [AssertionError, ValueError])
    def test_tasks(error):
        async def use(): Clock._gone
        async def fail(): raise error
        async def main():
            async with asyncio.TaskGroup() as group: group.create_task(use()), group.create_task(fail())
        asyncio.run(main())
"""
OF_REPOSITORY = """
    import pytest
    from ottla.clock import Clock

    @pytest.mark.parametrize("page", ["guide.md"])
    def test_what_a_page_shows_works(page): assert not Clock
    def test_reference(): Clock
    def test_links(): ...
"""
PAGE = "Text.\n```sh\nottla ping\n```\n"


def tree(root, files):
    for name, text in {
        "src/ottla/__init__.py": "raise SystemExit",
        "pytest.ini": "[pytest]\npythonpath = .",
        **files,
    }.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(dedent(text))
    return Suite(root)


def select_public(release, later):
    internal = release.internal(PUBLIC)
    tests = [test for test in changed_tests(release, later) if not is_of_repository(release, test, internal)]
    return select(release, tests, internal, later)


def selected(release, *later):
    select_public(release, later)
    return [test.node.name for test in Suite(release.root).tests]


@pytest.mark.slow
def test_only_tests_of_public_names_remain_and_their_files_still_import(tmp_path):
    release = tree(tmp_path, {"tests/test_it.py": MIXED, "tests/helpers.py": HELPERS, "tests/conftest.py": CONFTEST})
    assert selected(release) == ["test_public", "test_command"]
    assert run(tmp_path, ["-k", "test_public"], {})


@pytest.mark.slow
def test_private_tests_that_need_a_name_which_is_gone_are_skipped_and_counted(tmp_path, capfd):
    release = tree(tmp_path, {"tests/test_it.py": PRIVATE, "tests/test_other.py": FAILS_AT_IMPORT})
    assert check(release, PUBLIC, [], [], {}, with_private_tests=True)
    assert "skipped 7 of 8 changed tests that use private names" in capfd.readouterr().out


@pytest.mark.slow
def test_a_name_that_is_gone_hides_no_other_failure(tmp_path, capfd):
    release = tree(tmp_path, {"tests/test_it.py": HIDDEN_FAILURES})
    assert not check(release, PUBLIC, [], [], {}, with_private_tests=True)
    assert "4 failed" in capfd.readouterr().out


@pytest.mark.slow
def test_pages_are_followed_with_a_private_harness_and_tests_of_the_repository_are_named(tmp_path, capfd):
    release = tree(tmp_path, {"tests/project/test_docs.py": OF_REPOSITORY, "guide.md": PAGE})
    assert not check(release, PUBLIC, [], [], {}, with_private_tests=True)
    output = capfd.readouterr().out
    assert "1 failed" in output
    assert "left out 2 changed tests" in output
    assert "tests/project/test_docs.py::test_links" in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "is_listed"),
    [
        ("assert not TopicPartition._fields", False),
        ("assert not TopicPartition._fields", True),
        ("TopicPartition._field_defaults.get('topic').upper()", False),
        ("TopicPartition.gone", False),
    ],
    ids=["assertion", "listed assertion", "result that has become None", "public test"],
)
def test_any_other_failure_of_a_changed_test_must_be_listed(tmp_path, statement, is_listed):
    release = tree(
        tmp_path, {"tests/test_it.py": f"from ottla.model import TopicPartition\ndef test_it(): {statement}"}
    )
    listed = {"a wrong result": ["tests/test_it.py::test_it"] * is_listed}
    assert check(release, PUBLIC, [], [], listed, with_private_tests=True) is is_listed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replacements", "is_run"),
    [
        ({"room": "topic", "first": "partition_of", "test_old_name": "test_new_name", "Text": "Prose"}, False),
        ({"def test_old_name": "pytestmark = pytest.mark.slow\n    @pytest.mark.slow\n    def test_old_name"}, False),
        ({"== 0": "== 1"}, True),
        ({"room, 0": "room, 1"}, True),
        ({"ottla ping": "ottla ready"}, True),
    ],
    ids=["renamed", "marked as slow", "assertion", "helper", "page"],
)
def test_a_test_is_left_out_only_if_a_later_tree_has_it_unchanged(tmp_path, replacements, is_run):
    source, page = ORIGINAL, PAGE
    for old, new in replacements.items():
        source, page = source.replace(old, new), page.replace(old, new)
    release = tree(tmp_path / "old", {"tests/test_it.py": ORIGINAL, "docs/guide.md": PAGE})
    later = tree(tmp_path / "new", {"tests/test_moved.py": source, "docs/guide.md": page})
    assert selected(release, later) == ["test_old_name"] * is_run


@pytest.mark.slow
def test_a_test_is_run_if_a_later_release_has_it_only_with_an_internal_helper(tmp_path):
    files = {"tests/test_it.py": "from tests.helpers import public_helper\ndef test_it(): public_helper()"}
    later = tree(tmp_path / "new", files | {"tests/helpers.py": "from ottla.gone import public_helper"})
    assert check(later, PUBLIC, [], [], {}, with_private_tests=False)
    assert selected(tree(tmp_path / "old", files | {"tests/helpers.py": HELPERS}), later) == ["test_it"]


@pytest.mark.slow
def test_only_pages_whose_code_has_changed_are_followed(tmp_path):
    files = {"tests/test_docs.py": "def test_what_a_page_shows_works(ottla_broker, page): ...", "same.md": PAGE}
    moved, changed, removed, ready = (PAGE.replace("ping", word) for word in ("moved", "changed", "removed", "ready"))
    release = tree(tmp_path / "old", files | {"moved.md": moved, "changed.md": changed, "removed.md": removed})
    later = tree(tmp_path / "new", files | {"docs/moved.md": moved, "changed.md": ready})
    assert select_public(release, [later]) == [
        "tests/test_docs.py",
        "--deselect=tests/test_docs.py::test_what_a_page_shows_works[moved.md]",
        "--deselect=tests/test_docs.py::test_what_a_page_shows_works[same.md]",
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listed", "passes"),
    [(["test_fails"], True), (["test_fails[1]"], False), (["test_fails", "test_passes"], False)],
    ids=str,
)
def test_exactly_the_listed_tests_must_fail(tmp_path, listed, passes):
    tree(tmp_path, {"tests/test_it.py": OUTCOMES})
    assert run(tmp_path, ["tests"], {"a wrong result": [f"tests/test_it.py::{name}" for name in listed]}) is passes


@pytest.mark.slow
def test_a_listed_test_can_be_left_out(tmp_path):
    tree(tmp_path, {"tests/test_it.py": OUTCOMES})
    listed = ["tests/test_it.py::test_fails", "tests/test_it.py::test_passes"]
    assert run(tmp_path, ["tests"], {"Not run: it is slow": listed})


@pytest.mark.slow
def test_a_tree_without_history_gets_a_remedy(tmp_path, monkeypatch):
    monkeypatch.setattr(history, "ROOT", tmp_path)
    with pytest.raises(MissingHistory, match="An sdist has no history: clone the repository"):
        extract(LATEST, tmp_path)
    if shutil.which("git"):
        subprocess.run(["git", "init", "-q", tmp_path], check=True)
        with pytest.raises(MissingHistory, match="git fetch --unshallow"):
            extract(LATEST, tmp_path)
