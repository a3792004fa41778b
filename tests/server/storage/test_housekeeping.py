"""What a manager does from time to time: checkpoints, retention, flushes, removals; all on one timer."""

import logging
import os
import sys
from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.model import TopicId, TopicPartition
from ottla.server.storage import maintenance
from ottla.server.storage_interface import LogOffsets, ReadLimit
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, make_batch, start_manager, take_bytes, trim

SEGMENT_BYTES = 200
HOUR_MS = 3_600_000
OTHER_ID = TopicId(bytes(15) + b"\x08")
RECOVERY_POINTS = "recovery-point-offset-checkpoint"
CHECK = {"log.retention.check.interval.ms": "1000"}


def keep(directory: Path, config: LogConfig, **settings: str) -> LogHarness:
    kept = LogHarness(directory, properties={**CHECK, **settings})
    kept.manager.create(TP, TOPIC_ID, config)
    return kept


def fill(kept: LogHarness, count: int, *, timestamp_ms: int | None = None, value: bytes = bytes(100)) -> None:
    for _ in range(count):
        stamp = kept.clock.wall_ms() if timestamp_ms is None else timestamp_ms
        kept.manager.begin_append(TP, make_batch(value=value, timestamp_ms=stamp), leader_epoch=0)


def logs_in(directory: Path) -> list[str]:
    return sorted(path.name for path in (directory / str(TP)).iterdir() if path.name.endswith(".log"))


def small_segments(*, file_delete_delay_ms: int = 60_000, retention_bytes: int = -1) -> LogConfig:
    return LogConfig(
        internal_segment_bytes=SEGMENT_BYTES,
        retention_ms=HOUR_MS,
        file_delete_delay_ms=file_delete_delay_ms,
        retention_bytes=retention_bytes,
    )


def test_one_timer_serves_all_periodic_jobs(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig(flush_ms=5_000))
    kept.manager.delete(TP)
    assert len(kept.timers) == 1
    kept.advance(3_600)
    assert len(kept.timers) == 1


def test_retention_that_cannot_start_is_reported_and_resumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its first pass imports a module, which fails without a free descriptor."""
    kept = keep(tmp_path, small_segments())
    fill(kept, 4)
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "ottla.server.storage.cleanup.retention", None)
        patch.delitem(vars(maintenance), "RetentionManager")  # an earlier test may have completed the lazy import
        exec("lazy from ottla.server.storage.cleanup.retention import RetentionManager", vars(maintenance))
        kept.advance(30)
        assert [problem.kind for problem in kept.manager.health.problems()] == ["retention"]
    kept.advance(HOUR_MS / 1000 + 2)
    fill(kept, 1)
    kept.advance(1)

    assert logs_in(tmp_path) == ["00000000000000000004.log"]
    assert len(kept.timers) == 1


def test_retention_advances_the_log_start_and_deletes_files_after_a_delay(tmp_path: Path) -> None:
    kept = keep(tmp_path, small_segments(file_delete_delay_ms=5_000))
    fill(kept, 4)
    kept.advance(HOUR_MS / 1000 + 2)
    fill(kept, 1)
    kept.advance(1)

    assert kept.manager.offsets(TP) == LogOffsets(4, 5, 5, 5)
    assert logs_in(tmp_path) == ["00000000000000000004.log"]
    assert list((tmp_path / "t-0").glob("*.log.deleted"))
    kept.advance(6)
    assert not list((tmp_path / "t-0").glob("*.deleted"))


def test_a_fully_expired_log_rolls_and_continues_at_its_end_offset(tmp_path: Path) -> None:
    kept = keep(tmp_path, small_segments())
    fill(kept, 3)
    kept.advance(HOUR_MS / 1000 + 1)

    assert kept.manager.offsets(TP) == LogOffsets(3, 3, 3, 3)
    assert logs_in(tmp_path) == ["00000000000000000003.log"]
    kept.advance(1)
    assert logs_in(tmp_path) == ["00000000000000000003.log"], "the second pass finds nothing"
    assert kept.manager.begin_append(TP, make_batch(), leader_epoch=0).base_offset == 3


def test_retention_bytes_deletes_the_oldest_segments(tmp_path: Path) -> None:
    kept = keep(tmp_path, small_segments(retention_bytes=400))
    fill(kept, 10)
    before = kept.manager.size_bytes(TP)
    kept.advance(1)
    assert 400 <= kept.manager.size_bytes(TP) < before
    assert kept.manager.offsets(TP).log_end_offset == 10


def test_segments_below_the_log_start_are_deleted_without_retention(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig(internal_segment_bytes=SEGMENT_BYTES, retention_ms=-1))
    fill(kept, 4)
    trim(kept.manager, 2)
    kept.advance(1)
    assert logs_in(tmp_path)[0] == "00000000000000000002.log"


def test_retention_also_applies_to_unopened_logs(tmp_path: Path) -> None:
    kept = keep(tmp_path, small_segments())
    fill(kept, 4)
    kept.offload.run_all()
    kept.manager.close()

    again = LogHarness(tmp_path, properties={**CHECK, "log.retention.ms": str(HOUR_MS)})
    again.advance(1)
    assert TP not in again.manager.loader.opened, "nothing has expired, so nothing is opened"
    again.advance(HOUR_MS / 1000)

    assert again.manager.offsets(TP).log_start_offset == 4


def test_a_log_without_segments_does_not_stop_retention_of_others(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    kept = keep(tmp_path, small_segments())
    kept.manager.create(TopicPartition("a", 0), TopicId(bytes(15) + b"a"), small_segments())
    for path in (tmp_path / "a-0").glob("*.log"):
        path.unlink()
    fill(kept, 4)
    kept.advance(HOUR_MS / 1000 + 2)

    assert kept.manager.offsets(TP).log_start_offset == 4
    assert not caplog.records


def test_records_with_future_timestamps_still_expire(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    kept = keep(tmp_path, small_segments())
    fill(kept, 3, timestamp_ms=kept.clock.wall_ms() + 10**12)
    for name in logs_in(tmp_path)[:-1]:
        path = tmp_path / "t-0" / name
        seconds = kept.clock.wall_ms() / 1000 - 2 * HOUR_MS / 1000
        os.utime(path, (seconds, seconds))
    with caplog.at_level(logging.WARNING):
        kept.advance(1)
        kept.advance(1)

    assert kept.manager.offsets(TP).log_start_offset == 2
    warned = [record.getMessage() for record in caplog.records if "from the future" in record.getMessage()]
    assert len(warned) == 3, "once per segment"


def test_a_late_deletion_of_segments_spares_a_recreated_topic(tmp_path: Path) -> None:
    """The thread that renames old segments comes late: by then their names are those of a new topic's."""
    config = LogConfig(internal_segment_bytes=SEGMENT_BYTES, retention_bytes=SEGMENT_BYTES)
    kept = keep(tmp_path, config)
    fill(kept, 5)
    kept.clock.advance(1)
    kept.timers.run_due(kept.clock.monotonic())
    while kept.manager.offsets(TP).log_start_offset == 0:
        kept.offload.run_work()
        kept.offload.run_loop()
    kept.manager.delete(TP)
    kept.manager.create(TP, OTHER_ID, config)
    fill(kept, 1)
    kept.offload.run_all()

    assert (tmp_path / "t-0" / "00000000000000000000.log").exists()


def test_a_read_result_stays_valid_after_retention(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig(internal_segment_bytes=50_000, retention_ms=HOUR_MS, file_delete_delay_ms=0))
    fill(kept, 2, value=bytes(40_000))
    found = kept.manager.read(TP, 0, ReadLimit(100_000, 2, at_least_one_batch=True))
    kept.advance(HOUR_MS / 1000 + 1)
    kept.advance(1)
    assert kept.manager.offsets(TP).log_start_offset == 2
    assert len(take_bytes(found)) > 40_000


def test_checkpoints_are_written_when_something_has_changed(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig(flush_messages=1))
    fill(kept, 3)
    kept.offload.run_all()
    kept.advance(60)
    assert (tmp_path / RECOVERY_POINTS).read_text() == "0\n1\nt 0 3\n"
    (tmp_path / RECOVERY_POINTS).unlink()
    kept.advance(60)
    assert not (tmp_path / RECOVERY_POINTS).exists(), "an idle broker leaves the disk alone"
    fill(kept, 1)
    kept.offload.run_all()
    kept.advance(60)
    assert (tmp_path / RECOVERY_POINTS).read_text() == "0\n1\nt 0 4\n"


def test_the_os_policy_flushes_rolled_segments_within_a_minute(tmp_path: Path) -> None:
    """A segment that is flushed as it rolls costs the appends after it; the kernel writes most of it by itself."""
    kept = keep(tmp_path, LogConfig(internal_segment_bytes=SEGMENT_BYTES))
    fill(kept, 4)
    kept.offload.run_all()
    log = kept.manager.log(TP)
    assert len(log.segments) > 1
    assert log.flushed_offset == 0
    kept.advance(60)
    assert log.flushed_offset == 4


def test_flush_ms_triggers_a_flush(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig(flush_ms=500))
    fill(kept, 1)
    kept.offload.run_all()
    assert kept.manager.log(TP).flushed_offset == 0
    kept.advance(0.5)
    assert kept.manager.log(TP).flushed_offset == 1


def test_flush_ms_can_be_set_at_run_time(tmp_path: Path) -> None:
    kept = keep(tmp_path, LogConfig())
    fill(kept, 1)
    kept.advance(5)
    assert kept.manager.log(TP).flushed_offset == 0
    kept.manager.configure(TP, LogConfig(flush_ms=100))
    kept.advance(0)
    kept.advance(0.1)
    assert kept.manager.log(TP).flushed_offset == 1


def test_shutdown_cancels_timers_and_waits_for_running_jobs(tmp_path: Path) -> None:
    kept = keep(tmp_path, small_segments())
    fill(kept, 2)
    kept.clock.advance(HOUR_MS / 1000 + 2)
    kept.timers.run_due(kept.clock.monotonic())
    told: list[str] = []
    kept.manager.prepare_close()
    kept.manager.when_idle(lambda: told.append("idle"))
    assert not told
    kept.offload.run_all()
    assert told == ["idle"]
    kept.manager.close()
    assert len(kept.timers) == 0
    assert start_manager(tmp_path).directories[0].was_clean


def test_segment_jitter_spreads_the_rolls_of_partitions(tmp_path: Path) -> None:
    kept = LogHarness(tmp_path)
    lives = set()
    for number in range(20):
        partition = TopicPartition("t", number)
        kept.manager.create(partition, TOPIC_ID, LogConfig(segment_ms=10_000, segment_jitter_ms=8_000))
        for second in range(12):  # one more than the age, because a share may be 0
            batch = make_batch(timestamp_ms=1_000_000 + second * 1_000)
            kept.manager.begin_append(partition, batch, leader_epoch=0)
        lives.add(kept.manager.log(partition).segments[1].base_offset)
    assert min(lives) >= 2
    assert max(lives) <= 11
    assert len(lives) > 3, "partitions do not roll all at once"


def test_retention_keeps_a_record_that_arrives_after_its_scan():
    log = SimulatedPartition(fsync=False, retention_ms=HOUR_MS)
    log.append(b"old", timestamp_ms=log.clock.wall_ms())
    log.clock.advance(3601)
    log.disk_clock.advance(3601)
    log.manager.run_maintenance()
    scans = [log.offload.work.popleft() for _ in list(log.offload.work)]
    for work, _ in scans:
        work()
    log.append(b"from a clock that is slightly ahead", timestamp_ms=log.clock.wall_ms() + 500)
    for _, done in scans:
        done(None)
    assert 1 in log.read_committed()


def test_a_segment_without_timestamps_rolls_by_its_age():
    log = SimulatedPartition(segment_ms=HOUR_MS)
    for _ in range(10):
        log.append(b"value", timestamp_ms=-1)
        log.advance(1000)
    assert [segment.base_offset for segment in log.manager.log(TP).segments] == [0, 4, 8]


def test_reconfiguring_all_partitions_reads_each_config_a_fixed_number_of_times():
    reads = []

    class CountingConfig(LogConfig):
        @property
        def flush_ms(self):
            reads.append(self)
            return 5000

    log, partitions = SimulatedPartition(), [TopicPartition("many", number) for number in range(50)]
    for partition in partitions:
        log.manager.create(partition, OTHER_ID, CountingConfig())
    for partition in partitions:
        log.manager.configure(partition, CountingConfig())
    log.advance(0)
    assert len(reads) <= 3 * len(partitions)


def test_an_undeletable_file_stays_reported_while_others_are_deleted():
    log = SimulatedPartition(internal_segment_bytes=100, file_delete_delay_ms=0, properties=CHECK)
    for _ in range(4):
        log.append(b"value")
    stuck = f"{log.directory}/{0:020}.log.deleted"
    log.faults.fails = lambda call, path: call == "remove" and path == stuck
    trim(log.logs, 1)
    log.advance(31)
    log.advance(0.5)
    assert log.problems() == {"deletion"}
    trim(log.logs, 2)
    for _ in range(8):
        log.advance(0.25)
        assert log.problems() == {"deletion"}
    assert list(log.files(".deleted")) == [stuck]
    log.faults.fails = None
    log.advance(1)
    assert (log.problems(), log.files(".deleted")) == (set(), {})
