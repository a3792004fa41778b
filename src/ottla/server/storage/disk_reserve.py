"""Refuses producers shortly before a log directory's volume is full, so that consumers can go on.

A group needs a little space to join and to commit. If producers took the last block, a required group could not finish
its backlog, retention could not delete that backlog, and the disk would stay full for ever.

So the last `RESERVE_BYTES` of a volume are a reserve, or an eighth of a small volume. Its last quarter is for the
broker's own writes, which are never refused: commits, markers, share state, metadata, and the files of a backup's
handshake. The rest is for the topics to which workers write their outputs and dead letters. The broker cannot tell
those topics from others, since they may have required groups too, and the disk may have been filled by any topic or by
another program. So it shares out the reserve by two rules:

* A topic may write until it has taken as much of the reserve as is still left. A busy topic thus takes half, a second
  busy topic a quarter, and there is still room for a worker's outputs. A topic that has shrunk since, for example by
  retention, counts with at most its size.
* A topic that takes more than half of the volume has filled the disk, and gets nothing.

Asking for the free space can hang on a network volume. So `DirectoryWatch` asks on a thread, once a second, and the
appends since then are subtracted from its answer. An append asks its own volume only if that estimate reaches the
reserve, or if several megabytes have been appended since the answer, because another program may be writing too. A
producer can therefore not overrun the reserve, however fast it is.

A volume can look fuller than it is. XFS allocates blocks beyond the end of a growing file, up to the file's own size,
and counts them as used. So before a batch may touch the reserve, the open segments give such blocks back. Merely
counting them as free would be wrong on ZFS, where a file's extra blocks are parity or copies that cannot be freed.

`logdir/reserve.py` has a much smaller reserve, for a disk that fills nevertheless.
"""

import logging
import os
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import ProblemKind, problem_of_topic
from ottla.errors import KafkaStorageError, OutOfSpace
from ottla.model import TopicPartition
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.partitions.registry import PartitionRegistry
from ottla.server.storage_interface import UNLIMITED_BYTES

RESERVE_BYTES = 64 << 20  # not `Final`: the simulation lowers it
_VOLUME_DIVISOR: Final = 8
_BROKERS_DIVISOR: Final = 4
_LOOK_BYTES: Final = 8 << 20
_LOOK_DIVISOR: Final = 64
_COPIES: Final = 2
"""The estimate counts each appended byte twice, to allow for indexes, the journal and partly used blocks."""
_MIN_SPARE_BYTES: Final = 64 << 10
"""The least that XFS allocates ahead. Less than this is only the unused part of a file's last block."""
_STAT_BLOCK_BYTES: Final = 512

_log = logging.getLogger(__name__)


class VolumeSpace(NamedTuple):
    """One look at a volume. The sizes are -1 if the file system does not tell them."""

    accepted_bytes: int
    """`Space.accepted_bytes` just before the look."""
    total_bytes: int
    free_bytes: int

    @property
    def reserve_bytes(self) -> int:
        return min(RESERVE_BYTES, self.total_bytes // _VOLUME_DIVISOR)

    @property
    def trusted_bytes(self) -> int:
        """How much may be appended before the next look. That is an eighth of the reserve."""
        return _LOOK_BYTES if self.total_bytes <= 0 else min(_LOOK_BYTES, self.total_bytes // _LOOK_DIVISOR)

    def has_room(self, size_bytes: int) -> bool:
        """Return whether a batch fits without the reserve."""
        return self.total_bytes <= 0 or self.free_bytes - size_bytes >= self.reserve_bytes

    def bytes_until_reserve(self, accepted_bytes: int) -> int:
        """Return how much can certainly be appended before the reserve is reached. Negative once it may be."""
        if self.total_bytes <= 0:
            return UNLIMITED_BYTES
        return (self.free_bytes - self.reserve_bytes) // _COPIES - (accepted_bytes - self.accepted_bytes)


@dataclass(slots=True)
class _Shortage:
    """What has happened in a log directory since its free space fell to the reserve."""

    taken_bytes: dict[str, int] = field(default_factory=dict)
    """How much of the reserve each topic has taken."""
    refused_bytes: dict[str, int] = field(default_factory=dict)
    """For each topic whose producers wait, the size of its last refused batch."""

    def allows(self, topic: str, size_bytes: int, volume: VolumeSpace) -> bool:
        left_bytes = volume.free_bytes - volume.reserve_bytes // _BROKERS_DIVISOR
        return self.taken_bytes[topic] + size_bytes <= left_bytes


class DiskReserve:
    """A guard of `Space`. All methods but `look_at` run on the event loop."""

    def __init__(
        self,
        registry: PartitionRegistry,
        context: LogContext,
        size_of: Callable[[TopicPartition], int],
        open_logs: Collection[PartitionLog],
    ) -> None:
        """`open_logs` is a live view."""
        self._registry = registry
        self._context = context
        self._space = context.space
        self._size_of = size_of
        self._open_logs = open_logs
        self._padded_logs: list[PartitionLog] | None = None
        """The logs that gave back spare blocks when all logs were visited. None if a regular look has followed."""
        self._volumes: dict[LocalLogDirectory, VolumeSpace] = {}
        self._shortages: dict[LocalLogDirectory, _Shortage] = {}

    def start(self) -> None:
        self._volumes = {directory: self.look_at(directory) for directory in self._registry.directories}
        self._space.add_guard(self._admit)

    def look_at(self, directory: LocalLogDirectory) -> VolumeSpace:
        return VolumeSpace(self._space.accepted_bytes, *self._context.filesystem.volume_bytes(directory.path))

    def note(self, directory: LocalLogDirectory, volume: VolumeSpace) -> None:
        """Take in a regular look, which shows what other programs have written and what has been deleted."""
        if directory not in self._volumes:  # it has only the metadata log
            return
        self._volumes[directory] = volume
        self._padded_logs = None
        self._space.ask_guards_again()
        shortage = self._shortages.get(directory)
        if shortage is None:
            return
        for topic, size_bytes in list(shortage.refused_bytes.items()):
            # Otherwise a small topic whose records keep expiring would in the end be refused for ever.
            shortage.taken_bytes[topic] = min(shortage.taken_bytes[topic], self._topic_bytes(topic, directory))
            if volume.has_room(size_bytes) or shortage.allows(topic, size_bytes, volume):
                del shortage.refused_bytes[topic]
                self._context.health.resolve(ProblemKind.DISK_SPACE, _subject(topic, directory))
        if volume.has_room(0) and not shortage.refused_bytes:
            del self._shortages[directory]

    def _admit(self, partition: TopicPartition, config: LogConfig, size_bytes: int) -> int:
        accepted_bytes = self._space.accepted_bytes + size_bytes
        location = self._registry.by_partition.get(partition)
        if location is None:  # the append will fail
            return 0
        volume = self._volumes[location.directory]
        is_outdated = accepted_bytes - volume.accepted_bytes > volume.trusted_bytes
        if is_outdated or volume.bytes_until_reserve(accepted_bytes) < 0:
            self._look_and_admit(partition.topic, config, location.directory, size_bytes)
        return min(volume.trusted_bytes, *(one.bytes_until_reserve(accepted_bytes) for one in self._volumes.values()))

    def _look_and_admit(self, topic: str, config: LogConfig, directory: LocalLogDirectory, size_bytes: int) -> None:
        volume = self.look_at(directory)
        if not volume.has_room(size_bytes) and self._release_spare_blocks():
            volume = self.look_at(directory)
        self._volumes[directory] = volume
        if volume.has_room(size_bytes):
            return
        if volume.free_bytes <= 0:
            # No reserve is left to protect, and the append may still work, as it does in the blocks that ext4 sets
            # aside for root. If it fails, the log reports an outage.
            return
        shortage = self._shortages.setdefault(directory, _Shortage())
        if topic not in shortage.taken_bytes:
            has_filled_disk = 2 * self._topic_bytes(topic, directory) > volume.total_bytes
            shortage.taken_bytes[topic] = volume.reserve_bytes if has_filled_disk else 0
        if not shortage.allows(topic, size_bytes, volume):
            shortage.refused_bytes[topic] = size_bytes
            self._report(topic, config, directory, volume)
            raise OutOfSpace(f"the broker's disk is too full for more records of {topic}")
        shortage.taken_bytes[topic] += size_bytes

    def _release_spare_blocks(self) -> bool:
        """Return whether any blocks were released.

        Visiting all logs for each batch would be slow, so that happens only once between two regular looks. But XFS
        pads a file again at its next append, so the few logs that were padded are visited every time.
        """
        logs = self._open_logs if self._padded_logs is None else self._padded_logs
        padded_logs = [log for log in logs if _release_blocks_of(log)]
        if self._padded_logs is None:
            self._padded_logs = padded_logs
        return bool(padded_logs)

    def _topic_bytes(self, topic: str, directory: LocalLogDirectory) -> int:
        size_bytes = 0
        for number in count():
            partition = TopicPartition(topic, number)
            location = self._registry.by_partition.get(partition)
            if location is None:
                break
            if location.directory is directory:
                with suppress(KafkaStorageError):  # a log that cannot be measured must not stop the others
                    size_bytes += self._size_of(partition)
        return size_bytes

    def _report(self, topic: str, config: LogConfig, directory: LocalLogDirectory, volume: VolumeSpace) -> None:
        groups = config.ottla_required_groups
        remedy = "free some space, enlarge the volume, or shorten a topic's retention"
        if groups:
            noun = "group" if len(groups) == 1 else "groups"
            remedy = f"let the required {noun} {' and '.join(map(repr, groups))} catch up, {remedy}"
        message = (
            f"producers to {topic} wait, because the disk of {directory.path} is nearly full: its last "
            f"{volume.free_bytes} bytes are left to consumers and other topics; {remedy}"
        )
        problem = problem_of_topic(ProblemKind.DISK_SPACE, _subject(topic, directory), message, topic, groups)
        self._context.health.report(problem, _log)


def _release_blocks_of(log: PartitionLog) -> bool:
    """Release the spare blocks of a log's open segments, and return whether there were any.

    XFS itself releases a file's spare blocks only the first time that the file is closed. So a segment that has grown
    after that can keep them while it is closed, even over a restart of the broker. They then count as used.
    """
    if log.failure is not None or log.config.preallocate:  # that setting asks for the spare blocks
        return False
    has_released = False
    for segment in log.segments:
        if segment.file.is_open:
            with suppress(OSError):  # the blocks then count as used, which is the safe side
                has_released |= _release_blocks_beyond_end(segment)
    return has_released


def _release_blocks_beyond_end(segment: Segment) -> bool:
    """Truncate a segment's file to the size that it already has, and return whether that has released blocks."""
    if sys.platform == "win32":
        return False
    path = segment.file.path
    before = os.stat(path)
    spare_bytes = before.st_blocks * _STAT_BLOCK_BYTES - before.st_size
    if spare_bytes < _MIN_SPARE_BYTES or before.st_size != segment.size_bytes:
        return False
    segment.file.get().truncate(segment.size_bytes)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))  # retention may judge the segment by this time
    return os.stat(path).st_blocks < before.st_blocks


def _subject(topic: str, directory: LocalLogDirectory) -> str:
    return f"producers to {topic} in {directory.path}"
