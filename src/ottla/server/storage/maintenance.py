"""Periodic log maintenance.

| Task | Interval |
| --- | --- |
| Flush of rolled and journaled segments, then checkpoints | `log.flush.offset.checkpoint.interval.ms` |
| Retention, and rolls of segments without timestamps | `log.retention.check.interval.ms` |
| The cap on the total size, if set | Ten seconds, or retention's interval if that is shorter; sooner under load |
| Producer expiration | `producer.id.expiration.check.interval.ms` |
| Compaction | `log.cleaner.backoff.ms` |
| Checks for lost segments and for corruption | A week |
| Time-based flush | The smallest `flush.ms` of any log, if set |
| Deletion of obsolete files | When their delay expires |

Blocking work runs on threads. Most logs are never opened: their directories are scanned instead.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.size_cap import SINGLE_CAP, CapSettings
from ottla.common.config.values import INT64_MAX
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.formats import LogFormats
from ottla.server.storage.fs.delayed_delete import DeletionQueue, remove_all
from ottla.server.storage.fs.file_names import LOG_SUFFIX, file_offsets
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.roll_limits import is_old_without_timestamps
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint
from ottla.server.storage.logdir.checkpointer import Checkpointer
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.partitions.location import Ownership, PartitionLocation
from ottla.server.storage.scheduler import Scheduler
from ottla.server.storage.stocktaking import Stocktaking
lazy from ottla.server.storage.cleanup.cleaner import Cleaner
lazy from ottla.server.storage.cleanup.retention import RetentionManager, RetentionTarget
lazy from ottla.server.storage.cleanup.size_cap import CapUsage, SizeCap
lazy from ottla.server.storage.scrubber import Scrubber

_log = logging.getLogger(__name__)

FLUSH_TASK: Final = "flush.ms"
SCRUB_RATE: Final = "ottla.log.scrub.bytes.per.second"
SCRUB_INTERVAL_MS: Final = 7 * 24 * 60 * 60 * 1000
CLEANER_TASK: Final = "compaction"
CAP_TASK: Final = "size-cap"
CAP_INTERVAL_MS: Final = 10_000
EMPTIED_RECHECK_MS: Final = 1000
"""How often to check whether an emptied directory is still needed; see `PartitionRegistry.find_needed`."""


class LogMaintenance:
    """Schedules the tasks and finds the logs for them. All methods run on the event loop."""

    __slots__ = (
        "_background",
        "_checkpointer",
        "_clean_offsets",
        "_cleaner",
        "_context",
        "_deletions",
        "_formats",
        "_is_flush_ms_stale",
        "_logs",
        "_registry",
        "_retention",
        "_scheduler",
        "_scrubber",
        "_settings",
        "_size_cap",
        "_timers",
        "_undeleted",
    )

    def __init__(
        self,
        logs: LogLoader,
        formats: LogFormats,
        checkpointer: Checkpointer,
        context: LogContext,
        background: BackgroundTasks,
        deletions: DeletionQueue,
    ) -> None:
        self._logs = logs
        self._registry = logs.registry
        self._formats = formats
        self._checkpointer = checkpointer
        self._context = context
        self._background = background
        self._deletions = deletions
        self._retention: RetentionManager | None = None
        self._size_cap: SizeCap | None = None
        self._scheduler: Scheduler | None = None
        self._scrubber: Scrubber | None = None
        self._cleaner: Cleaner | None = None
        self._is_flush_ms_stale = False
        self._undeleted: list[str] = []
        """Paths whose deletion has failed and waits for its retry."""
        self._clean_offsets: dict[TopicPartition, int] = {}
        """Each log's first dirty offset. Owned by the cleaner once that exists."""

    # ---- scheduling

    def start(self, timers: Timers, settings: BrokerConfig) -> None:
        """Start the periodic tasks."""
        logs = self._logs
        self._timers = timers
        self._settings = settings
        scheduler = Scheduler(
            timers, self._context.clock, remove=self._delete_due_files, next_removal=self._deletions.next_deadline
        )
        checkpoint_ms = settings.integer("log.flush.offset.checkpoint.interval.ms")
        scheduler.add("rolled segments", self._flush_rolled, checkpoint_ms)
        scheduler.add("journals", logs.journals.maintain, checkpoint_ms)
        scheduler.add("checkpoints", self._write_checkpoints, checkpoint_ms)
        scheduler.add("boot id", logs.record_boot, checkpoint_ms)
        retention_ms = settings.integer("log.retention.check.interval.ms")
        scheduler.add("rolls", self._roll_without_timestamps, retention_ms)
        scheduler.add(
            "retention", partial(self._start_task, ProblemKind.RETENTION, self._apply_retention), retention_ms
        )
        scheduler.add(
            CAP_TASK, partial(self._start_task, ProblemKind.SIZE_CAP, self._check_size), _cap_interval_ms(settings)
        )
        scheduler.add("producers", logs.expire_producers, settings.integer("producer.id.expiration.check.interval.ms"))
        scheduler.add(FLUSH_TASK, self._flush_due, self._shortest_flush_ms())
        scheduler.add(
            CLEANER_TASK,
            partial(self._start_task, ProblemKind.COMPACTION, self._clean),
            _cleaning_interval_ms(settings),
        )
        scheduler.add("stocktaking", self._take_stock, SCRUB_INTERVAL_MS)
        if settings.integer(SCRUB_RATE):
            scheduler.add("scrub", partial(self._start_task, ProblemKind.SCRUB, self._scrub), SCRUB_INTERVAL_MS)
        self._clean_offsets = self._read_clean_offsets()
        self._scheduler = scheduler
        self._deletions.on_add = scheduler.reschedule
        scheduler.start(settings)
        self._configure_cap(settings, is_startup=True)
        logs.recover_deferred()

    def configure(self, settings: BrokerConfig) -> None:
        """Apply changed settings of the cleaner and the size cap."""
        self._settings = settings
        if self._cleaner is not None:
            self._cleaner.configure(settings)
        if self._scheduler is not None:
            self._configure_cap(settings)
            self._scheduler.change_interval(CLEANER_TASK, _cleaning_interval_ms(settings))
            self._scheduler.change_interval(CAP_TASK, _cap_interval_ms(settings))

    def _configure_cap(self, settings: BrokerConfig, *, is_startup: bool = False) -> None:
        cap = CapSettings.read(settings, SINGLE_CAP)
        if cap == self._context.cap:
            return
        self._context.cap = cap
        for log in self._logs.opened.values():
            log.configure(log.config)
        if self._size_cap is not None:
            self._size_cap.note_new_settings()
        if cap.is_set:
            self._start_task(ProblemKind.SIZE_CAP, partial(self._check_size, is_startup=is_startup))

    @property
    def cap_usage(self) -> CapUsage | None:
        """The size cap's figures, once it has been checked."""
        return None if self._size_cap is None else self._size_cap.usage

    def run_now(self) -> None:
        """Start all periodic tasks immediately."""
        if self._scheduler is not None:
            self._scheduler.run_all()

    def stop(self) -> None:
        """Start no more tasks."""
        self._logs.cancel_deferred()
        if self._scrubber is not None:
            self._scrubber.stop()
        if self._cleaner is not None:
            self._cleaner.stop()
        if self._scheduler is not None:
            self._scheduler.stop()

    def note_flush_ms(self) -> None:
        """Reschedule after a log's `flush.ms` changed: once for all logs that change together."""
        if self._scheduler is not None and not self._is_flush_ms_stale:
            self._is_flush_ms_stale = True
            self._context.offload.call_soon(partial(self._reschedule_flushes, self._scheduler))

    def _reschedule_flushes(self, scheduler: Scheduler) -> None:
        self._is_flush_ms_stale = False
        scheduler.change_interval(FLUSH_TASK, self._shortest_flush_ms())

    def note_new_flush_ms(self, flush_ms: int) -> None:
        """Reschedule for a new log's `flush.ms`."""
        if flush_ms < INT64_MAX:
            self.note_flush_ms()

    def forget(self, partition: TopicPartition) -> None:
        """Drop the state of a deleted partition, whose name may be reused."""
        if self._size_cap is not None:
            self._size_cap.forget(partition)
        if self._cleaner is not None:
            self._cleaner.forget(partition)
        else:
            self._clean_offsets.pop(partition, None)

    # ---- tasks; their modules are imported lazily to keep startup fast

    def _start_task(self, kind: ProblemKind, start: Callable[[], None]) -> None:
        try:
            start()
        except (OSError, ImportError) as error:  # an import needs a file descriptor
            problem = Problem(kind, "task", f"{kind} cannot start: {error}")
            self._context.retries.report(problem, _log, partial(self._start_task, kind, start))
        else:
            self._context.health.resolve(kind, "task")

    def _retention_manager(self) -> RetentionManager:
        if self._retention is None:
            self._retention = RetentionManager(self, self._context, self._background, self._deletions)
        return self._retention

    def _apply_retention(self) -> None:
        self._retention_manager().apply_retention()
        for log_format in self._formats.with_files():
            log_format.apply_retention(self._background)

    def _check_size(self, *, is_startup: bool = False) -> None:
        if self._size_cap is None:
            self._size_cap = SizeCap(self, self._retention_manager(), self._context, self._background)
        if is_startup:
            self._size_cap.resume_refusals()
        self._size_cap.check()

    def _roll_without_timestamps(self) -> None:
        now_ms = self._context.clock.wall_ms()
        for log in self._logs.opened.values():
            if log.failure is None and is_old_without_timestamps(log.active, log.config, now_ms):
                with suppress(KafkaStorageError):  # the next run repeats it, and appends report a failing disk
                    log.roll()

    def _roll_for_eager_compaction(self) -> None:
        for log in self._logs.opened.values():
            if log.failure is None and log.config.is_compacted_eagerly:
                with suppress(KafkaStorageError):  # the cleaner's next round repeats it
                    log.roll()

    def _clean(self) -> None:
        self._roll_for_eager_compaction()
        if self._retention is not None:
            self._retention.resume()
        if self._cleaner is None:
            if not self.compacted_partitions():
                return
            self._cleaner = Cleaner(
                self, self._context, self._background, self._deletions, self._timers, self._clean_offsets
            )
            self._cleaner.configure(self._settings)
        self._cleaner.clean()

    def _take_stock(self) -> None:
        Stocktaking(self._logs, self._context, self._background).run()

    def _scrub(self) -> None:
        if self._scrubber is None:
            rate = self._settings.integer(SCRUB_RATE)
            self._scrubber = Scrubber(self._logs, self._context, self._background, self._timers, rate)
        self._scrubber.scrub()

    def _write_checkpoints(self) -> None:
        self._checkpointer.write_soon(self._registry.all_directories)

    def _flush_rolled(self) -> None:
        for log in self._logs.opened.values():
            log.flush_rolled()

    def _flush_due(self) -> None:
        for log in self._logs.opened.values():
            log.flush_when_due()

    def _shortest_flush_ms(self) -> int | None:
        shortest_ms = min(
            (location.config.flush_ms for location in self._registry.by_partition.values()), default=INT64_MAX
        )
        return None if shortest_ms == INT64_MAX else shortest_ms

    def _delete_due_files(self) -> None:
        """Delete due files once the topic deletions are durable. If the metadata log fails, the next startup does."""
        self._logs.after_metadata_flush(partial(self._delete_files, self._deletions.take_due()))

    def _delete_files(self, paths: list[str]) -> None:
        if self._context.hold.defers(partial(self._delete_files, paths)):
            return
        needed = self._registry.find_needed(paths)
        work = partial(remove_all, self._context.filesystem, paths, kept=set(needed))
        self._background.submit(work, partial(self._on_deleted, paths, needed))

    def _on_deleted(self, paths: list[str], emptied: list[str], error: BaseException | None) -> None:
        if error is not None:
            self._undeleted += paths
            problem = Problem(ProblemKind.DELETION, "files", f"cannot delete obsolete files: {error}")
            self._context.retries.report(problem, _log, self._delete_again)
            return
        self._deletions.add(emptied, EMPTIED_RECHECK_MS)
        if not self._undeleted:
            self._context.health.resolve(ProblemKind.DELETION, "files")

    def _delete_again(self) -> None:
        paths, self._undeleted = self._undeleted, []
        self._logs.after_metadata_flush(partial(self._delete_files, paths))

    # ---- log access for retention and the cleaner

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None:
        return self._logs.opened.get(partition)

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opening it if necessary. Raises `KafkaError`."""
        return self._logs.log(partition)

    def open_step(self, partition: TopicPartition) -> PartitionLog | None:
        return self._logs.open_step(partition)

    def directory_of(self, partition: TopicPartition) -> LocalLogDirectory:
        """Return a partition's log directory. Raises `KafkaError`."""
        return self._registry.location(partition).directory

    def retention_targets(self) -> Iterator[RetentionTarget]:
        return (
            RetentionTarget(
                partition,
                location.directory.partition_path(partition),
                location.config,
                location.log_start_offset,
                self._logs.opened.get(partition),
            )
            for partition in list(self._registry.by_partition)
            if (location := self._registry.by_partition.get(partition)) is not None
            and location.is_created
            and location.has_kafka_format
            and location.removal is None
            and location.ownership is Ownership.TOPIC
            and location.corruption is None
        )

    def jafka_directories(self) -> list[str]:
        locations = self._registry.by_partition.items()
        return [one.directory.partition_path(partition) for partition, one in locations if not one.has_kafka_format]

    def corrupt_targets(self) -> list[RetentionTarget]:
        return [
            RetentionTarget(partition, one.directory.partition_path(partition), one.config, one.log_start_offset, None)
            for partition, one in self._registry.by_partition.items()
            if one.corruption is not None
        ]

    def compacted_partitions(self) -> list[TopicPartition]:
        opened = self._logs.opened
        locations = [one for one in self._registry.by_partition.items() if _is_compacted(one[1])]
        unknown = [one for one in locations if one[0] not in opened and one[1].has_old_segments is None]
        if unknown:
            self._background.submit(partial(self._scan_unopened, unknown), _log_scan_error)
        return [
            partition
            for partition, location in locations
            if (len(opened[partition].segments) > 1 if partition in opened else location.has_old_segments)
        ]

    def find_compacted(self, partition: TopicPartition) -> PartitionLog | None:
        location = self._registry.by_partition.get(partition)
        if location is None or not _is_compacted(location):
            return None
        try:
            log = self._logs.log(partition)
        except KafkaError:  # the loader reports it
            return None
        return None if self._retention is not None and self._retention.awaits(log) else log

    def _scan_unopened(self, unknown: list[tuple[TopicPartition, PartitionLocation]]) -> None:
        """On a thread, find the unopened logs that have inactive segments."""
        for partition, location in unknown:
            location.has_old_segments = False  # so that it is not scanned again meanwhile
            try:
                names = self._context.filesystem.list(location.directory.partition_path(partition))
            except OSError:
                location.has_old_segments = True  # opening the log will tell, or report the error
            else:
                location.has_old_segments = len(file_offsets(names, LOG_SUFFIX)) > 1

    def _read_clean_offsets(self) -> dict[TopicPartition, int]:
        offsets: dict[TopicPartition, int] = {}
        for directory in self._registry.directories:
            try:
                found = directory.read_clean_offsets()
            except CorruptCheckpoint as error:  # compacting again is always safe
                _log.warning("%s; treating its logs as dirty", error)
                continue
            for partition, offset in found.items():
                # Without its log, an entry may be a deleted topic's, and must not apply to a new one of that name.
                if self._context.filesystem.is_directory(directory.partition_path(partition)):
                    offsets[partition] = offset
        return offsets


def _is_compacted(location: PartitionLocation) -> bool:
    return (
        location.is_created
        and location.config.is_compacted
        and location.has_kafka_format
        and location.ownership is Ownership.TOPIC
    )


def _cleaning_interval_ms(settings: BrokerConfig) -> int | None:
    """Return the cleaner's interval, or None if it is disabled."""
    return settings.integer("log.cleaner.backoff.ms") if settings.boolean("log.cleaner.enable") else None


def _cap_interval_ms(settings: BrokerConfig) -> int | None:
    """Return the size cap's interval, or None without a cap."""
    interval_ms = min(CAP_INTERVAL_MS, settings.integer("log.retention.check.interval.ms"))
    return None if settings.integer(SINGLE_CAP) < 0 else interval_ms


def _log_scan_error(error: BaseException | None) -> None:
    if error is not None:
        _log.warning("cannot scan a compacted log: %s", error)
