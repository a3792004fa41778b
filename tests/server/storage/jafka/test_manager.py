"""Logs in Jafka's form under a manager: made, found again, checked after a crash, swept, moved not, and deleted."""

from pathlib import Path
from random import Random
from typing import Any

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.records.reading import decode
from ottla.errors import KafkaStorageError, UnknownTopicOrPartition
from ottla.model import (
    EARLIEST_TIMESTAMP,
    LATEST_TIMESTAMP,
    MAX_TIMESTAMP,
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_TIMESTAMP_MS,
    TopicPartition,
)
from ottla.server.storage.manager import LogManager
from ottla.server.storage_interface import LogOffsets, ReadLimit, Ticket
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.harness import (
    TOPIC_ID,
    TP,
    LogHarness,
    ManualOffload,
    make_batch,
    make_manager,
    start_manager,
    take_bytes,
)
from tests.server.storage.jafka.harness import message, segments
from tests.support.batches import writable_batch

JAFKA = LogConfig(ottla_format="jafka", retention_ms=1000)


def append(manager: LogManager, *values: bytes) -> None:
    manager.for_format(JAFKA).begin_append(TP, writable_batch(*values), leader_epoch=0)


def values(manager: LogManager, offset: int = 0) -> list[bytes]:
    log = manager.for_format(JAFKA)
    read = log.read(TP, offset, ReadLimit(1 << 20, log.offsets(TP).high_watermark, at_least_one_batch=True))
    return [record.value or b"" for record in decode(take_bytes(read), offset, 1 << 40).records]


def config_for(topic: str) -> LogConfig:
    return JAFKA


def restart(directory: Path, **settings: Any) -> LogManager:
    manager = start_manager(directory, **settings)
    manager.create(TP, TOPIC_ID, JAFKA)
    return manager


def test_a_topic_in_jafkas_format_has_its_files_alone(tmp_path: Path) -> None:
    manager = restart(tmp_path)
    assert manager.for_format(LogConfig()) is manager
    append(manager, b"one", b"two")
    assert values(manager) == [b"one", b"two"]
    assert manager.size_bytes(TP) == 26
    assert manager.producers(TP) == ()
    manager.close()
    assert segments(tmp_path / "t-0") == {0: 26}
    assert not list((tmp_path / "t-0").glob("*.log"))
    assert (tmp_path / ".kafka_cleanshutdown").exists()
    again = restart(tmp_path)
    assert again.size_bytes(TP) == 26
    append(again, b"three")
    assert values(again) == [b"one", b"two", b"three"]
    again.close()


def test_offset_and_epoch_lookups_work_on_a_jafka_log(tmp_path: Path) -> None:
    manager = restart(tmp_path)
    log = manager.for_format(JAFKA)
    append(manager, b"one", b"two")
    assert log.offsets(TP) == LogOffsets(0, 2, 2, 2)
    assert log.delete_records(TP, 1) == 1
    timestamps = (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, MAX_TIMESTAMP, 5, START_WALL_MS + 1)
    assert [log.offset_for_timestamp(TP, at) for at in timestamps] == [
        (NO_TIMESTAMP_MS, 1, NO_LEADER_EPOCH),
        (NO_TIMESTAMP_MS, 2, NO_LEADER_EPOCH),
        (START_WALL_MS, 1, NO_LEADER_EPOCH),
        (START_WALL_MS, 1, NO_LEADER_EPOCH),
        None,
    ]
    assert log.end_offset_for_epoch(TP, 0) == (NO_LEADER_EPOCH, NO_OFFSET)
    assert (log.latest_leader_epoch(TP), log.aborted_transactions(TP, 0, 2)) == (None, ())
    with pytest.raises(UnknownTopicOrPartition):
        log.offsets(TopicPartition("other", 0))
    manager.close()


def test_a_torn_tail_is_truncated_at_startup(tmp_path: Path) -> None:
    manager = restart(tmp_path)
    append(manager, b"one", b"two")
    manager.close()
    (tmp_path / ".kafka_cleanshutdown").unlink()
    with (tmp_path / "t-0" / f"{0:020d}.jafka").open("ab") as file:
        file.write(message(b"three")[:-1])
    again = restart_after_crash(tmp_path)
    assert values(again) == [b"one", b"two"]
    assert segments(tmp_path / "t-0") == {0: 26}
    again.close()


def restart_after_crash(directory: Path, **settings: Any) -> LogManager:
    manager = make_manager(directory, **settings)
    manager.open()
    manager.load(config_for)
    manager.create(TP, TOPIC_ID, JAFKA)
    return manager


def test_retention_also_deletes_files_of_unopened_logs(tmp_path: Path) -> None:
    settings = {"log.retention.check.interval.ms": "5000", "ottla.jafka.file.size": "20"}
    kept = LogHarness(tmp_path, properties=settings)
    kept.manager.create(TP, TOPIC_ID, JAFKA)
    append(kept.manager, b"one", b"two")
    kept.manager.close()
    again = LogHarness(tmp_path, properties=settings)
    again.manager.create(TP, TOPIC_ID, JAFKA)
    again.clock.advance(1 << 40)  # the files are as old as the real clock says
    again.advance(6)
    assert segments(tmp_path / "t-0") == {26: 0}
    assert again.manager.for_format(JAFKA).offsets(TP) == LogOffsets(2, 2, 2, 2)
    again.manager.close()


def test_a_mirror_expires_although_no_jafka_client_returns_after_a_restart(tmp_path):
    stray = TopicPartition("stray", 0)
    before = LogHarness(tmp_path)
    before.manager.create(TP, TOPIC_ID, LogConfig())
    before.manager.begin_append(TP, make_batch(), leader_epoch=0)
    before.manager.formats.jafka.mirror_of(TP, 0).append(message(b"old"), 1, 1)
    before.manager.create(stray, TOPIC_ID, JAFKA)
    before.manager.formats.jafka.of_topic(stray).append(message(b"old"), 1, 1)
    for log in before.manager.formats.jafka.opened():
        log.flush()
    before.manager.close()
    again = LogHarness(tmp_path)
    again.manager.create(TP, TOPIC_ID, LogConfig())
    again.advance(8 * 24 * 3600)
    assert segments(tmp_path / "t-0") == {13: 0}
    assert segments(tmp_path / "stray-0") == {0: 13}, "a log without a topic is no mirror"
    again.manager.close()


def test_retention_opens_logs_in_groups_and_stops_at_shutdown(tmp_path: Path) -> None:
    offload = ManualOffload()
    manager = start_manager(tmp_path, offload=offload)
    partitions = [TopicPartition("many", number) for number in range(45)]
    for partition in partitions:
        manager.create(partition, TOPIC_ID, JAFKA)
    offload.run_loop()  # all have their directory
    manager.formats.jafka.apply_retention(manager._background)
    assert len(list(manager.formats.jafka.opened())) == 20
    manager.delete(partitions[25])
    offload.callbacks.popleft()()
    assert len(list(manager.formats.jafka.opened())) == 39
    manager.prepare_close()
    offload.run_all()
    assert len(list(manager.formats.jafka.opened())) == 39
    manager.close()


def test_settings_hold_from_when_they_change(tmp_path: Path) -> None:
    kept = LogHarness(tmp_path, properties={"log.retention.check.interval.ms": "5000"})
    kept.manager.create(TP, TOPIC_ID, LogConfig(ottla_format="jafka", retention_ms=-1))
    append(kept.manager, b"one")
    kept.advance(6)
    assert segments(tmp_path / "t-0") == {0: 13}
    kept.manager.configure(TP, JAFKA)
    kept.clock.advance(1 << 40)
    kept.advance(6)
    assert segments(tmp_path / "t-0") == {13: 0}
    kept.manager.close()


def test_a_deleted_topic_leaves_no_open_file_and_its_successor_starts_empty(tmp_path: Path) -> None:
    offload = ManualOffload()
    manager = restart(tmp_path, fsync=True, offload=offload)
    ticket = manager.for_format(JAFKA).begin_append(TP, writable_batch(b"one"), leader_epoch=0)
    manager.delete(TP)
    offload.run_all()
    assert isinstance(ticket.error, KafkaStorageError)
    assert manager._context.open_files.count == 0
    manager.create(TP, TOPIC_ID, JAFKA)
    append(manager, b"new")
    offload.run_all()
    assert values(manager) == [b"new"]
    manager.close()


def test_deleting_a_log_deletes_its_jafka_mirror(tmp_path: Path) -> None:
    manager = start_manager(tmp_path)
    manager.create(TP, TOPIC_ID, LogConfig())
    copy = manager.formats.jafka.mirror_of(TP, 0)
    copy.append(message(b"old"), 1, 1)
    manager.delete(TP)
    manager.create(TP, TOPIC_ID, LogConfig())
    assert manager.formats.jafka.mirror_of(TP, 0).end == 0
    manager.close()


def test_a_log_cannot_both_move_and_have_jafka_files(tmp_path: Path) -> None:
    here, there = tmp_path / "here", tmp_path / "there"
    kept = LogHarness(tmp_path, properties={"log.dirs": f"{here},{there}"})
    manager = kept.manager
    manager.directory_admin.move_to_directory(TP, str(here))
    manager.create(TP, TOPIC_ID, LogConfig())
    manager.begin_append(TP, make_batch(), leader_epoch=0)
    manager.formats.jafka.mirror_of(TP, 0)
    with pytest.raises(KafkaStorageError, match="cannot be moved"):
        manager.directory_admin.move_to_directory(TP, str(there))
    other = TopicPartition("other", 0)
    manager.directory_admin.move_to_directory(other, str(here))
    manager.create(other, TOPIC_ID, LogConfig())
    manager.begin_append(other, make_batch(), leader_epoch=0)
    manager.directory_admin.move_to_directory(other, str(there))
    with pytest.raises(KafkaStorageError, match="is moving"):
        manager.formats.jafka.mirror_of(other, 0)
    for _ in range(20):
        kept.advance(0.1)
    assert manager.formats.jafka.mirror_of(other, 0).end == 0
    manager.close()


@pytest.mark.parametrize("seed", range(50))
def test_acknowledged_records_keep_their_offsets_through_power_cuts(seed: int) -> None:
    """The file system tears what was not synced; a record that was acknowledged keeps its number and its value."""
    rng = Random(seed)
    clock = ManualClock(wall_ms=1 << 41)
    files = MemoryFileSystem(clock)
    acknowledged: dict[int, bytes] = {}
    sizes = {"ottla.jafka.file.size": "300"}
    for _ in range(4):
        offload = ManualOffload()
        manager = restart_after_crash(
            Path("/data"), fsync=True, filesystem=files, offload=offload, clock=clock, properties=sizes
        )
        log = manager.for_format(LogConfig(ottla_format="jafka"))
        offsets = log.offsets(TP)
        assert offsets.log_end_offset >= max(acknowledged, default=0)
        waiting: list[tuple[Ticket, bytes]] = []
        found = dict(enumerate(all_values(manager)))
        assert {number: found[number] for number in acknowledged} == acknowledged
        for _ in range(rng.randrange(1, 30)):
            value = rng.randbytes(rng.randrange(60))
            ticket = log.begin_append(TP, writable_batch(value), leader_epoch=0)
            waiting.append((ticket, value))
            if rng.random() < 0.5:
                offload.run_loop()
            if rng.random() < 0.3 and offload.work:
                offload.run_work()
        acknowledged |= {ticket.base_offset: value for ticket, value in waiting if ticket.is_durable}
        files = files.cut_power(rng) if rng.random() < 0.7 else files.kill()


def all_values(manager: LogManager) -> list[bytes]:
    found: list[bytes] = []
    while len(found) < manager.for_format(JAFKA).offsets(TP).high_watermark:
        found += values(manager, len(found))
    return found
