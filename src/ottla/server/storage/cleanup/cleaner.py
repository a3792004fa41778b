"""The log cleaner: compacts eligible logs in the background, one at a time and the dirtiest first.

A round assesses each log once, compacts the eligible ones, and then writes the checkpoint. The next round follows at
once, but considers only the logs that were just compacted until `log.cleaner.backoff.ms` has passed.

`log.cleaner.dedupe.buffer.size` limits memory and `log.cleaner.io.max.bytes.per.second` limits I/O. Progress is stored
in `cleaner-offset-checkpoint`. A log whose compaction fails is reported, and skipped for a while.
"""

import logging
from collections.abc import Callable
from functools import partial
from math import inf
from operator import itemgetter
from typing import Final, Protocol

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.retries import RETRY_SECONDS
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.cleanup.compaction import CompactionPlan
from ottla.server.storage.cleanup.eligibility import Eligible, LocalSummary, assess
from ottla.server.storage.cleanup.log_compaction import CleanedGroup, LogCompaction
from ottla.server.storage.fs.delayed_delete import DeletionQueue
from ottla.server.storage.fs.file_names import SWAP_SUFFIX
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.swap import SwapCompletion, abort_swap, commit_swap
from ottla.server.storage.logdir.checkpoint_files import CLEANER_OFFSETS
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.worker import Worker

_log = logging.getLogger(__name__)

LOGS_PER_STEP: Final = 16
"""How many logs are assessed in one event-loop iteration. Each may have to be opened."""
CHECKPOINT_SECONDS: Final = 10.0
"""How often a long round saves its progress. After a crash, the later passes are repeated."""
IO_ERROR_BACKOFF_SECONDS: Final = 30.0
CORRUPTION_BACKOFF_SECONDS: Final = 3600.0
_RATE: Final = "log.cleaner.io.max.bytes.per.second"


class CompactedLogs(Protocol):
    """Gives the cleaner access to the logs."""

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None: ...

    def directory_of(self, partition: TopicPartition) -> LocalLogDirectory: ...

    def compacted_partitions(self) -> list[TopicPartition]:
        """Return the partitions with `compact` in their `cleanup.policy` that may have something to compact."""

    def find_compacted(self, partition: TopicPartition) -> PartitionLog | None:
        """Return such a partition's log, opening it if necessary, or None if it cannot be compacted now."""


class _CompactionPass:
    """The progress of one compaction pass."""

    __slots__ = ("began", "compaction", "group", "is_stuck", "log", "partition", "size_before")

    def __init__(self, log: PartitionLog, compaction: LogCompaction, began: float) -> None:
        self.log = log
        self.partition = log.partition
        self.compaction = compaction
        self.group: CleanedGroup | None = None
        self.is_stuck = False
        """True once a step of a swap has failed. Other logs are then compacted, and the pass ends with that swap."""
        self.began = began
        self.size_before = log.size_bytes

    def step(self) -> None:
        """Runs on a thread."""
        self.group = self.compaction.step()


class Cleaner:
    """Compacts logs. All methods run on the event loop."""

    def __init__(
        self,
        logs: CompactedLogs,
        context: LogContext,
        background: BackgroundTasks,
        deletions: DeletionQueue,
        timers: Timers,
        clean_offsets: dict[TopicPartition, int],
    ) -> None:
        """`clean_offsets` holds each log's first dirty offset."""
        self._logs = logs
        self._context = context
        self._background = background
        self._deletions = deletions
        self._timers = timers
        self._clean_offsets = clean_offsets
        self._horizons: dict[TopicPartition, int] = {}
        """Each log's next delete horizon for tombstones or markers."""
        self._uncleanable: dict[TopicPartition, float] = {}
        """When each log whose compaction failed may be tried again."""
        self._leftovers: dict[PartitionLog, None] = {}
        """An ordered set of the logs whose `.cleaned` files could not be deleted."""
        self._unsaved: dict[LocalLogDirectory, None] = {}
        """An ordered set of the directories whose checkpoint is out of date."""
        self._save_at = 0.0
        self._queue: list[tuple[float, TopicPartition]] = []
        """The rest of the current round with each log's dirty ratio, the dirtiest last."""
        self._compacted: list[TopicPartition] = []
        """The logs that the current round has compacted. One pass may not have been enough."""
        self._is_full_round_due = False
        self._worker = Worker(context.filesystem)
        self._memory_bytes = 0
        self._bytes_per_second = 0.0
        self.is_running = False

    def configure(self, settings: BrokerConfig) -> None:
        rate = settings.get(_RATE)
        assert isinstance(rate, float)
        self._memory_bytes = settings.integer("log.cleaner.dedupe.buffer.size")
        self._bytes_per_second = rate

    # ---- choosing

    def clean(self) -> None:
        """Start a round over all logs, now or after the current one."""
        self._is_full_round_due = True
        if self.is_running or self._background.is_stopping:
            return
        log = next((one for one in self._leftovers if not one.is_compacting), None)  # a stuck swap needs its files
        if log is not None:
            del self._leftovers[log]
            self._delete_leftovers(log)
        else:
            self._save_and_continue(list(self._unsaved))

    def stop(self) -> None:
        """End the child process, even if a pass is waiting for its I/O throttle."""
        if self._worker.process_id is not None:
            self._worker.interrupt()
            self._background.submit(self._worker.close, lambda _: None)

    def _compact_next(self) -> None:
        if self._background.is_stopping:
            self._queue, self._compacted, self._is_full_round_due = [], [], False
        while self._queue:
            _, partition = self._queue.pop()
            if found := self._assess(partition):  # again, because it may have changed while it waited
                self._begin(found[0], found[1].plan)
                return
        partitions, self._compacted = self._compacted, []
        if self._is_full_round_due:
            self._is_full_round_due = False
            partitions = list(dict.fromkeys([*self._logs.compacted_partitions(), *self._uncleanable]))
        if partitions:
            self.is_running = True
            self._background.begin()
            self._plan_round(partitions)
        elif self._worker.process_id is not None:  # its memory is not needed until the next round
            self.is_running = True
            self._background.submit(self._worker.close, lambda _: self._set_idle())

    def _plan_round(self, partitions: list[TopicPartition]) -> None:
        """Move the eligible partitions to the queue, a few in each event-loop iteration."""
        started_at = self._context.clock.monotonic()
        try:
            for _ in range(min(LOGS_PER_STEP, len(partitions))):
                partition = partitions.pop()
                if found := self._assess(partition):
                    self._queue.append((found[1].ratio, partition))
        finally:
            if partitions and not self._background.is_stopping:
                self._context.continue_paced("cleaner", partial(self._plan_round, partitions), started_at)
            else:
                self._start_round()

    def _start_round(self) -> None:
        self._queue.sort(key=itemgetter(0))
        self._save_at = self._context.clock.monotonic() + CHECKPOINT_SECONDS
        try:
            self._set_idle()
        finally:
            self._background.end()

    def _is_free(self, log: PartitionLog) -> bool:
        return (
            log.failure is None
            and log.gaps is None  # merged segments would hide the gap, and a backup's file would not fit any more
            and not log.is_compacting
            and not log.is_moving
            and not log.is_deleting
            and self._uncleanable.get(log.partition, 0.0) <= self._context.clock.monotonic()
        )

    def _assess(self, partition: TopicPartition) -> tuple[PartitionLog, Eligible] | None:
        log = self._logs.find_compacted(partition)
        if log is not None and self._is_free(log):
            first_dirty = self._clean_offsets.get(partition, log.log_start_offset)
            inactive, horizon_ms = map(LocalSummary, log.segments[:-1]), self._horizons.get(partition)
            try:
                if eligible := assess(log, inactive, first_dirty, horizon_ms, self._context.clock.wall_ms()):
                    return log, eligible
            except (OSError, KafkaError) as error:
                self._mark_uncleanable(partition, error)
        if self._uncleanable.get(partition, inf) <= self._context.clock.monotonic():
            self._resolve(partition)  # there is nothing left to retry
        return None

    # ---- one pass

    def _begin(self, log: PartitionLog, plan: CompactionPlan) -> None:
        compaction = LogCompaction(log, self._worker, plan, self._memory_bytes, self._context.clock.wall_ms())
        self.is_running = log.is_compacting = True
        self._continue(_CompactionPass(log, compaction, self._context.clock.monotonic()))

    def _continue(self, current: _CompactionPass) -> None:
        self._background.submit(current.step, partial(self._on_work_done, current))

    def _on_work_done(self, current: _CompactionPass, error: BaseException | None) -> None:
        if error is not None or current.is_stuck or not self._should_continue(current):
            self._end(current, error)
        elif current.group is not None:
            self._commit(current, current.group)
        elif current.compaction.result is not None:
            self._end(current, None)
        else:
            self._after_pause(current)

    def _should_continue(self, current: _CompactionPass) -> bool:
        """False if the log was deleted, failed, is moving or is no longer compacted, or during shutdown."""
        log = self._logs.find_opened(current.partition)
        is_alive = log is current.log and log.failure is None and not self._background.is_stopping
        is_alive = is_alive and not current.log.is_moving
        return is_alive and current.log.config.is_compacted

    def _after_pause(self, current: _CompactionPass) -> None:
        """Continue when the I/O throttle allows."""
        deadline = current.began + current.compaction.io_bytes / self._bytes_per_second
        if deadline <= self._context.clock.monotonic():
            self._continue(current)
        else:
            self._timers.call_at(deadline, partial(self._resume, current))

    def _resume(self, current: _CompactionPass) -> None:
        if self._should_continue(current):
            self._continue(current)
        else:
            self._end(current, None)

    # ---- the swap

    def _commit(self, current: _CompactionPass, group: CleanedGroup) -> None:
        if self._context.hold.defers(partial(self._on_work_done, current, None)):
            return
        log, directory = current.log, current.log.directory
        log.swapped = range(group.segment.base_offset, group.segment.next_offset)
        update_inventory = log.prepare_removal()

        def work() -> None:
            update_inventory()
            commit_swap(self._context.filesystem, directory, group.segment.base_offset)

        self._rename(current, work, partial(self._swap, current, group))

    def _rename(self, current: _CompactionPass, work: Callable[[], None], then: Callable[[], None]) -> None:
        """Repeat `work` on a thread until it succeeds. A swap cannot be abandoned: the next startup would apply it."""

        def done(error: BaseException | None) -> None:
            if error is None or self._is_deleted(current):
                then()
            else:
                self._retry(current, error, partial(self._rename, current, work, then))

        self._background.submit(partial(current.log.rename_lock.run, work), done)

    def _retry(self, current: _CompactionPass, error: BaseException, step: Callable[[], None]) -> None:
        def resume() -> None:
            if not self._background.is_stopping:
                step()

        self._mark_uncleanable(current.partition, error)
        self._timers.call_at(self._context.clock.monotonic() + RETRY_SECONDS, resume)
        if not current.is_stuck:
            current.is_stuck = True
            current.compaction.release()  # the next pass needs the memory
            self._set_idle()

    def _is_deleted(self, current: _CompactionPass) -> bool:
        return self._logs.find_opened(current.partition) is not current.log

    def _swap(self, current: _CompactionPass, group: CleanedGroup) -> None:
        """Publish the new segment to readers. Its file stays leased during the renames."""
        if self._is_deleted(current):
            self._end(current, None)
            return
        log, new, replaced = current.log, group.segment, set(group.replaced)
        new.set_suffix(SWAP_SUFFIX)
        new.file.move_to(self._context.open_files)
        try:
            new.file.lease()
        except OSError as error:
            self._retry(current, error, partial(self._swap, current, group))
            return
        log.replace_segments([segment for segment in log.segments if segment.base_offset in replaced], [new])
        completion = SwapCompletion(self._context.filesystem, log.directory, group.replaced, new.base_offset)
        self._rename(current, completion.run, partial(self._on_swapped, current, group, completion))

    def _on_swapped(self, current: _CompactionPass, group: CleanedGroup, completion: SwapCompletion) -> None:
        current.group = None
        current.log.end_swap()
        current.log.flush_rolled()  # the flush lists the new segment, whose loss would go unnoticed until then
        self._deletions.add(completion.deleted, self._delete_delay_ms(current.log))
        group.segment.file.release()
        if self._is_deleted(current):
            self._end(current, None)
            return
        group.segment.set_suffix()
        group.segment.unload_indexes()
        self._on_work_done(current, None)

    def _delete_delay_ms(self, log: PartitionLog) -> int:
        """Keep replaced segments only if the next ones still fit: a pass that fills the disk would start over."""
        config = log.config
        group_bytes = min(config.max_segment_bytes, log.size_bytes)
        _, free_bytes = self._context.filesystem.volume_bytes(log.directory)
        return 0 if 0 <= free_bytes < 2 * group_bytes else config.file_delete_delay_ms

    # ---- completion

    def _end(self, current: _CompactionPass, error: BaseException | None) -> None:
        log, compaction = current.log, current.compaction
        compaction.release()
        log.is_compacting = False
        if current.is_stuck:  # its swap has left no output, and another pass may be running
            return
        if error is None and compaction.result is not None and not self._is_deleted(current):
            self._on_cleaned(current, *compaction.result)
            return
        is_interrupted = isinstance(error, ChildProcessError) and self._background.is_stopping
        if error is not None and not is_interrupted and not self._is_deleted(current):
            self._mark_uncleanable(current.partition, error)
        # Steps write by path, so the last one may have reached a recreated topic.
        self._delete_leftovers(self._logs.find_opened(current.partition) or log)

    def _delete_leftovers(self, log: PartitionLog) -> None:
        """Delete the output of an aborted pass. No other pass may run meanwhile, as it would use the same names."""

        def done(error: BaseException | None) -> None:
            if self._logs.find_opened(log.partition) is not log:
                pass  # they were deleted with the log
            elif error is None:
                self._context.health.resolve(ProblemKind.DELETION, log.partition)
            else:
                self._leftovers[log] = None
                message = f"{log.partition}: cannot delete the output of an aborted compaction: {error}"
                self._context.health.report(Problem(ProblemKind.DELETION, log.partition, message), _log)
            self._save_and_continue(list(self._unsaved))

        self.is_running = True
        work = partial(abort_swap, self._context.filesystem, log.directory)
        self._background.submit(partial(log.rename_lock.run, work), done)

    def _on_cleaned(self, current: _CompactionPass, cleaned_up_to: int, next_horizon_ms: int) -> None:
        partition = current.partition
        self._resolve(partition)
        self._clean_offsets[partition] = cleaned_up_to
        self._horizons[partition] = next_horizon_ms
        self._compacted.append(partition)
        _log.info(
            "%s: compacted up to offset %d, from %d to %d bytes, in %.1f s",
            partition,
            cleaned_up_to,
            current.size_before,
            current.log.size_bytes,
            self._context.clock.monotonic() - current.began,
        )
        self._unsaved[self._logs.directory_of(partition)] = None
        now = self._context.clock.monotonic()
        if self._queue and now < self._save_at and not self._background.is_stopping:
            self._set_idle()
        else:
            self._save_at = now + CHECKPOINT_SECONDS
            self._save_and_continue(list(self._unsaved))

    def _save_and_continue(self, directories: list[LocalLogDirectory]) -> None:
        """Try each directory's checkpoint once, then start the next pass."""
        if not directories:
            self._set_idle()
            return
        directory, *others = directories
        path, removals = f"{directory.path}/{CLEANER_OFFSETS}", directory.removals

        def done(error: BaseException | None) -> None:
            if error is not None:
                self._context.health.report(
                    Problem(ProblemKind.CHECKPOINT, path, f"cannot write {path}: {error}"), _log
                )
            elif directory.removals == removals:  # otherwise the write may have been skipped
                del self._unsaved[directory]
                self._context.health.resolve(ProblemKind.CHECKPOINT, path)
            self._save_and_continue(others)

        self.is_running = True
        offsets = {one: offset for one, offset in self._clean_offsets.items() if self._is_stored_in(directory, one)}
        self._background.submit(partial(directory.write_checkpoint, CLEANER_OFFSETS, offsets, removals), done)

    def _is_stored_in(self, directory: LocalLogDirectory, partition: TopicPartition) -> bool:
        try:
            return self._logs.directory_of(partition) is directory
        except KafkaError:  # deleted since
            return False

    def _mark_uncleanable(self, partition: TopicPartition, error: BaseException) -> None:
        seconds = IO_ERROR_BACKOFF_SECONDS if isinstance(error, OSError) else CORRUPTION_BACKOFF_SECONDS
        self._uncleanable[partition] = self._context.clock.monotonic() + seconds
        self._context.health.report(
            Problem(ProblemKind.COMPACTION, partition, f"{partition} cannot be compacted: {error}"), _log
        )

    def _resolve(self, partition: TopicPartition) -> None:
        self._uncleanable.pop(partition, None)
        self._context.health.resolve(ProblemKind.COMPACTION, partition)

    def _set_idle(self) -> None:
        self.is_running = False
        self._compact_next()

    def forget(self, partition: TopicPartition) -> None:
        """Drop the state of a deleted partition, whose name may be reused."""
        self._clean_offsets.pop(partition, None)
        self._horizons.pop(partition, None)
        self._uncleanable.pop(partition, None)
