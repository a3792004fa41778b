"""Recovery tells a torn tail from corruption, and a repair loses only what is corrupt."""

import gzip
import struct
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import pytest

from ottla.common.records.batch import HEADER_BYTES, LEADER_EPOCH_AT, MAGIC_AT, split_batches
from ottla.common.records.jafka import GZIP, build_set
from ottla.errors import KafkaStorageError
from ottla.model import TopicId
from ottla.server.storage.tools.gaps import MARKER_BYTES
from ottla.server.storage.tools.repair import repair_partition
from ottla.testing.faults import Faults, FaultyFileSystem, PowerCut
from ottla.testing.memory import MemoryFile
from tests.server.storage.disks import FaultyDisk, SimulatedPartition
from tests.server.storage.harness import TP, LogHarness, trim
from tests.support.batches import batch

VALUES = {offset: b"value-%d" % offset for offset in range(8)}


def filled(**options):
    log = SimulatedPartition(**options)
    for value in VALUES.values():
        log.append(value)
    return log


def without(*offsets):
    return {offset: value for offset, value in VALUES.items() if offset not in offsets}


def check_starts_offline(log):
    before = log.files(".log", ".jafka")
    log.start()
    with pytest.raises(KafkaStorageError, match="ottla storage repair"):
        log.append(b"new")
    assert log.manager.health.offline_partitions() == {TP}
    assert log.files(".log", ".jafka") == before


def scrubbed_message(log):
    log.start()
    for _ in range(20):
        log.advance(30)
    (problem,) = log.manager.health.problems()
    return problem.message


def zero(log, first, last):
    path, position, _ = log.locate(first)
    end = sum(log.locate(last)[1:])
    log.overwrite(path, position, bytes(end - position))


@pytest.mark.slow
@pytest.mark.parametrize("offset", [0, 3, 5, 7], ids=["first", "before a roll", "middle", "last"])
def test_a_flipped_bit_anywhere_in_a_batch_costs_only_that_batch(offset):
    undetectable = {*range(LEADER_EPOCH_AT, MAGIC_AT), *(range(4, 8) if offset == 7 else ())}  # outside the checksum
    for byte in sorted(set(range(HEADER_BYTES + 4)) - undetectable):
        log = filled(internal_segment_bytes=320, fsync=bool(byte % 2))
        log.kill()
        path, position, size = log.locate(offset)
        log.flip(path, position + byte, byte % 8)
        corrupt = log.disk.read(path)[position : position + size]
        check_starts_offline(log)
        assert f" {offset}" in log.repair().partition("lost offset")[2]
        assert log.read_committed() == without(offset)
        assert list(log.files(".removed").values()) == [corrupt]
        assert log.append(b"new") >= len(VALUES)


@pytest.mark.parametrize("evidence", ["checkpoint", "earlier startup"])
def test_a_reboot_does_not_excuse_corruption_of_durable_records(evidence):
    log = filled()
    zero(log, 2, 3)
    if evidence == "checkpoint":
        log.manager.checkpoint()
    else:
        log.kill()
        check_starts_offline(log)
    log.cut_power()
    check_starts_offline(log)
    assert "lost offsets 2 to 3" in log.repair()
    assert log.read_committed() == without(2, 3)


def test_a_restored_file_brings_the_partition_back():
    log = filled()
    ((path, backup),) = log.files(".log").items()
    zero(log, 2, 2)
    log.kill()
    check_starts_offline(log)
    log.kill()
    log.disk.write(path, backup)
    log.start()
    assert (log.read_committed(), log.problems(), log.files("corrupt")) == (VALUES, set(), {})


@pytest.mark.parametrize("size", [1, 16, 17, 60, 70])
def test_a_torn_write_is_truncated(size):
    log = filled()
    log.manager.checkpoint()
    log.kill()
    log.disk.open(log.locate(0)[0]).append(batch(b"unacknowledged", base_offset=8)[:size])
    log.start()
    assert (log.read_committed(), log.append(b"new"), log.problems()) == (VALUES, 8, set())


def test_a_hole_that_a_power_cut_explains_is_truncated_and_saved():
    log = filled()
    zero(log, 6, 6)
    log.cut_power()
    log.start()
    assert log.read_committed() == without(6, 7)
    assert [VALUES[7] in data for data in log.files(".removed").values()] == [True]
    assert (log.append(b"new"), log.problems()) == (8, {"truncation"})


@pytest.mark.parametrize(("event", "offset"), [("reboot", 2), ("reboot", 7), ("upgrade", 2)])
def test_a_power_cut_does_not_explain_a_flipped_bit(event, offset):
    log = filled()
    path, position, _ = log.locate(offset)
    log.flip(path, position + 70)
    if event == "reboot":
        log.cut_power()
    else:
        log.kill()
        log.disk.remove("/data/.ottla-boot-id")
        log.disk.make_directory("/data/__cluster_metadata-0")
        log.disk.write("/data/__cluster_metadata-0/recovery-point", b"")
    check_starts_offline(log)


def test_truncating_a_log_as_kafka_would_is_reported():
    log = filled()
    log.flip(log.locate(0)[0], 70)
    log.kill()
    log.disk.remove("/data/.ottla-boot-id")
    log.start()
    assert (log.problems(), len(log.files(".removed"))) == ({"truncation"}, 1)


@pytest.mark.slow
@pytest.mark.parametrize("sector", range(3))
def test_no_unwritten_sector_is_taken_for_corruption(sector):
    for size in range(405, 445):  # the second batch starts just before a sector boundary, and ends just after one
        log = SimulatedPartition()
        log.append(b"x" * size)
        log.append(b"y" * 482)
        path, position, size_bytes = log.locate(1)
        start, end = max(position, sector * 512), min(position + size_bytes, (sector + 1) * 512)
        log.overwrite(path, start, bytes(max(end - start, 0)))
        log.cut_power()
        log.start()
        assert (log.read_committed()[0], log.problems()) == (b"x" * size, set())


def test_an_overwritten_tail_is_saved():
    log = filled()
    path, position, size = log.locate(7)
    log.overwrite(path, position, b"?" * size)
    log.kill()
    log.start()
    assert list(log.files(".removed").values()) == [b"?" * size]


def test_binary_values_do_not_make_the_search_for_intact_batches_quadratic(monkeypatch):
    log = SimulatedPartition()
    log.append(b"".join(struct.pack(">qiq", number, 500_000, 7) for number in range(1000)))
    log.append(b"x" * 600_000)
    log.flip(log.locate(0)[0], 30)
    sizes, pread = [], MemoryFile.pread
    monkeypatch.setattr(MemoryFile, "pread", lambda file, size, at: sizes.append(size) or pread(file, size, at))
    log.kill()
    check_starts_offline(log)
    assert sum(sizes) < 5_000_000


def transactions_across_segments(**options):
    """Producer 1's abort marker is alone in the second of three segments. Producer 2's transaction spans all."""
    log = SimulatedPartition(**options)
    log.append_transactional(1, b"aborted", key=b"a")
    log.append_transactional(2, b"spanning", key=b"b")
    log.manager.log(TP).roll()
    log.end_transaction(1, commit=False)
    log.manager.log(TP).roll()
    log.append_transactional(1, b"committed", key=b"c")
    for producer_id in (1, 2):
        log.end_transaction(producer_id, commit=True)
    return log


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("loss", ["all files", "log file", "content"])
def test_a_marker_that_is_lost_with_its_segment_exposes_nothing(loss, end):
    log = transactions_across_segments()
    getattr(log, end)()
    for path in log.files("2.log", *(("2.index", "2.timeindex", "2.txnindex", "2.snapshot") * (loss == "all files"))):
        log.disk.write(path, b"") if loss == "content" else log.disk.remove(path)
    check_starts_offline(log)
    assert "lost offset 2; the transaction of producer 1" in log.repair()
    assert log.read_committed() == {1: b"spanning", 3: b"committed"}


def test_a_marker_that_a_power_cut_took_before_a_roll_exposes_nothing():
    log = transactions_across_segments()
    log.cut_power()
    log.remove_inventory()
    log.disk.write(log.locate(2)[0], b"")
    log.start()
    assert (log.read_committed(), log.problems(), log.append(b"new")) == ({}, {"truncation"}, 6)


def test_a_moved_log_does_not_inherit_the_checkpoints_of_a_deleted_topic():
    log = filled(properties={"log.dirs": "/data,/other"})
    log.manager.checkpoint()
    log.manager.delete(TP)
    log.topic_id = TopicId(bytes(range(16)))
    log.manager.directory_admin.move_to_directory(TP, "/other")
    log.manager.create(TP, log.topic_id, log.config)
    log.append(b"new")
    log.manager.directory_admin.move_to_directory(TP, "/data")
    log.faults.fails = lambda _, path: "offset-checkpoint" in path
    log.advance(1)
    log.kill()
    log.start()
    assert (log.manager.directory_of(TP).path, log.append(b"next"), log.problems()) == ("/data", 1, set())


def test_a_marker_that_compaction_removed_is_not_lost():
    log = transactions_across_segments(cleanup_policy=("compact",), delete_retention_ms=1, internal_segment_bytes=160)
    for _ in range(8):
        log.append(bytes(80), key=b"d")
        log.advance(600)
    assert log.locate(2) == log.locate(3)
    expected = log.read_committed()
    log.stop()
    log.config = log.config._replace(cleanup_policy=("delete",))
    log.start()
    assert (log.read_committed(), log.repair()) == (expected, "")


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_transaction_whose_batches_and_marker_were_removed_does_not_reopen(end):
    log = SimulatedPartition(cleanup_policy=("compact",), delete_retention_ms=1, internal_segment_bytes=160)
    log.append_transactional(1, bytes(80), key=b"a")
    log.manager.log(TP).roll()
    trim(log.manager, 1)
    log.advance(600)
    log.end_transaction(1, commit=False)
    for _ in range(8):
        log.clock.advance(86_400)  # the producer expires
        log.append(bytes(80), key=b"d")
        log.advance(600)
    assert log.locate(1) == log.locate(2)
    expected = log.read_committed()
    getattr(log, end)()
    log.disk.remove("/data/recovery-point-offset-checkpoint")
    for path in list(log.files(".snapshot"))[1:]:
        log.disk.remove(path)
    log.start()
    assert log.read_committed() == expected != {}


def test_a_removed_transaction_is_not_taken_for_the_next_one_of_its_producer():
    log = SimulatedPartition()
    log.append_transactional(1, b"deleted")
    log.manager.log(TP).roll()  # the snapshot at offset 1 lists the transaction as open
    trim(log.manager, 1)
    log.advance(600)
    log.append(b"plain")
    log.end_transaction(1, commit=True)
    log.manager.log(TP).roll()
    log.append_transactional(1, b"next")
    log.end_transaction(1, commit=True)
    log.stop()
    path, position, _ = log.locate(2)
    log.disk.write(path, log.disk.read(path)[:position])  # as compaction removes a marker without batches
    log.remove_inventory()
    log.start()
    assert (log.read_committed(), log.problems()) == ({1: b"plain", 3: b"next"}, set())


def test_a_marker_that_is_lost_after_retention_took_the_first_batch_exposes_nothing():
    log = SimulatedPartition()
    for _ in range(2):
        log.append_transactional(1, b"aborted")
        log.manager.log(TP).roll()
    trim(log.manager, 1)
    log.advance(600)
    log.end_transaction(1, commit=False)
    log.manager.log(TP).roll()
    log.append_transactional(1, b"committed")
    log.end_transaction(1, commit=True)
    log.stop()
    log.disk.remove(log.locate(2)[0])
    check_starts_offline(log)
    log.repair()
    assert log.read_committed() == {3: b"committed"}


def test_restoring_a_segment_does_not_expose_a_transaction_that_was_aborted_without_it():
    log = SimulatedPartition()
    for append in (log.append, partial(log.append_transactional, 1), log.append):
        append(b"value")
        log.manager.checkpoint()
        log.manager.log(TP).roll()
    log.kill()
    path = log.locate(1)[0]
    backup = log.disk.read(path)
    log.disk.remove(path)
    log.start()
    log.end_transaction(1, commit=False)
    log.stop()
    log.disk.write(path, backup)
    log.start()
    assert list(log.read_committed()) == [0, 2]


def test_the_retry_of_a_batch_lost_before_a_roll_is_not_a_duplicate():
    log = SimulatedPartition()
    for sequence in range(2):
        log.append(b"old", producer=(1, 0, sequence))
    log.manager.log(TP).roll()
    log.advance(0)
    log.cut_power()
    path, position, _ = log.locate(1)
    log.disk.open(path).truncate(position)
    log.remove_inventory()
    log.start()
    log.manager.checkpoint()
    log.kill()
    log.start()
    log.append(b"retry", producer=(1, 0, 1))
    assert log.read_committed() == {0: b"old", 2: b"retry"}


def test_a_wrong_length_after_a_clean_shutdown_is_not_a_torn_tail():
    log = filled()
    log.stop()
    path, position, _ = log.locate(5)
    log.flip(path, position + 9)
    check_starts_offline(log)
    log.repair()
    assert log.read_committed() == without(5)


def test_a_batch_within_a_value_is_not_taken_for_a_batch():
    log = SimulatedPartition()
    for value in (b"first", batch(b"forged", base_offset=1), b"last"):
        log.append(value)
    path, position, _ = log.locate(1)
    log.flip(path, position + 30)
    log.repair()
    assert log.read_committed() == {0: b"first", 2: b"last"}


def test_the_checkpoints_of_a_deleted_topic_do_not_apply_to_its_successor():
    log = filled()
    trim(log.manager, 6)
    log.advance(0)
    log.manager.delete(TP)
    log.topic_id = TopicId(bytes(range(16)))
    log.manager.create(TP, log.topic_id, log.config)
    log.append(b"new")
    log.kill()
    log.start()
    assert (log.read_committed(), log.append(b"next"), log.problems()) == ({0: b"new"}, 1, set())


def interleaved_transactions():
    """Producer 1 aborts at offset 3 and then commits in the same epoch, while two others have open transactions."""
    log = SimulatedPartition()
    for producer_id, value in ((2, b"two"), (3, b"three"), (1, b"aborted")):
        log.append_transactional(producer_id, value)
    log.end_transaction(1, commit=False)
    log.append_transactional(1, b"committed")
    for producer_id in (1, 2, 3):
        log.end_transaction(producer_id, commit=True)
    log.kill()
    return log


@pytest.mark.parametrize("offset", [3, 5, 7])
@pytest.mark.parametrize("byte", [0, 18, 22, 50, 69])
def test_a_marker_with_one_flipped_bit_is_restored(offset, byte):
    log = interleaved_transactions()
    before = log.files(".log")
    path, position, _ = log.locate(offset)
    log.flip(path, position + byte)
    assert f"marker at offset {offset} is restored" in log.repair()
    assert log.files(".log") == before


def test_a_lost_abort_marker_is_restored_from_the_transaction_index():
    log = interleaved_transactions()
    zero(log, 3, 3)
    check_starts_offline(log)
    log.repair()
    assert log.read_committed() == {0: b"two", 1: b"three", 4: b"committed"}


@pytest.mark.parametrize("last", range(3, 8))
def test_a_lost_marker_neither_exposes_nor_blocks_a_transaction(last):
    log = interleaved_transactions()
    zero(log, 3, last)
    log.disk.remove(*log.files(".txnindex"))
    assert "producer 1 from offset 2 may have lost its marker" in log.repair(durable_offset=8, was_clean=True)
    log.append(b"new")
    assert log.read_committed() == ({4: b"committed", 8: b"new"} if last == 3 else {8: b"new"})


def test_a_missing_end_within_a_transaction_needs_a_repair():
    log = interleaved_transactions()
    log.start()
    log.stop()
    path, position, _ = log.locate(3)
    log.disk.open(path).truncate(position)
    check_starts_offline(log)
    log.repair(durable_offset=8, was_clean=True)
    log.append(b"new")
    assert log.read_committed() == {8: b"new"}


def test_sequence_numbers_show_that_a_gap_held_no_marker():
    log = SimulatedPartition()
    for value in VALUES.values():
        log.append_transactional(1, value)
    log.end_transaction(1, commit=True)
    zero(log, 2, 4)
    log.repair()
    assert log.read_committed() == without(2, 3, 4)


def test_a_repair_copies_in_several_chunks():
    log = SimulatedPartition()
    values = [bytes([number]) * 700_000 for number in range(1, 5)]
    for value in values:
        log.append(value)
    path, position, _ = log.locate(0)
    log.stop()
    log.flip(path, position + 100)
    log.repair()
    assert list(log.read_committed().values()) == values[1:]


@pytest.mark.slow
def test_a_repair_can_be_interrupted_anywhere():
    for step in count():
        log, faults = interleaved_transactions(), Faults(Random(step), cut_at=step)
        zero(log, 3, 3)
        with suppress(PowerCut):
            repair_partition(FaultyFileSystem(log.disk, faults), log.directory)
        log.disk = log.disk.cut_power(Random(step))
        log.repair()
        values = log.read_committed()
        assert (values.get(2), values[4]) == (None, b"committed")
        assert bytes(78) in log.files(".removed").values()
        if not faults.is_cut:
            break


@pytest.mark.parametrize("is_indexed", [False, True])
@pytest.mark.parametrize("byte", [0, 3, 4, 5, 7, 12])
def test_a_jafka_log_keeps_positions_and_offsets(is_indexed, byte):
    log = filled(ottla_format="jafka")
    if is_indexed:
        log.stop()
        log.start()
    log.kill()
    ((path, data),) = log.files(".jafka").items()
    log.flip(path, 2 * len(data) // len(VALUES) + byte)
    check_starts_offline(log)
    assert "1 placeholder" in log.repair()
    assert log.read_committed() == VALUES | {2: bytes(len(VALUES[2]))}
    assert log.disk.size(path) == len(data)


@pytest.mark.parametrize("offset", [1, 6], ids=["inactive segment", "active segment"])
def test_corruption_that_startup_does_not_read_is_reported_until_it_expires(offset, monkeypatch, caplog):
    monkeypatch.setattr("ottla.server.storage.scrubber.STEP_BYTES", 1)
    log = filled(internal_segment_bytes=320, retention_ms=3_600_000)
    log.stop()
    path, position, _ = log.locate(offset)
    log.flip(path, position + 70)
    assert f"offsets {offset} to {offset} are damaged" in scrubbed_message(log)
    assert f"{path}, byte {position}: " in caplog.text
    assert log.append(b"new") == len(VALUES)
    for _ in range(4):
        log.advance(3600)
    assert not log.problems()


def test_compaction_during_a_scrub_is_not_reported_as_corruption(monkeypatch, caplog):
    monkeypatch.setattr("ottla.server.storage.scrubber.STEP_BYTES", 1)
    log = SimulatedPartition(cleanup_policy=("compact",))
    for size in range(1, 9):
        log.append(bytes(size * 10), key=b"%d" % (size % 5))
    for _ in range(3):
        log.advance(30)
    log.manager.log(TP).roll()
    for _ in range(10):
        log.advance(30)
    assert (len(log.read_committed()), caplog.text) == (5, "")


@pytest.mark.parametrize("kept_bytes", [0, 5])
def test_a_shortened_jafka_log_reuses_no_offset(kept_bytes):
    log = filled(ottla_format="jafka")
    log.stop()
    ((path, data),) = log.files(".jafka").items()
    log.disk.open(path).truncate(len(data) // 2 + kept_bytes)
    check_starts_offline(log)
    assert "4 placeholder" in log.repair()
    assert log.append(b"new") == len(VALUES)


def test_a_corrupt_compressed_jafka_message_keeps_its_record_count():
    log = SimulatedPartition(ottla_format="jafka")
    message = bytearray(build_set([gzip.compress(build_set(b"%d" % (number % 9) for number in range(100)))]))
    message[5] = GZIP
    log.logs.of_topic(TP).append(bytes(message), 1, 100)
    log.append(b"last")
    log.stop()
    log.flip(*log.files(".jafka"), 30)
    assert "100 placeholder" in log.repair()
    assert log.read_committed()[100] == b"last"


def test_a_transaction_index_is_not_rebuilt_from_a_marker_that_has_turned_into_a_commit():
    log = SimulatedPartition()
    log.append_transactional(1, b"aborted")
    log.end_transaction(1, commit=False)
    log.manager.log(TP).roll()
    log.append(b"later")
    log.stop()
    path, position, _ = log.locate(1)
    log.flip(path, position + 69)  # the type of the marker
    for index in log.files("index"):
        log.disk.remove(index)
    check_starts_offline(log)
    log.repair()
    assert log.read_committed() == {2: b"later"}


def test_an_abort_marker_that_is_lost_with_the_records_before_it_is_restored_at_its_offset():
    log = SimulatedPartition()
    log.append_transactional(1, b"aborted")
    log.append(b"lost")
    log.end_transaction(1, commit=False)
    log.append(b"kept")
    zero(log, 1, 2)
    assert "marker at offset 2 is restored" in log.repair()
    assert log.read_committed() == {3: b"kept"}
    ((_, data),) = log.files(".log").items()
    assert [(one.base_offset, one.is_control) for one in split_batches(data)][1:3] == [(1, False), (2, True)]


def test_a_corrupt_batch_of_a_markers_size_is_not_taken_for_a_marker():
    log = SimulatedPartition()
    log.append(b"before")
    log.append(b"x" * 10)
    log.append(b"after")
    path, position, size = log.locate(1)
    assert size == MARKER_BYTES
    log.flip(path, position + 70)
    assert "lost offset 1" in log.repair()
    assert log.read_committed() == {0: b"before", 2: b"after"}


def test_a_repair_that_cannot_save_the_corrupt_bytes_changes_no_segment():
    log = filled()
    zero(log, 2, 3)
    log.kill()
    before = log.files(".log")
    full = FaultyDisk(log.disk)
    full.fill("append", path=".removed")
    with pytest.raises(OSError):
        repair_partition(full, log.directory)
    assert log.files(".log", ".removed") == before


def test_a_producer_snapshot_that_lists_a_lost_batch_is_deleted_if_the_disk_is_too_full_to_replace_it():
    """A later startup would load it, and take the retry of that batch for a duplicate."""
    log = SimulatedPartition()
    for sequence in range(2):
        log.append(b"old", producer=(1, 0, sequence))
    log.manager.log(TP).roll()
    log.advance(0)
    log.cut_power()
    path, position, _ = log.locate(1)
    log.disk.open(path).truncate(position)
    assert log.files(".snapshot")
    full = FaultyDisk(log.disk)
    full.fill("write", path=".snapshot")
    LogHarness(Path("/data"), log.config, filesystem=full, fsync=True)
    assert not log.files(".snapshot")
