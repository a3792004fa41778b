"""The files and directories that a log's next flush must sync: each once, and under its current name."""

from pathlib import Path

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.flush.flusher import FlushWork
from ottla.server.storage.fs.rename_lock import RenameLock
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.pending_flush import PendingFlush
from ottla.testing.faults.disk import ScratchDisk
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import make_batch, make_host, open_log


def flush(unsynced: PendingFlush, directory: str) -> list[str]:
    files = FaultyDisk(ScratchDisk())
    work = FlushWork(files, 0, [])
    unsynced.drain_into(work, directory, RenameLock(), LeaderEpochs(files, f"{directory}/leader-epoch-checkpoint"))
    work.run()
    return files.paths("sync_file", "sync_directory")


def test_nothing_is_pending_at_first(tmp_path: Path) -> None:
    unsynced = PendingFlush()
    assert not unsynced
    assert flush(unsynced, str(tmp_path)) == []


def test_new_files_and_their_directories_are_synced_once(tmp_path: Path) -> None:
    unsynced = PendingFlush()
    unsynced.add_created((), ["/data/t-0", "/data"])
    unsynced.add_created(["/data/t-0/partition.metadata"], ["/data/t-0", "/data"])
    assert flush(unsynced, str(tmp_path)) == ["/data/t-0/partition.metadata", "/data/t-0", "/data"]
    assert flush(unsynced, str(tmp_path)) == []


def test_pending_paths_follow_the_log_to_another_directory(tmp_path: Path) -> None:
    unsynced = PendingFlush()
    unsynced.add_created(["/data/t-0/partition.metadata"], ["/data/t-0", "/data", "/data/t-01"])
    unsynced.add_indexes(["/data/t-0/00000000000000000000.index"])
    unsynced.move("/data/t-0", "/other/t-0")
    assert unsynced
    assert flush(unsynced, str(tmp_path)) == [
        "/other/t-0/partition.metadata",
        "/other/t-0/00000000000000000000.index",
        "/other/t-0",
        "/data",
        "/data/t-01",
    ]
    assert not unsynced


def test_a_flush_stores_unwritten_and_unsynced_epochs(tmp_path: Path) -> None:
    for note in (lambda unsynced: setattr(unsynced, "has_epoch", True), PendingFlush.note_written_epoch):
        unsynced = PendingFlush()
        note(unsynced)
        assert unsynced
        flush(unsynced, str(tmp_path))
        assert (tmp_path / "leader-epoch-checkpoint").exists()
        assert not unsynced


def test_a_forgotten_segment_is_no_longer_pending(tmp_path: Path) -> None:
    log = open_log(tmp_path, LogConfig(index_interval_bytes=0), host=make_host()[0])
    log.append(make_batch(2), leader_epoch=0)
    old = log.active
    log.roll()
    assert log.pending_flush.rolled == [old]
    log.pending_flush.forget(old)
    log.pending_flush.forget(old)
    assert log.pending_flush.rolled == []
