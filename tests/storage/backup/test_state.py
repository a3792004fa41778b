"""The files that keep a broker from starting on a backup, or from deleting what a restore has brought back."""

import pytest

from ottla.config.broker_config import BrokerConfig
from ottla.storage.backup import state
from ottla.storage.backup.state import CopyState
from ottla.storage.logdir.directory import DirectoryError
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem

KEEP_MORE = [
    "log.retention.ms=-1",
    "log.retention.ms=604800001",
    "log.retention.minutes=10081",
    "log.retention.hours=169",
    "log.cleanup.policy=compact",
    "log.cleaner.enable=false",
    "log.cleaner.delete.retention.ms=86400001",
    "log.cleaner.min.compaction.lag.ms=1",
    "offsets.retention.minutes=10081",
]
KEEP_LESS = ["log.retention.ms=1", "log.retention.minutes=10079", "offsets.retention.minutes=10079"]
KEEP_THE_SAME = ["log.retention.ms=604800000", "log.retention.minutes=10080", "log.cleanup.policy=compact,delete"]


def as_dict(*lines):
    return dict(line.split("=") for line in lines)


def config(*lines):
    return BrokerConfig.from_properties(as_dict(*lines))


@pytest.fixture
def disk():
    disk = MemoryFileSystem(ManualClock(START_WALL_MS))
    for path in ("/a", "/b"):
        disk.make_directory(path)
    return disk


@pytest.mark.parametrize("line", KEEP_MORE)
def test_a_restored_broker_needs_each_setting_that_kept_more(line, caplog):
    stored = state.format_retention(config(line))
    assert state.original_settings(stored) == as_dict(line)
    with pytest.raises(DirectoryError, match=f"with -o {line} "):
        state.check_retention(stored, config(), is_restored=True)

    same = config(line)
    caplog.clear()
    state.check_retention(stored, same, is_restored=True)
    assert not caplog.messages


@pytest.mark.parametrize("line", KEEP_LESS + KEEP_THE_SAME)
def test_no_other_setting_is_needed(line):
    stored = state.format_retention(config(line))
    assert state.required_settings(stored) == []
    assert state.original_settings(stored) == (as_dict(line) if line in KEEP_LESS else {})


def test_all_settings_are_stored_but_of_synonyms_only_the_one_that_applies():
    applied = ["log.retention.ms=-1", "offsets.retention.minutes=20000"]
    assert state.format_retention(config("log.retention.hours=1", *applied)).splitlines() == applied


@pytest.mark.parametrize(
    ("lines", "is_restored", "warning"),
    [
        (["log.retention.minutes=12000"], True, ""),
        (["log.retention.minutes=11999"], True, "log.retention.minutes=11999 instead of log.retention.hours=200"),
        (["log.retention.minutes=11999"], False, ""),
        ([], False, "the last run had log.retention.hours=200"),
    ],
)
def test_a_shorter_retention_draws_a_warning_unless_an_operator_has_changed_it(lines, is_restored, warning, caplog):
    state.check_retention("log.retention.hours=200\n", config(*lines), is_restored=is_restored)
    assert len(caplog.messages) == bool(warning)
    assert warning in caplog.text


def test_only_retention_settings_are_taken_from_a_restored_file():
    assert state.original_settings("log.dirs=/elsewhere\nlog.retention.ms=-1\n") == {"log.retention.ms": "-1"}


def test_the_stored_retention_follows_the_settings(disk):
    assert state.read_retention(disk, "/a") == ""
    for lines in (["log.retention.ms=-1"], []):
        state.store_retention(disk, "/a", config(*lines))
        assert state.read_retention(disk, "/a").splitlines() == lines


@pytest.mark.parametrize("is_read_only", [False, True])
@pytest.mark.parametrize(
    ("copy", "command"), [(CopyState.INCOMPLETE_BACKUP, "create"), (CopyState.INCOMPLETE_RESTORE, "restore")]
)
def test_one_incomplete_directory_is_refused(disk, copy, command, is_read_only):
    state.write_state(disk, "/a", CopyState.RESTORED)
    state.write_state(disk, "/b", copy)
    with pytest.raises(DirectoryError, match=f"/b is an {copy}; run `ottla backup {command}` again"):
        state.check_usable(disk, ["/a", "/b"], is_read_only=is_read_only)


@pytest.mark.parametrize("text", [b"backup\n", b"", b"\xff"])
def test_a_backup_may_only_be_read_even_if_its_mark_is_damaged(disk, text):
    disk.write(f"/a/{state.STATE_FILE}", text)
    assert state.check_usable(disk, ["/a"], is_read_only=True) is False
    with pytest.raises(DirectoryError, match="/a is a backup"):
        state.check_usable(disk, ["/a"])


@pytest.mark.parametrize("restored", ["/a", "/b"])
def test_a_restore_of_any_directory_counts_until_it_is_forgotten(disk, restored):
    state.write_state(disk, restored, CopyState.RESTORED)
    state.write_kept_topics(disk, restored, ["orders", "refunds"])
    assert state.check_usable(disk, ["/a", "/b"])
    assert state.read_kept_topics(disk, restored) == ["orders", "refunds"]

    state.forget_restore(disk, ["/a", "/b"])
    assert not state.check_usable(disk, ["/a", "/b"])
    assert state.read_kept_topics(disk, restored) == []
