"""The files that keep a broker from starting on a backup, or from deleting what a restore has brought back."""

import pytest

from ottla.server.storage.backup import state
from ottla.server.storage.backup.state import CopyState
from ottla.server.storage.logdir.directory import DirectoryError
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem


@pytest.fixture
def disk():
    disk = MemoryFileSystem(ManualClock(START_WALL_MS))
    for path in ("/a", "/b"):
        disk.make_directory(path)
    return disk


def test_the_stored_retention_follows_the_settings(disk):
    assert state.read_retention(disk, "/a") == ""
    for lines in (["log.retention.ms=-1"], []):
        state.store_retention(disk, "/a", "".join(lines))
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
    assert state.check_usable(disk, ["/a", "/b"])

    state.forget_restore(disk, ["/a", "/b"])
    assert not state.check_usable(disk, ["/a", "/b"])
