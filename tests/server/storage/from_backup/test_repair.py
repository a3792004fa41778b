"""A repair from a backup, on a partition whose disk can lose power."""

from itertools import count
from random import Random

import pytest

from ottla.server.storage import inventory_stamp
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.from_backup.repair import Backup, RepairFromBackup
from ottla.server.storage.log.inventory import read_inventory, remove_inventory, segment_path, write_inventory
from ottla.server.storage.logdir.checkpoint_files import format_partition_metadata, write_offsets
from ottla.server.storage.tools.survey import Survey
from ottla.server.storage.tools.verify import Verifier
from ottla.testing.faults import PowerCut
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk, SimulatedPartition
from tests.server.storage.harness import TP
from tests.support.batches import writable_batch

IDENTITY = "version=1\nnode.id=1\ncluster.id={}\n"


@pytest.fixture(autouse=True)
def _current_inventories(monkeypatch):
    """These logs have no metadata log, whose epoch would show that no other broker has run."""
    monkeypatch.setattr(inventory_stamp, "has_current_inventories", lambda *_: True)


def survey(files, paths=("/data",)):
    return Survey(files, paths, None)


def backed_up(log):
    """Stop the broker, and return a copy of its disk."""
    log.stop()
    log.disk.replace("/data/meta.properties", IDENTITY.format("ours").encode())
    copy = MemoryFileSystem(log.disk_clock)
    copy.make_directory(log.directory)
    for path, data in {**log.files(""), "/data/meta.properties": log.disk.read("/data/meta.properties")}.items():
        copy.write(path, data)
    log.disk.sync_directory(log.directory)
    return copy


def repair(files, backup, *, is_dry_run=False):
    work = RepairFromBackup(files, ["/data"], Backup(backup, ["/data"]), survey, is_dry_run=is_dry_run)
    return work.run(lambda _: lambda _: None)


def filled():
    """Return a stopped log with the segments 0, 4, 8 and 12, whose last four records have a later leader epoch."""
    log = SimulatedPartition(internal_segment_bytes=320, retention_ms=-1)
    for offset in range(15):
        log.logs.begin_append(TP, writable_batch(b"value%02d" % offset), int(offset >= 11))
        log.advance(0)
    return log, backed_up(log)


def remove(log, *base_offsets):
    for base_offset in base_offsets:
        log.disk.remove(segment_path(log.directory, base_offset))
    log.disk.sync_directory(log.directory)


def test_a_start_keeps_the_epochs_of_lost_records_so_that_they_can_be_put_back():
    log, backup = filled()
    remove(log, 8, 12)
    log.start()
    assert log.logs.offsets(TP).high_watermark == 15
    log.stop()
    assert repair(log.disk, backup).remaining == []
    log.start()
    assert (len(log.read_committed()), log.problems()) == (15, set())


def test_a_backup_of_another_topic_of_that_name_is_not_used():
    log, backup = filled()
    backup.write(f"{log.directory}/partition.metadata", format_partition_metadata(b"\1" * 16).encode())
    remove(log, 4)
    outcome = repair(log.disk, backup)
    assert (outcome.mended, len(outcome.remaining)) == ([], 1)
    assert "another topic id" in outcome.refusals[0].problem


def test_a_backup_of_another_cluster_is_not_used():
    log, backup = filled()
    backup.write("/data/meta.properties", IDENTITY.format("theirs").encode())
    remove(log, 4)
    with pytest.raises(BackupError, match="belongs to the cluster theirs"):
        repair(log.disk, backup)


@pytest.mark.parametrize("is_same_topic", [True, False])
def test_the_ids_come_only_from_a_backup_that_shares_a_log_with_the_directory(is_same_topic):
    log, backup = filled()
    log.disk.write("/data/meta.properties", bytes(40))
    if not is_same_topic:
        backup.write(f"{log.directory}/partition.metadata", format_partition_metadata(b"\1" * 16).encode())
    assert (repair(log.disk, backup).remaining == []) == is_same_topic
    assert (log.disk.read("/data/meta.properties") == bytes(40)) != is_same_topic


@pytest.mark.parametrize(("may_be_restored", "end_offset"), [(False, 15), (True, 13)])
def test_a_log_that_may_have_been_restored_grows_only_to_its_durable_offset(monkeypatch, may_be_restored, end_offset):
    """After the kill, only the inventory tells of the lost segment, and only of its first record."""
    monkeypatch.setattr(Survey, "may_be_restored_since", lambda *_: may_be_restored)
    log, backup = filled()
    for name in (".kafka_cleanshutdown", "recovery-point-offset-checkpoint"):
        log.disk.remove(f"/data/{name}")
    write_inventory(log.disk, log.directory, read_inventory(log.disk, log.directory)._replace(end_offset=13))
    remove(log, 12)
    assert repair(log.disk, backup).remaining == []
    log.start()
    assert len(log.read_committed()) == end_offset


@pytest.mark.parametrize(("clean_offset", "mended_count"), [(0, 1), (4, 0)])
def test_a_compacted_file_does_not_become_the_last_by_the_loss_of_all_later_ones(clean_offset, mended_count):
    """The backup is from when segment 0 was active, so it has the values that compaction has erased since."""
    log, backup = filled()
    for base_offset in (4, 8, 12):
        backup.remove(segment_path(log.directory, base_offset))
    write_offsets(log.disk, "/data/cleaner-offset-checkpoint", {TP: clean_offset})
    remove(log, 0, 4, 8, 12)
    remove_inventory(log.disk, log.directory)
    assert len(repair(log.disk, backup).mended) == mended_count


def test_a_dry_run_changes_nothing_and_foresees_the_result():
    log, backup = filled()
    remove(log, 0, 8)
    log.flip(segment_path(log.directory, 4), 70)
    backup.remove(segment_path(log.directory, 8))
    before = log.files("")
    foreseen = repair(log.disk, backup, is_dry_run=True)
    assert log.files("") == before
    assert foreseen == repair(log.disk, backup)
    assert [one.problem for one in foreseen.mended] == ["put back offsets 0 to 3", "put back offset 4"]
    assert [one.problem for one in foreseen.remaining] == ["records from offset 8 are missing"]


def test_a_damaged_index_is_rebuilt():
    log, backup = filled()
    log.disk.write(f"{log.directory}/{4:020}.timeindex", b"wrong")
    assert [one.problem for one in repair(log.disk, backup).mended] == ["rebuilt it"]
    assert Verifier(survey(log.disk)).verify_all().findings == []


def test_an_aborted_record_stays_hidden_although_the_repair_cannot_finish():
    """The transaction index was lost with its segment, and the start would take the other two indexes as they are."""
    log = SimulatedPartition(internal_segment_bytes=320, retention_ms=-1)
    log.append_transactional(7, b"aborted")
    log.end_transaction(7, commit=False)
    for _ in range(10):
        log.append(b"kept")
    backup = backed_up(log)
    remove(log, 0)
    log.disk.remove(f"{log.directory}/{0:020}.txnindex")
    log.disk.make_directory("/data/other-0")  # this partition stays damaged
    log.disk.write(segment_path("/data/other-0", 0), b"noise")
    assert repair(log.disk, backup).remaining
    log.disk.remove_tree("/data/other-0")
    log.start()
    assert set(log.read_committed().values()) == {b"kept"}


def test_the_repair_can_be_interrupted_anywhere_and_hides_no_loss_meanwhile():
    for cut_at in count():
        log, backup = filled()
        whole = log.files(".log")
        remove(log, 4, 12)
        log.flip(segment_path(log.directory, 0), 70)
        try:
            outcome = repair(FaultyDisk(log.disk, cut_at=cut_at), backup)
        except PowerCut:
            log.disk = log.disk.cut_power(Random(cut_at))
            assert log.files(".log") == whole or Verifier(survey(log.disk)).verify_all().findings
            assert repair(log.disk, backup).remaining == []
            assert log.files(".log") == whole
            continue
        log.disk = log.disk.cut_power(Random(cut_at))
        assert (outcome.remaining, log.files(".log")) == ([], whole)
        return
