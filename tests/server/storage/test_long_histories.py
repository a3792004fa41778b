"""Work that must not grow with a log's history, or must be divided into steps."""

from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.model import SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC, TopicId, TopicPartition
from ottla.server.storage import state_store
from ottla.server.storage.cleanup import retention
from ottla.server.storage.log import partition_log
from ottla.server.storage_interface import Shard, StateRecord
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, make_batch, read_all, trim

SEGMENTS = 10


def start(disk=None, config=None):
    disk = disk or FaultyDisk(MemoryFileSystem(ManualClock(START_WALL_MS)))
    return LogHarness(Path("/data"), config, filesystem=disk), disk


def test_a_load_does_not_read_the_records_below_the_log_start():
    logs, disk = start()
    shard = Shard(SHARE_GROUP_STATE_TOPIC, 0)
    logs.manager.create(TopicPartition(*shard), TOPIC_ID, LogConfig())
    store = state_store.LocalStateStore(logs.manager, logs.clock)
    for _ in range(100):
        store.append(shard, [StateRecord(b"key", bytes(5000))], 0)
    trim(logs.manager, 98, TopicPartition(*shard))
    disk.history.clear()
    assert [batch.base_offset for batch in store.load(shard)] == [98, 99]
    assert min(disk.read_positions()) > 90 * 5000


@pytest.mark.parametrize(
    ("topic", "is_transactional", "flushed"), [(TRANSACTION_TOPIC, False, 10), ("t", True, 10), ("t", False, 0)]
)
def test_many_batches_are_flushed_in_the_background_under_os(topic, is_transactional, flushed, monkeypatch):
    """That stores a resume point, so that recovery after a kill does not read them."""
    monkeypatch.setattr(partition_log, "_MAX_UNFLUSHED_BATCHES", 10)
    logs, _ = start()
    logs.manager.create(partition := TopicPartition(topic, 0), TOPIC_ID, LogConfig())
    log = logs.manager.log(partition)
    for sequence in range(15):
        batch = make_batch(producer=(1, 0, sequence), is_transactional=is_transactional, timestamp_ms=START_WALL_MS)
        assert logs.manager.begin_append(partition, batch, 0).is_durable
        logs.offload.run_all()
    assert log.flushed_offset == flushed
    logs.advance(60)
    assert log.flushed_offset == (flushed or 15)


@pytest.fixture
def expiring():
    """A restarted manager whose retention has begun to open a log of expired segments."""
    logs, disk = start()
    logs.manager.create(TP, TOPIC_ID, LogConfig())
    for _ in range(SEGMENTS):
        logs.manager.begin_append(TP, make_batch(timestamp_ms=1), 0)
        logs.manager.log(TP).roll()
    logs.stop()
    logs, _ = start(disk, LogConfig())
    logs.clock.advance(30)
    logs.timers.run_due(logs.clock.monotonic())
    while logs.offload.work:
        logs.offload.run_work()
    for _ in range(3):
        logs.offload.callbacks.popleft()()
    assert TP not in logs.manager.loader.opened
    return logs, disk


def test_retention_opens_a_log_and_renames_its_segments_in_steps(expiring, monkeypatch):
    monkeypatch.setattr(retention, "_SEGMENTS_PER_STEP", 4)
    (logs, disk), left = expiring, []
    logs.offload.run_loop()
    assert logs.manager.offsets(TP).log_start_offset == SEGMENTS
    while logs.offload.work:
        logs.offload.run_work()
        left.append(sum(name.endswith(".log") for name in disk.list(f"/data/{TP}")))
    assert sorted(set(left) - {SEGMENTS + 1}) == [1, 3, 7]
    assert not logs.manager.log(TP).is_deleting


def test_a_request_finishes_opening_a_log_for_retention(expiring):
    logs, _ = expiring
    assert len(read_all(logs.manager, TP)) == SEGMENTS
    logs.offload.run_all()
    assert logs.manager.offsets(TP).log_start_offset == SEGMENTS


def test_a_topic_that_is_recreated_meanwhile_gets_nothing_of_the_old_log(expiring):
    logs, _ = expiring
    logs.manager.delete(TP)
    logs.manager.create(TP, TopicId(bytes(15) + b"\x09"), LogConfig())
    assert logs.manager.begin_append(TP, make_batch(timestamp_ms=logs.clock.wall_ms()), 0).base_offset == 0
    logs.offload.run_all()
    assert len(read_all(logs.manager, TP)) == 1
