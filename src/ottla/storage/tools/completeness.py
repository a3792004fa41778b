"""Finds what an incomplete copy of a log directory lacks: partition directories, segments and the ends of logs.

The remaining files can be perfectly valid, so they are compared with the checkpoints and the cluster metadata.

A segment that is missing together with its index leaves only a gap in the offsets. That gap is reported only if there
are segments on both sides of it, and if the topic is not compacted, since compaction leaves gaps too. Only the metadata
says which topics are compacted, so such a loss also goes unnoticed in a log directory that lacks the metadata log.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

from ottla.model import TopicId, TopicPartition
from ottla.storage.fs.file_names import LOG_SUFFIX, OFFSET_INDEX_SUFFIX, file_offsets
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.segment import format_offset
from ottla.storage.logdir.checkpoint_files import RECOVERY_POINTS, CorruptCheckpoint
from ottla.storage.logdir.directory import META_PROPERTIES, LocalLogDirectory
from ottla.storage.partitions.location import read_recovery_points
from ottla.storage.partitions.stale_offsets import RemovedLogs, end_of_log, end_of_segment
from ottla.storage.tools.finding import Finding


class ExpectedLogs(NamedTuple):
    """The broker's partitions according to the cluster metadata."""

    partitions: Collection[TopicPartition]
    compacted_topics: Collection[str]
    is_only_directory: bool
    """True if the broker has no other log directory that could hold them."""
    topic_ids: Collection[TopicId] = ()
    directory_ids: Collection[bytes] = ()


def find_missing(
    filesystem: FileSystem,
    path: str,
    expected: ExpectedLogs | None,
    known_end: Callable[[str], int | None] | None = None,
) -> Iterator[Finding]:
    """Yield the data that a log directory lacks. `expected` is None without metadata. Raises `OSError`.

    A caller that has just read the logs passes `known_end`, which replaces `end_of_log` and saves a second reading.
    """
    directory = LocalLogDirectory(filesystem, path)
    directory.read_clean_shutdown()
    if not filesystem.exists(f"{path}/{META_PROPERTIES}") and filesystem.exists(f"{path}/{RECOVERY_POINTS}"):
        yield Finding(f"{path}/{META_PROPERTIES}", "is missing")
    recovery_points = read_recovery_points(directory)
    present = set(directory.partitions())
    for partition in sorted(_required(filesystem, directory, recovery_points, expected) - present):
        end = recovery_points.get(partition)
        detail = f"; it had records up to offset {end}" if end else ""
        yield Finding(directory.partition_path(partition), f"the partition directory is missing{detail}")
    contiguous = _never_compacted(directory, expected)
    for partition in sorted(present):
        log_path = directory.partition_path(partition)
        yield from _missing_segments(filesystem, log_path, directory.was_clean, partition in contiguous)
        end = end_of_log(filesystem, log_path) if known_end is None else known_end(log_path)
        yield from _missing_end(log_path, end, recovery_points.get(partition, 0))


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


def _never_compacted(directory: LocalLogDirectory, expected: ExpectedLogs | None) -> set[TopicPartition]:
    if expected is None:
        return set()
    try:
        cleaned = directory.read_clean_offsets()
    except CorruptCheckpoint:
        return set()
    return {one for one in expected.partitions if one not in cleaned and one.topic not in expected.compacted_topics}


def _missing_segments(filesystem: FileSystem, path: str, was_clean: bool, is_contiguous: bool) -> Iterator[Finding]:
    names = filesystem.list(path)
    bases = file_offsets(names, LOG_SUFFIX)
    missing: set[int] = set()
    if was_clean:  # a crash during retention also leaves indexes without a segment
        missing = set(file_offsets(names, OFFSET_INDEX_SUFFIX)).difference(bases)
    if is_contiguous:
        for base_offset, following in pairwise(bases):
            end = end_of_segment(filesystem, path, base_offset)  # `verify_partition` reports a corrupt one
            if end is not None and end < following:
                missing.add(end)
    for offset in sorted(missing):
        yield Finding(f"{path}/{format_offset(offset)}{LOG_SUFFIX}", f"records from offset {offset} are missing")


def _missing_end(path: str, end: int | None, recovery_point: int) -> Iterator[Finding]:
    if end is not None and end < recovery_point:
        yield Finding(path, f"records are missing: the log ends at offset {end} (expected at least {recovery_point})")
