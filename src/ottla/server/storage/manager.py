"""The local `RecordLog`: creates, deletes and routes requests to the logs of all partitions.

Startup calls `open`, `find_logs`, `begin` (the first step that writes), `resolve_deleted`, `review_losses`, `recover`
and `start_maintenance`. Shutdown calls `prepare_close`, `when_idle` and `close`. Everything runs on the event loop
except `recover`, during which no other call is allowed.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.health.retries import Retries
from ottla.common.health.waits import AwaitedWork
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.common.records.validation import ValidatedBatch
from ottla.common.system.pauses import Pause
from ottla.errors import KafkaStorageError, UnknownTopicOrPartition
from ottla.model import (
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_TIMESTAMP_MS,
    ZERO_TOPIC_ID,
    AppendOrigin,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.directory_admin import DirectoryAdmin
from ottla.server.storage.disk_reserve import DiskReserve
from ottla.server.storage.flush.flusher import Flusher, flush_concurrency
from ottla.server.storage.formats import LogFormats, segment_suffix
from ottla.server.storage.fs.delayed_delete import DeletionQueue
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentSpan
from ottla.server.storage.fs.file_names import LOG_SUFFIX, file_offsets, is_log_file, log_directory_of
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.inventory_stamp import remove_outdated_inventories
from ottla.server.storage.journal.journals import Journals
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.cold_read import find_cold_read
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import REMEDY
from ottla.server.storage.log.failed_reads import report_failed_read
from ottla.server.storage.log.hold import Hold
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import ProducerState
from ottla.server.storage.log.timestamp_search import SearchPaused, offset_for_timestamp
from ottla.server.storage.logdir.checkpointer import Checkpoint, Checkpointer
from ottla.server.storage.logdir.directory import (
    DELETE_SUFFIX,
    NO_BROKER_EPOCH,
    STRAY_SUFFIX,
    LocalLogDirectory,
)
from ottla.server.storage.logdir.metadata_progress import MetadataProgress
from ottla.server.storage.losses import review_losses
from ottla.server.storage.maintenance import LogMaintenance
from ottla.server.storage.partitions.creation import DirectoryCreator
from ottla.server.storage.partitions.future_log import FoundFuture
from ottla.server.storage.partitions.location import (
    Creation,
    Ownership,
    Removal,
    collect_checkpoints,
    note_recovery_points,
)
from ottla.server.storage.partitions.moves import LogMoves
from ottla.server.storage.partitions.registry import PartitionRegistry
from ottla.server.storage.shutdown import prepare_close, shut_down
from ottla.server.storage_interface import (
    AbortedTransaction,
    EpochEndOffset,
    LogOffsets,
    Offload,
    Pending,
    ProducerSummary,
    ReadLimit,
    ReadResult,
    RecordLog,
    RetentionGuard,
    StartOffsetsReply,
    Ticket,
    TimestampOffset,
)

if TYPE_CHECKING:
    from ottla.server.storage.cleanup.size_cap import CapUsage

_log = logging.getLogger(__name__)

READ_ERROR_SECONDS: Final = 300.0
"""How long a failed cold read stays reported. Probing a bad sector could block for seconds."""


class LogManager:
    """Connects the partition registry, the log loader, the flusher and background maintenance."""

    __slots__ = (
        "_background",
        "_checkpointer",
        "_context",
        "_creator",
        "_deletions",
        "_flusher",
        "_futures",
        "_maintenance",
        "_moves",
        "_registry",
        "directory_admin",
        "formats",
        "loader",
        "metadata_progress",
        "reserve",
    )

    def __init__(
        self,
        config: BrokerConfig,
        clock: Clock,
        offload: Offload,
        filesystem: FileSystem,
        *,
        syncs_metadata: bool = False,
    ) -> None:
        """With `syncs_metadata`, appends to the metadata log wait for the disk under any flush policy."""
        self._registry = PartitionRegistry(config, filesystem)
        health = Health()
        open_files = OpenFiles(filesystem)
        self._flusher = Flusher(
            offload,
            max_concurrent=flush_concurrency(filesystem.descriptor_limit() // max(1, len(config.log_dirs))),
            health=health,
            is_awaited=config.flushes_before_ack,
            open_files=open_files,
        )
        self._context = LogContext(
            clock=clock,
            filesystem=filesystem,
            offload=offload,
            open_files=open_files,
            schedule_flush=self._flusher.schedule,
            defer_flush=self._flusher.defer,
            syncs_appends=config.flushes_before_ack,
            syncs_metadata=syncs_metadata,
            health=health,
        )
        self._background = BackgroundTasks(offload)
        journals = Journals(self._registry, self._context, self._background, config)
        self.loader = LogLoader(self._registry, self._context, config, journals, self._flusher)
        self._creator = DirectoryCreator(self._registry, self._context)
        self._deletions = DeletionQueue(clock)
        self._checkpointer = Checkpointer(
            self._collect_checkpoints, self.loader.after_metadata_flush_or_failure, self._background, self._context
        )
        self._moves = LogMoves(self, self._context, self._background, self._deletions)
        self._futures: list[FoundFuture] = []
        self.metadata_progress: Callable[[], MetadataProgress | None] | None = None
        """Returns what to checkpoint about the metadata, or None to leave that file as it is."""
        self.formats = LogFormats(self, self.loader, self._moves, self._context, config)
        self.directory_admin = DirectoryAdmin(self.loader, self._moves, filesystem, self._context.space)
        self.reserve = DiskReserve(self._registry, self._context, self.size_bytes, self.loader.opened.values())
        self._maintenance = LogMaintenance(
            self.loader, self.formats, self._checkpointer, self._context, self._background, self._deletions
        )

    @property
    def directories(self) -> Sequence[LocalLogDirectory]:
        return self._registry.directories

    @property
    def all_directories(self) -> Sequence[LocalLogDirectory]:
        """`directories`, plus a separate `metadata.log.dir`."""
        return self._registry.all_directories

    @property
    def health(self) -> Health:
        return self._context.health

    @property
    def hold(self) -> Hold:
        return self._context.hold

    @property
    def retries(self) -> Retries:
        return self._context.retries

    # ---- startup and shutdown

    def open(self) -> None:
        """Lock the log directories and read their identities. Raises `DirectoryError`."""
        self._registry.open()
        self.loader.journals.open()

    def load(self, config_for: Callable[[str], LogConfig] | None = None) -> None:
        """Run `find_logs`, `begin`, `resolve_deleted` and `recover`."""
        self.find_logs()
        self.begin()
        self.resolve_deleted()
        self.recover(config_for)

    def find_logs(self) -> None:
        """Scan the directories without opening or changing a log. Raises `DirectoryError`, `CorruptCheckpoint`."""
        self._registry.find()

    def begin(self, has_topic: Callable[[TopicId], bool] | None = None) -> None:
        """Start modifying the directories; see `replay_journal` and `PartitionRegistry.begin`."""
        self.loader.journals.replay(has_topic)
        self._futures = self._registry.begin(has_topic)
        self.loader.journals.note_replayed()

    def review_losses(self, topic_ids: Mapping[TopicPartition, TopicId]) -> None:
        """Tell recovery what earlier runs know about missing records. `topic_ids` has the metadata's partitions.

        Call it before the metadata log's epoch is raised. Raises `OSError`, `DirectoryError`.
        """
        remove_outdated_inventories(self._context.filesystem, self.all_directories)
        review_losses(self._registry, self._context, topic_ids)

    def resolve_deleted(self, find_topic: Callable[[TopicId, int], str | None] | None = None) -> None:
        """Schedule the `-delete` directories for removal, or restore them; see `PartitionRegistry.resolve_deleted`."""
        for path in self._registry.resolve_deleted(find_topic):
            self._deletions.add([path], 0)

    @property
    def needs_recovery(self) -> bool:
        """True if any log needs recovery."""
        return any(not location.is_clean for location in self._registry.by_partition.values())

    def recover(self, config_for: Callable[[str], LogConfig] | None = None) -> None:
        """Recover the logs that were not closed cleanly. May run on a thread.

        `config_for` returns a topic's settings, used to rebuild indexes; without it the broker's defaults apply.
        """
        for partition, location in self._registry.by_partition.items():
            if config_for is not None and not location.is_clean and location.ownership is not Ownership.FOREIGN:
                location.config = config_for(partition.topic)
        self.loader.recover()
        for log_format in self.formats.in_use():
            log_format.recover()

    def consult(self, guard: Callable[[], RetentionGuard]) -> None:
        """Make retention and the size cap ask this guard before they delete."""
        self._context.retention_guard = guard

    def note_pauses(self, pauses: Sequence[Pause]) -> None:
        """Keep the times between backups and their restores from counting towards retention."""
        self._context.pauses = pauses

    def start_maintenance(self, timers: Timers, settings: BrokerConfig) -> None:
        """Start the periodic tasks and resume interrupted moves."""
        self._context.pacer = timers.pacer
        self._context.retries.start(timers)
        self._context.open_files.on_read_error = self._report_read_error
        self.reserve.start()
        self._maintenance.start(timers, settings)
        self._moves.start(timers, settings, self._futures)
        self._futures = []

    def run_maintenance(self) -> None:
        """Start retention, compaction and the other periodic tasks ahead of their schedule."""
        self._maintenance.run_now()

    @property
    def cap_usage(self) -> CapUsage | None:
        return self._maintenance.cap_usage

    def configure_maintenance(self, settings: BrokerConfig) -> None:
        """Apply changed broker settings."""
        for directory in self.directories:
            directory.is_cordoned = settings.is_cordoned(directory.path)
        self._moves.configure(settings)
        self._maintenance.configure(settings)

    def prepare_close(self) -> None:
        """Stop maintenance and schedule the final flushes."""
        self._context.retries.stop()
        self._maintenance.stop()
        self._background.is_stopping = True
        self._flusher.limit_retries()
        for log_format in self.formats.loaded():
            log_format.prepare_close()
        for log in self.loader.opened.values():
            if log.failure is None:
                prepare_close(log)

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call `callback` once no flush or background task is pending, which may be immediately."""

        if self._flusher.running:
            self._flusher.when_idle(partial(self.when_idle, callback))
        elif self._background.running:
            self._background.when_idle(partial(self.when_idle, callback))
        else:
            callback()

    def close(self, broker_epoch: int = NO_BROKER_EPOCH) -> None:
        """Flush and close everything. The shutdown counts as clean only if no background work is pending."""
        is_idle = not self._flusher.running and not self._background.running
        shut_down(self.loader, self.formats.loaded(), self._checkpointer, broker_epoch, is_idle)

    def close_files(self) -> None:
        """Close the segment files without writing anything. No background work may be pending."""
        self._context.open_files.close_idle()

    def checkpoint(self) -> None:
        """Write the offset checkpoints now. Raises `OSError`."""
        self._checkpointer.write_now(self.all_directories)

    def _collect_checkpoints(self, directory: LocalLogDirectory) -> list[Checkpoint]:
        if directory.loss is not None:
            return []
        with_logs = [directory] if directory in self.directories else []  # not a separate `metadata.log.dir`
        locations, logs = self._registry.by_partition, self.loader.opened
        note_recovery_points(directory, locations, logs)
        checkpoints = collect_checkpoints(with_logs, locations, logs, self._moves.destination_of)
        progress = None if self.metadata_progress is None else self.metadata_progress()
        return checkpoints if progress is None else [*checkpoints, progress.checkpoint(directory)]

    # ---- partitions

    def create(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        """After a `KafkaStorageError`, creation is repeated until it succeeds or the partition is deleted."""
        try:
            self._create(partition, topic_id, config)
        except (OSError, KafkaStorageError) as error:
            self._registry.location(partition).config = config
            problem = Problem(
                ProblemKind.CREATION, partition, f"{partition} cannot be created: {error}", is_outage=True
            )
            self._context.retries.report(problem, _log, partial(self._create_again, partition, topic_id))
            self.health.resolve(ProblemKind.DELETION, partition)  # now part of the creation
            raise KafkaStorageError(problem.message) from error

    def _create(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        location = self._registry.by_partition.get(partition)
        if location is not None and location.removal is Removal.DELETED:
            self._delete(partition)
        elif location is not None and location.topic_id not in (topic_id, ZERO_TOPIC_ID):
            path = self._remove_and_rename(partition, STRAY_SUFFIX)
            message = f"{partition} starts empty, because its log has another topic's id; that log is kept as {path}"
            self.health.report(Problem(ProblemKind.STRAY_LOG, path, message), _log)
        if self.contains(partition):
            self._registry.complete(partition, topic_id)
            self.configure(partition, config)
        else:
            self._registry.add_new(partition, topic_id, config)
            self._maintenance.note_new_flush_ms(config.flush_ms)
            self._creator.begin(partition)

    def _create_again(self, partition: TopicPartition, topic_id: TopicId) -> None:
        self.create(partition, topic_id, self._registry.location(partition).config)
        self._registry.ensure_created(partition)
        self.health.resolve(ProblemKind.CREATION, partition)

    def delete(self, partition: TopicPartition) -> None:
        """After a `KafkaStorageError`, the log is no longer served and its removal is repeated."""
        self._registry.location(partition).removal = Removal.DELETED
        self.health.forget(partition)
        try:
            self._delete(partition)
        except KafkaStorageError as error:
            problem = Problem(ProblemKind.DELETION, partition, str(error))
            self._context.retries.report(problem, _log, partial(self._delete, partition))
            raise

    def _delete(self, partition: TopicPartition) -> None:
        location = self._registry.location(partition)
        self._deletions.add([self._remove_and_rename(partition, DELETE_SUFFIX)], location.config.file_delete_delay_ms)
        if location.recovery_point:  # its row must not outlive the directory that explains it; see `stale_offsets`
            write = partial(self._checkpointer.write_soon, [location.directory])
            self.loader.after_metadata_flush(write)  # until then, a crash restores the log

    def _remove_and_rename(self, partition: TopicPartition, suffix: str) -> str:
        self._moves.forget(partition)
        log = self.loader.opened.pop(partition, None)
        if log is not None:
            log.discard(UnknownTopicOrPartition(f"{partition} was deleted"))
        for log_format in self.formats.loaded():
            log_format.discard(partition)
        target = self._registry.remove_and_rename(partition, suffix, self.loader.sync_metadata)
        self._maintenance.forget(partition)
        self.health.forget(partition)
        return target

    def contains(self, partition: TopicPartition) -> bool:
        return partition in self._registry.by_partition

    def partitions(self) -> Mapping[TopicPartition, TopicId]:
        return {partition: location.topic_id for partition, location in self._registry.by_partition.items()}

    def configure(self, partition: TopicPartition, config: LogConfig) -> None:
        self._registry.location(partition).config = config
        log = self.loader.opened.get(partition)
        if log is not None:
            log.configure(config)
        for log_format in self.formats.loaded():
            log_format.note_config(partition, config)
        self._maintenance.note_flush_ms()

    def foreign_logs(self) -> Sequence[TopicPartition]:
        """Return the logs that another server wrote and that have no topic yet."""
        locations = self._registry.by_partition.items()
        return [partition for partition, location in locations if location.ownership is Ownership.FOREIGN]

    def count_logs_of_topics(self) -> int:
        """Return the number of logs that must have a topic in the metadata."""
        return len(self._registry.by_partition) - len(self.foreign_logs())

    def directory_of(self, partition: TopicPartition) -> LocalLogDirectory:
        """Return a partition's log directory."""
        return self._registry.location(partition).directory

    def topic_id_of(self, partition: TopicPartition) -> TopicId:
        return self._registry.location(partition).topic_id

    def note_moved(self, partition: TopicPartition, directory: LocalLogDirectory) -> None:
        self._registry.note_moved(partition, directory)
        self.loader.journals.attach(self.log(partition))
        for log_format in self.formats.loaded():
            log_format.discard(partition)
        self._checkpointer.write_soon(self.directories)

    def for_format(self, config: LogConfig) -> RecordLog:
        log_format = self.formats.find(config)
        if log_format is None:
            return self
        return log_format

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return a log, opening it if necessary. Raises `UnknownTopicOrPartition`, `KafkaStorageError`."""
        return self.loader.log(partition)

    def is_unused(self, partition: TopicPartition) -> bool:
        """True if a partition has no log, or one that this run has created and never opened. Touches no file."""
        location = self._registry.by_partition.get(partition)
        return location is None or location.creation is not Creation.DONE

    def observe_flushes(self, observer: Callable[[float], None]) -> None:
        """Report the duration of each flush, in seconds."""
        self._flusher.observer = observer
        self.loader.journals.observe(observer)

    # ---- records

    def begin_append(
        self,
        partition: TopicPartition,
        batch: bytearray | memoryview,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        log_append_time_ms: int = NO_TIMESTAMP_MS,
        transaction_version: int = 0,
    ) -> Ticket:
        log = self.loader.log(partition)
        return log.append(batch, leader_epoch, origin, log_append_time_ms, transaction_version)

    def append_marker(self, partition: TopicPartition, marker: TxnMarker, leader_epoch: int) -> Ticket:
        batch = marker_batch(marker, self._context.clock.wall_ms())
        origin, version = AppendOrigin.COORDINATOR, marker.transaction_version
        return self.begin_append(partition, batch, leader_epoch, origin, NO_TIMESTAMP_MS, version)

    def begin_appends(
        self, partition: TopicPartition, batches: Sequence[ValidatedBatch], leader_epoch: int
    ) -> Sequence[Ticket]:
        log = self.loader.opened.get(partition)
        return () if log is None else log.append_together(batches, leader_epoch)

    def read(self, partition: TopicPartition, offset: int, limit: ReadLimit) -> ReadResult:
        log = self.loader.log(partition)
        if limit.defers_cold and log.log_start_offset <= offset < limit.up_to_offset:
            self._defer_if_cold(log, offset)
        try:
            return log.read(offset, limit)
        except OSError as error:
            read_again = partial(self._read_again, partition, offset, limit)
            raise report_failed_read(self._context, partition, error, read_again) from error
        except KafkaStorageError as error:
            message = f"{partition} is corrupt near offset {offset}: {error}; {REMEDY}"
            self.health.report(Problem(ProblemKind.CORRUPTION, partition, message), _log)
            raise

    def _defer_if_cold(self, log: PartitionLog, offset: int) -> None:
        """Errors are ignored here, because the read itself reports them."""
        try:
            load = find_cold_read(self._context.filesystem, log, offset)
        except OSError, KafkaStorageError:
            return
        if load is not None and not self._background.is_stopping:
            loaded = self._new_ticket()
            what = "a read from disk in " + log_directory_of(log.directory)
            self._background.submit(AwaitedWork(what, load), lambda _: loaded.settle())
            raise Pending(loaded)

    def _new_ticket(self) -> Ticket:
        return Ticket(self._context.offload, NO_OFFSET, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, is_durable=False)

    def _read_again(self, partition: TopicPartition, offset: int, limit: ReadLimit) -> None:
        for span in self.log(partition).read(offset, limit).spans:
            if isinstance(span, SegmentSpan):
                span.release()

    def _report_read_error(self, path: str, error: BaseException) -> None:
        problem = Problem(ProblemKind.DISK_READ, path, f"{path} cannot be read: {error}")
        self.retries.report(problem, _log, partial(self.health.resolve, problem.kind, path), READ_ERROR_SECONDS)

    def offsets(self, partition: TopicPartition) -> LogOffsets:
        return self.log(partition).offsets()

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        done({partition: self._stored_start_offset(partition) for partition in partitions})

    def _stored_start_offset(self, partition: TopicPartition) -> int:
        """The checkpoint records only trims. What retention has deleted shows in the name of the first segment."""
        location = self._registry.by_partition.get(partition)
        if location is None or location.removal is not None:  # any files are those of a deleted topic
            return 0
        base_offsets = []
        with suppress(OSError):
            names = self._context.filesystem.list(location.directory.partition_path(partition))
            base_offsets = file_offsets(names, LOG_SUFFIX)
        return max(location.log_start_offset, min(base_offsets, default=0))

    def aborted_transactions(
        self, partition: TopicPartition, first_offset: int, up_to_offset: int
    ) -> Sequence[AbortedTransaction]:
        return self.log(partition).aborted_transactions(first_offset, up_to_offset)

    def offset_for_timestamp(self, partition: TopicPartition, timestamp_ms: int) -> TimestampOffset | None:
        log = self.log(partition)
        try:
            found = offset_for_timestamp(log, timestamp_ms)
        except OSError as error:
            search_again = partial(self._search_again, partition, timestamp_ms)
            raise report_failed_read(self._context, partition, error, search_again) from error
        except SearchPaused:
            next_iteration = self._new_ticket()
            self._context.offload.call_soon(next_iteration.settle)
            raise Pending(next_iteration) from None
        if log.gaps is not None and timestamp_ms >= 0:
            log.gaps.check_search(log.log_end_offset if found is None else found.offset)
        return found

    def _search_again(self, partition: TopicPartition, timestamp_ms: int) -> None:
        with suppress(SearchPaused):
            offset_for_timestamp(self.log(partition), timestamp_ms)

    def end_offset_for_epoch(self, partition: TopicPartition, leader_epoch: int) -> EpochEndOffset:
        return self.log(partition).end_offset_for_epoch(leader_epoch)

    def latest_leader_epoch(self, partition: TopicPartition) -> int | None:
        latest_epoch = self.log(partition).epochs.latest_epoch
        return None if latest_epoch == NO_LEADER_EPOCH else latest_epoch

    def delete_records(self, partition: TopicPartition, before_offset: int) -> int:
        """The records are gone before that is stored, so that retention can free a disk that takes no more writes."""
        log_start_offset = self.log(partition).delete_records(before_offset)
        location = self._registry.location(partition)
        location.log_start_offset = max(location.log_start_offset, before_offset)
        if (stored := self.store_start(partition, before_offset)) is not None:
            raise Pending(stored)
        return log_start_offset

    def store_start(self, partition: TopicPartition, offset: int | None = None) -> Ticket | None:
        """Return None if a trim, by default the highest, is durable. Otherwise call again after the ticket.

        A moving log can restart from either directory, so both need the offset. Raises `KafkaStorageError`.
        """
        location = self._registry.location(partition)
        offset = location.log_start_offset if offset is None else offset
        for directory in (location.directory, self._moves.destination_of(partition)):
            if directory is not None and directory.stored_start_offsets.get(partition, 0) < offset:
                if directory.loss is not None:
                    raise KafkaStorageError(directory.loss)
                return self._checkpointer.write_start_offsets(directory)
        return None

    def size_bytes(self, partition: TopicPartition) -> int:
        """Return a log's size without opening it, since callers often ask for every partition."""
        log = self.loader.opened.get(partition)
        if log is not None:
            return log.size_bytes
        location = self._registry.location(partition)
        if not location.is_created or location.is_missing:
            return 0
        path = location.directory.partition_path(partition)
        suffix = segment_suffix(location.config)
        filesystem = self._context.filesystem
        try:
            segments = [name for name in filesystem.list(path) if name.endswith(suffix) and is_log_file(name)]
            return sum(filesystem.size(f"{path}/{name}") for name in segments)
        except OSError as error:
            raise KafkaStorageError(f"cannot read the size of {partition}: {error}") from error

    def producers(self, partition: TopicPartition) -> Iterable[ProducerSummary]:
        if not self._registry.location(partition).has_kafka_format:
            return ()
        return map(describe_producer, list(self.log(partition).producers))

    def find_producer(self, partition: TopicPartition, producer_id: int) -> ProducerSummary | None:
        state = self.log(partition).producers.find(producer_id)
        return None if state is None else describe_producer(state)

    def on_advance(self, callback: Callable[[TopicPartition], None]) -> None:
        """Under `ottla.flush.policy=os` the callback runs inside `begin_append`."""
        self._context.on_advance = callback


def marker_batch(marker: TxnMarker, now_ms: int) -> bytearray:
    """Return the control batch that ends a transaction."""
    control_type = ControlType.COMMIT if marker.is_commit else ControlType.ABORT
    batch = end_transaction_batch(
        EndTransactionMarker(control_type, marker.coordinator_epoch),
        producer_id=marker.producer.producer_id,
        producer_epoch=marker.producer.epoch,
        timestamp_ms=now_ms,
    )
    return bytearray(batch)


def describe_producer(state: ProducerState) -> ProducerSummary:
    return ProducerSummary(
        state.producer_id,
        state.producer_epoch,
        state.last_sequence,
        state.last_timestamp_ms,
        state.coordinator_epoch,
        NO_OFFSET if state.current_txn_first_offset is None else state.current_txn_first_offset,
    )
