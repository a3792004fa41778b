"""Periodic log maintenance.

| Task | Interval |
| --- | --- |
| Flush of rolled segments, then checkpoints | `log.flush.offset.checkpoint.interval.ms` |
| Retention | `log.retention.check.interval.ms` |
| Producer expiration | `producer.id.expiration.check.interval.ms` |
| Compaction | `log.cleaner.backoff.ms` |
| Time-based flush | The smallest `flush.ms` of any log, if set |
| Deletion of obsolete files | When their delay expires |

Blocking work runs on threads. Most logs are never opened: their directories are scanned instead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from ottla.clock import Clock, Timer, Timers
from ottla.config.broker_config import BrokerConfig
from ottla.config.values import INT64_MAX
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.storage.background_tasks import Background
from ottla.storage.fs.delayed_delete import Trash, remove_all
from ottla.storage.log.context import LogHost
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.segment import LOG_SUFFIX
from ottla.storage.logdir.checkpoint_files import CorruptCheckpoint
from ottla.storage.logdir.directory import LogDirectory
from ottla.storage.partitions.location import Place

SHORTEST_MS: Final = 10
"""The minimum interval of any task."""

if TYPE_CHECKING:
    from ottla.storage.cleanup.cleaner import Cleaner
    from ottla.storage.cleanup.retention import Sweeper, SweptLog

_log = logging.getLogger(__name__)

FLUSH_TASK: Final = "flush.ms"
CLEANER_TASK: Final = "compaction"


class Chore:
    """A repeating task, suspended while `interval_ms` is None."""

    __slots__ = ("due", "interval_ms", "run")

    def __init__(self, run: Callable[[], None], interval_ms: int | None) -> None:
        self.run = run
        self.interval_ms = interval_ms
        self.due: float | None = None

    def plan(self, now: float, within_ms: int | None = None) -> None:
        """Schedule the next run one interval from now, or after `within_ms` if that is sooner."""
        if self.interval_ms is None:
            self.due = None
            return
        wait_ms = self.interval_ms if within_ms is None else min(self.interval_ms, within_ms)
        self.due = now + max(wait_ms, SHORTEST_MS) / 1000


class Housekeeper:
    """Runs tasks when they are due. All methods run on the event loop."""

    __slots__ = ("_tasks", "_clock", "_is_running", "_next_removal", "_remove", "_timer", "_timers")

    def __init__(
        self,
        timers: Timers,
        clock: Clock,
        *,
        remove: Callable[[], None],
        next_removal: Callable[[], float | None],
    ) -> None:
        """`next_removal` returns the monotonic time at which `remove` should run next."""
        self._timers = timers
        self._clock = clock
        self._remove = remove
        self._next_removal = next_removal
        self._tasks: dict[str, Chore] = {}
        self._timer: Timer | None = None
        self._is_running = False

    def add(self, name: str, run: Callable[[], None], interval_ms: int | None) -> None:
        self._tasks[name] = Chore(run, interval_ms)

    def start(self, settings: BrokerConfig) -> None:
        """Start scheduling. Every task first runs within `log.initial.task.delay.ms`."""
        self._is_running = True
        now = self._clock.monotonic()
        for task in self._tasks.values():
            task.plan(now, settings.integer("log.initial.task.delay.ms"))
        self._arm()

    def stop(self) -> None:
        self._is_running = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def change_interval(self, name: str, interval_ms: int | None) -> None:
        """Change a task's interval, or suspend it with None."""
        task = self._tasks[name]
        if task.interval_ms != interval_ms:
            task.interval_ms = interval_ms
            if self._is_running:
                task.plan(self._clock.monotonic())
                self._arm()

    def note_trash(self) -> None:
        """Recompute the deadline after files were queued for deletion."""
        if self._is_running:
            self._arm()

    def _arm(self) -> None:
        deadlines = [task.due for task in self._tasks.values() if task.due is not None]
        removal = self._next_removal()
        if removal is not None:
            deadlines.append(removal)
        deadline = min(deadlines, default=None)
        if self._timer is not None and self._timer.is_pending:
            if self._timer.deadline == deadline:
                return
            self._timer.cancel()
        self._timer = None if deadline is None else self._timers.call_at(deadline, self._run_due)

    def _run_due(self) -> None:
        try:
            self._run(self._clock.monotonic())
        finally:  # a task that raises, for example on running out of descriptors, must run again
            if self._is_running:
                self._arm()

    def _run(self, now: float) -> None:
        removal = self._next_removal()
        if removal is not None and removal <= now:
            self._remove()
        for task in self._tasks.values():
            if task.due is not None and task.due <= now:
                task.plan(now)
                task.run()


class MaintainedLogs(Protocol):
    """The `LogManager` as maintenance sees it."""

    @property
    def directories(self) -> Sequence[LogDirectory]: ...

    @property
    def places(self) -> Mapping[TopicPartition, Place]:
        """The location of every partition."""

    @property
    def opened(self) -> Mapping[TopicPartition, PartitionLog]:
        """The open logs."""

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opening it if necessary. Raises `KafkaError`."""

    def directory_of(self, partition: TopicPartition) -> LogDirectory:
        """Return a partition's log directory. Raises `KafkaError`."""

    def checkpoint_soon(self) -> None: ...

    def expire_producers(self) -> None: ...

    def sweep_jafka_logs(self) -> None: ...

    def undecided_metadata(self) -> tuple[list[str], list[str]]:
        """Return the metadata files and directories that still need a sync. Raises `KafkaStorageError`."""


class Chores:
    """Schedules the tasks and finds the logs for them. All methods run on the event loop."""

    __slots__ = (
        "_background",
        "_clean_offsets",
        "_cleaner",
        "_host",
        "_scheduler",
        "_logs",
        "_settings",
        "_retention",
        "_timers",
        "_trash",
    )

    def __init__(self, logs: MaintainedLogs, host: LogHost, background: Background, trash: Trash) -> None:
        self._logs = logs
        self._host = host
        self._background = background
        self._trash = trash
        self._retention: Sweeper | None = None
        self._scheduler: Housekeeper | None = None
        self._cleaner: Cleaner | None = None
        self._clean_offsets: dict[TopicPartition, int] = {}
        """Each log's first dirty offset. Owned by the cleaner once that exists."""

    # ---- scheduling

    def start(self, timers: Timers, settings: BrokerConfig) -> None:
        """Start the periodic tasks."""
        logs = self._logs
        self._timers = timers
        self._settings = settings
        scheduler = Housekeeper(timers, self._host.clock, remove=self._delete_due_files, next_removal=self._trash.next_deadline)
        checkpoint_ms = settings.integer("log.flush.offset.checkpoint.interval.ms")
        scheduler.add("rolled segments", self._flush_rolled, checkpoint_ms)
        scheduler.add("checkpoints", logs.checkpoint_soon, checkpoint_ms)
        scheduler.add("retention", self._apply_retention, settings.integer("log.retention.check.interval.ms"))
        scheduler.add("producers", logs.expire_producers, settings.integer("producer.id.expiration.check.interval.ms"))
        scheduler.add(FLUSH_TASK, self._flush_due, self._shortest_flush_ms())
        scheduler.add(CLEANER_TASK, self._clean, _cleaning_interval_ms(settings))
        self._clean_offsets = self._read_clean_offsets()
        self._scheduler = scheduler
        self._trash.on_add = scheduler.note_trash
        scheduler.start(settings)

    def configure(self, settings: BrokerConfig) -> None:
        """Apply changed cleaner settings."""
        self._settings = settings
        if self._cleaner is not None:
            self._cleaner.configure(settings)
        if self._scheduler is not None:
            self._scheduler.change_interval(CLEANER_TASK, _cleaning_interval_ms(settings))

    def stop(self) -> None:
        """Start no more tasks."""
        if self._scheduler is not None:
            self._scheduler.stop()

    def note_flush_ms(self) -> None:
        """Reschedule after a log's `flush.ms` changed."""
        if self._scheduler is not None:
            self._scheduler.change_interval(FLUSH_TASK, self._shortest_flush_ms())

    def note_new_flush_ms(self, flush_ms: int) -> None:
        """Reschedule for a new log's `flush.ms`."""
        if flush_ms < INT64_MAX and self._scheduler is not None:
            self._scheduler.change_interval(FLUSH_TASK, min(flush_ms, self._shortest_flush_ms() or INT64_MAX))

    def forget(self, partition: TopicPartition) -> None:
        """Drop the state of a deleted partition, whose name may be reused."""
        if self._cleaner is not None:
            self._cleaner.forget(partition)
        else:
            self._clean_offsets.pop(partition, None)

    # ---- tasks; their modules are imported lazily to keep startup fast

    def _apply_retention(self) -> None:
        if self._retention is None:
            from ottla.storage.cleanup.retention import Sweeper

            self._retention = Sweeper(self, self._host, self._background, self._trash)
        self._retention.sweep()
        self._logs.sweep_jafka_logs()

    def _clean(self) -> None:
        if self._cleaner is None:
            if not self.compacted_logs():
                return
            from ottla.storage.cleanup.cleaner import Cleaner

            self._cleaner = Cleaner(self, self._host, self._background, self._trash, self._timers, self._clean_offsets)
            self._cleaner.configure(self._settings)
        self._cleaner.clean()

    def _flush_rolled(self) -> None:
        for log in self._logs.opened.values():
            log.flush_rolled()

    def _flush_due(self) -> None:
        for log in self._logs.opened.values():
            log.flush_when_due()

    def _shortest_flush_ms(self) -> int | None:
        shortest_ms = min((place.config.flush_ms for place in self._logs.places.values()), default=INT64_MAX)
        return None if shortest_ms == INT64_MAX else shortest_ms

    def _delete_due_files(self) -> None:
        """Delete due files once the topic deletions are durable. Deletes nothing if the metadata log failed."""
        try:
            metadata_files, _ = self._logs.undecided_metadata()
        except KafkaStorageError:
            return
        work = partial(remove_all, self._host.filesystem, self._trash.take_due(), after=metadata_files)
        self._background.submit(work, _log_delete_error)

    # ---- log access for retention and the cleaner

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None:
        return self._logs.opened.get(partition)

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opening it if necessary. Raises `KafkaError`."""
        return self._logs.log(partition)

    def directory_of(self, partition: TopicPartition) -> LogDirectory:
        """Return a partition's log directory. Raises `KafkaError`."""
        return self._logs.directory_of(partition)

    def swept_logs(self) -> list[SweptLog]:
        from ottla.storage.cleanup.retention import SweptLog

        return [
            SweptLog(
                partition,
                place.directory.partition_path(partition),
                place.config,
                place.log_start_offset,
                self._logs.opened.get(partition),
            )
            for partition, place in self._logs.places.items()
            if place.is_made and not place.config.is_jafka
        ]

    def compacted_logs(self) -> list[PartitionLog]:
        opened = self._logs.opened
        places = [
            (partition, place)
            for partition, place in self._logs.places.items()
            if place.is_made and place.config.is_compacted and not place.config.is_jafka
        ]
        unknown = [one for one in places if one[0] not in opened and not one[1].is_looked_at]
        if unknown:
            self._background.submit(partial(self._scan_unopened, unknown), _log_scan_error)
        for partition, place in places:
            if place.has_old_segments and partition not in opened:
                with suppress(KafkaStorageError):  # the manager logs it
                    self._logs.log(partition)
        logs = (opened.get(partition) for partition, _ in places)
        return [log for log in logs if log is not None and len(log.segments) > 1]

    def _scan_unopened(self, unknown: list[tuple[TopicPartition, Place]]) -> None:
        """On a thread, find the unopened logs that have inactive segments."""
        for partition, place in unknown:
            place.is_looked_at = True
            names = self._host.filesystem.list(place.directory.partition_path(partition))
            place.has_old_segments = sum(name.endswith(LOG_SUFFIX) for name in names) > 1

    def _read_clean_offsets(self) -> dict[TopicPartition, int]:
        offsets: dict[TopicPartition, int] = {}
        for directory in self._logs.directories:
            try:
                found = directory.read_clean_offsets()
            except CorruptCheckpoint as error:  # compacting again is always safe
                _log.warning("%s; treating its logs as dirty", error)
                continue
            for partition, offset in found.items():
                place = self._logs.places.get(partition)
                if partition not in offsets or (place is not None and place.directory is directory):
                    offsets[partition] = offset
        return offsets


def _cleaning_interval_ms(settings: BrokerConfig) -> int | None:
    """Return the cleaner's interval, or None if it is disabled."""
    return settings.integer("log.cleaner.backoff.ms") if settings.boolean("log.cleaner.enable") else None


def _log_scan_error(error: BaseException | None) -> None:
    if error is not None:
        _log.warning("cannot scan a compacted log: %s", error)


def _log_delete_error(error: BaseException | None) -> None:
    if error is not None:
        _log.warning("cannot delete obsolete files, retrying at the next startup: %s", error)
