"""The cut: where each log of a running broker ended in one turn of the event loop.

Files up to the cut are what a kill in that turn would have left, so ordinary recovery opens a copy of them. Open logs
are described from memory. The others cannot change until they are opened, so a thread lists their files beforehand.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla.model import METADATA_PARTITION, METADATA_TOPIC_ID, ZERO_TOPIC_ID, TopicId, TopicPartition, format_uuid
from ottla.server.storage.backup.messages import Cut, DirectoryCut, LogCut, LogFiles, SegmentSize
from ottla.server.storage.fs.file_names import (
    INVENTORY,
    JAFKA_SUFFIX,
    LOG_SUFFIX,
    OFFSET_DIGITS,
    POSITIONS_NAME,
    SWAP_SUFFIX,
    FileRole,
    file_offsets,
    role_of,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.inventory import Inventory, read_inventory
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.logdir.checkpoint_files import format_offsets
from ottla.server.storage.logdir.directory import FUTURE_SUFFIX, LocalLogDirectory
from ottla.server.storage.manager import LogManager
from ottla.server.storage.partitions.location import Ownership, PartitionLocation, collect_checkpoints

_NO_FILES: Final = LogFiles([], [], None)


class GrowingFile(NamedTuple):
    name: str
    size_bytes: int
    """At the cut."""
    is_final: bool
    """True for an inactive segment, which the broker will not write to again."""


def directory_key(directory: LocalLogDirectory) -> str:
    """Identify a directory by its id, because the command may see it under another path than the broker."""
    return format_uuid((directory.meta and directory.meta.directory_id) or bytes(16))


def find_unsettled(manager: LogManager) -> str | None:
    """Say what must finish before the cut, because it changes files although they are held."""
    for partition, log in manager.loader.opened.items():
        if log.swapped is not None or log.directory.endswith(FUTURE_SUFFIX):
            return f"compaction or a move is still renaming the files of {partition}"
    offline = manager.health.offline_partitions()
    for partition, location in manager.loader.registry.by_partition.items():
        will_be_recovered = location.removal is None and location.directory.loss is None and partition not in offline
        if will_be_recovered and not location.is_clean:
            return f"{partition} is still waiting for its recovery"
    return None


class Survey:
    """The sizes of the logs' files. Create it on the event loop, run `scan_all` on a thread, and then `take_cut`."""

    def __init__(self, manager: LogManager, filesystem: FileSystem) -> None:
        self._manager = manager
        self._filesystem = filesystem
        self._locations = dict(manager.loader.registry.by_partition)
        self._opened = set(manager.loader.opened)
        self._offline = manager.health.offline_partitions()
        self._files: dict[PartitionLocation, LogFiles] = {}
        self._inventories: dict[PartitionLocation, Inventory | None] = {}
        self._failures: dict[PartitionLocation, str] = {}
        """A log that cannot be listed must not keep the others from being backed up."""

    def scan_all(self) -> None:
        for partition, location in self._locations.items():
            self._scan(partition, location, is_open=partition in self._opened)

    def take_cut(self, home: LocalLogDirectory, time_ms: int) -> Cut:
        """`home` has the metadata log."""
        manager, opened = self._manager, self._manager.loader.opened
        self._offline = manager.health.offline_partitions()
        in_jafka = {log.partition for log_format in manager.formats.loaded() for log in log_format.opened()}
        locations = manager.loader.registry.by_partition
        served = {partition: location for partition, location in locations.items() if location.removal is None}
        cuts = {directory: DirectoryCut([], {}) for directory in manager.all_directories}
        cuts[home].logs.append(self._describe(METADATA_PARTITION, METADATA_TOPIC_ID, _NO_FILES))
        for partition, location in served.items():
            if partition in in_jafka:  # these files have grown since the thread saw them
                self._scan(partition, location, is_open=partition in opened)
            topic_id = location.topic_id if location.is_id_stored else ZERO_TOPIC_ID
            log = self._describe(partition, topic_id, self._files.get(location, _NO_FILES))
            log = log._replace(is_created=location.is_created, is_stray=location.ownership is Ownership.STRAY)
            if location in self._failures:
                log = log._replace(is_offline=True)
            elif (inventory := self._inventory_of(partition, location)) is not None:
                cuts[location.directory].texts[f"{partition}/{INVENTORY}"] = inventory.encode()
            cuts[location.directory].logs.append(log)
        for checkpoint in collect_checkpoints(manager.directories, served, opened, lambda _: None):
            cuts[checkpoint.directory].texts[checkpoint.name] = format_offsets(checkpoint.offsets)
        unlisted = {str(partition): self._failures[one] for partition, one in served.items() if one in self._failures}
        return Cut({directory_key(directory): cut for directory, cut in cuts.items()}, unlisted, time_ms)

    def _scan(self, partition: TopicPartition, location: PartitionLocation, *, is_open: bool) -> None:
        path = location.directory.partition_path(partition)
        is_served = partition not in self._offline and location.ownership is Ownership.TOPIC
        try:
            names = self._filesystem.list(path)
            if is_served and not is_open and file_offsets(names, LOG_SUFFIX + SWAP_SUFFIX):
                self._failures[location] = "it has an unfinished compaction; read the partition to finish that"
            else:
                self._files[location] = self._measure(path, names, is_open=is_open)
                self._inventories[location] = None if is_open else read_inventory(self._filesystem, path)
        except FileNotFoundError:  # not created yet, or deleted meanwhile
            pass
        except OSError as error:
            self._failures[location] = f"the broker cannot list its files: {error}"

    def _measure(self, path: str, names: list[str], *, is_open: bool) -> LogFiles:
        """The segments of an open log are left out, because retention may still be renaming some."""

        def sizes(suffix: str) -> list[SegmentSize]:
            return [
                SegmentSize(base, self._filesystem.size(f"{path}/{format_offset(base)}{suffix}"))
                for base in file_offsets(names, suffix)
            ]

        # The index first: it must not reach beyond the segments.
        positions_bytes = self._filesystem.size(f"{path}/{POSITIONS_NAME}") if POSITIONS_NAME in names else None
        return LogFiles([] if is_open else sizes(LOG_SUFFIX), sizes(JAFKA_SUFFIX), positions_bytes)

    def _inventory_of(self, partition: TopicPartition, location: PartitionLocation) -> Inventory | None:
        """An open log is described from memory, because its file lags behind, and may change during the copy."""
        log = self._manager.loader.opened.get(partition)
        if log is None or log.inventory is None:
            return self._inventories.get(location)
        return log.inventory.describe(log, log.log_end_offset) if log.log_end_offset else None

    def _describe(self, partition: TopicPartition, topic_id: TopicId, files: LogFiles) -> LogCut:
        log = self._manager.loader.opened.get(partition)
        if log is None:
            return LogCut(*partition, topic_id.hex(), -1, partition in self._offline, files)
        files = files._replace(segments=[SegmentSize(one.base_offset, one.size_bytes) for one in log.segments])
        return LogCut(*partition, topic_id.hex(), log.log_end_offset, log.failure is not None, files)


def growing_files(log: LogCut) -> Iterator[GrowingFile]:
    """Yield the files that are copied only up to their size at the cut."""
    for suffix, segments in ((LOG_SUFFIX, log.files.segments), (JAFKA_SUFFIX, log.files.jafka_segments)):
        for segment in segments:
            is_final = segment != segments[-1] and not log.is_offline  # a repair rewrites any segment
            yield GrowingFile(f"{format_offset(segment.base)}{suffix}", segment.size_bytes, is_final)
    if log.files.positions_bytes is not None:
        yield GrowingFile(POSITIONS_NAME, log.files.positions_bytes, is_final=False)


def is_copied_whole(log: LogCut, name: str) -> bool:
    """True for the other files that belong to a log at its cut. The broker may have written later ones since."""
    role = role_of(name)
    if role in (FileRole.LOG_STATE, FileRole.REPAIR):
        return True
    if role not in (FileRole.INDEX, FileRole.SWAP, FileRole.PRODUCER_SNAPSHOT, FileRole.METADATA_SNAPSHOT):
        return False
    cannot_be_opened = log.is_offline and log.end_offset < 0
    if cannot_be_opened or not name[0].isdigit():  # nothing was written since, or the name has no offset to judge by
        return True
    offset = int(name[:OFFSET_DIGITS])
    if role is FileRole.METADATA_SNAPSHOT:
        return offset <= log.end_offset
    if not log.files.segments:
        return False
    first, active = log.files.segments[0].base, log.files.segments[-1].base
    if role is FileRole.PRODUCER_SNAPSHOT:
        # The one at the active segment's base offset describes the records before it. Once retention has deleted
        # those, nothing else tells which producers and transactions the log has.
        return first <= offset <= active
    return first <= offset < active  # recovery rebuilds the active segment's indexes
