"""Moves of logs between log directories (AlterReplicaLogDirs, KIP-113).

1. The log is copied in chunks to a future log while it keeps serving. Its compaction pauses.
2. The small remainder is copied on the event loop, and the same `PartitionLog` switches to the new files.
3. A thread syncs the future log and renames the original to `-delete`.
4. The future log gets the partition's name, and the original is deleted later.

Steps 3 and 4 wait for flushes that access files by path. After a crash, `future_log.recover_futures` decides which
moves to resume.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.retries import RETRY_SECONDS
from ottla.common.system.random_ids import random_uuid
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.flush.flusher import FlushWork
from ottla.server.storage.fs.delayed_delete import DeletionQueue
from ottla.server.storage.fs.file_names import LEADER_EPOCHS, MOVED_MARKER, PARTITION_METADATA
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.fs.rename_lock import RenameLock
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.checkpoint_files import format_partition_metadata
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, FUTURE_SUFFIX, LocalLogDirectory
from ottla.server.storage.partitions.future_log import (
    CHUNK_BYTES,
    Chunk,
    FoundFuture,
    FutureLog,
    mark_complete,
)
from ottla.server.storage_interface import FutureLogInfo, Ticket

_log = logging.getLogger(__name__)

RATE: Final = "replica.alter.log.dirs.io.max.bytes.per.second"
PAUSE_SECONDS: Final = 0.01
"""The polling interval while waiting for a flush, the journal or the cleaner."""
PACE_SECONDS: Final = 0.1
RESTART_SECONDS: Final = 60.0
"""The delay before a failed copy starts over."""
MIN_CHUNK_BYTES: Final = 16 * 1024


class MovedLogs(Protocol):
    """The `LogManager` as moves see it."""

    def log(self, partition: TopicPartition) -> PartitionLog: ...

    def directory_of(self, partition: TopicPartition) -> LocalLogDirectory: ...

    def topic_id_of(self, partition: TopicPartition) -> TopicId: ...

    def store_start(self, partition: TopicPartition) -> Ticket | None: ...

    def note_moved(self, partition: TopicPartition, directory: LocalLogDirectory) -> None:
        """Record a partition's new log directory."""


class Move:
    """One move. It is over when it completes, is aborted or redirected or its log is deleted."""

    __slots__ = (
        "began",
        "copied_bytes",
        "destination",
        "future",
        "is_over",
        "is_switched",
        "log",
        "next_destination",
        "partition",
        "rename_lock",
        "source",
        "topic_id",
    )

    def __init__(
        self, log: PartitionLog, topic_id: TopicId, source: LocalLogDirectory, destination: LocalLogDirectory
    ) -> None:
        self.partition = log.partition
        self.log = log
        self.topic_id = topic_id
        self.source = source
        self.destination = destination
        self.next_destination: LocalLogDirectory | None = None
        """A new destination, requested after the switch."""
        self.rename_lock = RenameLock()
        """Guards the rename of the original, whose name a recreated topic may have taken."""
        self.is_switched = False
        """True once the log uses the future log's files."""
        self.is_over = False
        self.began = 0.0
        self.copied_bytes = 0

    def start(self, future: FutureLog, now: float) -> None:
        self.future = future
        self.began = now
        self.log.is_moving = True
        if self.log.journal is not None:
            self.log.journal.release_soon()

    @property
    def discarded_original(self) -> str:
        return self.source.discarded_path(self.partition, self.topic_id, DELETE_SUFFIX)

    @property
    def discarded_copy(self) -> str:
        return self.future.path.removesuffix(FUTURE_SUFFIX) + DELETE_SUFFIX


class LogMoves:
    """The moves of one manager's logs. All methods run on the event loop."""

    __slots__ = (
        "_background",
        "_bytes_per_second",
        "_context",
        "_deletions",
        "_logs",
        "_moves",
        "_on_moved",
        "_timers",
    )

    def __init__(
        self, logs: MovedLogs, context: LogContext, background: BackgroundTasks, deletions: DeletionQueue
    ) -> None:
        self._logs = logs
        self._context = context
        self._background = background
        self._deletions = deletions
        self._timers: Timers | None = None
        self._bytes_per_second = 0.0
        self._moves: dict[TopicPartition, Move] = {}
        self._on_moved: Callable[[TopicPartition, bytes], None] | None = None

    def start(self, timers: Timers, settings: BrokerConfig, found: Sequence[FoundFuture]) -> None:
        """Enable moves and resume interrupted ones."""
        self._timers = timers
        self.configure(settings)
        for future in found:
            try:
                self._resume(future)
            except (KafkaError, OSError) as error:
                problem = Problem(
                    ProblemKind.MOVE, future.partition, f"cannot resume the move of {future.partition}: {error}"
                )
                self._context.retries.report(problem, _log, partial(self._resume, future), RESTART_SECONDS)

    def configure(self, settings: BrokerConfig) -> None:
        """Apply a changed throttle."""
        self._bytes_per_second = float(settings.integer(RATE))

    def on_moved(self, callback: Callable[[TopicPartition, bytes], None]) -> None:
        """Call `callback` with the new directory id whenever a log switches directories."""
        self._on_moved = callback

    # ---- requests

    def destination_of(self, partition: TopicPartition) -> LocalLogDirectory | None:
        """Return the destination of a moving log, or None."""
        move = self._moves.get(partition)
        return None if move is None else move.destination

    def futures_in(self, directory: LocalLogDirectory) -> list[FutureLogInfo]:
        """Describe the future logs in a directory."""
        return [
            FutureLogInfo(move.partition, move.future.size_bytes, 0 if move.is_switched else move.future.lag(move.log))
            for move in self._moves.values()
            if move.destination is directory
        ]

    def begin(self, partition: TopicPartition, destination: LocalLogDirectory) -> None:
        """Start or redirect a move. Raises `KafkaStorageError`, `InvalidTopicException`."""
        move = self._moves.get(partition)
        if move is not None:
            if move.is_switched and move.log.failure is not None:
                raise move.log.failure.with_traceback(None)
            if move.destination is destination:
                return
            if move.is_switched:
                move.next_destination = destination
                return
            self._cancel(move)
        if self._logs.directory_of(partition) is destination:
            self._context.health.resolve(ProblemKind.MOVE, partition)
            return
        path = destination.future_path(partition, random_uuid())
        move = self._new_move(partition, destination)
        try:
            destination.check_held()
            destination.drop_stale_offsets(partition, lambda other: other != partition)
            self._context.filesystem.make_directory(path)
            self._start(move, FutureLog(self._context.filesystem, path))
        except OSError as error:
            self._deletions.add([path], 0)
            raise KafkaStorageError(f"{partition} cannot move to {destination.path}: {error}") from error

    def forget(self, partition: TopicPartition) -> None:
        """Cancel the move of a partition that is being deleted."""
        move = self._moves.get(partition)
        if move is not None:
            self._cancel(move)
            move.rename_lock.revoke()
            if move.is_switched:
                self._deletions.add([move.discarded_original], move.log.config.file_delete_delay_ms)

    # ---- copying

    def _new_move(self, partition: TopicPartition, destination: LocalLogDirectory) -> Move:
        log = self._logs.log(partition)
        if log.failure is not None:
            raise log.failure.with_traceback(None)
        if log.gaps is not None and log.gaps.losses:  # a crash during the move could lose the inventory
            raise KafkaStorageError(f"{partition} cannot move while records are missing from it; repair it first")
        return Move(log, self._logs.topic_id_of(partition), self._logs.directory_of(partition), destination)

    def _resume(self, found: FoundFuture) -> None:
        move = self._new_move(found.partition, found.directory)
        future = FutureLog(self._context.filesystem, found.path)
        future.resume(move.log)
        self._start(move, future)

    def _start(self, move: Move, future: FutureLog) -> None:
        """Begin to copy. Raises `OSError`."""
        assert self._timers is not None, "start() was not called"
        metadata = format_partition_metadata(move.topic_id).encode()
        self._context.filesystem.replace(f"{future.path}/{PARTITION_METADATA}", metadata, durable=False)
        _log.info("moving %s from %s to %s", move.partition, move.source.path, move.destination.path)
        move.start(future, self._context.clock.monotonic())
        self._moves[move.partition] = move
        self._context.health.resolve(ProblemKind.MOVE, move.partition)
        self._continue(move)

    def _continue(self, move: Move) -> None:
        log = move.log
        if log.failure is not None:
            self._abort(move, log.failure)
        elif log.is_compacting:  # the cleaner stops when it sees the move
            self._after(PAUSE_SECONDS, move, self._continue)
        else:
            limit = max(min(int(self._bytes_per_second * PACE_SECONDS), CHUNK_BYTES), MIN_CHUNK_BYTES)
            chunk = move.future.next_chunk(log.segments, limit)
            if chunk is not None:
                self._copy(move, chunk)
            elif log.first_journaled_offset is not None:  # the journal stays in the source directory
                self._after(PAUSE_SECONDS, move, self._continue)
            elif not self._context.hold.defers(partial(self._after, 0, move, self._continue)):
                self._switch_with_start(move)

    def _copy(self, move: Move, chunk: Chunk) -> None:
        try:
            source = chunk.file.lease()
        except OSError as error:
            self._abort(move, error)
            return
        self._background.submit(partial(move.future.copy, chunk, source), partial(self._on_copied, move, chunk))

    def _on_copied(self, move: Move, chunk: Chunk, error: BaseException | None) -> None:
        chunk.file.release()
        if move.is_over or self._background.is_stopping:
            return
        if error is not None:
            self._abort(move, error)
            return
        move.future.note(chunk)
        move.copied_bytes += chunk.size_bytes
        self._throttle(move)

    def _throttle(self, move: Move) -> None:
        """Continue when the throttle, which can change meanwhile, allows."""
        elapsed = self._context.clock.monotonic() - move.began
        if move.copied_bytes <= (elapsed + PACE_SECONDS) * self._bytes_per_second:
            self._continue(move)
        else:
            self._after(PACE_SECONDS, move, self._throttle)

    def _after(self, seconds: float, move: Move, step: Callable[[Move], None]) -> None:
        assert self._timers is not None

        def run_step() -> None:
            if not move.is_over and not self._background.is_stopping:
                step(move)

        self._timers.call_at(self._context.clock.monotonic() + seconds, run_step)

    # ---- completion

    def _switch_with_start(self, move: Move) -> None:
        """Switch once the destination has the log start offset. Otherwise a crash would undo earlier trims."""
        try:
            stored = self._logs.store_start(move.partition)
        except KafkaStorageError as error:
            self._abort(move, error)
            return
        if stored is None:
            self._switch(move)
        else:
            stored.on_done(partial(self._on_start_stored, move, stored))

    def _on_start_stored(self, move: Move, stored: Ticket) -> None:
        if move.is_over or self._background.is_stopping:
            return
        if stored.error is None:
            self._continue(move)
        else:
            self._abort(move, stored.error)

    def _switch(self, move: Move) -> None:
        """Switch the log to the future log's files."""
        flush = move.log.flushing
        try:
            move.future.finish(move.log)
        except (KafkaError, OSError) as error:
            self._abort(move, error)
            return
        move.log.move_to(move.future.path)
        move.log.pending_flush.add_created([f"{move.future.path}/{PARTITION_METADATA}"], [move.destination.path])
        move.is_switched = True
        meta = move.destination.meta
        if self._on_moved is not None and meta is not None and meta.directory_id is not None:
            self._on_moved(move.partition, meta.directory_id)
        self._after_flush(move, flush, self._commit)

    def _after_flush(self, move: Move, flush: FlushWork | None, step: Callable[[Move], None]) -> None:
        """Run `step` once `flush` no longer accesses files by path."""
        if flush is None or not flush.uses_paths or move.log.flushing is not flush:
            step(move)
        else:
            self._after(PAUSE_SECONDS, move, lambda move: self._after_flush(move, flush, step))

    def _commit(self, move: Move) -> None:
        """Sync the future log, then rename the original for deletion."""
        paths = move.future.unsynced_paths(move.log)
        work = partial(_commit_files, self._context.filesystem, move, paths)
        self._background.submit(work, partial(self._on_committed, move))

    def _on_committed(self, move: Move, error: BaseException | None) -> None:
        if move.is_over:
            return
        if isinstance(error, OSError):
            self._repeat(move, error, self._commit)
            return
        if error is not None:  # the next startup chooses between the two; until then, `forget` must find the copy
            move.log.fail_flush(error)
            return
        self._complete(move)

    def _complete(self, move: Move) -> None:
        flush = move.log.flushing
        if flush is not None and flush.uses_paths:
            self._after(PAUSE_SECONDS, move, self._complete)
            return
        path = move.destination.partition_path(move.partition)
        try:
            self._context.filesystem.rename(move.future.path, path)
        except OSError as error:
            self._repeat(move, error, self._complete)
            return
        self._background.submit(partial(_remove_marker, self._context.filesystem, move), _ignore_error)
        self._context.health.resolve(ProblemKind.MOVE, move.partition)
        log = move.log
        log.rename_to(path)
        log.pending_flush.add_created((), [move.destination.path])
        self._end(move)
        self._deletions.add([move.discarded_original], log.config.file_delete_delay_ms)
        self._logs.note_moved(move.partition, move.destination)
        _log.info(
            "%s has moved to %s in %.1f s",
            move.partition,
            move.destination.path,
            self._context.clock.monotonic() - move.began,
        )
        if move.next_destination is not None:
            try:
                self.begin(move.partition, move.next_destination)
            except KafkaStorageError as error:
                self._start_over(move.partition, move.next_destination, error)

    def _repeat(self, move: Move, error: BaseException, step: Callable[[Move], None]) -> None:
        """After the switch a move cannot be abandoned, because only the future log has the latest records."""
        message = f"cannot complete the move of {move.partition} to {move.destination.path}: {error}"
        self._context.health.report(Problem(ProblemKind.MOVE, move.partition, message), _log)
        self._after(RETRY_SECONDS, move, step)

    # ---- cancellation

    def _abort(self, move: Move, error: BaseException) -> None:
        self._cancel(move)
        self._start_over(move.partition, move.destination, error)

    def _start_over(self, partition: TopicPartition, destination: LocalLogDirectory, error: BaseException) -> None:
        problem = Problem(ProblemKind.MOVE, partition, f"cannot move {partition} to {destination.path}: {error}")
        self._context.retries.report(
            problem, _log, partial(self._begin_if_it_fits, partition, destination), RESTART_SECONDS
        )

    def _begin_if_it_fits(self, partition: TopicPartition, destination: LocalLogDirectory) -> None:
        """Another attempt must not fill the destination again, where other logs need the space."""
        _, free_bytes = self._context.filesystem.volume_bytes(destination.path)
        if 0 <= free_bytes < self._logs.log(partition).size_bytes:
            raise KafkaStorageError(f"{destination.path} has too little space for {partition}")
        self.begin(partition, destination)

    def _cancel(self, move: Move) -> None:
        """End a move and schedule its future log for deletion."""
        self._end(move)
        with suppress(OSError):
            self._context.filesystem.rename(move.future.path, move.discarded_copy)
        self._deletions.add([move.future.path, move.discarded_copy], move.log.config.file_delete_delay_ms)

    def _end(self, move: Move) -> None:
        move.is_over = True
        move.log.is_moving = False
        del self._moves[move.partition]


def _remove_marker(filesystem: FileSystem, move: Move) -> None:
    """Remove the marker once the rename is durable: a future log without one would be ignored. Raises `OSError`."""
    filesystem.sync_directory(move.destination.path)
    filesystem.remove(f"{move.destination.partition_path(move.partition)}/{MOVED_MARKER}")


def _ignore_error(_: BaseException | None) -> None:
    """A leftover marker is harmless, and the next startup deletes it."""


def _commit_files(filesystem: FileSystem, move: Move, paths: Sequence[str]) -> None:
    """Sync the copy, and rename the original. Raises `KafkaStorageError` for a failed fsync, or else `OSError`."""
    for path in paths:
        try:
            file = filesystem.open(path)
        except FileNotFoundError:  # an index that is in memory, or a segment that retention has removed
            continue
        try:
            file.sync()
        except OSError as error:
            raise KafkaStorageError(str(error)) from error
        finally:
            file.close()
    # Written again, because a sync proves nothing if an earlier attempt's has failed. Lost epochs are rebuilt.
    filesystem.replace(f"{move.future.path}/{PARTITION_METADATA}", format_partition_metadata(move.topic_id).encode())
    filesystem.sync_file(f"{move.future.path}/{LEADER_EPOCHS}")
    mark_complete(filesystem, move.destination, move.future.path)
    original = move.source.partition_path(move.partition)
    if filesystem.exists(original):  # otherwise an earlier attempt has renamed it
        filesystem.remove_tree(move.discarded_original)
        move.rename_lock.run(partial(filesystem.rename, original, move.discarded_original))
    filesystem.sync_directory(move.source.path)
