"""The cut: where each log of a running broker ended in one turn of the event loop.

Files up to the cut are what a kill in that turn would have left, so ordinary recovery opens a copy of them. Open logs
are described from memory. The others cannot change until they are opened, so a thread lists their files beforehand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.model import METADATA_PARTITION, METADATA_TOPIC_ID, ZERO_TOPIC_ID, TopicId, TopicPartition, format_uuid
from ottla.storage.fs.file_names import OFFSET_DIGITS, POSITIONS_NAME, file_offsets, is_log_file
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.corruption import REMOVED_SUFFIX
from ottla.storage.log.segment import LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX, format_offset
from ottla.storage.logdir.checkpoint_files import format_offsets
from ottla.storage.logdir.directory import FUTURE_SUFFIX, JAFKA_SUFFIX, LocalLogDirectory
from ottla.storage.logdir.metadata_progress import CUT_MARKER
from ottla.storage.manager import LogManager
from ottla.storage.partitions.location import Ownership, PartitionLocation, collect_checkpoints

_LEFT_OUT: Final = (".deleted", ".cleaned", ".tmp", "resume-points", "recovery-point", "flush-failed")
"""Obsolete and unfinished files, and those that describe the broker's own disk."""


class LogFiles(NamedTuple):
    """The sizes of a directory's growing files. Segments are given as base offset or position, and size."""

    segments: list[tuple[int, int]]
    jafka_segments: list[tuple[int, int]]
    positions_bytes: int | None


class LogCut(NamedTuple):
    """One log. It is sent as a JSON array."""

    topic: str
    partition: int
    topic_id: str
    """In hexadecimal, as in `partition.metadata`; zeros without that file."""
    end_offset: int
    """-1 if the log is not open."""
    is_offline: bool
    files: LogFiles
    is_created: bool = True
    is_stray: bool = False
    """True if the metadata has no such partition."""


class DirectoryCut(NamedTuple):
    logs: list[LogCut]
    texts: dict[str, str]
    """The content of the files that are written from memory, by name."""


Scans = dict[PartitionLocation, LogFiles]
_NO_FILES: Final = LogFiles([], [], None)


def directory_key(directory: LocalLogDirectory) -> str:
    """Identify a directory by its id, because the command may see it under another path than the broker."""
    return format_uuid((directory.meta and directory.meta.directory_id) or bytes(16))


def find_unsettled(manager: LogManager) -> str | None:
    """Say what must finish before the cut, because it changes files although they are held."""
    for partition, log in manager.loader.opened.items():
        if log.is_swapping or log.directory.endswith(FUTURE_SUFFIX):
            return f"compaction or a move is still renaming the files of {partition}"
    offline = manager.health.offline_partitions()
    for partition, location in manager.loader.registry.by_partition.items():
        if not location.is_clean and location.removal is None and partition not in offline:
            return f"{partition} is still waiting for its recovery"
    return None


def plan_scan(manager: LogManager, filesystem: FileSystem, scans: Scans) -> Callable[[], None]:
    """Return the work for a thread, which fills `scans` and raises `OSError`."""
    loader, offline = manager.loader, manager.health.offline_partitions()
    logs = [
        (partition, location, partition in loader.opened)
        for partition, location in loader.registry.by_partition.items()
    ]

    def scan_all() -> None:
        for partition, location, is_open in logs:
            with suppress(FileNotFoundError):  # not created yet, or deleted meanwhile
                path = location.directory.partition_path(partition)
                is_served = partition not in offline and location.ownership is Ownership.TOPIC
                if is_served and not is_open and file_offsets(filesystem.list(path), LOG_SUFFIX + SWAP_SUFFIX):
                    raise OSError(f"{partition} has an unfinished compaction; read the partition to finish that")
                scans[location] = _scan(filesystem, path, is_open)

    return scan_all


def _scan(filesystem: FileSystem, path: str, is_open: bool) -> LogFiles:
    """The segments of an open log are left out, because retention may still be renaming some."""

    def sizes(suffix: str) -> list[tuple[int, int]]:
        return [(one, filesystem.size(f"{path}/{format_offset(one)}{suffix}")) for one in file_offsets(names, suffix)]

    names = filesystem.list(path)
    # The index first: it must not reach beyond the segments.
    positions_bytes = filesystem.size(f"{path}/{POSITIONS_NAME}") if POSITIONS_NAME in names else None
    return LogFiles([] if is_open else sizes(LOG_SUFFIX), sizes(JAFKA_SUFFIX), positions_bytes)


def take_cut(
    manager: LogManager, filesystem: FileSystem, home: LocalLogDirectory, scans: Scans
) -> dict[str, DirectoryCut]:
    """Return the cut by `directory_key`. `home` has the metadata log. Raises `OSError`."""
    locations, opened = manager.loader.registry.by_partition, manager.loader.opened
    offline = manager.health.offline_partitions()
    in_jafka = {log.partition for log_format in manager.formats.loaded() for log in log_format.opened()}
    cuts = {directory: DirectoryCut([], {}) for directory in manager.all_directories}

    def describe(partition: TopicPartition, topic_id: TopicId, files: LogFiles) -> LogCut:
        if (log := opened.get(partition)) is None:
            return LogCut(*partition, topic_id.hex(), -1, partition in offline, files)
        files = files._replace(segments=[(segment.base_offset, segment.size_bytes) for segment in log.segments])
        return LogCut(*partition, topic_id.hex(), log.log_end_offset, log.failure is not None, files)

    cuts[home].logs.append(describe(METADATA_PARTITION, METADATA_TOPIC_ID, _NO_FILES))
    served = {partition: location for partition, location in locations.items() if location.removal is None}
    for partition, location in served.items():
        files = scans.get(location, _NO_FILES)
        if partition in in_jafka:
            files = _scan(filesystem, location.directory.partition_path(partition), partition in opened)
        cut = describe(partition, location.topic_id if location.is_id_stored else ZERO_TOPIC_ID, files)
        is_stray = location.ownership is Ownership.STRAY
        cuts[location.directory].logs.append(cut._replace(is_created=location.is_created, is_stray=is_stray))
    for checkpoint in collect_checkpoints(manager.directories, served, opened, lambda _: None):
        cuts[checkpoint.directory].texts[checkpoint.name] = format_offsets(checkpoint.offsets)
    return {directory_key(directory): cut for directory, cut in cuts.items()}


def growing_files(log: LogCut) -> Iterator[tuple[str, int, bool]]:
    """Yield the name and size of each file that the cut measures, and whether it is an inactive segment."""
    for suffix, segments in ((LOG_SUFFIX, log.files.segments), (JAFKA_SUFFIX, log.files.jafka_segments)):
        for base, size_bytes in segments:
            yield f"{format_offset(base)}{suffix}", size_bytes, base != segments[-1][0] and not log.is_offline
    if log.files.positions_bytes is not None:
        yield POSITIONS_NAME, log.files.positions_bytes, False


def is_copied_whole(log: LogCut, name: str) -> bool:
    """True for the other files of a log that belong to the cut. Recovery rebuilds the active segment's indexes."""
    if name == CUT_MARKER or name.endswith(REMOVED_SUFFIX):
        return True
    if not is_log_file(name) or name.endswith((*_LEFT_OUT, LOG_SUFFIX, JAFKA_SUFFIX, POSITIONS_NAME)):
        return False
    if not name[0].isdigit() or (log.is_offline and log.end_offset < 0):
        return True
    offset, segments = int(name[:OFFSET_DIGITS]), log.files.segments
    if name.endswith(".checkpoint"):  # a snapshot of the metadata
        return offset <= log.end_offset
    return bool(segments) and segments[0][0] <= offset < segments[-1][0] + name.endswith(SNAPSHOT_SUFFIX)
