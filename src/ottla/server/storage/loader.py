"""Opens partition logs: lazily on first use, or in parallel at startup after an unclean shutdown.

With many logs, recovery is dominated by fixed costs per log. The volume is then synced once instead of file by file,
and only large logs delay startup. A small log is recovered on first use, or else in the background.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaStorageError
from ottla.model import (
    METADATA_PARTITION,
    METADATA_TOPIC_ID,
    TopicPartition,
)
from ottla.server.storage.flush.flusher import Flushable, Flusher
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import PARTITION_METADATA
from ottla.server.storage.fs.volumes import sync_crowded_volumes
from ottla.server.storage.journal.journals import Journals
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import CorruptLog
from ottla.server.storage.log.crash import LastRun, last_shutdown
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.recovery import bytes_to_validate, load_in_steps, load_log
from ottla.server.storage.logdir.directory import (
    LocalLogDirectory,
)
from ottla.server.storage.partitions.location import Creation, PartitionLocation
from ottla.server.storage.partitions.registry import PartitionRegistry

_log = logging.getLogger(__name__)

RECOVERY_OPEN_FILES: Final = 16
"""The limit on open segment files of one log during recovery."""
MANY_LOGS = 256  # not `Final`, which compilation would inline: the simulation lowers it
"""Up to this many logs per volume are synced individually: syncing the volume also waits for other programs."""
DEFERRED_BYTES = 256 * 1024  # not `Final`: the simulation lowers it
"""The most data that a deferred recovery validates, since it runs on the event loop."""


class LogLoader:
    """The open logs in Kafka's format. All methods but `recover` run on the event loop."""

    __slots__ = (
        "_context",
        "_deferred",
        "_expiration_ms",
        "_flusher",
        "_opening",
        "_recovery_threads",
        "_synced",
        "journals",
        "opened",
        "registry",
    )

    def __init__(
        self,
        registry: PartitionRegistry,
        context: LogContext,
        config: BrokerConfig,
        journals: Journals,
        flusher: Flusher,
    ) -> None:
        self.journals = journals
        self.registry = registry
        self.opened: dict[TopicPartition, PartitionLog] = {}
        self._context = context
        self._flusher = flusher
        self._expiration_ms = config.integer("producer.id.expiration.ms")
        self._recovery_threads = config.integer("num.recovery.threads.per.data.dir")
        self._synced: set[str] = set()
        """The directories of the logs whose volume was synced after the crash."""
        self._deferred: list[TopicPartition] = []
        self._opening: dict[TopicPartition, tuple[object, Iterator[PartitionLog | None]]] = {}

    def recover(self) -> None:
        """Recover or defer the logs that were not closed cleanly. Failures are logged, and raised on use."""
        for directory in self.registry.directories:
            unclean = [
                partition
                for partition, location in self.registry.by_partition.items()
                if location.directory is directory
                and not location.is_clean
                and location.has_kafka_format
                and not location.is_missing
            ]
            if len(unclean) > MANY_LOGS:
                paths = [directory.partition_path(partition) for partition in unclean]
                self._synced |= sync_crowded_volumes(self._context.filesystem, paths, MANY_LOGS)
                unclean = self._defer_small_logs(directory, unclean)
            if unclean:
                self._recover_directory(directory, unclean)

    def _defer_small_logs(self, directory: LocalLogDirectory, unclean: list[TopicPartition]) -> list[TopicPartition]:
        """Queue the small logs for `recover_deferred` and return the others."""
        large: list[TopicPartition] = []
        for partition in unclean:
            path, recovery_point = directory.partition_path(partition), self.registry.location(partition).recovery_point
            try:
                is_small = (
                    path in self._synced
                    and bytes_to_validate(self._context.filesystem, path, recovery_point) <= DEFERRED_BYTES
                )
            except OSError:  # recovery reports the error
                is_small = False
            (self._deferred if is_small else large).append(partition)
        if len(large) < len(unclean):
            _log.warning(
                "%s was not shut down cleanly: recovering %d small logs in the background",
                directory.path,
                len(unclean) - len(large),
            )
        return large

    def recover_deferred(self) -> None:
        """Recover the deferred logs one at a time, with pauses for requests."""
        while self._deferred:
            partition = self._deferred.pop()
            location = self.registry.by_partition.get(partition)
            if location is not None and not location.is_clean and location.has_kafka_format:
                started_at = self._context.clock.monotonic()
                try:
                    with suppress(KafkaStorageError):  # already logged
                        self.log(partition)
                finally:
                    self._context.continue_paced("recovery", self.recover_deferred, started_at)
                return
        self.record_boot()

    def record_boot(self) -> None:
        """Record the machine's boot in each directory whose logs are all recovered or known to be corrupt."""
        locations = self.registry.by_partition.values()
        for directory in self.registry.all_directories:
            if directory.may_have_holes and all(
                one.is_clean or one.corruption is not None for one in locations if one.directory is directory
            ):
                with suppress(OSError):  # repeated with the checkpoints
                    directory.record_boot()

    def cancel_deferred(self) -> None:
        """Leave the remaining logs to the next startup. Their directories get no clean-shutdown file."""
        self._deferred.clear()
        self._opening.clear()

    def _recover_directory(self, directory: LocalLogDirectory, unclean: list[TopicPartition]) -> None:
        started = self._context.clock.monotonic()
        with ThreadPoolExecutor(self._recovery_threads, thread_name_prefix="ottla-recovery") as pool:
            logs = [log for log in pool.map(self._recover_log, unclean) if log is not None]
        for log in logs:
            log.share_files(self._context.open_files)
            self.registry.location(log.partition).is_clean = True
            self.opened[log.partition] = log
        truncated = [log.truncated_bytes for log in logs if log.truncated_bytes]
        _log.warning(
            "%s was not shut down cleanly: recovered %d logs in %.1f s, truncated %d bytes from %d of them, %d failed",
            directory.path,
            len(logs),
            self._context.clock.monotonic() - started,
            sum(truncated),
            len(truncated),
            len(unclean) - len(logs),
        )

    def _recover_log(self, partition: TopicPartition) -> PartitionLog | None:
        """Recover one log on a pool thread. It gets its own descriptor cache, so no lock is needed."""
        location = self.registry.location(partition)
        directory, point = self._load_point(partition, location)
        files = OpenFiles(self._context.filesystem, RECOVERY_OPEN_FILES)
        try:
            with self._context.health.waits.begin_on_thread(f"the recovery of {partition}"):
                log = load_log(self._context, partition, directory, location.config, point, self._expiration_ms, files)
        except KafkaStorageError as error:
            self.report_failed_open(partition, error, self.log)
            return None
        self.journals.attach(log)
        return log

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return a log, opening it if necessary. Raises `UnknownTopicOrPartition`, `KafkaStorageError`."""
        log = self.opened.get(partition)
        while log is None:
            log = self.open_step(partition)
        return log

    def open_step(self, partition: TopicPartition) -> PartitionLog | None:
        """Do one step of opening a log that is not open, and return it after the last. Raises as `log`.

        A background job pauses between steps, because a log can have thousands of segments. The steps start over if
        the partition has changed meanwhile.
        """
        begun = self._opening.pop(partition, None)
        location = self.registry.location(partition)
        location.check_usable(partition)
        directory, point = self._load_point(partition, location)
        facts = (location, directory, location.config, point, self._expiration_ms)
        try:
            if begun is not None and begun[0] == facts:
                steps = begun[1]
            else:
                self.prepare_open(partition)
                steps = load_in_steps(self._context, partition, directory, location.config, point, self._expiration_ms)
            log = next(steps)
        except KafkaStorageError as error:
            self.report_failed_open(partition, error, self.log)
            raise
        if log is None:
            self._opening[partition] = (facts, steps)
            return None
        self.journals.attach(log)
        self._context.health.resolve(ProblemKind.OPEN, partition)
        location.is_clean = True
        names = self.take_new_paths(log)
        if names is not None:
            log.pending_flush.add_created(*names)
        self.opened[partition] = log
        return log

    def report_failed_open(
        self, partition: TopicPartition, error: KafkaStorageError, open_log: Callable[[TopicPartition], object]
    ) -> None:
        """Report a partition as offline. Unless its log is corrupt, `open_log` is repeated until it succeeds."""
        if isinstance(error, CorruptLog):
            location = self.registry.location(partition)
            location.corruption, location.is_clean = error, False  # so that the next startup validates it on a thread
            self._context.health.resolve(ProblemKind.OPEN, partition)
            self._context.health.report(Problem(ProblemKind.CORRUPTION, partition, str(error), is_outage=True), _log)
        else:
            problem = Problem(ProblemKind.OPEN, partition, str(error), is_outage=True)
            self._context.retries.report(problem, _log, partial(open_log, partition))

    def _load_point(self, partition: TopicPartition, location: PartitionLocation) -> tuple[str, LoadPoint]:
        directory = location.directory.partition_path(partition)
        return directory, location.load_point(is_volume_synced=directory in self._synced)

    def open_metadata_log(self, directory: LocalLogDirectory, config: LogConfig, log_start_offset: int) -> PartitionLog:
        """Open or create `__cluster_metadata-0`, which `MetadataLog.check` has passed. Raises `KafkaStorageError`.

        No checkpoint lists it, so recovery validates all of it. If it ends before `log_start_offset`, it is reset.
        """
        partition = METADATA_PARTITION
        path = directory.partition_path(partition)
        last_run = LastRun(last_shutdown(directory, is_clean=directory.was_clean), is_prechecked=True)
        point = LoadPoint(last_run, log_start_offset=log_start_offset)
        is_new = not self._context.filesystem.exists(f"{path}/{PARTITION_METADATA}")
        try:
            if is_new:
                self.registry.make_directory(path, METADATA_TOPIC_ID)
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be created: {error}") from error
        log = load_log(self._context, partition, path, config, point, self._expiration_ms)
        if is_new:
            log.pending_flush.add_created([f"{path}/{PARTITION_METADATA}"], [path, directory.path])
        self.opened[partition] = log
        return log

    def ensure_created(self, partition: TopicPartition) -> None:
        """Create a partition's directory now if it is queued. Raises `UnknownTopicOrPartition`, `KafkaStorageError`."""
        try:
            self.registry.ensure_created(partition)
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be created: {error}") from error
        location = self.registry.location(partition)
        if location.removal is None and location.is_id_stored:
            self._context.health.resolve(ProblemKind.CREATION, partition)

    def prepare_open(self, partition: TopicPartition) -> None:
        """Create a new partition's directory. Raises `KafkaStorageError`, also if its topic may not be on disk."""
        if self.registry.location(partition).creation is not Creation.DONE:
            self._unsynced_metadata()
            self.ensure_created(partition)

    def take_new_paths(self, log: Flushable) -> tuple[Sequence[str], Sequence[str]] | None:
        """Return, once, the files and directories that a new log's first flush must sync.

        That flush also waits for the metadata log, because a topic must be durable before its records.
        """
        location = self.registry.location(log.partition)
        if location.creation is Creation.DONE:
            return None
        location.creation = Creation.DONE
        log.prerequisite = self._unsynced_metadata()
        path = location.directory.partition_path(log.partition)
        return [f"{path}/{PARTITION_METADATA}"], [path, location.directory.path]

    def _unsynced_metadata(self) -> PartitionLog | None:
        """Return the metadata log if it needs a flush. Raises `KafkaStorageError` if it has failed."""
        metadata = self.opened.get(METADATA_PARTITION)
        if metadata is not None and metadata.failure is not None:
            raise metadata.failure.with_traceback(None)
        return metadata if metadata is not None and metadata.has_unflushed else None

    def after_metadata_flush(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the metadata written so far is durable: maybe at once, or never if the log fails."""
        self.after_metadata_flush_or_failure(partial(self._call_unless_metadata_failed, callback))

    def after_metadata_flush_or_failure(self, callback: Callable[[], None]) -> None:
        """Like `after_metadata_flush`, for work that must go on although the metadata log has failed."""
        metadata = self.opened.get(METADATA_PARTITION)
        if metadata is None:
            callback()
        else:
            self._flusher.after_flush(metadata, callback)

    def _call_unless_metadata_failed(self, callback: Callable[[], None]) -> None:
        metadata = self.opened.get(METADATA_PARTITION)
        if metadata is None or metadata.failure is None:
            callback()

    def sync_metadata(self) -> None:
        """Make the metadata log durable on this thread. Raises `KafkaStorageError`, `OSError`."""
        metadata = self._unsynced_metadata()
        if metadata is not None:
            metadata.sync_now()
            self._context.filesystem.sync_directory(metadata.directory)

    def set_producer_expiration(self, expiration_ms: int) -> None:
        """Apply a changed `producer.id.expiration.ms`."""
        self._expiration_ms = expiration_ms
        for log in self.opened.values():
            log.producers.expiration_ms = expiration_ms

    def expire_producers(self) -> None:
        """Expire the inactive producers of all open logs."""
        now_ms = self._context.clock.wall_ms()
        for log in self.opened.values():
            log.producers.expire(now_ms)
