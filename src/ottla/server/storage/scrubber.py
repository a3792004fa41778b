"""Slowly reads all segments in the background, and tells each log which of its batches are damaged.

Fetch sends batches unread, and recovery reads only recent ones. Without the scrubber, a corrupt older batch would be
noticed by a consumer, or by nobody. The scrubber changes no segment, and holds no file open between its steps.
"""

import logging
from collections import deque
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple

from ottla.common.clock import Timer, Timers
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.batch import ATTRIBUTES_AT
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.fs.file_names import LOG_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.inventory import Damage, segment_path
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.scan import NO_FOLLOWING, Invalid, SegmentScanner
from ottla.server.storage.partitions.location import Ownership, PartitionLocation

_log = logging.getLogger(__name__)

STEP_BYTES: Final = 1024 * 1024
BATCH_COST_BYTES: Final = 4096
FILE_COST_BYTES: Final = 32 * 1024
"""The least that a batch and a file count for, which bounds the CPU time spent on small ones."""
RECHECK_SECONDS: Final = 60.0


class _ScrubbedLog(NamedTuple):
    partition: TopicPartition
    location: PartitionLocation
    directory: str


class _SegmentCursor:
    """The progress in one segment, which may grow or be compacted or deleted between steps."""

    def __init__(self, log: _ScrubbedLog, base_offset: int, *, is_active: bool) -> None:
        self.log = log
        self.base_offset = self._next_offset = base_offset
        self.path = segment_path(log.directory, base_offset)
        self.is_done = False
        self.found: list[tuple[Invalid, int | None]] = []
        """Each invalid range, with the offset of the intact batch after it if there is one."""
        self.reported_count = 0
        self._is_active = is_active
        self._position = 0
        self._end: int | None = None
        self._last_header = (b"", 0)

    def advance(self, filesystem: FileSystem) -> int:
        """Check about `STEP_BYTES`, and return the cost. Raises `OSError`."""
        cost = 0
        with closing(filesystem.open(self.path)) as file:
            scanner = SegmentScanner(file, self.base_offset, NO_FOLLOWING)  # compaction may have merged later ones
            self._end = scanner.size_bytes if self._end is None else min(self._end, scanner.size_bytes)
            header, at = self._last_header
            if file.pread(len(header), at) != header:  # rewritten by compaction, which checks it too
                self._end = 0
            while self._position < self._end:
                if cost >= STEP_BYTES:
                    return cost
                start = self._position
                intact = scanner.intact_at(start, self._next_offset)
                if intact is None:
                    self._pass_invalid_bytes(scanner)
                else:
                    self._last_header = (file.pread(ATTRIBUTES_AT, start), start)
                    self._position, self._next_offset = intact.end, intact.next_offset
                cost += max(self._position - start, BATCH_COST_BYTES)
        self.is_done = True
        return cost

    def _pass_invalid_bytes(self, scanner: SegmentScanner) -> None:
        invalid = scanner.invalid_at(self._position, self._next_offset)
        self._position = invalid.end
        is_being_written = self._is_active and invalid.end == scanner.size_bytes and not invalid.is_complete_batch
        if not is_being_written:
            following = scanner.intact_at(invalid.end, self._next_offset)
            self.found.append((invalid, None if following is None else following.base_offset))


class Scrubber:
    """Runs one pass at a time. `_read` runs on a thread, everything else on the event loop."""

    def __init__(
        self, logs: LogLoader, context: LogContext, background: BackgroundTasks, timers: Timers, bytes_per_second: int
    ) -> None:
        self._logs = logs
        self._context = context
        self._background = background
        self._timers = timers
        self._timer: Timer | None = None
        self._bytes_per_second = bytes_per_second
        self._is_running = False
        self._waiting: deque[_ScrubbedLog] = deque()
        self._segments: deque[_SegmentCursor] = deque()
        self._cost = 0
        self._results: list[tuple[_SegmentCursor, OSError | None]] = []

    def scrub(self) -> None:
        """Start a pass over the logs that are served, unless one is running."""
        if self._waiting:
            return
        for partition, location in self._logs.registry.by_partition.items():
            if location.is_clean and location.has_kafka_format and location.ownership is Ownership.TOPIC:
                self._waiting.append(_ScrubbedLog(partition, location, location.directory.partition_path(partition)))
        if self._waiting:
            self._waiting.rotate(self._context.clock.wall_ms() % len(self._waiting))  # restarts cut passes short
            if not self._is_running:
                self._step()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _step(self) -> None:
        self._is_running = bool(self._waiting or self._segments) and not self._background.is_stopping
        if self._is_running:
            self._background.submit(self._read, self._on_read)

    def _read(self) -> None:
        self._cost = 0
        while self._cost < STEP_BYTES and (self._segments or self._waiting):
            self._cost += FILE_COST_BYTES
            if self._segments:
                self._check(self._segments.popleft())
            else:
                self._list(self._waiting.popleft())

    def _list(self, log: _ScrubbedLog) -> None:
        with suppress(OSError):  # retention reports this, unless the log was deleted or has moved
            bases = file_offsets(self._context.filesystem.list(log.directory), LOG_SUFFIX)
            self._segments.extend(_SegmentCursor(log, base, is_active=base == bases[-1]) for base in bases)

    def _check(self, cursor: _SegmentCursor) -> None:
        failure = None
        try:
            self._cost += cursor.advance(self._context.filesystem)
        except FileNotFoundError:
            pass
        except OSError as error:
            failure = error
        else:
            if not cursor.is_done:
                self._segments.appendleft(cursor)
        self._results.append((cursor, failure))

    def _on_read(self, error: BaseException | None) -> None:
        if error is not None:
            _log.error("skipping a segment after an internal error", exc_info=error)
        for cursor, failure in self._results:
            if failure is None:
                self._context.health.resolve(ProblemKind.SCRUB, cursor.path)
            else:
                problem = Problem(ProblemKind.SCRUB, cursor.path, f"{cursor.path} cannot be read: {failure}")
                self._context.retries.report(problem, _log, partial(self._check_again, cursor), RECHECK_SECONDS)
            if cursor.is_done or len(cursor.found) > cursor.reported_count:
                with suppress(KafkaError):  # the log cannot be opened, so it serves nothing
                    self._tell_log(cursor)
        self._results.clear()
        if not self._background.is_stopping:
            self._timer = self._timers.call_at(
                self._context.clock.monotonic() + self._cost / self._bytes_per_second, self._step
            )

    def _tell_log(self, cursor: _SegmentCursor) -> None:
        """Pass on what was found, also if that is nothing: an operator may have mended the file."""
        partition, location, _ = cursor.log
        if self._logs.registry.by_partition.get(partition) is not location:  # its topic was deleted
            return
        log = self._logs.log(partition) if cursor.found else self._logs.opened.get(partition)
        if log is None:
            return
        for invalid, _ in cursor.found[cursor.reported_count :]:
            _log.warning("%s, %s", cursor.path, invalid.description)
        cursor.reported_count = len(cursor.found)
        damage = _find_refused_offsets(log, cursor)
        if not cursor.is_done and log.gaps is not None:  # an earlier pass may know of more in the rest of the segment
            scanned_end = cursor.found[-1][0].end
            earlier = [one for one in log.gaps.damage if one.base_offset == cursor.base_offset]
            damage += [one for one in earlier if one.position >= scanned_end]
        log.note_damage(cursor.base_offset, damage)

    def _check_again(self, cursor: _SegmentCursor) -> None:
        """Return to a place that could not be read, so that the problem ends when it can, or the segment is deleted."""
        self._segments.appendleft(cursor)
        if not self._is_running:
            self._step()


def _find_refused_offsets(log: PartitionLog, cursor: _SegmentCursor) -> list[Damage]:
    """Leave out the end of a file that is known to be cut short, because that is reported as a loss."""
    segment = log.segment_at(cursor.base_offset)
    lost_from = () if log.gaps is None else [loss.start for loss in log.gaps.losses]
    damage = [
        Damage(
            cursor.base_offset, invalid.position, invalid.first_offset, segment.next_offset if stop is None else stop
        )
        for invalid, stop in cursor.found
    ]
    return [one for one in damage if one.start < one.stop and one.start not in lost_from]
