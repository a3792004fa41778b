"""Slowly reads all segments in the background, and reports corruption.

Fetch sends batches unread, and recovery reads only recent ones. Without the scrubber, a corrupt older batch would be
noticed by a consumer, or by nobody. The scrubber changes nothing, and holds no file open between its steps.
"""

from __future__ import annotations

import logging
from collections import deque
from contextlib import closing, suppress
from functools import partial
from typing import Final

from ottla.clock import Timer, Timers
from ottla.health.health import Problem, ProblemKind
from ottla.records.batch import ATTRIBUTES_AT
from ottla.storage.background_tasks import BackgroundTasks
from ottla.storage.fs.file_names import LOG_SUFFIX, file_offsets
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.context import LogContext
from ottla.storage.log.corruption import REMEDY
from ottla.storage.log.scan import NO_FOLLOWING, Defect, Invalid, SegmentScanner
from ottla.storage.log.segment import format_offset

_log = logging.getLogger(__name__)

STEP_BYTES: Final = 1024 * 1024
BATCH_COST_BYTES: Final = 4096
FILE_COST_BYTES: Final = 32 * 1024
"""The least that a batch and a file count for, which bounds the CPU time spent on small ones."""
RECHECK_SECONDS: Final = 60.0


class _SegmentCursor:
    """The progress in one segment, which may grow or be compacted or deleted between steps."""

    def __init__(self, directory: str, base_offset: int, *, is_active: bool) -> None:
        self.path = f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}"
        self.is_done = False
        self.invalid: Invalid | None = None
        self._base_offset = self._next_offset = base_offset
        self._is_active = is_active
        self._position = 0
        self._end: int | None = None
        self._last_header = (b"", 0)

    def advance(self, filesystem: FileSystem) -> int:
        """Check about `STEP_BYTES`, and return the cost. Raises `OSError`."""
        cost, self.invalid = 0, None
        with closing(filesystem.open(self.path)) as file:
            scanner = SegmentScanner(file, self._base_offset, NO_FOLLOWING)  # compaction may have merged later ones
            self._end = scanner.size_bytes if self._end is None else min(self._end, scanner.size_bytes)
            header, at = self._last_header
            self.is_done = file.pread(len(header), at) != header  # rewritten by compaction, which checks it too
            while not self.is_done and self._position < self._end:
                if cost >= STEP_BYTES:
                    return cost
                found = scanner.intact_at(self._position, self._next_offset)
                if found is None:
                    invalid = scanner.invalid_at(self._position, self._next_offset)
                    is_being_written = (
                        self._is_active and invalid.end == scanner.size_bytes and not invalid.is_complete_batch
                    )
                    self.invalid = None if is_being_written else invalid
                    break
                cost += max(found.end - found.position, BATCH_COST_BYTES)
                self._last_header = (file.pread(ATTRIBUTES_AT, found.position), found.position)
                self._position, self._next_offset = found.end, found.next_offset
        self.is_done = True
        return cost


class Scrubber:
    """Runs one pass at a time. `_read` runs on a thread, everything else on the event loop."""

    def __init__(self, context: LogContext, background: BackgroundTasks, timers: Timers, bytes_per_second: int) -> None:
        self._context = context
        self._background = background
        self._timers = timers
        self._timer: Timer | None = None
        self._bytes_per_second = bytes_per_second
        self._is_running = False
        self._directories: deque[str] = deque()
        self._segments: deque[_SegmentCursor] = deque()
        self._cost = 0
        self._results: list[tuple[_SegmentCursor, Problem | None]] = []

    def scrub(self, directories: list[str]) -> None:
        """Start a pass over these partition directories, unless one is running."""
        if directories and not self._directories:
            self._directories.extend(directories)
            self._directories.rotate(self._context.clock.wall_ms() % len(directories))  # restarts cut passes short
            if not self._is_running:
                self._step()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _step(self) -> None:
        self._is_running = bool(self._directories or self._segments) and not self._background.is_stopping
        if self._is_running:
            self._background.submit(self._read, self._on_read)

    def _read(self) -> None:
        self._cost = 0
        while self._cost < STEP_BYTES and (self._segments or self._directories):
            self._cost += FILE_COST_BYTES
            if self._segments:
                self._check(self._segments.popleft())
            else:
                self._list(self._directories.popleft())

    def _list(self, directory: str) -> None:
        with suppress(OSError):  # retention reports this, unless the log was deleted or has moved
            bases = file_offsets(self._context.filesystem.list(directory), LOG_SUFFIX)
            self._segments.extend(_SegmentCursor(directory, base, is_active=base == bases[-1]) for base in bases)

    def _check(self, cursor: _SegmentCursor) -> None:
        problem = None
        try:
            self._cost += cursor.advance(self._context.filesystem)
        except FileNotFoundError:
            pass
        except OSError as error:
            problem = Problem(ProblemKind.SCRUB, cursor.path, f"{cursor.path} cannot be read: {error}")
        else:
            if cursor.invalid is not None:
                problem = Problem(ProblemKind.CORRUPTION, cursor.path, _describe_damage(cursor.path, cursor.invalid))
            elif not cursor.is_done:
                self._segments.appendleft(cursor)
                return
        self._results.append((cursor, problem))

    def _on_read(self, error: BaseException | None) -> None:
        if error is not None:
            _log.error("skipping a segment after an internal error", exc_info=error)
        for cursor, problem in self._results:
            for kind in (ProblemKind.SCRUB, ProblemKind.CORRUPTION):
                if problem is None or problem.kind != kind:
                    self._context.health.resolve(kind, cursor.path)
            if problem is not None:
                self._context.retries.report(problem, _log, partial(self._check_again, cursor), RECHECK_SECONDS)
        self._results.clear()
        if not self._background.is_stopping:
            self._timer = self._timers.call_at(
                self._context.clock.monotonic() + self._cost / self._bytes_per_second, self._step
            )

    def _check_again(self, cursor: _SegmentCursor) -> None:
        """Return to a reported place, so that the problem ends when the segment is deleted or can be read."""
        self._segments.appendleft(cursor)
        if not self._is_running:
            self._step()


def _describe_damage(path: str, invalid: Invalid) -> str:
    """Say what the damage does to consumers, and what the operator has to do."""
    if invalid.defect is Defect.INCOMPLETE:
        # A fetch goes on in the next segment. To a consumer, the gap looks like one that compaction has left.
        effect = "the file is cut short, so consumers skip the missing records without an error"
    else:
        # A wrong length or base offset can hide the rest of the segment, and not every client verifies checksums.
        effect = "consumers may fail there, skip records or get damaged ones"
    return (
        f"{path}, {invalid.description}; {effect}: {REMEDY}; "
        f"afterwards, move the groups that have passed offset {invalid.first_offset} back to it"
    )
