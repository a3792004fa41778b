"""New partitions get their directories in turns, and nobody who needs one earlier notices."""

import logging
from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.storage.partitions.creation import MAX_INLINE_CREATIONS, SLICE_SECONDS
from ottla.server.storage.state_store import LocalStateStore
from ottla.server.storage_interface import LogOffsets, ReadLimit, Shard, StateRecord
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import (
    TOPIC_ID,
    LogHarness,
    make_batch,
    start_manager,
    take_bytes,
)

MANY = MAX_INLINE_CREATIONS + 20
MAKING_SECONDS = SLICE_SECONDS / 4


class Harness(LogHarness):
    """A manager that was asked for more partitions than are made at once."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.disk = FaultyDisk()
        super().__init__(directory, filesystem=self.disk)
        self.disk.faults.fails = self._take_time
        self.making_seconds = 0.0

    def _take_time(self, call: str, _path: str) -> bool:
        if call == "make_directory":
            self.clock.advance(self.making_seconds)
        return False

    def create(self, count: int = MANY) -> None:
        for number in range(count):
            self.manager.create(partition(number), TOPIC_ID, LogConfig())

    def made(self) -> int:
        return len(list(self.directory.glob("many-*/partition.metadata")))

    def turn(self) -> None:
        """Let the loop come around once."""
        for _ in range(len(self.offload.callbacks)):
            self.offload.callbacks.popleft()()


def partition(number: int) -> TopicPartition:
    return TopicPartition("many", number)


LAST = partition(MANY - 1)


@pytest.fixture
def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


def test_many_directories_are_created_in_the_background(harness: Harness) -> None:
    harness.create()
    assert harness.made() == MAX_INLINE_CREATIONS
    assert set(harness.manager.partitions()) == {partition(number) for number in range(MANY)}

    harness.making_seconds = MAKING_SECONDS
    harness.turn()
    assert harness.made() == MAX_INLINE_CREATIONS + SLICE_SECONDS // MAKING_SECONDS
    while harness.offload.callbacks:
        harness.turn()
    assert harness.made() == MANY


def test_a_slow_disk_gets_one_directory_in_each_turn(harness: Harness) -> None:
    harness.making_seconds = 10 * SLICE_SECONDS
    harness.create(3)
    for count in (1, 2, 3):
        assert harness.made() == count
        harness.turn()


def test_loading_a_new_coordinator_shard_creates_no_files(harness: Harness) -> None:
    harness.create()
    files = set(harness.directory.rglob("*"))
    store = LocalStateStore(harness.manager, harness.clock)
    assert [batch for number in range(MANY) for batch in store.load(Shard(*partition(number)))] == []
    assert set(harness.directory.rglob("*")) == files
    store.append(Shard(*LAST), [StateRecord(b"key", b"value")], 0)
    assert len(list(store.load(Shard(*LAST)))) == 1


def test_few_directories_are_created_at_once(harness: Harness) -> None:
    harness.create(3)
    assert harness.made() == 3


def test_a_log_that_has_no_directory_yet_takes_records_and_is_empty_before(harness: Harness) -> None:
    harness.create()
    assert harness.manager.contains(LAST)
    assert harness.manager.size_bytes(LAST) == 0
    assert LAST in harness.manager.directory_admin.describe_directories()[0].partitions
    assert harness.manager.offsets(LAST) == LogOffsets(0, 0, 0, 0)

    batch = make_batch(3)
    assert harness.manager.begin_append(LAST, batch, leader_epoch=0).last_offset == 2
    assert take_bytes(harness.manager.read(LAST, 0, ReadLimit(1000, 3, at_least_one_batch=True))) == bytes(batch)
    while harness.offload.callbacks:
        harness.turn()
    assert harness.manager.offsets(LAST) == LogOffsets(0, 3, 3, 3)


def test_a_log_deleted_before_its_directory_is_created_leaves_no_files(harness: Harness) -> None:
    harness.create()
    harness.manager.delete(LAST)
    while harness.offload.callbacks:
        harness.turn()

    assert harness.made() == MANY - 1
    assert not list(harness.directory.glob(f"{LAST}*"))
    with pytest.raises(UnknownTopicOrPartition):
        harness.manager.offsets(LAST)
    harness.manager.create(LAST, TOPIC_ID, LogConfig())
    assert harness.manager.offsets(LAST) == LogOffsets(0, 0, 0, 0)


def test_a_background_creation_on_a_full_disk_is_logged_and_repeated_on_use(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.create()
    harness.disk.fill("make_directory")
    with caplog.at_level(logging.ERROR):
        harness.turn()
    assert f"{LAST} cannot be created" in caplog.text
    with pytest.raises(KafkaStorageError):
        harness.manager.begin_append(LAST, make_batch(1), leader_epoch=0)

    harness.disk.heal()
    assert harness.manager.begin_append(LAST, make_batch(1), leader_epoch=0).base_offset == 0


def test_a_failed_creation_is_an_outage_and_is_repeated_on_use(harness: Harness) -> None:
    harness.disk.fill("make_directory")
    with pytest.raises(KafkaStorageError):
        harness.create(1)
    assert harness.manager.health.offline_partitions() == {partition(0)}

    harness.disk.heal()
    assert harness.manager.offsets(partition(0)).log_end_offset == 0
    assert not harness.manager.health.problems()
    assert harness.made() == 1


def test_directories_not_created_before_shutdown_are_created_at_the_next_startup(harness: Harness) -> None:
    harness.create()
    harness.manager.prepare_close()
    harness.manager.close()

    again = start_manager(harness.directory)
    assert all(place.is_clean for place in again.loader.registry.by_partition.values())
    for number in range(MANY):
        again.create(partition(number), TOPIC_ID, LogConfig())
    assert again.offsets(LAST) == LogOffsets(0, 0, 0, 0)
