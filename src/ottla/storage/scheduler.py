"""`Chores`: what a log manager has done from time to time, and what each of it needs of the logs.

Checkpoints, retention, compaction, silent producers, `flush.ms` and removal: `housekeeping` says when, `sweeper` and
`cleaner` do the work, and here they find the logs, most of which nobody has opened. An untouched log costs a look at
its directory, on a thread, once.

`Housekeeper`: what a log manager has to do from time to time, all of it on one timer.

| chore | how often |
| --- | --- |
| offset checkpoints, and before them a flush of rolled segments | `log.flush.offset.checkpoint.interval.ms` |
| retention | `log.retention.check.interval.ms` |
| producers that are silent for too long | `producer.id.expiration.check.interval.ms` |
| compaction | `log.cleaner.backoff.ms` |
| `flush.ms` | the shortest of any log; never where none has it |
| removal of what lies in the trash | when its delay is over |

Decides when; each chore decides what, and does on threads what blocks. Without a housekeeper a manager works as well,
only that nothing is ever tidied up.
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
"""No chore comes round faster, whatever the settings say."""

if TYPE_CHECKING:
    from ottla.storage.cleanup.cleaner import Cleaner
    from ottla.storage.cleanup.retention import Sweeper, SweptLog

_log = logging.getLogger(__name__)

FLUSH_CHORE: Final = "flush.ms"
CLEANER_CHORE: Final = "compaction"


class Chore:
    """Something to be done again and again. `interval_ms` None: not for now."""

    __slots__ = ("due", "interval_ms", "run")

    def __init__(self, run: Callable[[], None], interval_ms: int | None) -> None:
        self.run = run
        self.interval_ms = interval_ms
        self.due: float | None = None

    def plan(self, now: float, within_ms: int | None = None) -> None:
        """Fall due an interval from now, the first time within `within_ms`."""
        if self.interval_ms is None:
            self.due = None
            return
        wait_ms = self.interval_ms if within_ms is None else min(self.interval_ms, within_ms)
        self.due = now + max(wait_ms, SHORTEST_MS) / 1000


class Housekeeper:
    """Runs chores when they are due. All methods run on the owner's loop."""

    __slots__ = ("_chores", "_clock", "_is_running", "_next_removal", "_remove", "_timer", "_timers")

    def __init__(
        self,
        timers: Timers,
        clock: Clock,
        *,
        remove: Callable[[], None],
        next_removal: Callable[[], float | None],
    ) -> None:
        """`next_removal` tells when (seconds, monotonic) `remove` has something to do."""
        self._timers = timers
        self._clock = clock
        self._remove = remove
        self._next_removal = next_removal
        self._chores: dict[str, Chore] = {}
        self._timer: Timer | None = None
        self._is_running = False

    def add(self, name: str, run: Callable[[], None], interval_ms: int | None) -> None:
        self._chores[name] = Chore(run, interval_ms)

    def start(self, settings: BrokerConfig) -> None:
        """Begin; every chore comes within `log.initial.task.delay.ms` the first time."""
        self._is_running = True
        now = self._clock.monotonic()
        for chore in self._chores.values():
            chore.plan(now, settings.integer("log.initial.task.delay.ms"))
        self._arm()

    def stop(self) -> None:
        """Wake up no more."""
        self._is_running = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def change_interval(self, name: str, interval_ms: int | None) -> None:
        """Let a chore come round at another pace from now on."""
        chore = self._chores[name]
        if chore.interval_ms != interval_ms:
            chore.interval_ms = interval_ms
            if self._is_running:
                chore.plan(self._clock.monotonic())
                self._arm()

    def note_trash(self) -> None:
        """Look anew at when something has to be removed."""
        if self._is_running:
            self._arm()

    def _arm(self) -> None:
        deadlines = [chore.due for chore in self._chores.values() if chore.due is not None]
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
        finally:  # a chore that meets a fault, as one whose code no descriptor is left to read, comes round again
            if self._is_running:
                self._arm()

    def _run(self, now: float) -> None:
        removal = self._next_removal()
        if removal is not None and removal <= now:
            self._remove()
        for chore in self._chores.values():
            if chore.due is not None and chore.due <= now:
                chore.plan(now)
                chore.run()


class KeptLogs(Protocol):
    """The manager, as its chores see it."""

    @property
    def directories(self) -> Sequence[LogDirectory]: ...

    @property
    def places(self) -> Mapping[TopicPartition, Place]:
        """Where every partition lies."""

    @property
    def opened(self) -> Mapping[TopicPartition, PartitionLog]:
        """The logs that somebody has opened."""

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opened if need be. Raises `KafkaError`."""

    def directory_of(self, partition: TopicPartition) -> LogDirectory:
        """Return where a partition lies. Raises `KafkaError`."""

    def checkpoint_soon(self) -> None: ...

    def expire_producers(self) -> None: ...

    def sweep_jafka_logs(self) -> None: ...

    def undecided_metadata(self) -> tuple[list[str], list[str]]:
        """Return what has to be synced before the disk knows which topics there are. Raises `KafkaStorageError`."""


class Chores:
    """All methods run on the owner's loop."""

    __slots__ = (
        "_background",
        "_clean_offsets",
        "_cleaner",
        "_host",
        "_housekeeper",
        "_logs",
        "_settings",
        "_sweeper",
        "_timers",
        "_trash",
    )

    def __init__(self, logs: KeptLogs, host: LogHost, background: Background, trash: Trash) -> None:
        self._logs = logs
        self._host = host
        self._background = background
        self._trash = trash
        self._sweeper: Sweeper | None = None
        self._housekeeper: Housekeeper | None = None
        self._cleaner: Cleaner | None = None
        self._clean_offsets: dict[TopicPartition, int] = {}
        """Up to where each log is compacted; the cleaner's, once there is one."""

    # ---- when

    def start(self, timers: Timers, settings: BrokerConfig) -> None:
        """Do from now on what has to be done from time to time, see `housekeeping`."""
        logs = self._logs
        self._timers = timers
        self._settings = settings
        keeper = Housekeeper(timers, self._host.clock, remove=self._empty_trash, next_removal=self._trash.next_deadline)
        checkpoint_ms = settings.integer("log.flush.offset.checkpoint.interval.ms")
        keeper.add("rolled segments", self._flush_rolled, checkpoint_ms)
        keeper.add("checkpoints", logs.checkpoint_soon, checkpoint_ms)
        keeper.add("retention", self._sweep, settings.integer("log.retention.check.interval.ms"))
        keeper.add("producers", logs.expire_producers, settings.integer("producer.id.expiration.check.interval.ms"))
        keeper.add(FLUSH_CHORE, self._flush_due, self._shortest_flush_ms())
        keeper.add(CLEANER_CHORE, self._clean, _cleaning_interval_ms(settings))
        self._clean_offsets = self._read_clean_offsets()
        self._housekeeper = keeper
        self._trash.on_add = keeper.note_trash
        keeper.start(settings)

    def configure(self, settings: BrokerConfig) -> None:
        """Use the cleaner's settings as they are now."""
        self._settings = settings
        if self._cleaner is not None:
            self._cleaner.configure(settings)
        if self._housekeeper is not None:
            self._housekeeper.change_interval(CLEANER_CHORE, _cleaning_interval_ms(settings))

    def stop(self) -> None:
        """Begin nothing more."""
        if self._housekeeper is not None:
            self._housekeeper.stop()

    def note_flush_ms(self) -> None:
        """Take note that a log's `flush.ms` has changed."""
        if self._housekeeper is not None:
            self._housekeeper.change_interval(FLUSH_CHORE, self._shortest_flush_ms())

    def note_new_flush_ms(self, flush_ms: int) -> None:
        """Take note of a new log's `flush.ms`."""
        if flush_ms < INT64_MAX and self._housekeeper is not None:
            self._housekeeper.change_interval(FLUSH_CHORE, min(flush_ms, self._shortest_flush_ms() or INT64_MAX))

    def forget(self, partition: TopicPartition) -> None:
        """Take note that a partition is gone; another may come under its name."""
        if self._cleaner is not None:
            self._cleaner.forget(partition)
        else:
            self._clean_offsets.pop(partition, None)

    # ---- what; rooms that are entered late, or never, are imported then

    def _sweep(self) -> None:
        if self._sweeper is None:
            from ottla.storage.cleanup.retention import Sweeper

            self._sweeper = Sweeper(self, self._host, self._background, self._trash)
        self._sweeper.sweep()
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

    def _empty_trash(self) -> None:
        """Remove what is due, once the disk knows that its topics are gone; where it never will, nothing goes."""
        try:
            metadata_files, _ = self._logs.undecided_metadata()
        except KafkaStorageError:
            return
        work = partial(remove_all, self._host.filesystem, self._trash.take_due(), after=metadata_files)
        self._background.submit(work, _note_kept)

    # ---- of which logs

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None:
        return self._logs.opened.get(partition)

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opened if need be. Raises `KafkaError`."""
        return self._logs.log(partition)

    def directory_of(self, partition: TopicPartition) -> LogDirectory:
        """Return where a partition lies. Raises `KafkaError`."""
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
            self._background.submit(partial(self._look_for_old_segments, unknown), _note_unlooked)
        for partition, place in places:
            if place.has_old_segments and partition not in opened:
                with suppress(KafkaStorageError):  # said where it is asked for
                    self._logs.log(partition)
        logs = (opened.get(partition) for partition, _ in places)
        return [log for log in logs if log is not None and len(log.segments) > 1]

    def _look_for_old_segments(self, unknown: list[tuple[TopicPartition, Place]]) -> None:
        """Find out, on a thread, which logs that nobody has opened have something to compact."""
        for partition, place in unknown:
            place.is_looked_at = True
            names = self._host.filesystem.list(place.directory.partition_path(partition))
            place.has_old_segments = sum(name.endswith(LOG_SUFFIX) for name in names) > 1

    def _read_clean_offsets(self) -> dict[TopicPartition, int]:
        offsets: dict[TopicPartition, int] = {}
        for directory in self._logs.directories:
            try:
                found = directory.read_clean_offsets()
            except CorruptCheckpoint as error:  # compacting again is never wrong
                _log.warning("%s; its logs count as not compacted", error)
                continue
            for partition, offset in found.items():
                place = self._logs.places.get(partition)
                if partition not in offsets or (place is not None and place.directory is directory):
                    offsets[partition] = offset
        return offsets


def _cleaning_interval_ms(settings: BrokerConfig) -> int | None:
    """How often somebody looks for what is to be compacted; None where nothing is."""
    return settings.integer("log.cleaner.backoff.ms") if settings.boolean("log.cleaner.enable") else None


def _note_unlooked(error: BaseException | None) -> None:
    if error is not None:
        _log.warning("a compacted log cannot be looked at: %s", error)


def _note_kept(error: BaseException | None) -> None:
    if error is not None:
        _log.warning("files that are out of use cannot be removed before the next start: %s", error)
