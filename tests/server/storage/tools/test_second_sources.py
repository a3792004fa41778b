"""Each file without a checksum is compared with a second source, and no repair vouches for what it cannot know."""

import pytest

from ottla.server.engines.storage_tools import Repair
from ottla.server.storage import inventory_stamp
from ottla.server.storage.from_backup.repair import Backup, RepairFromBackup
from ottla.server.storage.log.inventory import read_inventory, segment_path, write_inventory
from ottla.server.storage.logdir.checkpoint_files import read_offsets, write_offsets
from ottla.server.storage.tools.survey import Survey
from ottla.server.storage.tools.verify import LOST_END, Verifier
from ottla.testing.clock import START_WALL_MS
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP, trim
from tests.support.batches import writable_batch
from tests.support.memory import allocated_by

DIRECTORY = SimulatedPartition.directory
TRIMS = "/data/log-start-offset-checkpoint"
EPOCHS = f"{DIRECTORY}/leader-epoch-checkpoint"
INVENTORY = f"{DIRECTORY}/ottla-inventory"


@pytest.fixture(autouse=True)
def _no_metadata_log(monkeypatch):
    """It would show that no other broker has run, that there was no restore, and that the topic is not compacted."""
    monkeypatch.setattr(RepairFromBackup, "_may_be_compacted", lambda *_: False)
    monkeypatch.setattr(inventory_stamp, "has_current_inventories", lambda *_: True)
    monkeypatch.setattr(Survey, "may_be_restored_since", lambda *_: False)


def survey(files, paths=("/data",)):
    return Survey(files, paths, None)


def findings(log):
    return [f"{one.path.rpartition('/')[2]}: {one.problem}" for one in Verifier(survey(log.disk)).verify_all().findings]


def repair(log):
    """Return the errors of a repair without a backup."""
    work = Repair(survey(log.disk), is_dry_run=False, gives_up_missing=False, cuts_metadata=False)
    work.run()
    return work.errors


def repair_from(backup, log):
    work = RepairFromBackup(log.disk, ["/data"], Backup(backup, ["/data"]), survey, is_dry_run=False)
    return work.run(lambda _: lambda _: None)


def new_log(**config):
    log = SimulatedPartition(**{"internal_segment_bytes": 320, "index_interval_bytes": 1, "retention_ms": -1} | config)
    log.disk.replace("/data/meta.properties", b"version=1\nnode.id=1\ncluster.id=ours\n")
    return log


def append(log, offsets):
    """Each segment takes four records, and the leader epoch rises at offset 6."""
    for offset in offsets:
        log.logs.begin_append(
            TP, writable_batch(b"%07d" % offset, timestamp_ms=START_WALL_MS + offset), int(offset >= 6)
        )
        log.advance(0)


def filled(count=11, **config):
    log = new_log(**config)
    append(log, range(count))
    return log


def copy_of(log):
    copy = MemoryFileSystem(log.disk_clock)
    copy.make_directory(DIRECTORY)
    for path in (*log.files(""), "/data/meta.properties", *filter(log.disk.exists, [TRIMS])):
        copy.write(path, log.disk.read(path))
    return copy


def stopped(log):
    """Stop the broker, and return a backup."""
    log.stop()
    return copy_of(log)


def served(log):
    log.start()
    return list(log.read_committed())


# ---- indexes


def with_transactions():
    """Producer 1 commits 0, and aborts 2 with the marker 4 in the next segment. Producer 2 aborts 3 with marker 5."""
    log = new_log()
    log.append_transactional(1, b"kept")
    log.end_transaction(1, commit=True)
    log.append_transactional(1, b"aborted")
    log.append_transactional(2, b"aborted")
    for producer_id in (1, 2):
        log.end_transaction(producer_id, commit=False)
    return log, f"{DIRECTORY}/{4:020}.txnindex"


def test_a_removed_transaction_index_is_missed_although_its_records_are_in_another_segment():
    log, index = with_transactions()
    backup = stopped(log)
    log.disk.remove(index)
    assert findings(log) == [f"{4:020}.txnindex: lacks the transaction aborted at offset 4"]
    assert repair_from(backup, log).is_whole
    assert served(log) == [0]


@pytest.mark.parametrize(
    ("position", "value"),
    [(9, 2), (17, 0), (17, 3), (25, 5), (33, 4), (67, 7)],
    ids=["producer", "earlier start", "later start", "marker", "stable offset", "stable offset beyond the marker"],
)
def test_a_wrong_field_of_an_aborted_transaction_is_found_and_rebuilt(position, value):
    log, index = with_transactions()
    log.stop()
    original = log.disk.read(index)
    log.overwrite(index, position, bytes([value]))
    assert len(findings(log)) == 1
    assert (repair(log), log.disk.read(index)) == ([], original)


def test_an_entry_without_an_abort_marker_is_found():
    log, index = with_transactions()
    log.stop()
    committed = b"".join(number.to_bytes(size) for number, size in ((0, 2), (1, 8), (0, 8), (1, 8), (2, 8)))
    log.disk.write(index.replace("4.txn", "0.txn"), committed)
    assert findings(log) == [f"{0:020}.txnindex: has a wrong entry for offset 1"]


def test_a_transaction_whose_first_records_have_expired_is_no_finding():
    log, _ = with_transactions()
    trim(log.manager, 4)
    log.advance(600)
    log.stop()
    assert list(log.files(".log")) == [segment_path(DIRECTORY, 4)]
    assert findings(log) == []


@pytest.mark.parametrize(("suffix", "position"), [("index", 3), ("index", 19), ("timeindex", 11), ("timeindex", 7)])
def test_a_wrong_index_entry_is_found_although_the_entries_are_in_order(suffix, position):
    log = new_log(internal_segment_bytes=1000)
    for number in range(4):
        log.append(b"two", b"records", timestamp_ms=START_WALL_MS + 10 * number)
    log.stop()
    path = f"{DIRECTORY}/{0:020}.{suffix}"
    log.flip(path, position, bit=1 if position == 11 else 0)
    (finding,) = findings(log)
    assert f".{suffix}: has a wrong entry" in finding
    assert (repair(log), findings(log)) == ([], [])


def test_a_repair_does_not_vouch_for_the_producers_before_the_first_segment():
    log = filled()
    trim(log.manager, 4)
    log.advance(600)
    log.stop()
    log.flip(f"{DIRECTORY}/{4:020}.snapshot", 3)
    (error,) = repair(log)
    assert "had the only record of the producers" in error


# ---- the fields of a batch that its checksum leaves out


def flip_in_batch(log, offset, position, bit):
    path, start, _ = log.locate(offset)
    log.flip(path, start + position, bit)


@pytest.mark.parametrize("count", [9, 11], ids=["alone in its segment", "behind others"])
@pytest.mark.parametrize("has_backup", [False, True])
def test_the_last_batchs_base_offset_is_put_back_from_the_recovery_point(count, has_backup):
    log = filled(count)
    backup, original = stopped(log), log.files(".log")
    flip_in_batch(log, count - 1, 7, bit=6)
    assert f"{8:020}.log: the last batch has the base offset {count + 63} (expected {count - 1})" in findings(log)
    assert repair_from(backup, log).is_whole if has_backup else not repair(log)
    assert (log.files(".log"), findings(log)) == (original, [])


@pytest.mark.parametrize("recovery_point", [10, 11, 75])
def test_only_the_recovery_point_makes_a_gap_before_the_last_batch_a_fault(recovery_point):
    log = filled()
    log.stop()
    flip_in_batch(log, 10, 7, bit=6)
    log.remove_inventory()
    write_offsets(log.disk, "/data/recovery-point-offset-checkpoint", {TP: recovery_point})
    assert any("base offset" in one for one in findings(log)) == (recovery_point == 11)


def test_a_wrong_leader_epoch_in_a_batch_is_found():
    log = filled()
    backup, original = stopped(log), log.files(".log")
    flip_in_batch(log, 2, 15, bit=3)
    assert not repair_from(backup, log).is_whole
    (error,) = repair(log)
    assert "offset 2 has the leader epoch 8, and leader-epoch-checkpoint gives it 0" in error
    assert (log.files(".log"), findings(log)) == (original, [])


def test_wrong_leader_epochs_are_rebuilt_from_the_batches():
    log = filled()
    backup, original = stopped(log), log.disk.read(EPOCHS)
    log.disk.write(EPOCHS, original.replace(b"1 6", b"1 4"))
    assert repair_from(backup, log).is_whole
    assert log.disk.read(EPOCHS) == original


def test_leader_epochs_that_a_broker_has_used_twice_are_no_finding():
    log = filled()
    log.append(b"from a broker whose metadata was older")
    log.stop()
    assert findings(log) == []


def test_a_repair_that_gives_a_batch_up_fails_and_leaves_no_wrong_leader_epoch():
    """The empty batch at offset 6 gets the leader epoch of offset 5."""
    log = filled()
    log.stop()
    flip_in_batch(log, 6, 70, bit=0)
    assert ["cannot undo that" in error for error in repair(log)] == [True]
    assert findings(log) == []


def test_leader_epochs_may_lag_after_a_crash():
    log = filled(5)
    log.stop()
    earlier = log.disk.read(EPOCHS)
    log.start()
    append(log, range(5, 8))
    log.kill()
    log.disk.write(EPOCHS, earlier)
    assert findings(log) == []


# ---- trims


def trimmed(offset):
    log = filled()
    trim(log.manager, offset)
    log.advance(0)
    return log, stopped(log)


@pytest.mark.parametrize("content", [None, b"0\n1\nt 0 1\n", b"0\n1\nu 0 3\n", b"0\n3\nt 0 3\n"])
def test_a_trim_is_put_back_from_the_backup(content):
    log, backup = trimmed(3)
    log.disk.remove(TRIMS)
    if content is not None:
        log.disk.write(TRIMS, content)
    is_corrupt = content == b"0\n3\nt 0 3\n"
    assert bool(findings(log)) == (content is None or is_corrupt)
    assert repair_from(backup, log).is_whole != is_corrupt
    assert served(log) == list(range(3, 11))


def test_a_repair_does_not_vouch_for_a_trim_after_the_backup():
    log, backup = trimmed(1)
    log.start()
    trim(log.manager, 3)
    log.stop()
    log.disk.remove(TRIMS)
    (doubt,) = repair_from(backup, log).doubts
    assert "a trim of t-0 to offset 3" in doubt.problem
    assert read_offsets(log.disk, TRIMS) == {TP: 1}


def test_a_trim_that_the_log_has_never_had_hides_no_records():
    log, backup = trimmed(1)
    write_offsets(backup, TRIMS, {TP: 9})
    assert not repair_from(backup, log).is_whole
    assert served(log) == list(range(1, 11))


def test_a_repair_does_not_vouch_for_a_raised_trim():
    log, backup = trimmed(1)
    log.disk.write(TRIMS, log.disk.read(TRIMS).replace(b"t 0 1", b"t 0 9"))
    (doubt,) = repair_from(backup, log).doubts
    assert "trims t-0 to offset 9; unless you asked for that trim, write 1 in" in doubt.problem
    assert repair(log) == [f"{TRIMS}: {doubt.problem}"]


def test_rebuilt_leader_epochs_cast_no_doubt_on_a_trim():
    log, backup = trimmed(3)
    log.disk.remove(EPOCHS)
    assert served(log) == list(range(3, 11))
    log.stop()
    assert repair_from(backup, log).is_whole


def test_the_trim_of_another_topic_of_that_name_is_not_used():
    log, backup = trimmed(3)
    backup.write(f"{DIRECTORY}/partition.metadata", b"version: 0\ntopic_id: " + b"B" * 21 + b"A")
    log.disk.remove(TRIMS)
    assert repair_from(backup, log).mended == []


# ---- the inventory


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_corrupt_inventory_is_a_finding_and_is_written_again(has_backup):
    log = filled()
    backup, listed = stopped(log), read_inventory(log.disk, DIRECTORY).segments
    log.flip(INVENTORY, 20)
    assert findings(log) == ["ottla-inventory: is corrupt, so a lost segment can go unnoticed"]
    assert repair_from(backup, log).is_whole if has_backup else not repair(log)
    assert read_inventory(log.disk, DIRECTORY).segments == listed


@pytest.mark.parametrize("base_offset", [0, 4])
@pytest.mark.parametrize("has_backup", [False, True])
def test_a_corrupt_inventory_hides_no_lost_segment_from_a_repair(base_offset, has_backup):
    log = filled()
    backup = stopped(log)
    log.flip(INVENTORY, 20)
    for path in log.files(""):
        if f"{base_offset:020}" in path:
            log.disk.remove(path)
    if has_backup:
        assert repair_from(backup, log).is_whole
        assert served(log) == list(range(11))
    else:
        assert f"lacks offset {base_offset}" in repair(log)[0]


# ---- the end of a log after a crash


def crashed(backed_up, total):
    """No checkpoint has any record, but the inventory has the first one of the last segment."""
    log = filled(backed_up)
    backup = copy_of(log)
    append(log, range(backed_up, total))
    log.kill()
    return log, backup


def problems_of(outcome):
    return {one.problem for one in outcome.remaining + outcome.doubts}


@pytest.mark.parametrize(("backed_up", "total"), [(2, 3), (6, 7)], ids=["the only one", "one of several"])
def test_a_missing_last_segment_is_put_back_but_later_records_may_be_lost(backed_up, total):
    log, backup = crashed(backed_up, total)
    log.disk.remove(max(log.files(".log")))
    assert problems_of(repair_from(backup, log)) == {LOST_END}
    assert served(log) == list(range(backed_up))


def test_a_missing_last_segment_is_noticed_although_the_log_reaches_its_durable_offset():
    log, backup = crashed(3, 6)
    write_inventory(log.disk, DIRECTORY, read_inventory(log.disk, DIRECTORY)._replace(end_offset=4))
    log.disk.remove(segment_path(DIRECTORY, 4))
    assert problems_of(repair_from(backup, log)) == {LOST_END}
    assert repair(log) == [f"{DIRECTORY}: {LOST_END}"]


def test_a_short_last_segment_leaves_the_end_in_doubt():
    log, _ = crashed(6, 7)
    log.disk.write(segment_path(DIRECTORY, 4), b"")
    assert f"{DIRECTORY}: {LOST_END}" in repair(log)


def test_a_start_between_the_crash_and_the_repair_does_not_make_the_end_certain():
    log, backup = crashed(6, 7)
    log.disk.remove(segment_path(DIRECTORY, 4))
    log.start()
    log.stop()
    assert problems_of(repair_from(backup, log)) == {LOST_END}


def test_a_cut_above_the_durable_offset_shows_in_a_longer_backup():
    log, backup = crashed(7, 8)
    path, position, _ = log.locate(6)
    log.disk.open(path).truncate(position)
    assert (findings(log), problems_of(repair_from(backup, log))) == ([], {LOST_END})


@pytest.mark.parametrize(("offset", "problems"), [(5, set()), (6, {LOST_END})])
def test_only_the_end_is_in_doubt_if_it_comes_from_the_backup(offset, problems):
    log, backup = crashed(7, 7)
    flip_in_batch(log, offset, 70, bit=0)
    assert problems_of(repair_from(backup, log)) == problems


def test_the_end_is_known_after_a_clean_stop():
    log = filled()
    backup = stopped(log)
    log.disk.remove(segment_path(DIRECTORY, 8))
    assert repair_from(backup, log).is_whole


# ---- Jafka's format


def stopped_jafka_log():
    log = new_log(ottla_format="jafka", properties={"ottla.jafka.file.size": "20"})
    for _ in range(6):
        log.append(b"message")
    log.stop()
    return log


def test_a_lost_index_of_positions_is_a_finding():
    log = stopped_jafka_log()
    log.disk.remove(f"{DIRECTORY}/jafka.positions")
    assert "numbers the messages from offset 0" in findings(log)[0]
    assert (len(repair(log)), findings(log)) == (1, [])


def test_a_repair_does_not_vouch_for_a_jafka_log_without_its_oldest_segment():
    log = stopped_jafka_log()
    log.disk.remove(min(log.files(".jafka")))
    assert repair(log) == [f"{DIRECTORY}: the messages from position 0 on may be lost"]


# ---- memory


@pytest.mark.slow
def test_a_repair_keeps_nothing_for_each_batch(monkeypatch):
    monkeypatch.setattr("ottla.server.storage.from_backup.mends._COMPARED_BYTES", 4096)

    def peak_bytes(count):
        log = filled(1, index_interval_bytes=4096)
        log.kill()
        ((path, batch),) = log.files(".log").items()
        log.disk.write(path, b"".join(offset.to_bytes(8) + batch[8:] for offset in range(count)))
        backup = Backup(copy_of(log), ["/data"])
        flip_in_batch(log, count - 2, 70, bit=0)

        def plan():  # a real repair would hold a copy of the file in memory, because this disk is there
            work = RepairFromBackup(log.disk, ["/data"], backup, survey, is_dry_run=True)
            assert work.run(lambda _: lambda _: None).mended

        return allocated_by(plan).peak_bytes

    assert peak_bytes(1500) - peak_bytes(300) < 1200 * 30
