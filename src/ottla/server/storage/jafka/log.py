"""The base class of logs in Jafka's format: `<20 digits>.jafka` segments of raw messages, addressed by byte.

A segment is named after the position of its first byte, and positions never repeat. Only flushed data is readable.
`jafka.positions` maps positions to Kafka offsets. The subclasses in `topic_log` and `mirror` define recovery and
indexing.
"""

import logging
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.system.pauses import extend_retention
from ottla.errors import KafkaStorageError, OffsetOutOfRange
from ottla.model import TopicPartition
from ottla.server.storage.flush.flusher import Flushable, FlushWork
from ottla.server.storage.fs.file_cache import SegmentFile
from ottla.server.storage.jafka.index import Flushed, PositionIndex
from ottla.server.storage.jafka.segment import JafkaSegment, find_starts, segment_path
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import CorruptLog
from ottla.server.storage.log.failed_reads import report_failed_read
from ottla.server.storage.log.pending_flush import NewFiles
from ottla.server.storage.log.write_guard import WriteGuard

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class JafkaLogSettings:
    """Jafka's `log.file.size` and `log.flush.interval`."""

    file_size_bytes: int = 1 << 30
    flush_messages: int = 500

    @classmethod
    def from_config(cls, config: BrokerConfig) -> JafkaLogSettings:
        return cls(
            file_size_bytes=config.integer("ottla.jafka.file.size"),
            flush_messages=config.integer("ottla.jafka.flush.messages"),
        )


class JafkaLog(ABC):
    """One partition's messages; a `Flushable`. Everything but syncs runs on the event loop."""

    def __init__(
        self,
        context: LogContext,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        settings: JafkaLogSettings,
    ) -> None:
        """Open the log in `directory`. Raises `OSError`, or `KafkaStorageError` if a segment is missing."""
        self.config = config
        self.partition = partition
        self.directory = directory
        self.flush_state = 0
        self.prerequisite: Flushable | None = None
        self.new_files = NewFiles()
        self._context = context
        self._guard = WriteGuard(context, partition, directory, _log)
        self._settings = settings
        self._unflushed_messages = 0
        self._has_torn_end = False
        self._positions = PositionIndex(context.filesystem, context.open_files, directory)
        self._segments: list[JafkaSegment] = []
        try:
            self._find_segments()
            self.readable = self._find_end()
            """The end and time of the last flush."""
        except OSError, KafkaStorageError:
            self._close_files()
            raise
        self.next_kafka_offset = self.readable.kafka_offset
        """The Kafka offset of the next appended record."""
        self._flushing = self.readable
        self._synced_end = self.end

    @abstractmethod
    def _find_end(self) -> Flushed:
        """Recover the log and return its end. Raises the same errors as `__init__`."""

    @abstractmethod
    def _publish(self, reached: Flushed) -> None:
        """Make flushed data readable."""

    @abstractmethod
    def _before_truncation(self, segments: Sequence[JafkaSegment], position: int) -> None:
        """Raise `CorruptLog` unless recovery may remove everything from a position in the first of `segments` on."""

    def _find_segments(self) -> None:
        filesystem = self._context.filesystem
        starts = find_starts(filesystem, self.directory)
        segments = [self._segment(start, filesystem.size(self._path(start))) for start in starts]
        if not segments:
            segments = [self._make_segment(self._positions.last.position if self._positions else 0)]
        self._segments = segments
        self._drop_after_gap(segments)

    def _drop_after_gap(self, segments: list[JafkaSegment]) -> None:
        """Delete unindexed segments after a gap: a new file can survive a crash that loses earlier unsynced data."""
        for index in range(1, len(segments)):
            if segments[index - 1].end != segments[index].start:
                if not self._positions or segments[index].start <= self._positions.last.position:
                    raise CorruptLog(f"{segments[index].path} does not begin where the segment before it ends")
                self._before_truncation(segments[index - 1 :], segments[index - 1].end)
                for segment in segments[index:]:
                    self._remove(segment)
                self._sync_directory()
                del segments[index:]
                return

    def _path(self, start: int) -> str:
        return segment_path(self.directory, start)

    def _segment(self, start: int, size: int) -> JafkaSegment:
        path = self._path(start)
        return JafkaSegment(path, SegmentFile(self._context.open_files, path), start, size)

    def _make_segment(self, start: int) -> JafkaSegment:
        segment = self._segment(start, 0)
        segment.file.create()
        self.new_files.note_directory_change()
        return segment

    def _truncate(self, end: int) -> None:
        """Truncate the log to a position."""
        while len(self._segments) > 1 and self._segments[-1].start > end:
            self._remove(self._segments.pop())
        last = self._segments[-1]
        if last.end > end:
            last.file.get().truncate(end - last.start)
            last.size = end - last.start
            if self._context.syncs_appends:  # otherwise a crash could mix old and new data
                last.file.sync(last.file.get())
        self._positions.remove_after(end)
        self._sync_directory()

    def _sync_directory(self) -> None:
        """Make file creations and deletions durable."""
        if self._context.syncs_appends:
            self._context.filesystem.sync_directory(self.directory)

    # -- appending ------------------------------------------------------------------------------------------------

    @property
    def start(self) -> int:
        """The first position that can be read."""
        return self._segments[0].start

    @property
    def end(self) -> int:
        return self._segments[-1].end

    @property
    def readable_end(self) -> int:
        """The end position of the flushed data."""
        return self.readable.position

    @property
    def size_bytes(self) -> int:
        return sum(segment.size for segment in self._segments)

    def append(self, data: bytes | memoryview, count: int, next_kafka_offset: int) -> None:
        """Append `count` messages, flushing at the message threshold. Raises `KafkaStorageError`."""
        if self.failure is not None:
            raise self.failure.with_traceback(None)
        segment = self._segments[-1]
        try:
            self.trim_torn_end()
            segment.file.get().append(data)
        except OSError as error:
            self._has_torn_end = True
            raise self._guard.undo_append(self, error, len(data)) from error
        segment.size += len(data)
        self._guard.note_append()
        self.next_kafka_offset = next_kafka_offset
        self._unflushed_messages += count
        if segment.size > self._settings.file_size_bytes:
            self._roll()
        elif self._unflushed_messages >= self._settings.flush_messages:
            self.flush()

    def trim_torn_end(self) -> None:
        """See `GuardedLog`."""
        if self._has_torn_end:
            self._segments[-1].file.get().truncate(self._segments[-1].size)
            self._has_torn_end = False

    def _roll(self) -> None:
        """Flush and start a new segment. On failure, the next append retries."""
        self.flush()
        try:
            self._segments.append(self._make_segment(self.end))
        except OSError as error:
            _log.warning("%s: cannot roll a new segment; the next append retries: %s", self.directory, error)
        self._context.schedule_flush(self)

    # -- flushing -------------------------------------------------------------------------------------------------

    @property
    def failure(self) -> KafkaStorageError | None:
        """Why the log is read-only."""
        return self._guard.failure

    @property
    def has_unread(self) -> bool:
        """True if messages need a flush to become readable."""
        return self.readable.position < self.end

    @property
    def has_unflushed(self) -> bool:
        """True if data or directory entries need a sync."""
        return self._synced_end < self.end or self.new_files.is_directory_dirty

    def flush(self) -> None:
        """Make appended data readable, after a sync if the flush policy requires one."""
        if not self.has_unread or self.failure is not None:
            return
        if self._context.syncs_appends:
            self._context.schedule_flush(self)
        else:
            self._unflushed_messages = 0
            self._publish(self._reached())

    def _reached(self) -> Flushed:
        return Flushed(self.end, self.next_kafka_offset, self._context.clock.wall_ms())

    def begin_flush(self) -> FlushWork:
        """Lease the files needed to flush everything appended so far."""
        self._unflushed_messages = 0
        self._flushing = self._reached()
        files = [segment.file for segment in self._segments if segment.end > self._synced_end]
        work = self._new_work(files)
        self.new_files.drain_created(work, self.directory)
        return work

    def _new_work(self, files: Sequence[SegmentFile]) -> FlushWork:
        return FlushWork(self._context.filesystem, self.end, files)

    def end_flush(self, work: FlushWork, error: BaseException | None) -> None:
        """Handle the result of a flush."""
        work.release()
        if error is not None:
            self.fail_flush(error)
        elif self.failure is None:
            self._synced_end = work.end_offset
            if self._flushing.position > self.readable.position:
                self._publish(self._flushing)

    def fail_flush(self, error: BaseException) -> None:
        self._guard.fail_flush(error, self.directory, self._synced_end)

    def fail(self, failure: KafkaStorageError) -> None:
        self._guard.fail(failure)

    # -- reading --------------------------------------------------------------------------------------------------

    def read(self, position: int, max_bytes: int) -> bytes:
        """Read from one segment. Raises `OffsetOutOfRange` outside the readable range, `KafkaStorageError`."""
        try:
            return self._read(position, max_bytes)
        except OSError as error:
            read_again = partial(self._read, position, max_bytes)
            raise report_failed_read(self._context, self.partition, error, read_again) from error

    def _read(self, position: int, max_bytes: int) -> bytes:
        if not self.start <= position <= self.readable_end:
            raise OffsetOutOfRange
        segment = self._segments[self._index_of(position)]
        left = min(segment.end, self.readable_end) - position
        if left <= 0:
            return b""
        return segment.file.get().pread(min(max_bytes, left), position - segment.start)

    def _index_of(self, position: int) -> int:
        """Return the index of the segment that contains a position."""
        return next(index for index in reversed(range(len(self._segments))) if self._segments[index].start <= position)

    def positions_before(self, time_ms: int | None, max_count: int) -> list[int]:
        """Return the segment starts and the readable end at or before `time_ms` (None: all), newest first.

        A segment's time is that of its last flush. Jafka itself starts one segment too early.
        """
        candidates = [(max(segment.start, self.start), self._age_of(segment)) for segment in self._segments]
        if self._segments[-1].size:
            candidates.append((self.readable_end, self._context.clock.wall_ms()))
        found = [position for position, age_ms in reversed(candidates) if time_ms is None or age_ms <= time_ms]
        return found[:max_count]

    def _age_of(self, segment: JafkaSegment) -> int:
        """Return when the segment's end was flushed or, if it was not yet, the time of the last flush."""
        reached = self._positions.reaching(segment.end)
        return self.readable.time_ms if reached is None else reached.time_ms

    # -- retention ------------------------------------------------------------------------------------------------

    def deletable_before(self, protected_from: int) -> int:
        """With this method, the log is its own `PlannedDeletion`."""
        count, _ = self.find_expired(protected_from)
        return self._end_offset_of(self._segments[count - 1]) if count else 0

    def find_expired(self, finished_offset: int) -> tuple[int, str]:
        """Return the number of expired segments, and the setting that has expired the last one.

        These logs are never compacted, so any non-empty `cleanup.policy` means `delete`.
        """
        now_ms, size = self._context.clock.wall_ms(), self.size_bytes
        count, reason = 0, ""
        for segment in self._segments if self.config.cleanup_policy else ():
            if not segment.size or segment.end > self.readable_end:
                break
            is_needed = self.config.ottla_required_groups and self._end_offset_of(segment) > finished_offset
            if self._exceeds_size(segment, size):
                reason = "retention.bytes"
            elif self._is_old(segment, now_ms) and not is_needed:
                reason = "retention.ms"
            else:
                break
            count, size = count + 1, size - segment.size
        return count, reason

    def _end_offset_of(self, segment: JafkaSegment) -> int:
        """Return the Kafka offset after a flushed segment, or a later one if the index has no entry there."""
        return (self._positions.reaching(segment.end) or self.readable).kafka_offset

    def apply_retention(self, finished_offset: int) -> None:
        """Delete segments by age and size. Raises `OSError`."""
        count, _ = self.find_expired(finished_offset)
        for oldest in self._segments[:count]:
            if len(self._segments) == 1:
                self.trim_torn_end()
                self._segments.append(self._make_segment(oldest.end))
                self._context.schedule_flush(self)
            self._drop_index_before(oldest.end)
            self._remove(oldest)
            del self._segments[0]
            self._sync_directory()

    def _is_old(self, segment: JafkaSegment, now_ms: int) -> bool:
        retention_ms = extend_retention(self.config.retention_ms, now_ms, self._context.pauses)
        return 0 <= retention_ms < now_ms - self._age_of(segment)

    def _exceeds_size(self, segment: JafkaSegment, size: int) -> bool:
        return segment is not self._segments[-1] and 0 <= self.config.retention_bytes <= size - segment.size

    @abstractmethod
    def _drop_index_before(self, position: int) -> None:
        """Drop index data before `position`. Called before the oldest segment is deleted."""

    def _remove(self, segment: JafkaSegment) -> None:
        self._context.hold.note_removal(self.partition, "segments in Jafka's format were deleted")
        segment.file.retire()
        self._context.filesystem.remove(segment.path)

    # -- closing --------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Close the files. The data must be flushed already. Raises `OSError`."""
        self.trim_torn_end()
        self._close_files()

    def discard(self, error: KafkaStorageError) -> None:
        """Close a log that is being deleted, so that no flush touches its files."""
        self._guard.discard(error)
        self._close_files()

    def _close_files(self) -> None:
        for segment in self._segments:
            segment.file.retire()
        self._positions.close()
