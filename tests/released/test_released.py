"""Programs written against a release keep working, and data stored by a release opens intact."""

import subprocess
from pkgutil import resolve_name

import pytest

from tests.released.snapshot import (
    COMMIT_LOG_VALUES,
    RELEASES,
    SETTINGS,
    contents,
    facts_of,
    flags,
    ottla,
    parameters,
    without_new_fields,
)
from tests.support.web import serve_with_http


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def data(release, tmp_path):
    subprocess.run(["tar", "xzf", release / "data.tar.gz", "-C", tmp_path], check=True)
    return tmp_path


def resolve(name):
    try:
        return resolve_name(name)
    except AttributeError:  # a dataclass field is a class attribute only in the compiled build
        owner, _, field = name.rpartition(".")
        return resolve_name(owner).__dataclass_fields__[field]


def accepts_old_calls(old, new):
    old_order, new_order = ([name for name, kind, _ in each if kind.startswith("POSITIONAL")] for each in (old, new))
    old_names, new_names = ({name for name, _, _ in each} for each in (old, new))
    old_required, new_required = (
        {name for name, kind, has_default in each if not has_default and not kind.startswith("VAR")}
        for each in (old, new)
    )
    return new_order[: len(old_order)] == old_order and old_names <= new_names and new_required <= old_required


def test_incompatible_signatures_are_detected():
    old = parameters(lambda a, b=1, *, c=2: None)
    assert accepts_old_calls(old, parameters(lambda a, b=1, d=3, *, c=2: None))
    for broken in (lambda a, d=3, b=1, *, c=2: None, lambda a, b=1: None, lambda a, b, *, c=2: None):
        assert not accepts_old_calls(old, parameters(broken))


def test_public_names_keep_their_parameters(release):
    breaks = []
    for name, old in facts_of(release)["python"].items():
        try:
            new = parameters(resolve(name))
        except (ImportError, AttributeError, KeyError, ValueError):
            breaks.append(f"{name} is gone")
            continue
        if old is not None and new is not None and not accepts_old_calls(old, new):
            breaks.append(f"{name} changed its parameters")
    assert not breaks, "\n".join(breaks)


def test_commands_keep_their_flags(release):
    lost = {command: set(old) - set(flags(command)) for command, old in facts_of(release)["flags"].items()}
    assert {command: missing for command, missing in lost.items() if missing} == {}


@pytest.mark.parametrize("stop", ["clean", "killed"])
def test_data_directories_open_intact(release, data, stop):
    recorded = facts_of(release)["stored"][stop]
    with serve_with_http(data / stop, settings=SETTINGS) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded


def test_commit_log_files_read_the_same(data):
    assert ottla("commitlog", "read", data / "values.log").splitlines() == list(COMMIT_LOG_VALUES)
