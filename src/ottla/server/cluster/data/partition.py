"""A partition that this broker leads.

```text
log start        local start      sealed end       high watermark     log end
    | in the store only | also cached | in the WAL and cached | cached only |
```

Everything from the local start on is an ordinary `PartitionLog` in the cache directory.
"""

import asyncio
import errno
import logging
import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.records.crc32c import crc32c
from ottla.errors import KafkaError
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS
from ottla.server.cluster.data.history import History
from ottla.server.cluster.data.manifest import Manifest
from ottla.server.cluster.data.segments import file_checksum
from ottla.server.cluster.data.wal import Run
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.remote import PartitionLog, RolledSegment, Segment, take_checkpoint
from ottla.server.storage_interface import Ticket

SEAL_BYTES: Final = 64 << 20

_log = logging.getLogger(__name__)


def cache_config(config: LogConfig) -> LogConfig:
    """Return the settings of a topic's local logs, whose segments are small enough to restore quickly."""
    segment_bytes = min(config.segment_bytes, max(SEAL_BYTES, config.max_message_bytes))
    return config._replace(segment_bytes=segment_bytes, preallocate=False)


class LedPartition:
    """Exists from a restore until the broker stops leading the partition."""

    def __init__(self, log: PartitionLog, manifest: Manifest, rolled: list[RolledSegment]) -> None:
        self.key = manifest.key
        self.log = log
        self.history = History(manifest.history_end)
        self.sealed = manifest.segments
        """The sealed segments after the history."""
        self.sealed_end = manifest.sealed_end
        self.cleaned_to = manifest.cleaned_to
        self.delete_horizon_ms = manifest.delete_horizon_ms
        self.rolled = rolled
        self.seal_lock = asyncio.Lock()
        self.is_internal = log.partition.topic in INTERNAL_TOPICS
        """Internal topics are cached whole, because coordinators load them synchronously."""
        self.is_serving = True
        """False from the start of a handover. Only earlier appends are committed after that."""
        self.is_closed = False
        self.compaction_failure: str | None = None
        self.next_compaction_at = -math.inf
        self.scans = 0
        """The number of coordinator loads that are reading the local segments."""
        self.start_change: Ticket | None = None
        """The DeleteRecords commit in progress."""
        times = [one.run.appended_ms for one in manifest.tail if one.run.segment_base == log.active.base_offset]
        self.first_append_ms = min(times, default=None)
        """When the active segment received its first batch."""
        self.last_append_ms = max(times, default=0)
        self.checksums = {one.base_offset: file_checksum(one.file.path, one.size_bytes) for one in self.unsealed}
        """The CRC-32C of what the WAL holds of each unsealed segment, by base offset."""
        self._taken_offset = log.log_end_offset
        self._taken_position = log.active.size_bytes
        self._discarded_from: float = math.inf
        self._advanced: asyncio.Event | None = None
        log.on_roll = self._on_roll

    @property
    def local_start(self) -> int:
        return self.log.segments[0].base_offset

    @property
    def unsealed(self) -> list[Segment]:
        return [*(one.segment for one in self.rolled), self.log.active]

    def segments_to_read(self, offset: int) -> Sequence[Segment]:
        """Return the first cached segment with records at or above `offset`, or none."""
        segments = self.log.segments
        index = bisect_right(segments, offset, key=attrgetter("next_offset"))
        return segments[index : index + 1]

    @property
    def tail_bytes(self) -> int:
        return sum(one.size_bytes for one in self.unsealed)

    @property
    def size_bytes(self) -> int:
        """Excludes the history until it has been summarised, shortly after the restore."""
        return self.history.log_bytes + sum(one.log_bytes for one in self.sealed) + self.tail_bytes

    def note_append(self, now_ms: int) -> None:
        self.last_append_ms = now_ms
        if self.first_append_ms is None:
            self.first_append_ms = now_ms

    def _on_roll(self, segment: Segment) -> None:
        checkpoint = take_checkpoint(self.log)
        self.rolled.append(RolledSegment(segment, checkpoint, self.last_append_ms))
        self.first_append_ms = None

    def take_appended(self) -> Iterator[tuple[Run, bytes]]:
        """Yield what was appended since the last call. Raises `OSError`."""
        for segment in self.unsealed:
            if segment.next_offset <= self._taken_offset:
                continue
            position = self._taken_position if segment.base_offset < self._taken_offset else 0
            size_bytes = segment.size_bytes - position
            data = segment.file.get().pread(size_bytes, position)
            if len(data) != size_bytes:
                raise OSError(errno.EIO, "the file was truncated", segment.file.path)
            offsets = self._taken_offset, segment.next_offset
            run = Run(*self.key, segment.base_offset, position, size_bytes, *offsets, self.last_append_ms, crc32c(data))
            self._taken_offset, self._taken_position = segment.next_offset, segment.size_bytes
            self.checksums[segment.base_offset] = crc32c(data, self.checksums.get(segment.base_offset, 0))
            yield run, data

    def mark_committed(self, end_offset: int) -> None:
        """Advance the high watermark and complete the tickets below it."""
        while not self.is_closed:
            try:
                self.log.mark_durable(end_offset)
                break
            except Exception:  # the remaining tickets must still complete
                _log.exception("%s: a callback failed after a commit", self.log.partition)
        self._wake()

    def discard_from(self, offset: int | None) -> None:
        """Note that nothing will be committed from this offset on, or with None nothing that has not been taken."""
        self._discarded_from = min(self._discarded_from, self._taken_offset if offset is None else offset)
        self._wake()

    async def wait_committed(self, end_offset: int) -> None:
        """Wait until all records below `end_offset` are committed or discarded, or the partition is closed."""
        while self.log.high_watermark < min(end_offset, self._discarded_from) and not self.is_closed:
            self._advanced = self._advanced or asyncio.Event()
            await self._advanced.wait()

    def _wake(self) -> None:
        if self._advanced is not None:
            self._advanced.set()
            self._advanced = None

    def evict(self, end_offset: int) -> None:
        """Delete the cached copies of sealed segments below `end_offset`."""
        limit = min(end_offset, self.sealed_end)
        self.replace_cached([segment for segment in self.log.segments[:-1] if segment.next_offset <= limit], ())

    def replace_cached(self, old: Sequence[Segment], new: Sequence[Segment]) -> None:
        if old and not self.is_closed:
            self.log.replace_segments(old, new)
            with suppress(OSError):  # the files are removed with their directory at the latest
                for path in (path for segment in old for path in segment.paths()):
                    LocalFileSystem().remove(path)

    def close(self, error: KafkaError) -> None:
        """Close the files and fail whatever is not committed."""
        self.is_serving, self.is_closed = False, True
        self.log.discard(error)
        self.finish_start_change(error)
        self._wake()

    def finish_start_change(self, error: KafkaError | None = None) -> None:
        ticket, self.start_change = self.start_change, None
        if ticket is not None:
            ticket.settle(error)
