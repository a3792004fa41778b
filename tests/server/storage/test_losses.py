"""A log refuses the offsets of lost and damaged files, and never takes a legitimate gap for a loss."""

from contextlib import suppress
from itertools import count
from random import Random

import pytest

from ottla.common.records.batch import BATCH_LENGTH_AT, split_batches
from ottla.errors import CorruptMessage, KafkaStorageError
from ottla.server.storage.fs.file_names import INVENTORY
from ottla.server.storage.log.inventory import find_losses, measure_segments, read_inventory, segment_path
from ottla.server.storage_interface import ReadLimit
from ottla.testing.clock import START_WALL_MS
from ottla.testing.faults import PowerCut
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP, take_bytes, trim

HOUR_MS = 3_600_000
TOTAL = 15
"""The segments begin at 0, 4, 8 and 12."""


def filled(**config):
    log = SimulatedPartition(internal_segment_bytes=320, **{"retention_ms": -1, **config})
    for offset in range(TOTAL):
        log.append(b"value%02d" % offset, timestamp_ms=START_WALL_MS + offset)
    assert list(measure_segments(log.disk, log.directory)) == [0, 4, 8, 12]
    return log


def remove(log, base_offset):
    for path in log.files(""):
        if path.startswith(segment_path(log.directory, base_offset).removesuffix("log")):
            log.disk.remove(path)


def cut(log, offset, extra_bytes=0):
    path, position, _ = log.locate(offset)
    log.disk.open(path).truncate(position + extra_bytes)


def refused_offsets(log):
    """Read from each offset. No read may pass over an offset, or return a damaged batch."""
    offsets, refused = log.logs.offsets(TP), []
    for offset in range(offsets.log_start_offset, offsets.high_watermark):
        try:
            result = log.logs.read(TP, offset, ReadLimit(1 << 20, offsets.high_watermark, True))
        except CorruptMessage:
            refused.append(offset)
        else:
            batches = list(split_batches(take_bytes(result)))
            assert batches[0].base_offset <= offset <= batches[0].last_offset
            assert all(batch.is_crc_valid() for batch in batches)
    return refused


def run_for(log, steps, seconds=30):
    for _ in range(steps):
        log.advance(seconds)


LOSSES = {
    "the oldest segment": (lambda log: remove(log, 0), [0, 1, 2, 3]),
    "a segment in the middle": (lambda log: remove(log, 4), [4, 5, 6, 7]),
    "two segments": (lambda log: (remove(log, 4), remove(log, 8)), [*range(4, 12)]),
    "all bytes of a segment": (lambda log: cut(log, 4), [4, 5, 6, 7]),
    "whole batches": (lambda log: cut(log, 6), [6, 7]),
    "half a batch": (lambda log: cut(log, 10, 30), [10, 11]),
}
LOST_ENDS = {
    "the newest segment": (lambda log: remove(log, 12), [12, 13, 14]),
    "the two newest segments": (lambda log: (remove(log, 8), remove(log, 12)), [*range(8, 15)]),
    "the newest batch": (lambda log: cut(log, 14), [14]),
    "half of the newest batch": (lambda log: cut(log, 14, 30), [14]),
}


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize(("lose", "lost"), LOSSES.values(), ids=LOSSES)
def test_only_the_lost_offsets_are_refused_until_the_files_are_back(lose, lost, end):
    log = filled()
    getattr(log, end)()
    saved = log.files(".log")
    lose(log)
    for restart in (log.stop, log.kill):
        log.start()
        assert refused_offsets(log) == lost
        assert (log.problems(), log.manager.health.offline_partitions()) == ({"data-loss"}, set())
        for _ in range(5):  # the rolls must not make the broker forget the loss
            log.append(b"new")
        restart()
    for path, data in saved.items():
        if path != max(saved):
            log.disk.write(path, data)
    log.start()
    assert (refused_offsets(log), log.problems()) == ([], set())
    assert len(log.read_committed()) == TOTAL + 10


@pytest.mark.parametrize(("lose", "lost"), LOST_ENDS.values(), ids=LOST_ENDS)
def test_a_log_without_its_newest_records_takes_no_writes_until_they_are_back(lose, lost):
    log = filled()
    log.stop()
    saved = log.files(".log")
    lose(log)
    for restart in (log.stop, log.cut_power):
        log.start()
        assert refused_offsets(log) == lost
        with pytest.raises(KafkaStorageError, match="has lost its newest records"):
            log.append(b"new")
        assert log.manager.health.offline_partitions() == {TP}
        run_for(log, 3)
        restart()
    for path, data in saved.items():
        log.disk.write(path, data)
    log.start()
    assert (refused_offsets(log), log.problems()) == ([], set())
    assert log.append(b"new") == TOTAL


def test_a_segment_that_is_removed_while_the_broker_runs_is_refused_and_not_created_again():
    log = filled()
    log.manager.close_files()
    path = segment_path(log.directory, 4)
    saved = log.disk.read(path)
    log.disk.remove(path)
    assert refused_offsets(log) == [4, 5, 6, 7]
    assert (log.problems(), log.manager.health.offline_partitions()) == ({"data-loss"}, set())
    with pytest.raises(CorruptMessage):
        log.logs.offset_for_timestamp(TP, START_WALL_MS + 5)
    assert not log.disk.exists(path)
    log.disk.write(path, saved)
    run_for(log, 1)
    assert (log.problems(), refused_offsets(log)) == (set(), [])


def test_a_trim_into_the_middle_of_a_gap_leaves_the_rest_of_it():
    log = filled()
    log.stop()
    remove(log, 4)
    log.start()
    trim(log.manager, 6)
    assert (refused_offsets(log), log.problems()) == ([6, 7], {"data-loss"})


def test_the_inventory_shows_a_lost_end_before_any_checkpoint_does():
    log = filled()
    log.kill()
    remove(log, 12)
    log.start()
    assert refused_offsets(log) == [12]


@pytest.mark.parametrize(("lose", "lost"), (LOSSES | LOST_ENDS).values(), ids=LOSSES | LOST_ENDS)
def test_after_a_repair_consumers_go_on_behind_the_records_that_were_given_up(lose, lost):
    log = filled()
    log.stop()
    lose(log)
    log.start()
    assert refused_offsets(log) == lost
    log.repair(given_up=[one for one in lost if one == lost[0] or one % 4 == 0])
    assert log.logs.offsets(TP).log_start_offset == 0
    assert log.append(b"new") == TOTAL
    assert list(log.read_committed()) == [offset for offset in range(TOTAL + 1) if offset not in lost]


@pytest.mark.parametrize(("lose", "_lost"), (LOSSES | LOST_ENDS).values(), ids=LOSSES | LOST_ENDS)
def test_a_loss_is_reported_although_no_client_uses_the_log(lose, _lost):
    log = filled(properties={"ottla.log.scrub.bytes.per.second": "0"})
    log.stop()
    lose(log)
    log.start()
    run_for(log, 2)
    assert log.problems() == {"data-loss"}


def test_a_whole_log_is_not_opened_to_be_checked_but_gets_its_first_inventory():
    log = filled()
    log.stop()
    log.start()
    run_for(log, 4)
    assert TP not in log.manager.loader.opened
    log.stop()
    log.disk.remove(f"{log.directory}/{INVENTORY}")
    log.start()
    run_for(log, 4)
    assert [one.base_offset for one in read_inventory(log.disk, log.directory).segments] == [0, 4, 8]


def test_an_aborted_transaction_in_a_restored_segment_stays_hidden():
    log = SimulatedPartition(internal_segment_bytes=320, retention_ms=-1)
    log.append(b"first")
    log.append_transactional(7, b"aborted")
    log.end_transaction(7, commit=False)
    for _ in range(6):
        log.append(b"later")
    log.stop()
    path = segment_path(log.directory, 0)
    saved = log.disk.read(path)
    cut(log, 1)
    log.disk.remove(path.replace(".log", ".txnindex"))
    log.start()
    assert refused_offsets(log)[:2] == [1, 2]
    log.stop()
    log.disk.write(path, saved)
    log.start()
    assert b"aborted" not in log.read_committed().values()


def test_a_search_by_time_does_not_pass_over_lost_records():
    log = filled()
    log.stop()
    remove(log, 4)
    log.start()
    with pytest.raises(CorruptMessage, match="offsets 4 to 7"):
        log.logs.offset_for_timestamp(TP, START_WALL_MS + 5)
    assert [log.logs.offset_for_timestamp(TP, START_WALL_MS + one).offset for one in (3, 9)] == [3, 9]


def test_a_trim_beyond_a_gap_ends_it():
    log = filled()
    log.stop()
    remove(log, 4)
    log.start()
    trim(log.manager, 8)
    assert log.problems() == set()
    log.advance(0)
    log.kill()
    log.start()
    assert (refused_offsets(log), log.problems()) == ([], set())


def test_retention_passes_a_gap_only_once_the_records_after_it_have_expired():
    log = SimulatedPartition(internal_segment_bytes=320, retention_ms=HOUR_MS)
    for offset in range(TOTAL):
        log.append(b"value%02d" % offset, timestamp_ms=START_WALL_MS - 2 * HOUR_MS * (offset < 4))
    log.stop()
    remove(log, 4)
    log.start()
    run_for(log, 3, 300)
    assert refused_offsets(log) == [4, 5, 6, 7]
    run_for(log, 3, 3600)
    assert (log.logs.offsets(TP).log_start_offset, log.problems()) == (TOTAL, set())


def test_compaction_waits_while_records_are_missing():
    log = filled(cleanup_policy=("compact",))
    log.stop()
    remove(log, 4)
    log.start()
    run_for(log, 4)
    assert refused_offsets(log) == [4, 5, 6, 7]
    assert list(measure_segments(log.disk, log.directory)) == [0, 8, 12]


def test_a_file_that_is_cut_within_a_batch_is_not_passed_even_without_an_inventory():
    log = filled()
    log.stop()
    log.disk.remove(f"{log.directory}/{INVENTORY}")
    cut(log, 6, 30)
    log.start()
    with pytest.raises(KafkaStorageError, match="incomplete batch"):
        log.logs.read(TP, 6, ReadLimit(1 << 20, TOTAL, True))


# ---- damage


@pytest.mark.parametrize("at", [70, BATCH_LENGTH_AT, BATCH_LENGTH_AT + 1], ids=["value", "invalid length", "long"])
@pytest.mark.parametrize("offset", [4, 7, 13])
def test_a_batch_that_the_scrubber_has_found_damaged_is_not_delivered(offset, at):
    log = filled(index_interval_bytes=1)
    log.stop()
    log.start()
    assert refused_offsets(log) == []
    path, position, _ = log.locate(offset)
    log.flip(path, position + at, bit=7)
    run_for(log, 5)
    assert (refused_offsets(log), log.problems()) == ([offset], {"damaged-records"})
    assert log.append(b"new") == TOTAL


def test_all_damage_in_a_segment_is_refused_after_a_restart_until_it_is_mended():
    log = filled()
    log.stop()
    places = [log.locate(offset) for offset in (4, 6)]
    for path, position, _ in places:
        log.flip(path, position + 70)
    log.start()
    run_for(log, 5)
    for remaining, (path, position, _) in zip(([4, 6], [6]), places, strict=True):
        log.stop()
        log.start()
        assert refused_offsets(log) == remaining
        log.flip(path, position + 70)
    log.stop()
    log.start()
    assert (refused_offsets(log), log.problems()) == ([], set())


# ---- legitimate gaps


def compacted():
    log = SimulatedPartition(internal_segment_bytes=320, cleanup_policy=("compact",), min_cleanable_dirty_ratio=0.0)
    for offset in range(TOTAL):
        log.append(b"value", key=b"%d" % (offset if offset % 4 == 0 else -1))
    return log


def test_a_segment_that_compaction_has_written_is_listed_before_the_next_checkpoint():
    log = compacted()
    original = measure_segments(log.disk, log.directory)
    while measure_segments(log.disk, log.directory) == original:
        log.advance(1)
    *inactive, _ = measure_segments(log.disk, log.directory).items()
    listed = read_inventory(log.disk, log.directory).segments
    assert [(one.base_offset, one.size_bytes) for one in listed] == [one for one in inactive if one[1]]


def test_the_gaps_of_compaction_are_no_loss_after_it_is_turned_off_but_a_missing_segment_is():
    log = compacted()
    run_for(log, 6)
    expected = log.read_committed()
    assert len(expected) < TOTAL
    log.stop()
    log.config = log.config._replace(cleanup_policy=("delete",), retention_ms=-1)
    log.start()
    assert (log.read_committed(), log.problems()) == (expected, set())
    log.stop()
    remove(log, 0)
    log.start()
    with pytest.raises(CorruptMessage):
        log.read_committed()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("make", [compacted, lambda: filled(retention_ms=1)], ids=["compaction", "retention"])
def test_no_power_cut_during_a_removal_leaves_an_inventory_that_lists_too_much(make, seed):
    original = make()
    original.stop()
    for cut_at in count(1):
        log = make()
        log.stop()
        with suppress(PowerCut):
            log.start(cut_at)
            log.append(b"rolls", bytes(200), key=b"key")
            run_for(log, 3, 300)
        is_last = not log.faults.is_cut
        disk = log.disk.cut_power(Random(seed)) if seed else log.disk.kill()
        sizes = measure_segments(disk, log.directory)
        if (inventory := read_inventory(disk, log.directory)) is not None:
            assert not list(find_losses(disk, log.directory, inventory, sizes, 0)), cut_at
        if is_last:
            break
    assert sizes != measure_segments(original.disk, log.directory)


def test_retention_frees_a_disk_that_is_too_full_for_the_inventory():
    log = filled(retention_ms=HOUR_MS)
    log.fill("replace", "write", path=INVENTORY)
    run_for(log, 3, 3600)
    assert list(measure_segments(log.disk, log.directory)) == [TOTAL]
    log.kill()
    log.start()
    assert (log.logs.offsets(TP).log_start_offset, log.problems()) == (TOTAL, set())


def test_a_slow_flush_does_not_list_a_deleted_segment_again():
    log = filled()
    opened = log.manager.log(TP)
    flush = opened.inventory.after_sync(opened, TOTAL)
    opened.take_oldest(1)
    opened.prepare_removal()()
    flush()
    assert [one.base_offset for one in read_inventory(log.disk, log.directory).segments] == [4, 8]


def test_a_corrupt_inventory_accuses_nobody(caplog):
    log = filled()
    log.stop()
    path = f"{log.directory}/{INVENTORY}"
    log.disk.write(path, log.disk.read(path).replace(b"end 13", b"end 93"))
    log.start()
    assert log.append(b"new") == TOTAL
    assert f"{INVENTORY} is corrupt" in caplog.text


@pytest.mark.parametrize("offset", [12, 15], ids=["after the roll", "before the roll"])
def test_recovery_leaves_no_torn_producer_snapshot(offset):
    log = filled()
    log.kill()
    path = f"{log.directory}/{offset:020}.snapshot"
    log.disk.write(path, b"")
    log.disk.remove(f"{log.directory}/resume-points")
    log.start()
    assert log.disk.read(path) if offset == 12 else not log.disk.exists(path)


def test_recovery_syncs_the_producer_snapshot_of_a_roll():
    log = SimulatedPartition(fsync=False, internal_segment_bytes=320)
    for offset in range(5):
        log.append(b"value%02d" % offset)
    log.kill()
    log.start()
    assert f"{log.directory}/{4:020}.snapshot" in log.paths("sync_file")
