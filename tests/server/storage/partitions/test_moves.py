"""Moving logs to another log directory: clients do not notice, and a crash at any step loses nothing."""

import errno
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import ProblemKind
from ottla.errors import (
    InvalidReplicaAssignment,
    InvalidTopicException,
    KafkaStorageError,
    LogDirNotFound,
    OutOfOrderSequenceNumber,
)
from ottla.model import TopicId, TopicPartition, format_uuid
from ottla.server.storage.fs.file_names import MOVED_MARKER, PARTITION_METADATA
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.partitions.future_log import FutureLog
from ottla.server.storage.partitions.moves import RATE, RESTART_SECONDS
from ottla.server.storage.partitions.registry import PartitionRegistry
from ottla.server.storage.tools.repair import repair_partition
from ottla.server.storage_interface import ReadLimit, Ticket
from tests.server.storage.disks import FaultyDisk, SimulatedPartition
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, make_batch, start_manager, take_bytes, trim

SEGMENT_BYTES = 1000
DELAY_MS = 60_000
OTHER_TOPIC_ID = TopicId(b"another topic id")


def log_config(**settings: Any) -> LogConfig:
    return LogConfig(**{"internal_segment_bytes": SEGMENT_BYTES, "file_delete_delay_ms": DELAY_MS, **settings})


class TwoDirectories(LogHarness):
    """A manager with two log directories and one log, which begins in the first."""

    def __init__(
        self, root: Path, *, rate: int | None = None, log: dict[str, Any] | None = None, **settings: Any
    ) -> None:
        self.here, self.there = root / "here", root / "there"
        super().__init__(root, properties={"log.dirs": f"{self.here},{self.there}"}, **settings)
        if rate is not None:
            self.set_rate(rate)
        self.manager.directory_admin.move_to_directory(TP, str(self.here))
        self.manager.create(TP, TOPIC_ID, log_config(**(log or {})))

    def set_rate(self, bytes_per_second: int) -> None:
        self.manager.configure_maintenance(self.settings.with_changes({RATE: str(bytes_per_second)}))

    def cordon(self, paths: str) -> None:
        self.manager.configure_maintenance(self.settings.with_changes({"cordoned.log.dirs": paths}))

    def append(self, count: int = 1, **batch: Any) -> list[Ticket]:
        return [
            self.manager.begin_append(TP, make_batch(value=b"%0100d" % number, **batch), leader_epoch=3)
            for number in range(count)
        ]

    def move(self, to: Path | None = None) -> None:
        self.manager.directory_admin.move_to_directory(TP, str(to or self.there))

    def recreate_topic(self) -> None:
        """Delete the log, and create one with `OTHER_TOPIC_ID` in the first directory."""
        self.manager.delete(TP)
        self.move(self.here)
        self.manager.create(TP, OTHER_TOPIC_ID, log_config())

    def run(self, seconds: float = 1) -> None:
        for _ in range(int(seconds * 10)):
            self.advance(0.1)

    def read(self) -> bytes:
        offsets = self.manager.offsets(TP)
        data, offset = b"", offsets.log_start_offset
        while offset < offsets.log_end_offset:
            piece = take_bytes(self.manager.read(TP, offset, ReadLimit(1, offsets.log_end_offset, True)))
            data += piece
            offset = int.from_bytes(piece[:8], "big") + int.from_bytes(piece[23:27], "big") + 1
        return data

    def names(self) -> tuple[list[str], list[str]]:
        """Return the ends of the directories' names, here and there."""
        return partition_names(self.here), partition_names(self.there)

    def futures(self) -> list[tuple[str, int]]:
        return [
            (Path(facts.path).name, future.offset_lag)
            for facts in self.manager.directory_admin.describe_directories()
            for future in facts.futures
        ]


def partition_names(directory: Path) -> list[str]:
    names = [name for name in os.listdir(directory) if name.startswith("t-")]
    return sorted(name.rpartition("-")[2] if "." in name else name for name in names)


def test_a_log_moves_while_it_is_used(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(30)
    before = both.read()
    both.move()
    both.append(5)
    both.run()
    both.append(20)
    assert both.read()[: len(before)] == before
    assert both.manager.offsets(TP).log_end_offset == 55
    assert both.names() == (["delete"], ["t-0"])
    assert both.manager.directory_of(TP).path == str(both.there)
    both.run(DELAY_MS / 1000 + 1)
    assert both.names() == ([], ["t-0"])


def test_a_cordoned_directory_takes_no_new_logs(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(1)
    second, third = TopicPartition("t", 1), TopicPartition("t", 2)
    both.cordon(str(both.there))  # where fewer are
    both.manager.create(second, TOPIC_ID, log_config())
    assert both.names() == (["t-0", "t-1"], [])
    for partition in (TP, TopicPartition("later", 0)):
        with pytest.raises(InvalidReplicaAssignment):
            both.manager.directory_admin.move_to_directory(partition, str(both.there))
    assert [facts.is_cordoned for facts in both.manager.directory_admin.describe_directories()] == [False, True]
    both.cordon("")
    both.manager.create(third, TOPIC_ID, log_config())
    assert both.names() == (["t-0", "t-1"], ["t-2"])


def test_a_moved_log_is_intact_after_a_restart(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(30)
    both.move()
    both.run()
    both.append(3)
    expected = both.read()
    both.manager.close()
    again = start_manager(tmp_path, properties={"log.dirs": f"{both.here},{both.there}"})
    both.manager = again
    assert both.read() == expected
    assert again.latest_leader_epoch(TP) == 3


def test_producer_state_survives_a_move(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    for sequence in range(12):
        both.append(producer_id=7, producer_epoch=0, base_sequence=sequence)
    both.move()
    both.run()
    (repeated,) = both.append(producer_id=7, producer_epoch=0, base_sequence=11)
    assert repeated.is_duplicate
    with pytest.raises(OutOfOrderSequenceNumber):
        both.append(producer_id=7, producer_epoch=0, base_sequence=2)
    both.append(producer_id=7, producer_epoch=0, base_sequence=12)


@pytest.mark.parametrize("is_under_way", [False, True])
def test_pending_appends_become_durable_in_the_new_directory(tmp_path: Path, is_under_way: bool) -> None:
    both = TwoDirectories(tmp_path, fsync=True)
    (waiting,) = both.append()
    if is_under_way:
        both.offload.run_loop()
    both.move()
    assert both.manager.log(TP).directory.startswith(str(both.there))
    (later,) = both.append()
    assert [ticket.is_durable for ticket in (waiting, later)] == [False, False]
    both.run()
    assert [ticket.is_durable for ticket in (waiting, later)] == [True, True]
    assert waiting.error is None
    assert both.names() == (["delete"], ["t-0"])


def test_a_read_result_stays_valid_after_a_move(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, log={"internal_segment_bytes": 100_000})
    both.manager.begin_append(TP, make_batch(value=b"x" * 50_000), leader_epoch=0)
    result = both.manager.read(TP, 0, ReadLimit(100_000, 1, at_least_one_batch=True))
    both.move()
    both.run(DELAY_MS / 1000 + 1)
    assert both.names() == ([], ["t-0"])
    assert b"x" * 50_000 in take_bytes(result)


def test_a_move_reports_its_lag_and_can_be_cancelled(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, rate=200, log={"internal_segment_bytes": 40_000})
    both.append(1000)
    both.move()
    both.run()
    ((where, lag),) = both.futures()
    assert where == "there"
    assert 0 < lag < 1000
    both.move()  # once more is the same
    both.move(both.here)
    assert both.futures() == []
    assert both.names() == (["t-0"], ["delete"])
    both.move()
    both.set_rate(10**9)
    both.run()
    assert both.names() == (["delete"], ["delete", "t-0"])


def test_deleting_a_moving_log_deletes_both_copies(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, rate=200, log={"internal_segment_bytes": 40_000})
    both.append(1000)
    both.move()
    both.run()
    both.manager.delete(TP)
    assert both.names() == (["delete"], ["delete"])
    both.run(DELAY_MS / 1000 + 1)
    assert both.names() == ([], [])


def test_a_topic_recreated_during_a_move_keeps_its_directory(tmp_path: Path) -> None:
    """The log was deleted, and created again, just when a thread was about to put its original aside."""

    class Watched(LocalFileSystem):
        def remove_tree(self, path: str) -> None:
            super().remove_tree(path)
            if path == f"{both.here}/t-0.{TOPIC_ID.hex()}-delete" and not recreated:
                recreated.append(True)
                both.manager.delete(TP)
                both.manager.directory_admin.move_to_directory(TP, str(both.here))
                both.manager.create(TP, TopicId(bytes(15) + b"\x09"), log_config())
                super().remove_tree(path)  # its time may have come

    recreated: list[bool] = []
    both = TwoDirectories(tmp_path, filesystem=Watched())
    both.append(3)
    both.move()
    both.run()
    assert recreated
    both.append(2)
    both.run(DELAY_MS / 1000 + 1)
    assert both.names() == (["t-0"], [])
    assert both.manager.offsets(TP).log_end_offset == 2


def test_an_unknown_directory_or_too_long_a_name_is_refused(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    with pytest.raises(LogDirNotFound):
        both.move(tmp_path / "nowhere")
    both.move(both.here)  # where it is
    both.run()
    assert both.names() == (["t-0"], [])
    long = TopicPartition("t" * 249, 0)
    both.manager.create(long, TOPIC_ID, LogConfig())
    elsewhere = both.here if both.manager.directory_of(long).path == str(both.there) else both.there
    with pytest.raises(InvalidTopicException):
        both.manager.directory_admin.move_to_directory(long, str(elsewhere))


def test_a_new_partition_is_created_in_its_requested_directory(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    later = TopicPartition("later", 3)
    both.manager.directory_admin.move_to_directory(later, str(both.here))  # which has more already
    both.manager.create(later, TOPIC_ID, LogConfig())
    assert both.manager.directory_of(later).path == str(both.here)


def test_retention_and_delete_records_apply_during_a_move(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, rate=50_000)
    both.append(200)
    both.move()
    both.run(0.3)
    assert both.futures()
    trim(both.manager, 103)
    both.advance(301)  # retention removes the segments before
    both.set_rate(10**9)
    both.run()
    assert both.names()[1] == ["t-0"]
    assert both.manager.offsets(TP).log_start_offset == 103
    expected = both.read()
    files = [int(name[:-4]) for name in os.listdir(both.there / "t-0") if name.endswith(".log")]
    assert min(files) == both.manager.log(TP).segments[0].base_offset > 0
    both.manager.close()
    both.manager = start_manager(tmp_path, properties={"log.dirs": f"{both.here},{both.there}"})
    assert both.manager.offsets(TP).log_start_offset == 103
    assert both.read() == expected


@pytest.mark.parametrize("when", ["before", "during"])
def test_a_move_waits_until_its_destination_has_stored_a_trim(tmp_path: Path, when: str) -> None:
    disk = FaultyDisk()
    both = TwoDirectories(tmp_path, filesystem=disk)
    both.append(50)
    disk.faults.fails = lambda _, path: path.startswith(f"{both.there}/log-start-offset-checkpoint")
    if when == "before":
        trim(both.manager, 3)
        both.run()
    both.move()
    if when == "during":
        trim(both.manager, 3)
    both.run()
    assert both.manager.directory_of(TP).path == str(both.here)

    disk.faults.fails = None
    both.advance(61)
    both.run()
    assert both.manager.directory_of(TP).path == str(both.there)
    assert (both.there / "log-start-offset-checkpoint").read_text() == "0\n1\nt 0 3\n"


def test_compaction_pauses_during_a_move(tmp_path: Path) -> None:
    both = TwoDirectories(
        tmp_path,
        rate=200,
        log={"cleanup_policy": frozenset({"compact"}), "min_cleanable_dirty_ratio": 0.01},
    )
    both.append(200)
    both.move()
    both.advance(16)
    assert both.futures()
    assert both.manager.size_bytes(TP) > 30_000
    both.set_rate(10**9)
    both.run(40)
    assert both.names()[1] == ["t-0"]
    assert both.manager.size_bytes(TP) < 2000


def test_a_full_disk_leaves_the_log_where_it_is(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    files = FaultyDisk()
    files.fill("open", path="-future")
    both = TwoDirectories(tmp_path, filesystem=files)
    both.append(30)
    both.move()
    both.run()
    both.append()
    assert both.names() == (["t-0"], ["delete"])
    assert both.manager.offsets(TP).log_end_offset == 31
    assert "cannot move t-0" in caplog.text


def test_a_failed_sync_of_the_copy_stops_appends_and_keeps_the_original(tmp_path: Path) -> None:
    files = FaultyDisk()
    both = TwoDirectories(tmp_path, filesystem=files)
    both.append(3)
    files.fail("sync")
    both.move()
    both.run()
    with pytest.raises(KafkaStorageError):
        both.append()
    assert both.names() == (["t-0"], ["future"])


def test_deleting_a_partition_deletes_a_copy_that_could_not_be_synced(tmp_path: Path) -> None:
    files = FaultyDisk()
    both = TwoDirectories(tmp_path, filesystem=files)
    both.append(3)
    files.fail("sync")
    both.move()
    both.run()
    files.heal()
    with pytest.raises(KafkaStorageError):
        both.move()
    both.manager.delete(TP)
    assert both.names() == (["delete"], ["delete"])


def crash(both: TwoDirectories, topic_id: TopicId = TOPIC_ID, **settings: Any) -> TwoDirectories:
    """Forget the manager as it is and start another one."""
    for directory in both.manager.directories:
        directory.release()
    again = TwoDirectories.__new__(TwoDirectories)
    again.here, again.there = both.here, both.there
    LogHarness.__init__(again, both.here.parent, properties={"log.dirs": f"{both.here},{both.there}"}, **settings)
    again.manager.create(TP, topic_id, log_config())
    return again


def test_a_move_resumes_after_a_kill(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, rate=20_000)
    both.append(200)
    expected = both.read()
    both.move()
    both.run(0.5)
    assert both.names() == (["t-0"], ["future"])
    again = crash(both)
    assert again.manager.directory_of(TP).path == str(both.here)
    again.run()
    assert again.names() == (["delete"], ["t-0"])
    assert again.read() == expected


def test_a_copy_of_other_segments_is_started_again(tmp_path: Path) -> None:
    """Kafka's copies begin their segments elsewhere."""
    both = TwoDirectories(tmp_path)
    both.append(40)
    expected = both.read()
    future = both.there / f"t-0.{'1f' * 16}-future"
    future.mkdir()
    (future / f"{0:020d}.log").write_bytes(expected[:321])
    (future / f"{2:020d}.log").write_bytes(expected[321:500])
    again = crash(both)
    again.run()
    assert again.names() == (["delete"], ["t-0"])
    assert again.read() == expected


def test_a_future_log_that_extends_its_original_is_promoted_at_startup(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(40)
    both.move()
    both.offload.run_work()
    while both.manager.log(TP).directory == f"{both.here}/t-0":
        both.offload.run_work()
    both.append(7)
    expected = both.read()
    assert both.names() == (["t-0"], ["future"])
    again = crash(both)
    assert again.manager.directory_of(TP).path == str(both.there)
    assert again.names() == (["delete"], ["t-0"])
    assert again.read() == expected


def test_a_longer_future_log_with_a_hole_is_not_promoted(tmp_path: Path) -> None:
    """What a power cut leaves of files that were not synced need not be their beginning."""
    both = TwoDirectories(tmp_path)
    both.append(40)
    both.move()
    while both.manager.log(TP).directory == f"{both.here}/t-0":
        both.offload.run_work()
    expected = both.read()
    both.append(20)
    at_the_switch = max(int(name[:-4]) for name in os.listdir(both.here / "t-0") if name.endswith(".log"))
    (torn,) = both.there.glob(f"*/{at_the_switch:020d}.log")
    torn.write_bytes(torn.read_bytes()[:-1])
    again = crash(both)
    assert again.manager.directory_of(TP).path == str(both.here)
    assert again.read() == expected


def test_a_move_can_be_reversed_just_before_it_ends(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(3)
    expected = both.read()
    both.move()
    while both.names() == (["t-0"], ["future"]):
        work, done = both.offload.work.popleft()
        work()
        if both.names() == (["t-0"], ["future"]):
            done(None)
    assert both.names() == (["delete"], ["future"])
    both.move(both.here)
    done(None)
    both.run()
    assert both.names() == (["delete", "t-0"], ["delete"])
    assert both.read() == expected


def test_a_complete_future_log_without_an_original_is_promoted(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(40)
    expected = both.read()
    both.move()
    while both.names() != (["delete"], ["future"]):
        work, done = both.offload.work.popleft()
        work()
        if both.names() != (["delete"], ["future"]):
            done(None)
    again = crash(both)
    assert again.names() == (["delete"], ["t-0"])
    assert again.read() == expected
    assert not (both.there / "t-0" / MOVED_MARKER).exists()


def test_a_copy_whose_original_is_on_another_disk_is_left_alone(tmp_path: Path) -> None:
    """It may be a beginning only, and a broker that took it for the log would reuse its offsets."""
    both = TwoDirectories(tmp_path)
    both.append(40)
    (both.here / "t-0").rename(both.there / f"t-0.{'1f' * 16}-future")
    again = crash(both)
    assert again.manager.offsets(TP).log_end_offset == 0
    assert "future" in again.names()[1]


def test_a_move_resumes_with_the_longer_of_two_future_logs(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(40)
    expected = both.read()
    for unique, size_bytes in (("1f", 600), ("2e", 900)):
        future = both.there / f"t-0.{unique * 16}-future"
        future.mkdir()
        (future / f"{0:020d}.log").write_bytes(expected[:size_bytes])
    again = crash(both)
    again.run()
    assert again.names() == (["delete"], ["t-0"])
    assert again.read() == expected


def test_a_resumed_copy_is_no_longer_marked_complete(tmp_path):
    """If the original's disk were then unmounted, startup would take a part of the log for all of it."""
    both = TwoDirectories(tmp_path)
    both.append(3)
    future = both.there / f"t-0.{'1f' * 16}-future"
    shutil.copytree(both.here / "t-0", future)
    (future / MOVED_MARKER).touch()
    assert crash(both).futures()
    assert not (future / MOVED_MARKER).exists()


def test_a_resumed_copy_loses_its_marker_durably_before_its_last_segment():
    log = SimulatedPartition()
    log.append(b"acknowledged")
    log.disk.make_directory(future := "/future")
    log.disk.write(marker := f"{future}/{MOVED_MARKER}", b"")
    log.disk.write(segment := f"{future}/{0:020d}.log", b"")
    FutureLog(disk := FaultyDisk(log.disk), future).resume(log.manager.log(TP))
    assert disk.paths("sync_directory", "remove")[:3] == [marker, future, segment]


def test_repair_keeps_the_marker_of_a_moved_log_until_its_name_is_durable():
    log = SimulatedPartition()
    log.append(b"acknowledged")
    log.disk.write(marker := f"{log.directory}/{MOVED_MARKER}", b"")
    repair_partition(disk := FaultyDisk(log.disk.kill()), log.directory)
    assert disk.paths("sync_directory", "remove")[:2] == ["/data", marker]


def test_a_power_cut_that_undoes_the_last_rename_of_a_move_loses_nothing():
    """The simulated disk renames directories durably, so the test undoes the rename itself."""
    log = SimulatedPartition(properties={"log.dirs": "/data,/other"})
    log.append(b"acknowledged")
    log.manager.directory_admin.move_to_directory(TP, "/other")
    (future,) = [name for name in log.disk.list("/other") if name.endswith("-future")]
    while not log.disk.exists(f"/other/{TP}"):
        log.offload.run_work()
    log.disk.sync_directory(f"/other/{TP}")  # as a flush does, before it syncs the parent
    log.cut_power()
    log.disk.rename(f"/other/{TP}", f"/other/{future}")
    log.start()
    assert log.read_committed() == {0: b"acknowledged"}


def test_a_finished_move_removes_its_marker(tmp_path):
    both = TwoDirectories(tmp_path)
    both.move()
    both.run()
    assert both.names() == (["delete"], ["t-0"])
    assert not (both.there / "t-0" / MOVED_MARKER).exists()


@pytest.mark.parametrize("side", ["here", "there"], ids=["original", "copy"])
def test_a_move_is_abandoned_if_a_segment_is_cut_short_meanwhile(tmp_path: Path, side: str) -> None:
    both = TwoDirectories(tmp_path, rate=20_000, log={"internal_segment_bytes": 100_000})
    both.append(700)
    both.move()
    both.run(0.3)
    (path,) = (tmp_path / side).glob(f"t-0*/{0:020}.log")
    os.truncate(path, path.stat().st_size - 1)
    both.run(10)
    assert both.manager.directory_of(TP).path == str(both.here)
    assert [problem.kind for problem in both.manager.health.problems()] == [ProblemKind.MOVE]


def test_a_move_keeps_the_original_if_the_destination_cannot_store_a_trim(tmp_path: Path) -> None:
    """After a crash, the destination would serve the deleted records again."""
    files = FaultyDisk()
    both = TwoDirectories(tmp_path, filesystem=files)
    both.append(30)
    trim(both.manager, 3)
    both.run()
    files.fail(path=f"{both.there}/log-start-offset-checkpoint")
    both.move()
    both.run()
    assert both.manager.directory_of(TP).path == str(both.here)


def test_a_move_is_abandoned_if_a_flush_fails_meanwhile(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(30)
    both.move()
    both.manager.log(TP).fail_flush(OSError(errno.EIO, "bad sector"))
    both.run()
    assert both.names() == (["t-0"], ["delete"])


def test_a_move_stays_cancelled_if_its_destination_stores_a_trim_afterwards(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(3)
    trim(both.manager, 1)
    both.run()
    both.move()  # so little is copied at the switch, which now waits for the trim
    both.move(both.here)
    both.run()
    assert both.names() == (["t-0"], ["delete"])
    assert not both.manager.health.problems()


def test_a_failed_move_starts_over_only_once_the_log_fits_into_its_destination(tmp_path: Path) -> None:
    class SmallDisk(FaultyDisk):
        def volume_bytes(self, path: str) -> tuple[int, int]:
            return (10**9, free_bytes) if path == str(tmp_path / "there") else super().volume_bytes(path)

    free_bytes = 10**9
    both = TwoDirectories(tmp_path, filesystem=(disk := SmallDisk()))
    both.append(30)
    disk.fill("open", path="-future")
    both.move()
    both.run()
    disk.heal()
    free_bytes = both.manager.size_bytes(TP) - 1
    both.advance(RESTART_SECONDS)
    both.run()
    assert both.manager.directory_of(TP).path == str(both.here)

    free_bytes += 1
    both.advance(RESTART_SECONDS)
    both.run()
    assert both.manager.directory_of(TP).path == str(both.there)


def test_a_log_whose_flush_has_failed_is_not_moved(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, fsync=True)
    both.append(3)
    both.run()
    both.manager.log(TP).fail_flush(OSError(errno.EIO, "bad sector"))
    with pytest.raises(KafkaStorageError, match="bad sector"):
        both.move()
    assert both.names() == (["t-0"], [])


def test_a_partition_that_is_a_mount_point_is_not_moved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its directory could not be renamed at the end, when the move can no longer be abandoned."""
    both = TwoDirectories(tmp_path)
    both.append(3)
    monkeypatch.setattr(os.path, "ismount", lambda path: Path(path) == both.here / "t-0")
    with pytest.raises(KafkaStorageError, match="mount point"):
        both.move()
    assert both.names() == (["t-0"], [])


def interrupted_move_to_a_full_disk(root: Path) -> tuple[TwoDirectories, FaultyDisk]:
    """Return a restarted manager that cannot resume its move, and the disk."""
    both = TwoDirectories(root, rate=20_000)
    both.append(200)
    both.move()
    both.run(0.5)
    disk = FaultyDisk()
    disk.fill(path=f"-future/{PARTITION_METADATA}")
    return crash(both, filesystem=disk), disk


def test_a_move_that_cannot_resume_at_startup_resumes_later(tmp_path: Path) -> None:
    both, disk = interrupted_move_to_a_full_disk(tmp_path)
    both.append(3)
    expected = both.read()
    assert [problem.kind for problem in both.manager.health.problems()] == [ProblemKind.MOVE]
    disk.heal()
    both.advance(RESTART_SECONDS)
    both.run()
    assert both.names() == (["delete"], ["t-0"])
    assert both.read() == expected


@pytest.mark.parametrize("count", [1, 200], ids=["shorter", "longer"])
def test_a_new_topic_gets_no_record_from_the_future_log_of_a_deleted_one(tmp_path: Path, count: int) -> None:
    """The records of both topics have the same size, and therefore their segments do too."""
    both, _ = interrupted_move_to_a_full_disk(tmp_path)
    both.recreate_topic()
    for _ in range(count):
        both.manager.begin_append(TP, make_batch(value=b"n" * 100), leader_epoch=3)
    expected = both.read()
    again = crash(both, OTHER_TOPIC_ID)
    again.run(DELAY_MS / 1000 + 1)
    assert again.read() == expected
    assert again.names() == (["t-0"], ["stray"])


def test_the_future_log_of_a_deleted_topic_does_not_displace_that_of_a_new_one(tmp_path: Path) -> None:
    both, disk = interrupted_move_to_a_full_disk(tmp_path)
    both.recreate_topic()
    disk.heal()
    both.append()
    both.move()  # so short a log switches at once
    both.append()  # only the future log has this record
    expected = both.read()
    assert crash(both, OTHER_TOPIC_ID).read() == expected


def begin_again(both: TwoDirectories, disk: FaultyDisk, topic_id: TopicId) -> PartitionRegistry:
    """Begin a startup after a crash, with metadata that has one topic."""
    for directory in both.manager.directories:
        directory.release()
    registry = PartitionRegistry(both.settings, disk)
    registry.open()
    registry.find()
    registry.begin(topic_id.__eq__)
    return registry


def test_a_reattached_log_of_a_deleted_topic_does_not_displace_the_future_log_of_a_new_one(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path)
    both.append(3)
    both.move()  # so short a log switches at once
    both.append(2)
    (both.here / "t-0" / PARTITION_METADATA).write_text(f"version: 0\ntopic_id: {format_uuid(OTHER_TOPIC_ID)}")
    registry = begin_again(both, FaultyDisk(), TOPIC_ID)
    assert (registry.by_partition[TP].topic_id, both.names()) == (TOPIC_ID, (["delete"], ["t-0"]))


def test_unreadable_copies_of_an_intact_log_do_not_stop_the_startup(tmp_path: Path) -> None:
    both = TwoDirectories(tmp_path, rate=20_000)
    both.append(200)
    for _ in range(2):
        both.move()
        both.run(0.3)
        both.move(both.here)
    disk = FaultyDisk()
    registry = begin_again(both, disk, TOPIC_ID)
    disk.fail("pread", path="-delete/")
    assert len(list(registry.resolve_deleted(lambda *_: TP.topic))) == 2
