"""Group commit: schedules fsyncs, at most one per log at a time.

A flush starts after the event loop's current callbacks, so appends of one iteration share it and flushes of several
logs are submitted together. Appends that arrive while it runs share the next one. Deferred flushes, for which no
request waits, have a queue of their own and an eighth of the concurrent flushes, so neither kind holds up the other.
Each log directory has its own queues and limit, so that a hung disk holds up only its own logs.

Most flushes sync one open file and go to the kernel (`Offload.sync`); the others run on a thread. A flush that cannot
open a file is retried after a pause. A failed sync is passed to the log.

That pause is a thread's sleep, not a timer of `Retries`: startup and shutdown wait for flushes while no timers run, and
a flush must end even if its partition was deleted.

Each log has a `flush_state`, and `Flusher.running` counts the logs that are not `IDLE`.

| State | The log | Set by | Becomes |
| --- | --- | --- | --- |
| `IDLE` | Has no flush | The end of its last flush | `SCHEDULED`, `DEFERRED` |
| `DEFERRED` | Is in `_Disk.deferred` | `defer` | `SCHEDULED`, at its turn or when a request waits |
| `SCHEDULED` | Is in `_Disk.queue` | `schedule` | `RUNNING`; `IDLE` if the log has failed |
| `RUNNING` | Has leased its files | `_begin` | `IDLE`; `RUNNING_AND_REQUESTED` |
| `RUNNING_AND_REQUESTED` | Needs another flush | `schedule`, `defer` | `SCHEDULED`; `IDLE` if all is flushed |

A log stays `SCHEDULED` outside the queue while it waits for its prerequisite, or for a pause after it could not lease
its files. It stays `RUNNING` during a pause after its sync could not start.
"""

import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.health.waits import OutsideWait
from ottla.common.system.system import SyncNotStarted
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import METADATA_PARTITION, TopicPartition
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentFile
from ottla.server.storage.fs.file_names import log_directory_of
from ottla.server.storage.fs.files import File, FileSystem, is_out_of_descriptors
from ottla.server.storage.fs.rename_lock import RenameLock
from ottla.server.storage_interface import Offload, Sync

_log = logging.getLogger(__name__)

MAX_CONCURRENT_FLUSHES = 64  # not `Final`: the simulation lowers it
"""Limits the concurrent flushes of a log directory, because each keeps its files open."""
_DEFERRED_DIVISOR: Final = 8
"""Deferred flushes get this fraction of them. More would delay the others in the disk's queue."""
PAUSE_SECONDS: Final = 0.1
"""The retry delay after a file could not be opened."""
SHUTDOWN_PAUSES: Final = 20
IDLE: Final = 0
SCHEDULED: Final = 1
RUNNING: Final = 2
RUNNING_AND_REQUESTED: Final = 3
DEFERRED: Final = 4


class FlushWork:
    """One flush of one log. Files are leased and released on the event loop, and synced by `run` on a thread."""

    __slots__ = (
        "_directories",
        "_files",
        "_filesystem",
        "_last",
        "_last_file",
        "_new_files",
        "_replacements",
        "_side_files",
        "callbacks",
        "disk",
        "end_offset",
        "lacks_replacement",
        "started_at",
        "wait",
    )

    def __init__(self, filesystem: FileSystem, end_offset: int, files: Sequence[SegmentFile]) -> None:
        """Lease the files. Raises `OSError`; then none is leased."""
        self.end_offset = end_offset
        self.started_at = 0.0
        """Set only while flushes are observed."""
        self.lacks_replacement = False
        """True if an error prevented replacing a small file, which a later flush must retry."""
        self.callbacks: list[Callable[[], None]] | None = None
        """See `Flusher.after_flush`."""
        self.disk: _Disk | None = None
        """Set by the flusher, as is `wait`."""
        self.wait: OutsideWait | None = None
        self._filesystem = filesystem
        self._files: list[tuple[SegmentFile, File]] = []
        self._new_files: list[str] = []
        self._side_files: list[str] = []
        self._directories: list[str] = []
        self._replacements: list[tuple[RenameLock, str, bytes]] = []
        self._last: Callable[[], None] | None = None
        self._last_file: SegmentFile | None = None
        try:
            for file in files:
                self._files.append((file, file.lease()))
        except OSError:
            self.release()
            raise

    @property
    def only_file(self) -> File | None:
        """The file to sync if that is the only work, otherwise None."""
        has_more = self.uses_paths or self._side_files or self._replacements or self._last is not None
        if has_more or len(self._files) != 1:
            return None
        segment_file, file = self._files[0]
        return file if segment_file.close_error is None else None

    @property
    def uses_paths(self) -> bool:
        """True if files or directories are opened by path, so they must not be renamed meanwhile."""
        return bool(self._new_files or self._directories)

    def add_paths(self, files: Sequence[str], directories: Sequence[str]) -> None:
        """Sync these closed files if they still exist, and then these directories."""
        self._new_files += files
        self._directories += directories

    def add_side_files(self, files: Sequence[str]) -> None:
        """Sync these files if they still exist."""
        self._side_files += files

    def add_replacement(self, lock: RenameLock, path: str, data: bytes) -> None:
        """Replace a small file first. After an error the old one may stay; see `lacks_replacement`."""
        self._replacements.append((lock, path, data))

    def add_last(self, work: Callable[[], None], uses: SegmentFile | None = None) -> None:
        """Run `work` after all syncs. Its exception fails the flush.

        `uses` is a file leased for it, which is released with the others.
        """
        self._last = work
        self._last_file = uses

    def run(self, synced: set[str] | None = None) -> None:
        """Sync everything. Raises `OSError`.

        Directories in `synced` are skipped, and newly synced ones are added.
        """
        for lock, path, data in self._replacements:
            try:
                lock.run(partial(self._filesystem.replace, path, data))
            except OSError as error:
                if is_out_of_descriptors(error):
                    raise
                self.lacks_replacement = True
        for segment_file, file in self._files:
            segment_file.sync(file)
        for path in self._new_files + self._side_files:
            with suppress(FileNotFoundError):  # such as an index that retention has deleted
                self._filesystem.sync_file(path)
        for path in self._directories:
            if synced is None or path not in synced:
                self._filesystem.sync_directory(path)
                if synced is not None:
                    synced.add(path)
        if self._last is not None:
            self._last()

    def release(self) -> None:
        for segment_file, _ in self._files:
            segment_file.release()
        if self._last_file is not None:
            self._last_file.release()


class Flushable(Protocol):
    """A log as the flusher sees it. All methods are called on the event loop."""

    flush_state: int
    """Owned by the flusher; stored on the log so that scheduling needs no lookup."""
    prerequisite: Flushable | None
    """A log to flush before this one's next flush. If it fails, so does this one."""

    @property
    def partition(self) -> TopicPartition: ...

    @property
    def directory(self) -> str: ...

    @property
    def failure(self) -> KafkaError | None: ...

    @property
    def has_unflushed(self) -> bool: ...

    def begin_flush(self) -> FlushWork:
        """Lease what a flush has to sync. Raises `OSError`."""

    def end_flush(self, work: FlushWork, error: BaseException | None) -> None:
        """Handle the result of a flush."""

    def fail_flush(self, error: BaseException) -> None:
        """Handle a flush that could not start."""

    def fail(self, failure: KafkaStorageError) -> None:
        """Reject further appends and fail the waiting ones."""


def describe_sync(log_directory: str) -> str:
    """Name the wait for a disk, which flushes and the journal share."""
    return f"an fsync in {log_directory}"


class _Disk:
    """The flushes of one log directory."""

    __slots__ = ("begun", "deferred", "deferred_begun", "queue", "syncing")

    def __init__(self, path: str) -> None:
        self.syncing = describe_sync(path)
        self.queue: deque[Flushable] = deque()
        self.deferred: OrderedDict[Flushable, None] = OrderedDict()
        self.begun = 0
        self.deferred_begun: set[Flushable] = set()


def flush_concurrency(descriptor_limit: int) -> int:
    """Return the number of concurrent flushes that a file descriptor limit allows."""
    return max(1, min(MAX_CONCURRENT_FLUSHES, descriptor_limit // 8))


def _pause() -> None:
    time.sleep(PAUSE_SECONDS)


class Flusher:
    """Flushes logs off the event loop. All methods are called on the loop."""

    __slots__ = (
        "_blocked",
        "_callbacks",
        "_disks",
        "_health",
        "_is_awaited",
        "_is_beginning",
        "_max_concurrent",
        "_offload",
        "_open_files",
        "_pause",
        "_pauses_left",
        "_waiting",
        "_when_idle",
        "observer",
        "running",
    )

    def __init__(
        self,
        offload: Offload,
        pause: Callable[[], None] = _pause,
        *,
        max_concurrent: int = MAX_CONCURRENT_FLUSHES,
        health: Health | None = None,
        is_awaited: bool = True,
        open_files: OpenFiles | None = None,
    ) -> None:
        """`pause` runs on a thread between retries. `is_awaited` tells whether producers wait for flushes.

        Each concurrent flush keeps its files open and may briefly need one more descriptor. Without a limit, they could
        all wait for each other. If a flush finds no descriptor, the idle ones of the `open_files` are closed.
        """
        self._offload = offload
        self._max_concurrent = max_concurrent
        self._open_files = open_files
        self._pause = pause
        self._disks: dict[str, _Disk] = {}
        self._is_beginning = False
        """True while `_begin_queued` is scheduled."""
        self._waiting: list[Callable[[], None]] = []
        """Flushes to retry after the current pause."""
        self._blocked: set[Flushable] = set()
        """The logs whose current flush had to be retried."""
        self._callbacks: dict[Flushable, list[Callable[[], None]]] = {}
        """Those that wait for a flush which has not begun."""
        self._pauses_left: int | None = None
        self._health = Health() if health is None else health
        self._is_awaited = is_awaited
        self._when_idle: list[Callable[[], None]] = []
        self.observer: Callable[[float], None] | None = None
        self.running = 0
        """The number of flushes that are scheduled or running."""

    def schedule(self, log: Flushable) -> None:
        """Schedule a flush of everything appended to `log` so far."""
        state = log.flush_state
        if state == IDLE:
            self.running += 1
            self._enqueue(log)
        elif state == RUNNING:
            log.flush_state = RUNNING_AND_REQUESTED
        elif state == DEFERRED:
            for disk in self._disks.values():  # the log may have moved since
                disk.deferred.pop(log, None)
            self._enqueue(log)

    def defer(self, log: Flushable) -> None:
        """Like `schedule`, for a flush that no request waits for."""
        if log.flush_state == IDLE:
            self.running += 1
            log.flush_state = DEFERRED
            self._disk_of(log).deferred[log] = None
            self._begin_soon()
        elif log.flush_state == RUNNING:
            log.flush_state = RUNNING_AND_REQUESTED

    def after_flush(self, log: Flushable, callback: Callable[[], None]) -> None:
        """Call `callback` once everything appended to `log` so far is flushed or the log has failed, maybe at once.

        Syncing its files separately would prove nothing: only one of two concurrent syncs may see a write error.
        """
        if log.failure is None and log.has_unflushed:
            self._callbacks.setdefault(log, []).append(callback)
            self.schedule(log)
        else:
            callback()

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call `callback` once no flush is scheduled or running, which may be immediately."""
        if self.running:
            self._when_idle.append(callback)
        else:
            callback()

    def limit_retries(self) -> None:
        """Let blocked flushes fail soon, so that they cannot hold up the shutdown."""
        self._pauses_left = SHUTDOWN_PAUSES

    def _enqueue(self, log: Flushable) -> None:
        assert log.flush_state != RUNNING, "a log has one flush at a time"
        log.flush_state = SCHEDULED
        self._disk_of(log).queue.append(log)
        self._begin_soon()

    def _disk_of(self, log: Flushable) -> _Disk:
        path = log_directory_of(log.directory)
        disk = self._disks.get(path)
        if disk is None:
            disk = self._disks[path] = _Disk(path)
        return disk

    def _has_waiters(self, log: Flushable) -> bool:
        return self._is_awaited or log.partition == METADATA_PARTITION

    def _begin_soon(self) -> None:
        if not self._is_beginning:
            self._is_beginning = True
            self._offload.call_soon(self._begin_queued)

    def _begin_queued(self) -> None:
        """Start queued flushes, up to the concurrency limit."""
        self._is_beginning = False
        syncs: list[Sync] = []
        for disk in list(self._disks.values()):  # the callbacks of a failed log may add one
            self._begin_on(disk, syncs)
        if syncs:
            self._offload.sync(syncs)

    def _begin_on(self, disk: _Disk, syncs: list[Sync]) -> None:
        while disk.begun < self._max_concurrent:
            may_begin_deferred = len(disk.deferred_begun) * _DEFERRED_DIVISOR < self._max_concurrent
            is_deferred = may_begin_deferred and bool(disk.deferred)
            if is_deferred:
                log, _ = disk.deferred.popitem(last=False)
                assert log.flush_state == DEFERRED
                log.flush_state = SCHEDULED
            elif disk.queue:
                log = disk.queue.popleft()
            else:
                break
            work = self._begin(log)
            if work is None:
                continue
            disk.begun += 1
            if is_deferred:
                disk.deferred_begun.add(log)
            work.disk = disk
            work.wait = self._health.waits.begin(disk.syncing, self._has_waiters(log))
            file = work.only_file
            if file is None:
                self._run(log, work)
            else:
                syncs.append((file, partial(self._finish, log, work)))

    def _begin(self, log: Flushable) -> FlushWork | None:
        """Return the log's flush work, or None if it cannot be flushed now."""
        assert log.flush_state == SCHEDULED
        if log.failure is not None:  # if it was deleted, its paths may now belong to another log
            self._set_idle(log)
            return None
        if log.prerequisite is not None:
            self.after_flush(log.prerequisite, partial(self._end_prerequisite, log, log.prerequisite))
            return None
        try:
            work = log.begin_flush()
        except OSError as error:
            if self._pauses_left != 0 and not isinstance(error, FileNotFoundError):
                self._try_again(log, partial(self._enqueue, log), error)
            else:
                self._fail(log, error)
            return None
        log.flush_state = RUNNING
        if self._callbacks:
            work.callbacks = self._callbacks.pop(log, None)
        if self.observer is not None:
            work.started_at = time.perf_counter()
        return work

    def _end_prerequisite(self, log: Flushable, prerequisite: Flushable) -> None:
        log.prerequisite = None
        if prerequisite.failure is None:
            self._enqueue(log)
        else:
            self._offload.call_soon(partial(self._fail, log, prerequisite.failure))

    def _fail(self, log: Flushable, error: BaseException) -> None:
        try:
            log.fail_flush(error)
        finally:
            self._set_idle(log)

    def _run(self, log: Flushable, work: FlushWork) -> None:
        self._offload.submit(work.run, partial(self._finish, log, work))

    def _finish(self, log: Flushable, work: FlushWork, error: BaseException | None) -> None:
        assert log.flush_state == RUNNING or log.flush_state == RUNNING_AND_REQUESTED
        is_retriable = error is not None and (is_out_of_descriptors(error) or isinstance(error, SyncNotStarted))
        if is_retriable and log.failure is None and self._pauses_left != 0:
            self._try_again(log, partial(self._run_again, log, work, error), error)
            return
        self._unblock(log)
        disk, wait = work.disk, work.wait
        assert disk is not None and wait is not None
        wait.end()
        disk.begun -= 1
        disk.deferred_begun.discard(log)
        if self.observer is not None and work.started_at:
            self.observer(time.perf_counter() - work.started_at)
        try:
            log.end_flush(work, error)
        finally:  # callbacks may append or raise; flushing must continue
            if work.callbacks is not None:
                _call_all(work.callbacks)
            if log.flush_state == RUNNING_AND_REQUESTED and log.has_unflushed:
                self._enqueue(log)
            else:
                self._set_idle(log)
                if disk.queue or disk.deferred:
                    self._begin_soon()

    def _run_again(self, log: Flushable, work: FlushWork, error: BaseException | None) -> None:
        if log.failure is None:
            self._run(log, work)
        else:  # if it was deleted, its paths may now belong to another log
            self._finish(log, work, error)

    def _try_again(self, log: Flushable, flush: Callable[[], None], error: BaseException | None) -> None:
        message = f"flushes wait for a file that cannot be opened: {error}"
        if is_out_of_descriptors(error):
            message = f"flushes wait for file descriptors; raise the limit of open files: {error}"
            if self._open_files is not None:
                self._open_files.close_idle()
        is_awaited = self._has_waiters(log)
        self._health.report(Problem(ProblemKind.FLUSH, log.partition, f"{log.partition}: {message}", is_awaited), _log)
        self._blocked.add(log)
        self._waiting.append(flush)
        if len(self._waiting) == 1:
            self._offload.submit(self._pause, self._resume)

    def _unblock(self, log: Flushable) -> None:
        if log in self._blocked:
            self._blocked.remove(log)
            self._health.resolve(ProblemKind.FLUSH, log.partition)

    def _resume(self, _: BaseException | None) -> None:
        if self._pauses_left:
            self._pauses_left -= 1
        waiting, self._waiting = self._waiting, []
        _call_all(waiting)

    def _set_idle(self, log: Flushable) -> None:
        assert log.flush_state != IDLE and self.running > 0
        self._unblock(log)
        log.flush_state = IDLE
        if self._callbacks:
            _call_all(self._callbacks.pop(log, []))
        self.running -= 1
        if not self.running:
            waiting, self._when_idle = self._when_idle, []
            _call_all(waiting)


def _call_all(callbacks: list[Callable[[], None]]) -> None:
    for callback in callbacks:
        callback()
