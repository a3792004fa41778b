"""The log of a partition stored in Jafka's format, with Kafka offsets mapped onto it.

Offsets count records from 0, including those inside compressed messages. `jafka.positions` stores an offset at
intervals and at each segment end; the rest are counted. Only its first entry, the log start, cannot be rebuilt: without
the file, the oldest message gets offset 0.

Records have only a value: no key, headers, timestamp or leader epoch. Kafka batches are appended as uncompressed
messages and rejected if they carry more than values and timestamps. Timestamp lookups use flush times.
A flush time is indexed every `ENTRY_EVERY_BYTES`, so a lookup may return a few older records, but misses no newer one.
Retention deletes whole segments, and counts a segment's age from its last flush.

After an unclean shutdown, the last segment and all unindexed data are validated. Only a torn tail is truncated.
Older segments written by a Jafka server are not truncated: Kafka clients skip to the next segment, and Jafka clients
get the bytes.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.batch import RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.jafka import build_set, values_of
from ottla.common.records.jafka_reading import Walked, count_records, fill_batch
from ottla.errors import (
    CorruptMessage,
    InvalidRecord,
    KafkaError,
    KafkaStorageError,
    OffsetOutOfRange,
)
from ottla.model import NO_LEADER_EPOCH, NO_TIMESTAMP_MS, TopicPartition
from ottla.server.storage.flush.failure_marker import rewrite_unflushed, write_again
from ottla.server.storage.fs.files import is_out_of_space
from ottla.server.storage.jafka.index import Flushed
from ottla.server.storage.jafka.log import JafkaLog, JafkaLogSettings
from ottla.server.storage.jafka.scan import invalid_ranges, walk_valid
from ottla.server.storage.jafka.segment import JafkaSegment, find_starts, segment_path, walk_file
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import REMEDY, clear_marker, mark_corrupt, save_removed
from ottla.server.storage.log.crash import CrashDamage, LastRun, Remains, Shutdown, TailFacts, TailVerdict, judge_tail
from ottla.server.storage.log.failed_reads import report_failed_read
from ottla.server.storage_interface import LogOffsets, ReadLimit, ReadResult, Ticket, TimestampOffset

_log = logging.getLogger(__name__)

ENTRY_EVERY_BYTES: Final = 16 * 1024
READ_BYTES: Final = 1024 * 1024
"""Limits one read, because every record is converted. Equals the consumer's default fetch size."""
_EMPTY_READ: Final = ReadResult((), 0)


class JafkaTopicLog(JafkaLog):
    """One partition of a topic in Jafka's format."""

    def __init__(
        self,
        context: LogContext,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        settings: JafkaLogSettings,
        shutdown: Shutdown,
    ) -> None:
        """Open the log, and after an unclean shutdown validate its last segment. Raises as `JafkaLog`."""
        self._last_run = LastRun(shutdown).with_flag_files(
            lambda name: context.filesystem.exists(f"{directory}/{name}")
        )
        self.truncated_bytes = 0
        """Bytes that recovery truncated."""
        self._is_foreign = False
        """True if the log has no position index yet."""
        self._last_read: Flushed | None = None
        """Where the last read ended; the next usually continues there."""
        self._ends: deque[Flushed] = deque()
        """Segment ends that are not indexed yet."""
        if self._last_run.had_failed_fsync:
            paths = [(start, segment_path(directory, start)) for start in find_starts(context.filesystem, directory)]
            rewrite_unflushed(context.filesystem, directory, paths)
        super().__init__(context, partition, directory, config, settings)
        if self._last_run.was_corrupt:
            clear_marker(context.filesystem, directory)

    # ---- offsets and recovery

    @property
    def start(self) -> int:
        return max(self._segments[0].start, self._positions[0].position)

    @property
    def log_start_offset(self) -> int:
        return self._positions[0].kafka_offset

    def offsets(self) -> LogOffsets:
        high_watermark = self.readable.kafka_offset
        return LogOffsets(self.log_start_offset, high_watermark, high_watermark, self.next_kafka_offset)

    def _find_end(self) -> Flushed:
        self._is_foreign = not self._positions
        if not self._is_foreign and self._may_have_holes and not self._context.syncs_appends:
            self._skip_to_start()
        first, last = self._segments[0], self._segments[-1]
        if self._is_foreign:
            self._positions.begin_at(Flushed(first.start, 0, self._context.filesystem.modified_ms(first.path)))
        if self._positions[0].position > last.end:
            raise KafkaStorageError(f"{last.path} ends at {last.end}, before the log start position")
        if self._positions[0].position < first.start:
            self._begin_at_segment(self._find_start(first))
        if last.end < self._positions.last.position:  # the index shows that the missing messages were complete
            problem = f"{last.path} ends at position {last.end} (expected at least {self._positions.last.position})"
            self._require_torn(last.end, Remains.COMPLETE, problem, is_followed=False)
        self._positions.remove_after(self._check_indexed(last) if self._last_run.needs_validation else last.end)
        if self._needs_sync:
            self._sync_directory()
        known = self._positions.last
        for segment in list(self._segments):
            if segment.end > known.position and segment.start <= self.end:
                known = self._count_from(known, segment)
        return known

    def _skip_to_start(self) -> None:
        """Begin an empty segment at the log start if a power cut took unsynced records below it."""
        start = self._positions[0].position
        if self.end < start:
            for segment in self._segments:
                self._remove(segment)
            self._segments = [self._make_segment(start)]

    def _check_indexed(self, last: JafkaSegment) -> int:
        """Validate the indexed part of the last segment and return where it ends. A repair needs the index intact."""
        indexed_end = min(self._positions.last.position, last.end)
        if indexed_end <= last.start:
            return last.start
        position = last.start + walk_valid(last.file.get(), 0, indexed_end - last.start).end
        if position < indexed_end:
            self._check_is_torn([last], position)
        return position

    @property
    def _needs_sync(self) -> bool:
        """True after a crash: data must be synced before it is indexed."""
        return self._last_run.needs_validation and self._context.syncs_appends

    @property
    def _may_have_holes(self) -> bool:
        return self._last_run.damage is not CrashDamage.NONE

    def _find_start(self, first: JafkaSegment) -> Flushed:
        """Return the start of a log whose oldest segments were deleted externally, for example by a Jafka server."""
        known = self._positions.reaching(first.start)
        if known is None:
            return self._positions.last._replace(position=first.start)
        count = sum(walked.records for walked in self._count(first, first.start, known.position))
        return Flushed(first.start, known.kafka_offset - count, known.time_ms)

    def _count_from(self, known: Flushed, segment: JafkaSegment) -> Flushed:
        """Count and index a segment's records after `known`. Returns the segment's end."""
        time_ms = self._context.filesystem.modified_ms(segment.path)
        if self._needs_sync:
            if self._last_run.may_hide_failed_fsync:
                write_again(segment.file.get(), max(known.position - segment.start, 0), segment.size)
            segment.file.sync(segment.file.get())
        position, kafka_offset = known.position, known.kafka_offset
        with suppress(CorruptMessage, InvalidRecord):
            for walked in self._count(segment, position, segment.end):
                position, kafka_offset = segment.start + walked.end, kafka_offset + walked.records
                if position >= self._positions.last.position + ENTRY_EVERY_BYTES:
                    self._positions.append(Flushed(position, kafka_offset, time_ms))
        if position < segment.end:
            self._handle_corruption(segment, position)
        reached = Flushed(segment.end, kafka_offset, time_ms)
        self._positions.append(reached)
        return reached

    def _handle_corruption(self, segment: JafkaSegment, position: int) -> None:
        """Truncate or skip corrupt data, as the module docstring describes."""
        is_ours = self._last_run.needs_validation and not self._is_foreign
        if is_ours or segment is self._segments[-1]:
            self._before_truncation(self._segments[self._segments.index(segment) :], position)
            self.truncated_bytes = self.end - position
            _log.warning("%s: truncating %d bytes from position %d", segment.path, self.truncated_bytes, position)
            self._truncate(position)
        else:
            message = f"{segment.path} is corrupt: skipping its last {segment.end - position} bytes"
            self._context.health.report(Problem(ProblemKind.CORRUPTION, self.partition, message), _log)

    def _before_truncation(self, segments: Sequence[JafkaSegment], position: int) -> None:
        if self._check_is_torn(segments, position):
            for one in segments:
                if one.end > position:
                    start = max(position - one.start, 0)
                    path = save_removed(self._context.filesystem, one.path, one.file.get(), start, one.size)
                    _log.warning("%s: saved the truncated bytes as %s", self.partition, path)

    def _check_is_torn(self, segments: Sequence[JafkaSegment], position: int) -> bool:
        """Raise `CorruptLog` unless the crash explains invalid data. Returns True if intact messages follow it."""
        first, *later = segments
        invalid = next(invalid_ranges(first.file.get(), position - first.start), None)
        is_followed = (invalid is not None and invalid.end < first.size) or any(one.size for one in later)
        remains = Remains.COMPLETE if invalid is not None and invalid.is_one_message else Remains.NOISE
        problem = f"{first.path} is corrupt at byte {position - first.start}"
        self._require_torn(position, remains, problem, is_followed=is_followed)
        return is_followed

    def _require_torn(self, position: int, remains: Remains, problem: str, *, is_followed: bool) -> None:
        """Raise `CorruptLog` unless the log may end at `position`. This format can neither show holes nor skip data."""
        if self._is_foreign:  # nothing is known about the other server's writes and flushes
            facts = TailFacts(CrashDamage.NONE, Remains.NOISE, is_durable=False, is_followed=is_followed)
        else:
            is_durable = self._context.syncs_appends and position < self._positions.last.position
            facts = TailFacts(self._last_run.damage, remains, is_durable, is_followed)
        if judge_tail(facts) is TailVerdict.CORRUPT:
            raise mark_corrupt(self._context.filesystem, self.directory, problem)

    def _count(self, segment: JafkaSegment, position: int, limit: int) -> Iterator[Walked]:
        """Count the records between two positions; see `segment.walk_file`."""
        return walk_file(segment.file.get, position - segment.start, limit - segment.start, count_records)

    # ---- flushing

    def _roll(self) -> None:
        self._ends.append(self._reached())
        super()._roll()

    def _publish(self, reached: Flushed) -> None:
        self.readable = reached
        while self._ends and self._ends[0].position <= reached.position:
            self._index(self._ends.popleft())
        if reached.position >= self._positions.last.position + ENTRY_EVERY_BYTES:
            self._index(reached)
        if self._context.on_advance is not None:
            self._context.on_advance(self.partition)
        self._guard.complete_below(reached.kafka_offset)

    def _index(self, reached: Flushed) -> None:
        try:
            self._positions.append(reached)
        except OSError as error:  # the next startup rebuilds missing entries
            _log.warning("%s: cannot write the position index; the next flush retries: %s", self.directory, error)

    # ---- Kafka clients

    def append_batch(self, batch: bytearray | memoryview) -> Ticket:
        """Append a batch's values as uncompressed messages and schedule a flush.

        Raises `UnsupportedForMessageFormat` for data that the format cannot store, `KafkaStorageError`.
        """
        values = values_of(RecordBatch(batch))
        base_offset = self.next_kafka_offset
        self.append(build_set(values), len(values), base_offset + len(values))
        is_durable = not self._context.syncs_appends
        last_offset = self.next_kafka_offset - 1
        start_offset = self.log_start_offset
        ticket = Ticket(self._context.offload, base_offset, last_offset, NO_TIMESTAMP_MS, start_offset, is_durable)
        if not is_durable:
            self._guard.hold(ticket)
        self.flush()
        return ticket

    def read_records(self, offset: int, limit: ReadLimit) -> ReadResult:
        """Convert up to `READ_BYTES` of records from `offset` into a batch; see `RecordLog.read`.

        Raises `OffsetOutOfRange`, `CorruptMessage`, `KafkaStorageError`.
        """
        try:
            return self._read_records(offset, limit)
        except OSError as error:
            read_again = partial(self._read_records, offset, limit)
            raise report_failed_read(self._context, self.partition, error, read_again) from error

    def _read_records(self, offset: int, limit: ReadLimit) -> ReadResult:
        if not self.log_start_offset <= offset <= self.next_kafka_offset:
            known = f"[{self.log_start_offset}, {self.next_kafka_offset}]"
            raise OffsetOutOfRange(f"offset {offset} of {self.partition} is not in {known}")
        up_to = min(limit.up_to_offset, self.readable.kafka_offset)
        if offset >= up_to:
            return _EMPTY_READ
        batch = BatchBuilder(base_offset=offset)
        max_bytes = min(limit.max_bytes, READ_BYTES)

        def fill(data: bytes, kafka_offset: int) -> Walked:
            skipped, wanted = offset - kafka_offset, up_to - offset
            return fill_batch(batch, data, skipped, max_bytes, wanted, at_least_one=limit.at_least_one_batch)

        try:
            self._last_read = self._walk(offset, fill)
        except KafkaError as error:
            if not batch.count:  # otherwise the next read reports it
                message = f"{self.partition} is corrupt near offset {offset}: {error}; {REMEDY}"
                self._context.health.report(Problem(ProblemKind.CORRUPTION, self.partition, message), _log)
                raise
        if not batch.count:
            return _EMPTY_READ
        data = batch.build()
        return ReadResult((data,), len(data), is_behind=offset + batch.count < up_to)

    def find_since(self, time_ms: int) -> TimestampOffset | None:
        """Return the first record that may have been flushed at or after `time_ms`, with its latest possible time.

        The index is sparse, so a few older records may be included, but none is missed. Data written by a Jafka server
        has its file's modification time.
        """
        segment = next((segment for segment in self._segments if self._age_of(segment) >= time_ms), None)
        if segment is None:
            return None
        before = self._positions.at_position(segment.start)
        reached = self.readable
        for entry in self._positions.after(before.position):
            if entry.time_ms >= time_ms:
                reached = entry
                break
            before = entry
        if before.kafka_offset >= self.readable.kafka_offset:
            return None
        return TimestampOffset(reached.time_ms, before.kafka_offset, NO_LEADER_EPOCH)

    def _walk(self, offset: int, step: Callable[[bytes, int], Walked]) -> Flushed:
        """Scan messages from a position at or before `offset` until `step` finishes, and return where it did.

        `step` receives bytes and the offset of their first record. Raises `CorruptMessage` or a similar error for
        corruption that recovery did not find.
        """
        cursor = self._positions.at_offset(offset)
        if self._last_read is not None and cursor.kafka_offset <= self._last_read.kafka_offset <= offset:
            cursor = self._last_read
        for segment in self._segments[self._index_of(cursor.position) :]:
            limit = min(segment.end, self.readable.position)
            corruption: KafkaError = CorruptMessage(f"{segment.path} is truncated")
            try:
                for reached, is_over in self._steps(segment, cursor, limit, step):
                    cursor = reached
                    if is_over:
                        return cursor
            except KafkaError as error:
                corruption = error
            if cursor.position < limit:
                if self._positions.at_position(limit)[:2] != (limit, cursor.kafka_offset):
                    raise corruption
                cursor = cursor._replace(position=limit)
        return cursor

    def _steps(
        self, segment: JafkaSegment, cursor: Flushed, limit: int, step: Callable[[bytes, int], Walked]
    ) -> Iterator[tuple[Flushed, bool]]:
        """Yield the position after each step in a segment, and whether the scan is finished."""
        start = segment.start

        def next_step(data: bytes) -> Walked:
            return step(data, cursor.kafka_offset)

        for walked in walk_file(segment.file.get, cursor.position - start, limit - start, next_step):
            cursor = Flushed(start + walked.end, cursor.kafka_offset + walked.records, cursor.time_ms)
            yield cursor, walked.is_over

    # ---- deletion and truncation

    def delete_records(self, before_offset: int) -> int:
        """Advance the log start offset, rounded down to a message boundary, and return it.

        Raises `OffsetOutOfRange` above the high watermark, `OSError`.
        """
        if not 0 <= before_offset <= self.readable.kafka_offset:
            raise OffsetOutOfRange(
                f"cannot delete records of {self.partition} before {before_offset}: "
                f"the high watermark is {self.readable.kafka_offset}"
            )
        if before_offset > self.log_start_offset:
            self._context.hold.note_removal(self.partition, "records in Jafka's format were deleted")
            self._positions.begin_at(self._position_of(before_offset))
            self._context.notify_soon(self.partition)
            while len(self._segments) > 1 and self._segments[0].end <= self.start:
                self._remove(self._segments[0])
                del self._segments[0]
                self._sync_directory()
        return self.log_start_offset

    def _position_of(self, offset: int) -> Flushed:
        """Return the position of the message that contains `offset`, or the readable end."""
        if offset >= self.readable.kafka_offset:
            return self.readable
        return self._walk(offset, lambda data, kafka_offset: count_records(data, offset - kafka_offset))

    def _drop_index_before(self, position: int) -> None:
        """Advance the log start to the end of the segment being deleted."""
        found = self._positions.at_position(position)
        if found.position < position:  # it was the active segment, or its index entry could not be written
            count = sum(walked.records for walked in self._count(self._segments[0], found.position, position))
            found = Flushed(position, found.kafka_offset + count, found.time_ms)
        self._begin_at_segment(found)
        self._context.notify_soon(self.partition)

    def _begin_at_segment(self, start: Flushed) -> None:
        """Make a segment's start the log start. On a full disk, the index file keeps its earlier entries."""
        try:
            self._positions.begin_at(start)
        except OSError as error:
            if not is_out_of_space(error):
                raise
            if start.position > self._positions.last.position:  # it usually fits into the file's last block
                self._positions.append(start)
            if start != self._positions.at_position(start.position):
                raise
            self._positions.file.get().sync()  # startup finds the new start from this entry
            self._positions.forget_before(start.position)

    def close(self) -> None:
        if self.failure is None:
            self._index(self.readable)
        super().close()
