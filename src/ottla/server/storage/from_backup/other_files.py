"""Decides what a backup may mend besides segments in Kafka's format. The functions only read, and raise `OSError`."""

from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION, ZERO_TOPIC_ID
from ottla.server.storage.from_backup.mends import Mend, Ranges, Unusable, complement, intersect, join, require_equal
from ottla.server.storage.from_backup.segments import Plan
from ottla.server.storage.fs.file_names import LOG_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.jafka.index import indexed_end
from ottla.server.storage.jafka.scan import invalid_ranges
from ottla.server.storage.jafka.segment import find_starts
from ottla.server.storage.jafka.segment import segment_path as jafka_path
from ottla.server.storage.kraft.snapshots import SnapshotId, parse_snapshot_name, read_snapshot
from ottla.server.storage.log.inventory import segment_path
from ottla.server.storage.log.leader_epochs import epoch_at, read_epochs
from ottla.server.storage.log.scan import NO_FOLLOWING, Intact, SegmentScanner
from ottla.server.storage.logdir.checkpoint_files import read_topic_id
from ottla.server.storage.logdir.directory import META_PROPERTIES, LocalLogDirectory

# ---- meta.properties


def find_identity(
    files: FileSystem,
    directory: LocalLogDirectory,
    backup_files: FileSystem,
    copies: Sequence[LocalLogDirectory],
    taken_ids: Collection[bytes | None],
) -> str:
    """Return the path of a log directory's `meta.properties` in the backup. Raises `Unusable`.

    Each directory has an id of its own. `taken_ids` are those of the broker's other directories.
    """
    has_metadata = files.exists(directory.partition_path(METADATA_PARTITION))
    candidates = [
        copy
        for copy in copies
        if copy.meta is not None
        and copy.meta.directory_id not in taken_ids
        and backup_files.exists(copy.partition_path(METADATA_PARTITION)) in (has_metadata, False)
        and _shares_a_log(files, directory, backup_files, copy)
    ]
    if len(candidates) != 1:
        raise Unusable(
            f"the backup has {len(candidates)} such files beside a log of this directory (expected one); give the "
            "command all the broker's directories, and a whole backup of this broker"
        )
    return f"{candidates[0].path}/{META_PROPERTIES}"


def _shares_a_log(
    files: FileSystem, directory: LocalLogDirectory, backup_files: FileSystem, copy: LocalLogDirectory
) -> bool:
    for partition in directory.partitions():
        topic_id = read_topic_id(files, directory.partition_path(partition))
        if ZERO_TOPIC_ID != topic_id == read_topic_id(backup_files, copy.partition_path(partition)):
            return True
    # Every cluster's metadata log has the same topic id, but its batches have their times.
    path, source = directory.partition_path(METADATA_PARTITION), copy.partition_path(METADATA_PARTITION)
    for base_offset in file_offsets(files.list(path) if files.exists(path) else (), LOG_SUFFIX):
        first = _first_batch(files, path, base_offset)
        if first is not None and first == _first_batch(backup_files, source, base_offset):
            return True
    return False


def _first_batch(files: FileSystem, directory: str, base_offset: int) -> bytes | None:
    with suppress(FileNotFoundError), closing(files.open(segment_path(directory, base_offset))) as file:
        first = SegmentScanner(file, base_offset, NO_FOLLOWING).intact_at(0, base_offset)
        return None if first is None else file.pread(first.end, 0)
    return None


# ---- snapshots of the metadata


def plan_snapshots(files: FileSystem, path: str, backup_files: FileSystem, source: str) -> Plan:
    """Mend the damaged snapshots. If no snapshot covers the log's deleted beginning, also put back one that does."""
    plan = Plan()
    ours, theirs = _find_snapshots(files, path), _find_snapshots(backup_files, source)
    first_offset = min(file_offsets(files.list(path), LOG_SUFFIX), default=0)
    covered_end = max((one.end_offset for one, is_valid in ours.items() if is_valid), default=0)
    epochs = read_epochs(files, path)
    for snapshot in sorted((one for one, is_valid in theirs.items() if is_valid), reverse=True):
        target, copy = f"{path}/{snapshot.file_name}", f"{source}/{snapshot.file_name}"
        whole = [range(backup_files.size(copy))]
        try:
            if snapshot in ours and not ours[snapshot]:
                intact = _intact_batches(files, target)
                require_equal(files, target, backup_files, copy, intersect(intact, whole))
                ranges = complement(intact, len(whole[0]))
            elif covered_end < first_offset <= snapshot.end_offset:
                # The log's epochs begin with its first segment, and a snapshot may end right there.
                if epoch_at(epochs, max(snapshot.end_offset - 1, first_offset)) != snapshot.epoch:
                    raise Unusable("its leader epoch is not that of the log, so a restore may have replaced it")
                ranges = whole
            else:
                continue
        except Unusable as error:
            plan.refusals[target] = str(error)
            continue
        if ranges:
            plan.mends.append(Mend(target, copy, ranges, "the snapshot"))
            covered_end = max(covered_end, snapshot.end_offset)
    return plan


def _find_snapshots(files: FileSystem, directory: str) -> dict[SnapshotId, bool]:
    """Return whether each is valid."""
    found = dict.fromkeys(filter(None, map(parse_snapshot_name, files.list(directory))), False)
    for snapshot in found:
        with suppress(KafkaStorageError):
            read_snapshot(files, f"{directory}/{snapshot.file_name}")
            found[snapshot] = True
    return found


def _intact_batches(files: FileSystem, snapshot: str) -> Ranges:
    with closing(files.open(snapshot)) as file:
        pieces = SegmentScanner(file, 0, NO_FOLLOWING).pieces()
        return join(range(piece.position, piece.end) for piece in pieces if isinstance(piece, Intact))


# ---- segments in Jafka's format


def plan_jafka_segments(
    files: FileSystem, path: str, backup_files: FileSystem, source: str, *, may_be_restored: bool
) -> Plan:
    """These files are named after their position in the log, and never compacted. But they have no leader epochs."""
    plan, ours = Plan(), find_starts(files, path)
    flushed_end = indexed_end(files, path)
    for start in find_starts(backup_files, source):
        if not ours or start < ours[0]:  # retention has deleted it
            continue
        target, copy = jafka_path(path, start), jafka_path(source, start)
        size_bytes = files.size(target) if start in ours else 0
        expected_end = next((one for one in ours if one > start), max(flushed_end, start + size_bytes))
        earlier_end = max((one + files.size(jafka_path(path, one)) for one in ours if one < start), default=0)
        intact = _intact_messages(files, target) if start in ours else []
        lost = complement(intact, expected_end - start) if earlier_end <= start else []
        their_intact = _intact_messages(backup_files, copy) if lost else []
        lacking = intersect(lost, their_intact)
        if not lacking:
            continue
        try:
            require_equal(files, target, backup_files, copy, intersect(intact, their_intact))
            if may_be_restored:
                raise Unusable("the broker may have been restored since the backup, and this format cannot show that")
        except Unusable as error:
            plan.refusals[target] = str(error)
            continue
        ranges = join(sorted([*lacking, range(size_bytes, lacking[-1].stop)], key=lambda one: one.start))
        plan.mends.append(Mend(target, copy, ranges, f"{sum(map(len, lacking))} bytes of messages"))
    return plan


def _intact_messages(files: FileSystem, path: str) -> Ranges:
    with closing(files.open(path)) as file:
        return complement([range(one.position, one.end) for one in invalid_ranges(file)], file.size())
