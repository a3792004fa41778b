"""Compaction: what stays, when it runs, and what it must not touch."""

import errno
import gc
import logging
import os
import random
import shutil
import signal
import struct
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import RecordBatch, split_batches
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.common.records.legacy import split_any
from ottla.model import AppendOrigin, TopicPartition
from ottla.server.storage import worker
from ottla.server.storage.cleanup import cleaner
from ottla.server.storage.cleanup.compaction import READ_BYTES
from ottla.server.storage.cleanup.offset_map import OffsetMap
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage_interface import LogOffsets, ReadLimit
from ottla.testing.faults.disk import ScratchDisk
from tests.server.storage.disks import FaultyDisk, SimulatedPartition
from tests.server.storage.harness import (
    TOPIC_ID,
    TP,
    LogHarness,
    make_batch,
    read_all,
    take_bytes,
)
from tests.support.batches import writable_batch

COMPACT = frozenset({"compact"})
START_MS = 1_750_000_000_000
CLEAN_OFFSETS = "cleaner-offset-checkpoint"
HOUR_MS = 3_600_000


class Compacted(LogHarness):
    """A compacted topic with tiny segments, its maintenance, and records by key."""

    def __init__(self, directory: Path, settings: dict[str, str] | None = None, disk=ScratchDisk, **config) -> None:
        properties = {
            "log.cleaner.backoff.ms": "1000",
            "log.retention.check.interval.ms": "1000000",
            **(settings or {}),
        }
        super().__init__(directory, filesystem=disk(), properties=properties)
        self.config = LogConfig(
            **{
                "cleanup_policy": COMPACT,
                "internal_segment_bytes": 400,
                "min_cleanable_dirty_ratio": 0.01,
                "delete_retention_ms": HOUR_MS,
                "file_delete_delay_ms": 0,
                **config,
            }
        )
        self.manager.create(TP, TOPIC_ID, self.config)

    @property
    def log(self) -> PartitionLog:
        return self.manager.log(TP)

    def put(
        self,
        *pairs: tuple[bytes | None, bytes | None],
        codec: Codec = Codec.NONE,
        timestamp_ms: int | None = None,
        **producer: Any,
    ) -> int:
        """Append one batch; returns its base offset."""
        builder = BatchBuilder(codec=codec, **producer)
        stamp = self.clock.wall_ms() if timestamp_ms is None else timestamp_ms
        for key, value in pairs:
            builder.append(stamp, key, value)
        return self.manager.begin_append(TP, bytearray(builder.build()), leader_epoch=0).base_offset

    def end(self, producer_id: int, kind: ControlType) -> None:
        marker = EndTransactionMarker(kind, 0)
        batch = end_transaction_batch(
            marker, producer_id=producer_id, producer_epoch=0, timestamp_ms=self.clock.wall_ms()
        )
        self.manager.begin_append(TP, bytearray(batch), leader_epoch=0, origin=AppendOrigin.COORDINATOR)

    def roll(self) -> None:
        self.log.roll()
        self.offload.run_all()

    def clean(self) -> None:
        """Roll what there is, and let the cleaner come round."""
        self.roll()
        self.advance(1)

    def batches(self) -> list[RecordBatch]:
        return batches_of(self)

    def records(self) -> list[tuple[int, bytes | None, bytes | None]]:
        return [
            (record.offset, record.key, record.value)
            for batch in self.batches()
            if not batch.is_control
            for record in batch.records()
        ]


def batches_of(topic: LogHarness) -> list[RecordBatch]:
    batches = read_all(topic.manager, TP, topic.manager.offsets(TP).high_watermark)
    assert all(batch.is_crc_valid() for batch in batches)
    return batches


def newest(pairs: Iterable[tuple[int, bytes | None, bytes | None]]) -> dict[bytes | None, bytes | None]:
    return {key: value for _, key, value in pairs if value is not None}


def test_newest_value_of_each_key_stays_at_its_offset(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"a", b"%d" % value), (b"b", b"%d" % value))
    topic.put((b"c", b"only"))
    topic.clean()
    assert topic.records() == [(38, b"a", b"19"), (39, b"b", b"19"), (40, b"c", b"only")]
    assert topic.manager.offsets(TP) == LogOffsets(0, 41, 41, 41)


@pytest.mark.parametrize("codec", list(Codec))
def test_compacted_batches_keep_their_codec_and_offset_range(tmp_path: Path, codec: Codec) -> None:
    topic = Compacted(tmp_path)
    topic.put((b"a", b"1"), (b"b", b"1"), (b"c", b"1"), codec=codec)
    topic.put((b"a", b"2"), (b"c", b"2"), codec=codec)
    topic.clean()
    first, second = topic.batches()
    assert (first.base_offset, first.last_offset, first.count, first.codec) == (0, 2, 1, codec)
    assert (second.base_offset, second.last_offset, second.count, second.codec) == (3, 4, 2, codec)


def test_segments_are_merged_as_far_as_they_fit_one(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    for value in range(40):
        topic.put((b"k%d" % (value % 3), b"%d" % value))
    before = len(topic.log.segments)
    for _ in range(3):
        topic.put((b"more", b"1"))
        topic.clean()
    topic.advance(1)
    assert before > 6
    assert len(topic.log.segments) <= 4
    names = sorted(path.name for path in (tmp_path / "t-0").iterdir())
    assert not [name for name in names if name.endswith((".cleaned", ".swap", ".deleted"))]


def test_a_clean_log_is_not_compacted_again(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topic = Compacted(tmp_path, min_cleanable_dirty_ratio=0.5)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    with caplog.at_level(logging.INFO):
        topic.clean()
        topic.advance(10)
    assert sum("compacted up to" in record.getMessage() for record in caplog.records) == 1
    assert (tmp_path / CLEAN_OFFSETS).read_text() == "0\n1\nt 0 20\n"


def test_the_cleaner_checkpoint_survives_a_restart(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.clean()
    topic.offload.run_all()
    topic.manager.close()
    again = LogHarness(
        tmp_path, properties={"log.cleaner.backoff.ms": "1000", "log.cleanup.policy": "compact", "log.roll.hours": "1"}
    )
    with caplog.at_level(logging.INFO):
        again.advance(3)
        again.advance(3)
    assert not [record for record in caplog.records if "compacted up to" in record.getMessage()]


def test_a_recreated_log_does_not_inherit_the_cleaner_checkpoint(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.clean()
    topic.manager.close()
    again = Compacted(tmp_path)
    again.manager.delete(TP)
    again.manager.create(TP, TOPIC_ID, again.config)
    for value in range(20):
        again.put((b"k", b"%d" % value))
    again.clean()
    again.advance(1)
    assert again.records() == [(19, b"k", b"19")], "what was clean in the log before says nothing of this one"


def test_nothing_is_compacted_if_the_cleaner_is_disabled(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, {"log.cleaner.enable": "false"})
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.manager.configure_maintenance(BrokerConfig.from_properties({"log.cleaner.enable": "false"}))
    topic.clean()
    topic.advance(1000)
    assert len(topic.records()) == 20


def test_compaction_waits_for_the_min_cleanable_dirty_ratio(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, min_cleanable_dirty_ratio=0.5, internal_segment_bytes=10_000)
    topic.put(*((b"k%d" % number, bytes(20)) for number in range(50)))
    topic.clean()
    topic.put((b"k0", b"new"))
    topic.clean()
    assert len(topic.records()) == 51, "one of 51 is not dirty enough"
    topic.put(*((b"k%d" % number, bytes(40)) for number in range(50)))
    topic.clean()
    assert len(topic.records()) == 50


def test_max_compaction_lag_overrides_the_dirty_ratio(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, min_cleanable_dirty_ratio=1.0, max_compaction_lag_ms=10_000)
    topic.put((b"k", b"1"))
    topic.put((b"k", b"2"))
    topic.clean()
    assert len(topic.records()) == 2
    topic.advance(11)
    assert topic.records() == [(1, b"k", b"2")]


def test_min_compaction_lag_and_the_active_segment_protect_records(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, min_compaction_lag_ms=60_000)
    topic.put((b"k", b"1"))
    topic.put((b"k", b"2"))
    topic.clean()
    assert len(topic.records()) == 2
    topic.advance(61)
    assert topic.records() == [(1, b"k", b"2")]
    topic.put((b"k", b"3"))
    topic.advance(61)
    assert len(topic.records()) == 2


def test_a_tombstone_stays_until_its_horizon_and_is_removed_without_new_writes(tmp_path: Path) -> None:
    """KAFKA-4529 "tombstone can be deleted too early" (by times of records in the future), KAFKA-8522 (never)."""
    topic = Compacted(tmp_path, delete_retention_ms=5_000)
    topic.put((b"k", b"1"))
    topic.put((b"k", None), timestamp_ms=START_MS + 10**12)
    topic.put((b"other", b"1"))
    topic.clean()
    assert topic.records() == [(1, b"k", None), (2, b"other", b"1")]
    topic.advance(2)
    assert topic.records() == [(1, b"k", None), (2, b"other", b"1")]
    topic.advance(4)
    assert topic.records() == [(2, b"other", b"1")]


def test_aborted_records_are_removed_before_their_marker(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, delete_retention_ms=5_000)
    topic.put((b"k", b"kept"))
    producer: dict[str, Any] = {"producer_id": 7, "producer_epoch": 0, "is_transactional": True}
    topic.put((b"k", b"aborted"), base_sequence=0, **producer)
    topic.end(7, ControlType.ABORT)
    topic.put((b"k2", b"committed"), base_sequence=1, **producer)
    topic.end(7, ControlType.COMMIT)
    assert len(topic.manager.aborted_transactions(TP, 0, 10)) == 1

    topic.clean()
    assert topic.records() == [(0, b"k", b"kept"), (3, b"k2", b"committed")]
    assert [batch.base_offset for batch in topic.batches() if batch.is_control] == [2, 4]
    assert len(topic.manager.aborted_transactions(TP, 0, 10)) == 1, "the marker came in the same pass"
    topic.put((b"k3", b"x"))
    topic.clean()
    assert topic.manager.aborted_transactions(TP, 0, 10) == []
    topic.advance(6)
    assert [batch.base_offset for batch in topic.batches() if batch.is_control] == [4]
    assert topic.records() == [(0, b"k", b"kept"), (3, b"k2", b"committed"), (5, b"k3", b"x")]


def test_nothing_at_or_above_the_last_stable_offset_is_touched(tmp_path: Path) -> None:
    """KAFKA-13194 "bound cleaning by both LSO and HWM"."""
    topic = Compacted(tmp_path)
    topic.put((b"k", b"before"))
    topic.roll()
    topic.put((b"k", b"open"), producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True)
    topic.roll()
    topic.put((b"k", b"after"))
    topic.clean()
    assert [value for _, _, value in topic.records()] == [b"before", b"open", b"after"]
    topic.end(7, ControlType.ABORT)
    topic.clean()
    assert newest(topic.records()) == {b"k": b"after"}


def test_producers_newest_batch_stays_as_a_header_and_is_still_known_after_a_restart(tmp_path: Path) -> None:
    """KAFKA-5490 "Cleaner should retain empty batch if needed to preserve producer last sequence", KAFKA-7385."""
    topic = Compacted(tmp_path)
    for sequence in range(10):
        topic.put((b"k", b"%d" % sequence), producer_id=5, producer_epoch=0, base_sequence=sequence)
    topic.put((b"k", b"last"), producer_id=6, producer_epoch=0, base_sequence=0)
    topic.clean()
    assert topic.records() == [(10, b"k", b"last")]
    (empty,) = [batch for batch in topic.batches() if not batch.count]
    assert (empty.base_offset, empty.last_offset, empty.base_sequence) == (9, 9, 9)

    topic.offload.run_all()
    topic.manager.close()
    for path in (tmp_path / "t-0").glob("*.snapshot"):
        path.unlink()
    again = LogHarness(tmp_path)
    repeated = make_batch(producer_id=5, producer_epoch=0, base_sequence=9)
    assert again.manager.begin_append(TP, repeated, leader_epoch=0).is_duplicate
    following = make_batch(producer_id=5, producer_epoch=0, base_sequence=10)
    assert not again.manager.begin_append(TP, following, leader_epoch=0).is_duplicate


def test_empty_batches_do_not_pile_up(tmp_path: Path) -> None:
    """KAFKA-8335 "Clean empty batches when sequence numbers are reused"."""
    topic = Compacted(tmp_path)
    for sequence in range(60):
        topic.put((b"k", b"%d" % sequence), producer_id=5, producer_epoch=0, base_sequence=sequence)
        if sequence % 10 == 9:
            topic.clean()
    topic.clean()
    assert len(topic.batches()) == 1


def test_records_without_a_key_are_removed(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    topic.put((None, b"from before it was compacted"), (b"k", b"1"))
    topic.clean()
    assert topic.records() == [(1, b"k", b"1")]


def test_a_read_at_any_compacted_offset_returns_the_next_batch(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    for value in range(30):
        topic.put((b"k%d" % (value % 2), b"%d" % value))
    topic.clean()
    topic.put((b"tail", b"1"))
    ends = [batch.last_offset for batch in topic.batches()]
    for offset in range(31):
        limit = ReadLimit(10_000, 31, at_least_one_batch=True)
        batches = list(split_batches(take_bytes(topic.manager.read(TP, offset, limit))))
        assert batches[0].last_offset == next(end for end in ends if end >= offset), offset


def test_compacting_away_every_record_keeps_the_log_end_offset(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, delete_retention_ms=0)
    topic.put((b"k", b"1"))
    topic.put((b"k", None))
    topic.clean()
    topic.advance(1)
    topic.advance(1)
    assert topic.records() == []
    assert topic.manager.offsets(TP) == LogOffsets(0, 2, 2, 2)
    assert topic.put((b"k", b"2")) == 2


def test_removing_the_compact_policy_aborts_a_running_pass(tmp_path: Path) -> None:
    """KAFKA-12840 "Removing `compact` cleaning on a topic should abort on-going compactions"."""
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.roll()
    topic.clock.advance(1)
    topic.timers.run_due(topic.clock.monotonic())
    topic.manager.configure(TP, LogConfig(internal_segment_bytes=400, retention_ms=-1))
    topic.offload.run_all()
    assert len(topic.records()) == 20
    assert not list((tmp_path / "t-0").glob("*.cleaned"))


def test_deleting_a_log_during_a_pass_does_not_affect_its_successor(tmp_path: Path) -> None:
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.roll()
    topic.clock.advance(1)
    topic.timers.run_due(topic.clock.monotonic())
    topic.manager.delete(TP)
    topic.manager.create(TP, TOPIC_ID, topic.config)
    topic.offload.run_all()
    assert topic.put((b"k", b"new")) == 0
    topic.advance(2)
    assert topic.records() == [(0, b"k", b"new")]


@pytest.mark.parametrize("steps", range(6))
def test_deleting_a_log_at_any_step_does_not_affect_its_successor(tmp_path: Path, steps: int) -> None:
    topic = Compacted(tmp_path)
    for value in range(20):
        topic.put((b"k", b"%d" % value))
    topic.roll()
    topic.clock.advance(1)
    topic.timers.run_due(topic.clock.monotonic())
    for _ in range(steps):
        if topic.offload.work:
            topic.offload.run_work()
    topic.manager.delete(TP)
    topic.manager.create(TP, TOPIC_ID, topic.config)
    for key in range(20):
        topic.put((b"%d" % key, b"v"))
    topic.offload.run_all()

    left = tmp_path / "left"
    shutil.copytree(tmp_path / "t-0", left / "t-0")
    assert [batch.base_offset for batch in batches_of(LogHarness(left))] == list(range(20))
    for _ in range(20):
        topic.put((b"0", b"again"))
    topic.clean()
    assert len(topic.records()) == 20, "nothing is compacted any more"


def test_an_offset_map_too_small_for_all_keys_takes_several_passes(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, {"log.cleaner.dedupe.buffer.size": "2000"})
    for value in range(60):
        topic.put((b"k%d" % (value % 30), b"%d" % value))
    topic.clean()
    topic.advance(5)
    assert sorted(newest(topic.records()).items()) == sorted((b"k%d" % (v % 30), b"%d" % v) for v in range(30, 60))
    assert len(topic.records()) == 30


def test_a_smaller_index_size_does_not_stop_compaction(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, index_interval_bytes=0, internal_segment_bytes=10_000)
    for value in range(60):
        topic.put((b"k%d" % (value % 30), b"%d" % value))
    topic.manager.configure(TP, topic.config._replace(segment_index_bytes=80))
    topic.clean()
    topic.advance(5)
    assert [offset for offset, _, _ in topic.records()] == list(range(30, 60))


def test_the_cleaner_respects_its_io_rate(tmp_path: Path) -> None:
    topic = Compacted(tmp_path, {"log.cleaner.io.max.bytes.per.second": "1000"})
    for value in range(40):
        topic.put((b"k%d" % value, bytes(100)))
    size = topic.log.size_bytes
    topic.clean()
    assert topic.log.is_compacting
    for _ in range(3 * size // 1000 + 2):
        topic.advance(1)
    assert not topic.log.is_compacting


@pytest.fixture
def children(monkeypatch):
    """The child processes that were started. Even tiny logs get one."""
    started, start = [], worker._WorkerProcess.__init__

    def recording(child):
        start(child)
        started.append(child.process)

    monkeypatch.setattr(worker, "MIN_CHILD_BYTES", 0)
    monkeypatch.setattr(worker._WorkerProcess, "__init__", recording)
    return started


@pytest.mark.slow
def test_a_child_process_writes_the_same_files_as_a_thread_and_ends_with_the_round(tmp_path, children):
    files = []
    for disk in (ScratchDisk, LocalFileSystem):
        topic = Compacted(tmp_path / disk.__name__, disk=disk, index_interval_bytes=1)
        for number in range(12):
            topic.put((b"k%d" % (number % 5), b"v"), (b"gone", None), codec=Codec.GZIP)
            topic.put((b"t", b"v"), producer_id=7, producer_epoch=0, base_sequence=number, is_transactional=True)
            topic.end(7, ControlType.ABORT if number % 2 else ControlType.COMMIT)
        topic.clean()
        assert len(topic.records()) == 7
        files.append({path.name: path.read_bytes() for path in Path(topic.log.directory).glob("0*")})
        topic.stop()
    assert files[0] == files[1]
    assert [child.returncode is not None for child in children] == [True]


def throttled(directory):
    """Return a log whose pass has swapped in its first segment, and waits for the I/O throttle."""
    topic = Compacted(directory, {"log.cleaner.io.max.bytes.per.second": "1000"}, disk=LocalFileSystem)
    for value in range(20):
        topic.put((b"k%d" % (value % 10), bytes(100)))
    topic.clean()
    assert topic.log.is_compacting
    return topic


@pytest.mark.slow
def test_a_pass_whose_child_is_killed_is_reported_and_repeated(tmp_path, children, caplog):
    topic = throttled(tmp_path)
    os.kill(children[0].pid, getattr(signal, "SIGKILL", signal.SIGTERM))
    children[0].wait()
    topic.advance(10)
    assert "t-0 cannot be compacted: the child process exited" in caplog.text
    assert len(newest(topic.records())) == 10 < len(topic.records())
    for _ in range(60):
        topic.advance(1)
    assert [offset for offset, _, _ in topic.records()] == list(range(10, 20))
    assert not list(tmp_path.glob("t-0/*.cleaned"))
    topic.stop()


def test_shutdown_ends_the_child_of_a_throttled_pass(tmp_path, children):
    throttled(tmp_path).stop()
    assert [child.returncode is not None for child in children] == [True]


def test_shutdown_interrupts_a_step_of_the_child_without_reporting_it(tmp_path, children, caplog):
    topic = throttled(tmp_path)
    topic.clock.advance(10)
    topic.timers.run_due(topic.clock.monotonic())
    topic.manager.prepare_close()
    children[0].wait(60)
    topic.stop()
    assert "cannot be compacted" not in caplog.text
    assert not list(tmp_path.glob("t-0/*.cleaned"))


def test_a_round_assesses_each_log_a_fixed_number_of_times_and_writes_one_checkpoint(tmp_path, monkeypatch):
    topic, assessed, written = Compacted(tmp_path), [], []
    for number in range(40):
        topic.manager.create(partition := TopicPartition("many", number), TOPIC_ID, topic.config)
        topic.manager.begin_append(partition, make_batch(), leader_epoch=0)
        topic.manager.log(partition).roll()
    assess, write = cleaner.assess, LocalLogDirectory.write_checkpoint
    monkeypatch.setattr(cleaner, "assess", lambda log, *rest: assessed.append(log) or assess(log, *rest))
    monkeypatch.setattr(LocalLogDirectory, "write_checkpoint", lambda *args: written.append(args[1]) or write(*args))
    topic.clock.advance(1)
    topic.timers.run_due(topic.clock.monotonic())
    assert len(assessed) == cleaner.LOGS_PER_STEP
    topic.offload.run_all()
    assert len(assessed) == 3 * 40
    assert written.count(CLEAN_OFFSETS) == 1
    assert (tmp_path / CLEAN_OFFSETS).read_text().count("many") == 40


def test_retention_also_applies_to_a_compact_and_delete_topic(tmp_path: Path) -> None:
    policy = frozenset({"compact", "delete"})
    topic = Compacted(
        tmp_path, {"log.retention.check.interval.ms": "1000"}, cleanup_policy=policy, retention_ms=HOUR_MS
    )
    for value in range(10):
        topic.put((b"k", b"%d" % value))
    topic.clean()
    assert topic.records() == [(9, b"k", b"9")]
    topic.advance(HOUR_MS / 1000 + 2)
    topic.advance(2)
    assert topic.records() == []
    assert topic.manager.offsets(TP).log_start_offset == 10


def test_a_corrupt_log_is_left_unchanged_and_reported_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topic = Compacted(tmp_path)
    for value in range(10):
        topic.put((b"k", b"%d" % value))
    topic.roll()
    path = tmp_path / "t-0" / f"{0:020d}.log"
    data = bytearray(path.read_bytes())
    data[70] ^= 1
    path.write_bytes(data)
    topic.clean()
    topic.advance(5)
    assert sum("cannot be compacted" in record.getMessage() for record in caplog.records) == 1
    assert path.read_bytes() == data
    assert topic.put((b"k", b"still taken")) == 10


def with_failing_checkpoint():
    log = SimulatedPartition(cleanup_policy=COMPACT, internal_segment_bytes=170, min_cleanable_dirty_ratio=0.01)
    log.fail(path=CLEAN_OFFSETS)
    for _ in range(3):
        log.append(b"value" * 10, key=b"k")
    log.advance(61)
    assert log.problems() == {"checkpoint"}
    return log


def test_a_failed_checkpoint_is_reported_and_repeated_without_another_pass():
    log = with_failing_checkpoint()
    log.advance(61)
    assert log.problems() == {"checkpoint"}
    log.heal()
    log.advance(61)
    assert log.problems() == set()
    assert log.disk.read(f"/data/{CLEAN_OFFSETS}") == b"0\n1\nt 0 2\n"


def test_a_checkpoint_that_a_deletion_overtakes_is_repeated(monkeypatch):
    def overtaken(directory, name, *arguments):
        if name == CLEAN_OFFSETS:
            directory.removals += 1
        write(directory, name, *arguments)

    log, write = with_failing_checkpoint(), LocalLogDirectory.write_checkpoint
    log.heal()
    with monkeypatch.context() as patch:
        patch.setattr(LocalLogDirectory, "write_checkpoint", overtaken)
        log.advance(61)
    assert log.problems() == {"checkpoint"}
    log.advance(61)
    assert log.disk.read(f"/data/{CLEAN_OFFSETS}") == b"0\n1\nt 0 2\n"


def test_undeletable_output_does_not_hold_back_a_checkpoint(monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    log = with_failing_checkpoint()
    monkeypatch.setattr("ottla.server.storage.cleanup.cleaner.abort_swap", fail)
    log.faults.fails = lambda _, path: CLEAN_OFFSETS in path or ".cleaned" in path
    for _ in range(3):
        log.append(b"value" * 10, key=b"k")
    log.advance(61)
    log.faults.fails = lambda _, path: ".cleaned" in path
    log.advance(61)
    assert log.problems() == {"compaction", "deletion"}


def test_failing_disk_during_a_pass_leaves_the_originals(tmp_path: Path) -> None:
    files = FaultyDisk()
    topic = LogHarness(tmp_path, filesystem=files, properties={"log.cleaner.backoff.ms": "1000"})
    topic.manager.create(
        TP, TOPIC_ID, LogConfig(cleanup_policy=COMPACT, internal_segment_bytes=200, min_cleanable_dirty_ratio=0.01)
    )
    for value in range(6):
        topic.manager.begin_append(TP, make_batch(value=b"%d" % value), leader_epoch=0)
    topic.offload.run_all()
    files.fail("sync")
    topic.advance(1)
    files.heal()
    assert len(batches_of(topic)) == 6
    assert topic.manager.begin_append(TP, make_batch(), leader_epoch=0).base_offset == 6


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_history_ends_in_the_newest_committed_values(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    topic = Compacted(tmp_path, delete_retention_ms=rng.choice((0, 5_000, HOUR_MS)))
    model: dict[bytes, bytes | None] = {}
    pending: dict[int, dict[bytes, bytes | None]] = {}
    sequences = {1: 0, 2: 0}
    for step in range(300):
        key = b"k%d" % rng.randrange(12)
        value = None if rng.random() < 0.15 else b"%d" % step
        codec = rng.choice(list(Codec))
        chosen = rng.random()
        if chosen < 0.5:
            topic.put((key, value), codec=codec)
            model[key] = value
        elif chosen < 0.8:
            producer_id = rng.choice((1, 2))
            own = b"p%d-" % producer_id + key
            topic.put(
                (own, value),
                codec=codec,
                producer_id=producer_id,
                producer_epoch=0,
                base_sequence=sequences[producer_id],
                is_transactional=True,
            )
            sequences[producer_id] += 1
            pending.setdefault(producer_id, {})[own] = value
        elif chosen < 0.9 and pending:
            producer_id, written = pending.popitem()
            is_commit = rng.random() < 0.5
            topic.end(producer_id, ControlType.COMMIT if is_commit else ControlType.ABORT)
            if is_commit:
                model.update(written)
        else:
            topic.advance(rng.choice((1, 3, 10)))
    for producer_id in pending:
        topic.end(producer_id, ControlType.ABORT)
    topic.clean()
    topic.advance(1)
    assert committed(topic) == {key: value for key, value in model.items() if value is not None}


def committed(topic: Compacted) -> dict[bytes | None, bytes]:
    """Read as a read_committed consumer does, by the list of aborted transactions."""
    end = topic.manager.offsets(TP).high_watermark
    upcoming = sorted(topic.manager.aborted_transactions(TP, 0, end), key=lambda txn: txn.first_offset)
    aborted: set[int] = set()
    state: dict[bytes | None, bytes] = {}
    for batch in topic.batches():
        while upcoming and upcoming[0].first_offset <= batch.last_offset:
            aborted.add(upcoming.pop(0).producer_id)
        if batch.is_control:
            aborted.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborted):
            for record in batch.records():
                state.pop(record.key, None)
                if record.value is not None:
                    state[record.key] = record.value
    return state


@pytest.mark.parametrize("keys_before", range(1, 7))
def test_aborted_records_stay_hidden_wherever_the_map_fills_up(keys_before):
    log = SimulatedPartition(cleanup_policy=COMPACT, properties={"log.cleaner.dedupe.buffer.size": "200"})
    committed = {log.append(b"committed", key=b"%d" % key): b"committed" for key in range(keys_before)}
    log.append_transactional(1, b"aborted", key=b"0")
    committed[log.append(b"committed", key=b"between")] = b"committed"
    log.end_transaction(1, commit=False)
    log.manager.log(TP).roll()
    log.advance(0)
    log.advance(15)
    assert log.read_committed() == committed
    assert b"aborted" not in b"".join(log.files(".log").values())


def test_expiring_tombstones_do_not_make_every_roll_rewrite_the_log(caplog):
    caplog.set_level(logging.INFO)
    log = SimulatedPartition(cleanup_policy=COMPACT, delete_retention_ms=4 * HOUR_MS)
    for hour in range(24):
        if hour == 12:
            caplog.clear()
        log.append(bytes(1000), key=b"%d" % (hour if hour > 4 else 0))  # at first it stays small, and so dirty
        log.append(None, key=b"deleted %d" % hour)
        log.manager.log(TP).roll()
        log.advance(0)
        log.advance(3601)
    assert 1 <= sum("compacted up to" in message for message in caplog.messages) <= 4


def test_a_stuck_swap_does_not_stop_the_compaction_of_other_logs():
    log, other = SimulatedPartition(cleanup_policy=COMPACT), TP._replace(partition=1)
    log.manager.create(other, TOPIC_ID, log.config)
    log.faults.fails = lambda call, path: call == "rename" and path.startswith(log.directory) and ".cleaned" in path
    for partition in (TP, other):
        for _ in range(2):
            log.manager.begin_append(partition, make_batch(), 0)
        log.manager.log(partition).roll()
        log.advance(0)
        log.advance(15)
    assert log.manager.size_bytes(other) == len(make_batch())
    assert (list(log.read_committed()), log.problems()) == ([0, 1], {"compaction"})
    log.heal()
    for _ in range(4):
        log.advance(31)
    assert (list(log.read_committed()), log.problems(), log.files(".cleaned", ".swap")) == ([1], set(), {})


def test_deleting_the_output_of_an_earlier_pass_spares_a_stuck_swap():
    log = SimulatedPartition(cleanup_policy=COMPACT, properties={"log.cleaner.io.max.bytes.per.second": "1000"})
    expected = {log.append(b"value", key=b"%d" % key): b"value" for key in range(5)}
    busy = TP._replace(partition=1)  # keeps the cleaner from repeating the deletion before the next pass
    log.manager.create(busy, TOPIC_ID, log.config)
    log.manager.begin_append(busy, writable_batch(bytes(20_000), key=b"k"), 0)
    for partition in (TP, busy):
        log.manager.log(partition).roll()
    first_failures = ["append", "remove"]

    def fails(call, path):
        is_output = path.startswith(log.directory) and ".cleaned" in path
        return is_output and (first_failures.pop(0) if first_failures[:1] == [call] else call == "rename")

    log.faults.fails = fails
    for _ in range(150):
        log.advance(1)
    assert not first_failures
    log.heal()
    for _ in range(10):
        log.advance(31)
    assert (log.read_committed(), log.problems()) == (expected, set())


def test_a_stuck_swap_releases_its_offset_map():
    def count_maps():
        gc.collect()
        return sum(isinstance(one, OffsetMap) and len(one) > 0 for one in gc.get_objects())

    log, before = SimulatedPartition(cleanup_policy=COMPACT), count_maps()
    log.fail("rename", path=".cleaned")
    log.append(b"value", key=b"k")
    log.manager.log(TP).roll()
    for _ in range(3):
        log.advance(15)
    assert (log.problems(), count_maps()) == ({"compaction"}, before)


def test_consumers_reach_the_end_of_a_log_whose_last_record_was_removed():
    log = SimulatedPartition(cleanup_policy=COMPACT, delete_retention_ms=1)
    log.append(b"kept", key=b"a")
    log.append(None, key=b"b")
    log.manager.log(TP).roll()
    for _ in range(6):
        log.advance(15)
    assert log.read_committed() == {0: b"kept"}


def test_retention_gets_its_turn_on_a_log_that_keeps_the_cleaner_busy():
    log = SimulatedPartition(
        cleanup_policy=("compact", "delete"),
        retention_ms=300_000,
        internal_segment_bytes=2000,
        properties={"log.cleaner.io.max.bytes.per.second": "100"},
    )
    for key in range(120):
        log.append(bytes(500), key=b"%d" % key, timestamp_ms=log.clock.wall_ms())
        log.advance(10)
    assert log.logs.offsets(TP).log_start_offset > 0


def test_compaction_needs_free_space_for_a_few_segments_only(monkeypatch):
    rate = {"log.cleaner.io.max.bytes.per.second": "2000"}
    log = SimulatedPartition(cleanup_policy=COMPACT, internal_segment_bytes=1100, properties=rate)
    for key in [*range(8), *[8] * 8]:
        log.append(bytes(1000), key=b"%d" % key)
    capacity_bytes = log.manager.size_bytes(TP) + 3500

    def free_bytes():
        return capacity_bytes - sum(map(len, log.files(".log", ".log.deleted", ".log.cleaned", ".log.swap").values()))

    monkeypatch.setattr(type(log.disk), "volume_bytes", lambda *_: (capacity_bytes, free_bytes()))
    log.faults.error = errno.ENOSPC
    log.faults.fails = lambda call, _: call == "append" and free_bytes() < 1100
    for _ in range(300):
        log.advance(1)
    assert (list(log.read_committed()), log.problems()) == ([*range(8), 14, 15], set())


def test_a_step_that_outlives_its_topic_leaves_no_output_in_the_recreated_one():
    log = SimulatedPartition(cleanup_policy=COMPACT)
    log.append(b"old", key=b"k")
    log.manager.log(TP).roll()
    log.advance(0)
    log.manager.run_maintenance()
    log.manager.delete(TP)
    log.manager.create(TP, TOPIC_ID, LogConfig())
    log.append(b"new", key=b"k")
    assert (log.read_committed(), log.files(".cleaned")) == ({0: b"new"}, {})


def test_a_batch_that_is_larger_than_one_read_is_compacted(tmp_path: Path) -> None:
    large = b"x" * (READ_BYTES + 1)
    topic = Compacted(tmp_path, internal_segment_bytes=4 * READ_BYTES)
    topic.put((b"a", b"old"))
    topic.put((b"a", b"new"), (b"b", large), (b"c", b"old"))
    topic.put((b"c", b"new"))
    topic.clean()
    assert topic.records() == [(1, b"a", b"new"), (2, b"b", large), (4, b"c", b"new")]


def test_a_pass_opens_a_segment_once_for_its_keys_and_once_to_rewrite_it(tmp_path: Path) -> None:
    disk = FaultyDisk()
    topic = Compacted(tmp_path, disk=lambda: disk, internal_segment_bytes=4 * READ_BYTES)
    for _ in range(3):
        topic.put((b"k", bytes(READ_BYTES)))
    topic.roll()
    disk.history.clear()
    topic.advance(1)
    assert disk.paths("open").count(f"{tmp_path}/t-0/{0:020d}.log") == 2
    assert [offset for offset, _, _ in topic.records()] == [2]


def test_a_segment_that_ends_within_a_batch_is_left_unchanged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topic = Compacted(tmp_path)
    for value in range(3):
        topic.put((b"k", b"%d" % value))
    topic.roll()
    path = tmp_path / "t-0" / f"{0:020d}.log"
    data = path.read_bytes()[:-1]
    path.write_bytes(data)
    topic.clean()
    assert "is corrupt at position" in caplog.text
    assert path.read_bytes() == data


def legacy_message(offset: int, key: bytes, value: bytes | None) -> bytes:
    """Return a record with magic 1, as Kafka wrote it before 0.11."""
    body = struct.pack(">bbqi", 1, 0, START_MS, len(key)) + key
    body += struct.pack(">i", -1) if value is None else struct.pack(">i", len(value)) + value
    return struct.pack(">qiI", offset, 4 + len(body), zlib.crc32(body)) + body


@pytest.mark.parametrize(("age_ms", "keeps_tombstone"), [(HOUR_MS // 2, True), (2 * HOUR_MS, False)])
def test_records_in_an_old_format_are_compacted_and_their_tombstones_expire_with_the_file(
    tmp_path: Path, age_ms: int, keeps_tombstone: bool
) -> None:
    first = Compacted(tmp_path)
    first.put((b"replaced", b"below"))  # creates the files
    first.stop()
    records = [(0, b"a", b"old"), (1, b"b", b"old"), (2, b"a", b"new"), (3, b"b", None), (4, b"c", b"only")]
    path = tmp_path / "t-0" / f"{0:020d}.log"
    for other in path.parent.glob("0*"):
        other.unlink()
    path.write_bytes(b"".join(legacy_message(*record) for record in records))
    topic = Compacted(tmp_path)
    topic.roll()
    modified_seconds = (topic.clock.wall_ms() - age_ms) / 1000
    os.utime(path, (modified_seconds, modified_seconds))
    topic.advance(1)
    kept = [
        (record.offset, record.key, record.value)
        for batch in split_any(path.read_bytes())
        for record in batch.records()
    ]
    assert kept == [record for record in records[2:] if record[2] is not None or keeps_tombstone]
