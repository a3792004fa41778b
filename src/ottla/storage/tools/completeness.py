"""Finds what an incomplete copy of a log directory lacks: partition directories, segments and the ends of logs.

The remaining files can be perfectly valid, so they are compared with the inventories, the checkpoints and the cluster
metadata. In a log without a current inventory, missing offsets prove nothing, because compaction, a mirror and an
import leave gaps too. Only an index without its segment, or a recovery point beyond the end, then shows a loss.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from ottla.errors import KafkaStorageError
from ottla.model import TopicId, TopicPartition
from ottla.storage.fs.file_names import OFFSET_INDEX_SUFFIX, file_offsets
from ottla.storage.fs.files import FileSystem
from ottla.storage.inventory_stamp import has_current_inventories
from ottla.storage.journal.file import read_unapplied_ends
from ottla.storage.log.inventory import (
    Inventory,
    find_losses,
    measure_segments,
    path_of_loss,
    read_inventory,
    segment_path,
)
from ottla.storage.log.segment import walk_batches
from ottla.storage.logdir.checkpoint_files import RECOVERY_POINTS, CorruptCheckpoint, read_topic_id
from ottla.storage.logdir.directory import META_PROPERTIES, LocalLogDirectory
from ottla.storage.partitions.location import read_recovery_points
from ottla.storage.partitions.stale_offsets import RemovedLogs, end_of_log
from ottla.storage.tools.finding import Finding


class ExpectedLogs(NamedTuple):
    """The broker's partitions according to the cluster metadata."""

    partitions: Collection[TopicPartition]
    is_only_directory: bool
    """True if the broker has no other log directory that could hold them."""
    topic_ids: Collection[TopicId] = ()
    directory_ids: Collection[bytes] = ()


class Missing(NamedTuple):
    """Something that a log directory lacks."""

    finding: Finding
    partition: TopicPartition | None = None
    gap_start: int | None = None
    """The first lost offset, unless the records up to the partition's end are lost."""
    end_offset: int = 0
    """The offset that the partition should reach, if it does not."""
    is_corruption: bool = False
    """True if the gap begins with half a batch. Any repair then fills it, as it does for other invalid bytes."""


def find_missing(
    filesystem: FileSystem,
    path: str,
    expected: ExpectedLogs | None,
    known_end: Callable[[str], int | None] | None = None,
    all_paths: Sequence[str] = (),
) -> Iterator[Missing]:
    """Yield the data that a log directory lacks. `expected` is None without metadata. Raises `OSError`.

    A caller that has just read the logs passes `known_end`, which replaces `end_of_log` and saves a second reading.
    `all_paths` is as for `has_current_inventories`.
    """
    directory = LocalLogDirectory(filesystem, path)
    directory.read_clean_shutdown()
    if not filesystem.exists(f"{path}/{META_PROPERTIES}") and filesystem.exists(f"{path}/{RECOVERY_POINTS}"):
        yield Missing(Finding(f"{path}/{META_PROPERTIES}", "is missing"))
    recovery_points, journaled = read_recovery_points(directory), read_unapplied_ends(filesystem, path)
    present = set(directory.partitions())
    for partition in sorted(_required(filesystem, directory, recovery_points, expected) - present):
        acknowledged = [offset for (one, _), offset in journaled.items() if one == partition]
        expected_end = max([recovery_points.get(partition, 0), *acknowledged])
        detail = f"; it had records up to offset {expected_end}" if expected_end else ""
        finding = Finding(directory.partition_path(partition), f"the partition directory is missing{detail}")
        yield Missing(finding, partition, end_offset=expected_end)

    has_inventories, start_offsets = has_current_inventories(filesystem, path, all_paths), read_trims(directory)
    for partition in sorted(present):
        log_path, start_offset = directory.partition_path(partition), start_offsets.get(partition, 0)
        inventory = (read_inventory(filesystem, log_path) if has_inventories else None) or Inventory()
        gaps = _find_gaps(filesystem, log_path, inventory, start_offset, was_clean=directory.was_clean)
        for gap_start, segment in sorted(gaps.items()):
            finding = Finding(segment, f"records from offset {gap_start} are missing")
            yield Missing(finding, partition, gap_start, is_corruption=_ends_within_a_batch(filesystem, segment))
        end = end_of_log(filesystem, log_path) if known_end is None else known_end(log_path)
        expected_end = max(recovery_points.get(partition, 0), inventory.end_offset)
        if journaled:
            expected_end = max(expected_end, journaled.get((partition, read_topic_id(filesystem, log_path)), 0))
        if end is not None and max(end, start_offset) < expected_end:
            problem = f"records are missing: the log ends at offset {end} (expected at least {expected_end})"
            yield Missing(Finding(log_path, problem), partition, end_offset=expected_end)


def read_trims(directory: LocalLogDirectory) -> Mapping[TopicPartition, int]:
    """Return the stored log start offsets, or none if their checkpoint is corrupt. Startup reports that."""
    with suppress(CorruptCheckpoint):
        return directory.read_log_start_offsets()
    return {}


def _required(
    filesystem: FileSystem,
    directory: LocalLogDirectory,
    recovery_points: Mapping[TopicPartition, int],
    expected: ExpectedLogs | None,
) -> set[TopicPartition]:
    if expected is not None and expected.is_only_directory:
        return set(expected.partitions)
    # After a crash, the checkpoint can still list a partition that was just deleted or moved.
    removed = RemovedLogs(filesystem, directory)
    return {
        partition
        for partition, offset in recovery_points.items()
        if (expected is None or partition in expected.partitions) and not removed.may_own(partition, offset)
    }


def _ends_within_a_batch(filesystem: FileSystem, segment: str) -> bool:
    with suppress(FileNotFoundError, KafkaStorageError), closing(filesystem.open(segment)) as file:
        return sum(span.size_bytes for span in walk_batches(file, 0, file.size())) < file.size()
    return False


def _find_gaps(
    filesystem: FileSystem, path: str, inventory: Inventory, start_offset: int, *, was_clean: bool
) -> dict[int, str]:
    """Return the path of each segment that is missing or cut short, by its first lost offset."""
    sizes = measure_segments(filesystem, path)
    losses = find_losses(filesystem, path, inventory, sizes, start_offset)
    gaps = {loss.start: path_of_loss(path, inventory, loss) for loss in losses}
    if was_clean:  # a crash during retention also leaves indexes without a segment
        for base_offset in file_offsets(filesystem.list(path), OFFSET_INDEX_SUFFIX):
            if base_offset not in sizes and segment_path(path, base_offset) not in gaps.values():
                gaps[base_offset] = segment_path(path, base_offset)
    return gaps
