"""Which of a running broker's files belong to a backup, and which of them may be shared with the broker."""

import pytest

from ottla.errors import KafkaStorageError
from ottla.model import ZERO_TOPIC_ID
from ottla.server.storage.backup.cut import Survey, find_unsettled, growing_files, is_copied_whole
from ottla.server.storage.backup.messages import LogCut, LogFiles, SegmentSize
from ottla.server.storage.partitions.location import Removal
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TOPIC_ID, TP

SEGMENTS = [SegmentSize(10, 700), SegmentSize(20, 700), SegmentSize(30, 50)]
OPEN = LogCut("t", 0, "", end_offset=35, is_offline=False, files=LogFiles(SEGMENTS, [], None))
UNOPENED = OPEN._replace(end_offset=-1)
FAILED = OPEN._replace(is_offline=True)
UNOPENABLE = UNOPENED._replace(is_offline=True)
OFFSETS = [0, 10, 20, 30, 35, 40]


def copied(log, suffix):
    return [offset for offset in OFFSETS if is_copied_whole(log, f"{offset:020}{suffix}")]


@pytest.mark.parametrize("log", [OPEN, UNOPENED, FAILED], ids=["open", "unopened", "failed"])
def test_indexes_and_snapshots_are_copied_only_for_the_segments_of_the_cut(log):
    for suffix in (".index", ".timeindex", ".txnindex"):
        assert copied(log, suffix) == [10, 20]
    assert copied(log, ".snapshot") == [10, 20, 30]


def test_a_metadata_snapshot_is_copied_unless_it_is_ahead_of_the_cut():
    assert copied(OPEN, "-0000000001.checkpoint") == [0, 10, 20, 30, 35]


@pytest.mark.parametrize("suffix", [".index", ".snapshot", ".log.swap"])
def test_a_log_that_cannot_be_opened_keeps_all_that_a_repair_could_need(suffix):
    assert copied(UNOPENABLE, suffix) == OFFSETS


@pytest.mark.parametrize("is_offline", [False, True])
def test_a_log_that_was_empty_gets_no_files_of_later_segments(is_offline):
    empty = OPEN._replace(end_offset=0, is_offline=is_offline, files=LogFiles([], [], None))
    assert copied(empty, ".index") == copied(empty, ".snapshot") == []


@pytest.mark.parametrize("log", [OPEN, UNOPENABLE], ids=["open", "unopenable"])
def test_facts_about_the_log_are_copied_and_facts_about_its_disk_are_not(log):
    wanted = ["partition.metadata", "leader-epoch-checkpoint", "quorum-state", "corrupt", f"{0:020}.log.70.removed"]
    others = ["resume-points", f"{10:020}.log", f"{10:020}.index.deleted", f"{10:020}.log.cleaned", "notes.txt"]
    assert [name for name in wanted + others if is_copied_whole(log, name)] == wanted


def test_only_files_that_the_broker_never_writes_again_are_final():
    files = LogFiles(SEGMENTS[1:], [SegmentSize(0, 40), SegmentSize(40, 40)], positions_bytes=0)
    assert list(growing_files(OPEN._replace(files=files))) == [
        (f"{20:020}.log", 700, True),
        (f"{30:020}.log", 50, False),
        (f"{0:020}.jafka", 40, True),
        (f"{40:020}.jafka", 40, False),
        ("jafka.positions", 0, False),
    ]
    assert not any(file.is_final for file in growing_files(FAILED._replace(files=files)))


def surveyed(partition):
    survey = Survey(partition.manager, partition.disk)
    survey.scan_all()
    return survey


def cut_of(partition, survey):
    (directory,) = survey.take_cut(partition.manager.directories[0], time_ms=0).directories.values()
    (log,) = [one for one in directory.logs if one.name == str(TP)]
    return log


def location_of(partition):
    return partition.manager.loader.registry.by_partition[TP]


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
def test_the_cut_includes_what_was_appended_after_the_files_were_listed(log_format):
    partition = SimulatedPartition(ottla_format=log_format)
    partition.append(b"before")
    survey = surveyed(partition)
    partition.append(b"after")
    sizes = {f"{partition.directory}/{one.name}": one.size_bytes for one in growing_files(cut_of(partition, survey))}
    assert sizes == {path: len(data) for path, data in partition.files(".log", ".jafka", ".positions").items()}


@pytest.mark.parametrize(("is_stored", "topic_id"), [(True, TOPIC_ID), (False, ZERO_TOPIC_ID)])
def test_the_cut_names_the_topic_id_that_the_directory_has(is_stored, topic_id):
    """The command takes a directory with another id for that of a new topic, and leaves it out."""
    partition = SimulatedPartition()
    partition.append(b"record")
    location_of(partition).is_id_stored = is_stored
    assert cut_of(partition, surveyed(partition)).topic_id == topic_id.hex()


def test_the_cut_waits_for_a_swap():
    partition = SimulatedPartition()
    partition.append(b"record")
    assert find_unsettled(partition.manager) is None
    partition.manager.log(TP).swapped = range(1)
    assert "still renaming the files of t-0" in find_unsettled(partition.manager)


@pytest.mark.parametrize("fate", ["deleted", "corrupt"])
def test_the_cut_waits_for_a_recovery_unless_none_will_come(fate):
    partition = SimulatedPartition()
    partition.append(b"record")
    path, position, _ = partition.locate(0)
    partition.stop()
    partition.start()
    location = location_of(partition)
    location.is_clean = False
    assert find_unsettled(partition.manager) == "t-0 is still waiting for its recovery"

    if fate == "deleted":
        location.removal = Removal.DELETED
    else:
        partition.flip(path, position + 30)
        with pytest.raises(KafkaStorageError):
            partition.manager.log(TP)
    assert find_unsettled(partition.manager) is None
