"""Commits appends through the journal of their log directory, and checkpoints it so that its space can be reused.

Syncing each log separately costs several disk writes per partition. Instead, the new bytes of each log are copied into
an *entry*, and the entries of all logs are written to the journal as one *frame*, with one sync. The segments already
have those bytes, so whenever the journal is missing, full or failing, the log is simply flushed instead.

The file has two halves, and one pass through a half is a *generation*. A *checkpoint* switches to the other half and
flushes the logs that have entries in the old one. The old generation is then *released*: startup no longer replays it,
and its half may be overwritten. docs/design/journal.md has the rules.
"""

import logging
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.waits import OutsideWait
from ottla.model import TopicId
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.flush.flusher import IDLE, describe_sync
from ottla.server.storage.fs.file_names import DELETED_SUFFIX, LOG_SUFFIX
from ottla.server.storage.fs.files import may_exist
from ottla.server.storage.journal.file import (
    JournalFile,
    affordable_bytes,
    partition_paths,
    remove_journal,
    sync_deleted,
)
from ottla.server.storage.journal.gathering import MAX_WAIT_SECONDS, Gathering
from ottla.server.storage.journal.layout import FILE_NAME, FrameBuilder, encode_key, half_of
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.journal_link import JournalLink
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage.logdir.directory import LocalLogDirectory

_log = logging.getLogger(__name__)

MAX_ENTRY_BYTES = 128 * 1024  # not `Final`: the simulation lowers it
"""A log with more new bytes is flushed, which is cheaper than writing them twice. Five batches of default size fit."""
MAX_COPIED_BYTES = 4 * 1024 * 1024  # not `Final`: the simulation lowers it
"""Limits the memory that appends take until their frame is written. Beyond it, they are read back from the segment."""
MAX_UNFLUSHED_BYTES = 1024 * 1024  # not `Final`: the simulation lowers it
"""A log with more bytes in entries is flushed ahead of the checkpoint, which would otherwise block the disk."""
BYTES_PER_FLUSH: Final = 256 * 1024
"""Filling this much of a new journal with zeros costs about as much as one flush.

The file is created only once the flushes that it would have saved have cost as much as filling it. A broker that gets
few appends therefore never creates it.
"""


class JournaledLog(JournalLink):
    """How much of one log is durable, through either the journal or a flush."""

    __slots__ = (
        "_flushing",
        "_flushing_position",
        "_journal",
        "copied_bytes",
        "copies",
        "is_discarded",
        "is_queued",
        "journaled_offset",
        "key",
        "log",
        "position",
        "segment",
        "synced_offset",
        "topic_id",
        "unflushed_bytes",
    )

    def __init__(self, journal: Journal, log: PartitionLog, topic_id: TopicId) -> None:
        self.log = log
        self.topic_id = topic_id
        self.key = encode_key(log.partition, topic_id)
        self.segment: Segment | None = None
        """The last segment that a flush covered. Only it gets entries: its name and all earlier data are durable."""
        self.position = 0
        """Where the next entry for `segment` starts."""
        self.journaled_offset = 0
        """The log end offset as of the latest entry."""
        self.synced_offset = 0
        """The log end offset as of the latest successful flush. Entries below it are no longer needed."""
        self.unflushed_bytes = 0
        """The size of the entries since the last flush began."""
        self.is_queued = False
        self.copies: list[bytes] = []
        """The batches appended since the log was queued for a frame, so that they need not be read back."""
        self.copied_bytes = 0
        self.is_discarded = False
        self._journal = journal
        self._flushing: Segment | None = None
        self._flushing_position = 0

    @property
    def is_eligible(self) -> bool:
        """True if the log can use the journal: everything that is not durable yet fits into one small entry."""
        log = self.log
        active = log.active
        if active is not self.segment or log.is_moving or active.file.close_error is not None:
            return False
        if log.journal is not self:  # it moved to another directory while it was queued
            return False
        return active.size_bytes - self.position <= MAX_ENTRY_BYTES

    def is_synced_to(self, offset: int) -> bool:
        return self.synced_offset >= offset or self.is_discarded

    def commit(self, batches: list[memoryview | bytearray]) -> None:
        self._journal.commit(self, batches)

    def drop_copies(self) -> None:
        self.copies = []
        self.copied_bytes = 0

    def begin_flush(self) -> None:
        self.unflushed_bytes = 0
        self._flushing = self.log.active
        self._flushing_position = self.log.active.size_bytes

    def end_flush(self, end_offset: int) -> None:
        if self._flushing is not self.segment or self._flushing_position > self.position:
            self.segment, self.position = self._flushing, self._flushing_position
        self.synced_offset = end_offset
        self._journal.note_synced(self)

    def discard(self) -> None:
        self.is_discarded = True
        self._journal.note_synced(self)

    def first_live_offset(self) -> int | None:
        for generation in self._journal.generations:
            if self in generation.segments:
                return generation.segments[self][0]
        return None

    def release_soon(self) -> None:
        generations = self._journal.generations
        if generations and self in generations[-1].segments:
            self._journal.checkpoint()


type Written = deque[tuple[JournaledLog, int]]
"""The logs that have an entry in a frame, each with the end offset of its entry."""


class Generation:
    """One pass through one half of the file. Its next frame is written at `position`."""

    __slots__ = ("end", "is_closed", "number", "position", "segments")

    def __init__(self, number: int, file_bytes: int) -> None:
        self.number = number
        self.position, self.end = half_of(number, file_bytes)
        self.is_closed = False
        """True once the generation takes no more frames."""
        self.segments: dict[JournaledLog, list[int]] = {}
        """The base offsets of the segments that have entries, in increasing order."""

    def note_entry(self, link: JournaledLog, base_offset: int) -> None:
        base_offsets = self.segments.get(link)
        if base_offsets is None:
            self.segments[link] = [base_offset]
        elif base_offsets[-1] != base_offset:
            base_offsets.append(base_offset)


class Journal:
    """The journal of one log directory. All methods run on the event loop, except where noted."""

    def __init__(
        self,
        directory: LocalLogDirectory,
        max_bytes: int,
        context: LogContext,
        background: BackgroundTasks,
        quorum_epoch: Callable[[], int],
    ) -> None:
        self.observer: Callable[[float], None] | None = None
        self.generations: list[Generation] = []
        """The live generations: the current one, preceded by the one that is being checkpointed."""
        self._directory = directory
        self._path = f"{directory.path}/{FILE_NAME}"
        self._syncing = describe_sync(directory.path)
        self._max_bytes = max_bytes
        self._context = context
        self._background = background
        self._quorum_epoch = quorum_epoch
        self._file: JournalFile | None = None
        self._avoidable_flushes = 0
        self._queue: list[JournaledLog] = []
        self._copied_bytes = 0
        self._gathering = Gathering()
        self._unsynced: dict[JournaledLog, int] = {}
        """The logs that the checkpoint waits for, with the offset that their flush must reach."""
        self._early: JournaledLog | None = None
        """The log that is being flushed ahead of the checkpoint; see `_flush_early`."""
        self._is_writing = False
        """True while a frame is scheduled, waits for more appends or is being synced."""
        self._is_frame_in_flight = False
        """True from the write of a frame to the end of its sync."""
        self._is_busy = False
        """True while a thread creates the file or releases a generation."""
        self._is_suspended = False
        """True from an error until the next `maintain`. Logs are flushed separately meanwhile."""
        self._is_checkpoint_requested = False

    # ---- commits

    def commit(self, link: JournaledLog, batches: list[memoryview | bytearray]) -> None:
        """Make a log's appends durable, together with the others of this event-loop iteration."""
        if not (link.is_queued or self._enqueue(link)):
            return
        for batch in batches:
            self._copy(link, batch)
            if self._gathering.note_append():
                self._context.offload.call_soon(self._write_frame)

    def _enqueue(self, link: JournaledLog) -> bool:
        """Queue a log for the next frame and return True. If it cannot use the journal, schedule a flush instead."""
        if not link.is_eligible or self._is_suspended:
            self._context.schedule_flush(link.log)
        elif self._file is None:
            self._context.schedule_flush(link.log)
            self._create_when_worthwhile()
        else:
            link.is_queued = True
            self._queue.append(link)
            if not self._is_writing:
                self._is_writing = True
                self._background.begin()
                self._context.offload.call_soon(self._write_frame)
        return link.is_queued

    def _copy(self, link: JournaledLog, batch: memoryview | bytearray) -> None:
        self._copied_bytes += len(batch)
        if self._copied_bytes <= MAX_COPIED_BYTES:
            link.copies.append(bytes(batch))
            link.copied_bytes += len(batch)
        else:
            link.drop_copies()

    def _write_frame(self) -> None:
        """Write and sync one frame for the queued logs.

        Frames are written one at a time, so that a power cut can tear only the last one. Replay relies on that.
        """
        assert self._is_writing and not self._is_frame_in_flight, "the previous frame is not durable yet"
        file, generation = self._file, self.generations[-1]
        assert file is not None
        frame = FrameBuilder(0 if generation.is_closed else generation.end - generation.position)
        self._gathering.note_frame()
        written = self._take_entries(generation, frame)
        if not written:
            self._end_frame()
            return
        parts = frame.build(file.journal_id, generation.number)
        wait = self._context.health.waits.begin(self._syncing, is_awaited=True)
        done = partial(self._on_frame_synced, written, wait, time.perf_counter())
        assert generation.position + frame.size_bytes <= generation.end, "the frame would overrun its half"
        self._is_frame_in_flight = True
        try:
            file.frames.pwrite_all(parts, generation.position)
        except OSError as error:
            done(error)
            return
        generation.position += frame.size_bytes
        self._context.offload.sync([(file.frames, done)])

    def _take_entries(self, generation: Generation, frame: FrameBuilder) -> Written:
        """Add an entry for each queued log, or else flush it. Returns the logs that got one."""
        queue, self._queue = self._queue, []
        self._copied_bytes = 0
        written: Written = deque()
        for link in queue:
            link.is_queued = False
            log = link.log
            if log.failure is None and log.high_watermark < log.log_end_offset:
                if link.is_eligible and not self._is_suspended and self._add_entry(generation, frame, link):
                    written.append((link, link.journaled_offset))
                else:
                    self._context.schedule_flush(log)
            link.drop_copies()
        return written

    def _add_entry(self, generation: Generation, frame: FrameBuilder, link: JournaledLog) -> bool:
        active = link.log.active
        size_bytes = active.size_bytes - link.position
        if not frame.fits(link.key, size_bytes):
            self._is_checkpoint_requested = True
            return False
        parts = link.copies
        if link.copied_bytes != size_bytes:  # the copies end where the log ends, so if the sizes match, the bytes do
            try:
                parts = [active.file.get().pread(size_bytes, link.position)]
            except OSError:  # the flush retries or reports it
                return False
        link.journaled_offset = link.log.log_end_offset
        frame.add(link.key, active.base_offset, link.position, link.journaled_offset, parts)
        link.position = active.size_bytes
        link.unflushed_bytes += size_bytes
        if link.unflushed_bytes > MAX_UNFLUSHED_BYTES:
            self._flush_early(link)
        generation.note_entry(link, active.base_offset)
        return True

    def _on_frame_synced(
        self, written: Written, wait: OutsideWait, started_at: float, error: BaseException | None
    ) -> None:
        wait.end()
        self._is_frame_in_flight = False
        if self.observer is not None:
            self.observer(time.perf_counter() - started_at)
        if error is not None:
            self._fail_frame(written, error)
            return
        self._background.begin()  # until the acknowledgements are done
        is_one_log = len(written) == 1 and len(self._queue) == int(written[0][0].is_queued)
        is_gathering = self._gathering.begin_wait(is_one_log)
        if is_gathering:
            self._begin_checkpoint()
            self._context.offload.call_later(MAX_WAIT_SECONDS, partial(self._end_wait, self._gathering.waits))
        self._acknowledge(written, is_gathering)

    def _fail_frame(self, written: Written, error: BaseException) -> None:
        self._suspend(error)
        self.generations[-1].is_closed = self._is_checkpoint_requested = True  # no frame may follow a torn one
        for link, _ in written:
            link.segment = None
            self._context.schedule_flush(link.log)
        self._end_frame()

    def _end_wait(self, wait: int) -> None:
        if self._gathering.give_up(wait):
            self._write_frame()

    def _acknowledge(self, written: Written, is_gathering: bool) -> None:
        try:
            while written:
                link, end_offset = written.popleft()
                if link.log.failure is None:
                    link.log.mark_durable(end_offset)
        finally:  # a callback that raises must not strand the other logs
            if written:
                self._context.offload.call_soon(partial(self._acknowledge, written, is_gathering))
            else:
                self._after_acknowledgements(is_gathering)

    def _after_acknowledgements(self, is_gathering: bool) -> None:
        """Start the next frame, unless it waits for more appends (`is_gathering`).

        The frame starts only after the responses are sent, so that producers prepare their next requests meanwhile.
        """
        if not is_gathering and self._queue:
            self._context.offload.call_soon(self._end_frame)
        elif not is_gathering:
            self._end_frame()
        self._background.end()

    def _end_frame(self) -> None:
        self._begin_checkpoint()
        if self._queue:
            self._write_frame()
        else:
            self._is_writing = False
            self._background.end()

    # ---- checkpoints

    def _flush_early(self, link: JournaledLog) -> None:
        """Flush a log ahead of the checkpoint. Only one log at a time, because frames queue behind it in the disk."""
        if link.log.flush_state == IDLE and (self._early is None or self._early.log.flush_state == IDLE):
            self._early = link
            self._context.defer_flush(link.log)

    def checkpoint(self) -> None:
        """Start flushing the logs that have entries. Once all are flushed, their generation is released."""
        self._is_checkpoint_requested = self._file is not None
        if not self._is_writing:
            self._begin_checkpoint()

    def _begin_checkpoint(self) -> None:
        """Switch to the other half, if a checkpoint is requested and that half is free. No frame may be in flight."""
        assert not self._is_frame_in_flight, "a generation would end before its last frame is durable"
        if not self._is_checkpoint_requested or self._file is None or len(self.generations) > 1:
            return
        self._is_checkpoint_requested = False
        full = self.generations[0]
        if not full.segments:
            return
        self.generations.append(Generation(full.number + 1, self._file.size_bytes))
        for link in full.segments:
            if not link.is_synced_to(link.journaled_offset):
                self._unsynced[link] = link.journaled_offset
                self._context.defer_flush(link.log)
        self._release_when_synced()

    def note_synced(self, link: JournaledLog) -> None:
        """Continue the checkpoint after a log was flushed or deleted."""
        if link is self._early:
            self._early = None
        offset = self._unsynced.get(link)
        if offset is not None and link.is_synced_to(offset):
            del self._unsynced[link]
            self._release_when_synced()

    def _release_when_synced(self) -> None:
        if len(self.generations) > 1 and not self._unsynced and not self._is_busy:
            self._is_busy = True
            full = self.generations[0]
            self._background.submit(partial(self._release, full.number, self._deleted_paths(full)), self._on_released)

    def _deleted_paths(self, generation: Generation) -> list[str]:
        """Return every path that a deleted segment with entries may have now, in the order in which it is renamed.

        No flush covers a deleted segment, but a power cut can undo the deletion. The segment must be complete then, so
        it is synced before its entries are released.
        """
        paths: list[str] = []
        for link, base_offsets in generation.segments.items():
            for base_offset in base_offsets:
                if link.is_discarded or base_offset < link.log.segments[0].base_offset:
                    for directory in partition_paths(self._directory, link.log.partition, link.topic_id):
                        path = f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}"
                        paths += [path, path + DELETED_SUFFIX]
        return paths

    def _release(self, generation: int, deleted_paths: list[str]) -> None:
        """Record durably that a generation must no longer be replayed. Runs on a thread."""
        assert self._file is not None
        sync_deleted(self._context.filesystem, deleted_paths)
        self._file.release(generation)

    def _on_released(self, error: BaseException | None) -> None:
        self._is_busy = False
        if error is not None:
            self._suspend(error)
            return
        assert len(self.generations) == 2, "the current generation was released"
        del self.generations[0]
        if not self._is_writing:
            self._begin_checkpoint()

    # ---- the file

    def _create_when_worthwhile(self) -> None:
        """Count a flush that a journal would have saved, and create the file after enough; see `BYTES_PER_FLUSH`."""
        self._avoidable_flushes += 1
        if self._is_busy or self._background.is_stopping:
            return
        size_bytes = affordable_bytes(self._context.filesystem, self._directory.path, self._max_bytes)
        if not size_bytes:
            self._is_suspended = True
        elif self._avoidable_flushes * BYTES_PER_FLUSH >= size_bytes:
            self._is_busy = True
            created: list[JournalFile] = []
            self._background.submit(partial(self._create, size_bytes, created), partial(self._on_created, created))

    def _create(self, size_bytes: int, created: list[JournalFile]) -> None:
        """Runs on a thread."""
        created.append(JournalFile(self._context.filesystem, self._directory.path, size_bytes, self._quorum_epoch()))

    def _on_created(self, created: list[JournalFile], error: BaseException | None) -> None:
        self._is_busy = False
        if error is None:
            self._file = created[0]
            self.generations = [Generation(0, created[0].size_bytes)]
        else:
            self._suspend(error)

    def _suspend(self, reason: object) -> None:
        self._is_suspended = True
        message = f"cannot use {self._path}, so each partition is flushed separately until a retry succeeds: {reason}"
        self._context.health.report(Problem(ProblemKind.JOURNAL, self._path, message), _log)

    def maintain(self) -> None:
        """Retry what has failed and start a checkpoint. Called periodically."""
        if self._file is not None and not may_exist(self._context.filesystem, self._path):
            self._suspend("it was deleted")
            if not self._is_writing and not self.generations[0].segments:
                self._close_file()
        else:
            self._is_suspended = False
            self._context.health.resolve(ProblemKind.JOURNAL, self._path)
        self._release_when_synced()
        self.checkpoint()

    def close(self) -> bool:
        """Remove the file after the final flushes. Returns False if it is still needed. Raises `OSError`."""
        if self._is_writing or self._is_busy:
            return False
        if self._file is None:
            return True
        generations = self.generations
        self._close_file()
        for generation in generations:
            if not all(link.is_synced_to(link.journaled_offset) for link in generation.segments):
                return False
            sync_deleted(self._context.filesystem, self._deleted_paths(generation))
        remove_journal(self._context.filesystem, self._directory.path)
        return True

    def _close_file(self) -> None:
        file, self._file = self._file, None
        self.generations = []
        if file is not None:
            file.close()
