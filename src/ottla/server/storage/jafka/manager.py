"""All logs in Jafka's format: the `LogFormat` and `RecordLog` of topics with `ottla.format=jafka`.

A topic's log is opened on first use. A mirror of a Kafka-format log is opened when a Jafka client or
retention needs it.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.validation import ValidatedBatch
from ottla.errors import KafkaError, KafkaStorageError, UnsupportedForMessageFormat
from ottla.model import (
    EARLIEST_LOCAL_TIMESTAMP,
    EARLIEST_TIMESTAMP,
    LATEST_TIMESTAMP,
    MAX_TIMESTAMP,
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_TIMESTAMP_MS,
    AppendOrigin,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.fs.file_names import LOG_SUFFIX, POSITIONS_NAME, file_offsets
from ottla.server.storage.jafka.log import JafkaLog, JafkaLogSettings
from ottla.server.storage.jafka.mirror import JafkaMirror
from ottla.server.storage.jafka.topic_log import JafkaTopicLog
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.partitions.location import Ownership, PartitionLocation
from ottla.server.storage.partitions.moves import LogMoves
from ottla.server.storage_interface import (
    ALL_FINISHED,
    AbortedTransaction,
    DeletionReview,
    EpochEndOffset,
    LogOffsets,
    ProducerSummary,
    ReadLimit,
    ReadResult,
    RecordLog,
    StartOffsetsReply,
    Ticket,
    TimestampOffset,
)

_log = logging.getLogger(__name__)

RETENTION_BATCH_SIZE: Final = 20
_NO_EPOCH: Final = EpochEndOffset(NO_LEADER_EPOCH, NO_OFFSET)


class JafkaLogs:
    """The open Jafka logs and mirrors. All methods but `recover` run on the event loop."""

    __slots__ = (
        "_context",
        "_loader",
        "_manager",
        "_mirrors",
        "_moves",
        "_registry",
        "_retention_queue",
        "_settings",
        "_topic_logs",
    )

    def __init__(
        self, manager: RecordLog, loader: LogLoader, moves: LogMoves, context: LogContext, settings: JafkaLogSettings
    ) -> None:
        self._manager = manager
        self._loader = loader
        self._registry = loader.registry
        self._moves = moves
        self._context = context
        self._settings = settings
        self._topic_logs: dict[TopicPartition, JafkaTopicLog] = {}
        self._mirrors: dict[TopicPartition, JafkaMirror] = {}
        self._retention_queue: deque[TopicPartition] = deque()

    # ---- logs

    def of_topic(self, partition: TopicPartition) -> JafkaTopicLog:
        """Return the log of a partition whose topic is in Jafka's format.

        Raises `UnknownTopicOrPartition`, `KafkaStorageError`.
        """
        log = self._topic_logs.get(partition)
        if log is None:
            location = self._registry.location(partition)
            location.check_usable(partition)
            try:
                log = self._topic_logs[partition] = self._open(partition, location)
            except KafkaStorageError as error:
                self._loader.report_failed_open(partition, error, self.of_topic)
                raise
            self._context.health.resolve(ProblemKind.OPEN, partition)
        return log

    def _open(self, partition: TopicPartition, location: PartitionLocation) -> JafkaTopicLog:
        self._loader.prepare_open(partition)
        path = location.directory.partition_path(partition)
        try:
            log = JafkaTopicLog(
                self._context,
                partition,
                path,
                location.config,
                self._settings,
                location.shutdown,
            )
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be opened: {error}") from error
        if (paths := self._loader.take_new_paths(log)) is not None:
            log.new_files.add_created(*paths)
        location.is_clean = True
        return log

    def mirror_of(self, partition: TopicPartition, kafka_offset: int) -> JafkaMirror:
        """Return the mirror of a Kafka-format log. A new one starts at `kafka_offset`.

        Raises `UnknownTopicOrPartition`, `KafkaStorageError`.
        """
        log = self._mirrors.get(partition)
        if log is None:
            location = self._registry.location(partition)
            if self._moves.destination_of(partition) is not None:
                raise KafkaStorageError(f"{partition} is moving; its Jafka mirror can be created after the move")
            self._loader.ensure_created(partition)
            location.check_usable(partition)
            path = location.directory.partition_path(partition)
            try:
                log = JafkaMirror(
                    self._context, partition, path, location.config, self._settings, kafka_offset=kafka_offset
                )
            except OSError as error:
                raise KafkaStorageError(f"the Jafka mirror of {partition} cannot be opened: {error}") from error
            self._mirrors[partition] = log
        return log

    def opened(self) -> Iterator[JafkaLog]:
        yield from self._topic_logs.values()
        yield from self._mirrors.values()

    def _topic_partitions(self) -> list[TopicPartition]:
        return [partition for partition, location in self._registry.by_partition.items() if location.config.is_jafka]

    # ---- `LogFormat`

    def recover(self) -> None:
        for partition in self._topic_partitions():
            if not self._registry.location(partition).is_clean:
                with suppress(KafkaStorageError):  # already reported
                    self.of_topic(partition)

    def apply_retention(self, background: BackgroundTasks) -> None:
        """Apply retention to all topic logs and mirrors, a few partitions per event-loop iteration."""
        if not self._retention_queue:
            self._retention_queue.extend(self._registry.by_partition)
            self._continue_retention(background)

    def _continue_retention(self, background: BackgroundTasks) -> None:
        due: list[JafkaLog] = []
        for _ in range(min(RETENTION_BATCH_SIZE, len(self._retention_queue))):
            partition = self._retention_queue.popleft()
            try:
                log = self._find(partition)
            except (OSError, KafkaError) as error:
                self._report_retention_failure(partition, error)
                continue
            if log is not None and log.find_expired(ALL_FINISHED)[0]:
                due.append(log)
            else:
                self._context.health.resolve(ProblemKind.JAFKA_RETENTION, partition)

        def finish(review: DeletionReview) -> None:
            try:
                if not background.is_stopping:
                    self._finish_retention_step(due, review, background)
            finally:
                background.end()

        deletions = {log.partition: log for log in due if isinstance(log, JafkaTopicLog)}
        background.begin()
        self._context.retention_guard().review(deletions, finish)

    def _finish_retention_step(
        self, due: Sequence[JafkaLog], review: DeletionReview, background: BackgroundTasks
    ) -> None:
        if self._context.hold.defers(partial(self._continue_retention, background)):
            self._retention_queue.extend(log.partition for log in due)
            return
        for log in due:
            try:
                self._remove_expired(log, review)
            except (OSError, KafkaError) as error:
                self._report_retention_failure(log.partition, error)
            else:
                self._context.health.resolve(ProblemKind.JAFKA_RETENTION, log.partition)
        if self._retention_queue:
            self._context.offload.call_soon(partial(self._continue_retention, background))
        else:
            self._context.retention_guard().report()

    def _remove_expired(self, log: JafkaLog, review: DeletionReview) -> None:
        """Shorten a log, unless it was deleted during the review. Raises `OSError`, `KafkaError`."""
        partition = log.partition
        if self._mirrors.get(partition) is log:  # no group reads this copy
            log.apply_retention(ALL_FINISHED)
        elif isinstance(log, JafkaTopicLog) and self._topic_logs.get(partition) is log:
            start_offset, finished_offset = log.log_start_offset, review.finished_offset(partition)
            _, reason = log.find_expired(finished_offset)
            try:
                log.apply_retention(finished_offset)
            finally:
                review.note_deleted(partition, range(start_offset, log.log_start_offset), reason)

    def _report_retention_failure(self, partition: TopicPartition, error: Exception) -> None:
        message = f"retention cannot be applied to {partition}: {error}"
        self._context.health.report(Problem(ProblemKind.JAFKA_RETENTION, partition, message), _log)

    def _find(self, partition: TopicPartition) -> JafkaLog | None:
        """Open a partition's log or its existing mirror, if it has either. Raises `OSError`, `KafkaError`."""
        location, filesystem = self._registry.by_partition.get(partition), self._context.filesystem
        if location is None or location.ownership is not Ownership.TOPIC or partition in self._mirrors:
            return self._mirrors.get(partition)
        if location.config.is_jafka:
            return self.of_topic(partition)
        path = location.directory.partition_path(partition)
        if location.removal is not None or not filesystem.exists(f"{path}/{POSITIONS_NAME}"):
            return None
        if not file_offsets(filesystem.list(path), LOG_SUFFIX):
            return None  # a Jafka log without a topic, whose settings are the broker's defaults
        return self.mirror_of(partition, self._manager.offsets(partition).log_start_offset)

    def note_config(self, partition: TopicPartition, config: LogConfig) -> None:
        for log in (self._topic_logs.get(partition), self._mirrors.get(partition)):
            if log is not None:
                log.config = config

    def discard(self, partition: TopicPartition) -> None:
        for log in (self._topic_logs.pop(partition, None), self._mirrors.pop(partition, None)):
            if log is not None:
                log.discard(KafkaStorageError(f"{partition} was deleted"))

    def prepare_close(self) -> None:
        self._retention_queue.clear()
        for log in self.opened():
            if log.has_unflushed and log.failure is None:
                self._context.schedule_flush(log)

    def close(self) -> None:
        for log in self.opened():
            log.close()
        self._topic_logs.clear()
        self._mirrors.clear()

    # ---- `RecordLog`

    def for_format(self, config: LogConfig) -> RecordLog:
        return self if config.is_jafka else self._manager

    def create(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        self._manager.create(partition, topic_id, config)

    def delete(self, partition: TopicPartition) -> None:
        self._manager.delete(partition)

    def contains(self, partition: TopicPartition) -> bool:
        return self._manager.contains(partition)

    def partitions(self) -> Mapping[TopicPartition, TopicId]:
        return self._manager.partitions()

    def configure(self, partition: TopicPartition, config: LogConfig) -> None:
        self._manager.configure(partition, config)

    def offsets(self, partition: TopicPartition) -> LogOffsets:
        return self.of_topic(partition).offsets()

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        self._manager.read_start_offsets(partitions, done)

    def begin_append(
        self,
        partition: TopicPartition,
        batch: bytearray | memoryview,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        log_append_time_ms: int = NO_TIMESTAMP_MS,
    ) -> Ticket:
        """Also raises `UnsupportedForMessageFormat`. The leader epoch and append time are not stored."""
        return self.of_topic(partition).append_batch(batch)

    def append_marker(self, partition: TopicPartition, marker: TxnMarker, leader_epoch: int) -> Ticket:
        raise UnsupportedForMessageFormat(f"{partition} has ottla.format=jafka, which cannot store transactions")

    def begin_appends(
        self, partition: TopicPartition, batches: Sequence[ValidatedBatch], leader_epoch: int
    ) -> Sequence[Ticket]:
        """Append nothing: each batch must be converted separately."""
        return ()

    def read(self, partition: TopicPartition, offset: int, limit: ReadLimit) -> ReadResult:
        return self.of_topic(partition).read_records(offset, limit)

    def aborted_transactions(
        self, partition: TopicPartition, first_offset: int, up_to_offset: int
    ) -> Sequence[AbortedTransaction]:
        return ()

    def offset_for_timestamp(self, partition: TopicPartition, timestamp_ms: int) -> TimestampOffset | None:
        """Search by flush time, as records have no timestamps; see `JafkaTopicLog.find_since`."""
        log = self.of_topic(partition)
        if timestamp_ms in (EARLIEST_TIMESTAMP, EARLIEST_LOCAL_TIMESTAMP):
            return TimestampOffset(NO_TIMESTAMP_MS, log.log_start_offset, NO_LEADER_EPOCH)
        if timestamp_ms == LATEST_TIMESTAMP:
            return TimestampOffset(NO_TIMESTAMP_MS, log.next_kafka_offset, NO_LEADER_EPOCH)
        return log.find_since(log.readable.time_ms if timestamp_ms == MAX_TIMESTAMP else timestamp_ms)

    def end_offset_for_epoch(self, partition: TopicPartition, leader_epoch: int) -> EpochEndOffset:
        return _NO_EPOCH

    def latest_leader_epoch(self, partition: TopicPartition) -> int | None:
        return None

    def delete_records(self, partition: TopicPartition, before_offset: int) -> int:
        try:
            return self.of_topic(partition).delete_records(before_offset)
        except OSError as error:
            raise KafkaStorageError(f"cannot delete records of {partition}: {error}") from error

    def size_bytes(self, partition: TopicPartition) -> int:
        return self._manager.size_bytes(partition)

    def producers(self, partition: TopicPartition) -> Sequence[ProducerSummary]:
        return ()

    def find_producer(self, partition: TopicPartition, producer_id: int) -> ProducerSummary | None:
        return None

    def on_advance(self, callback: Callable[[TopicPartition], None]) -> None:
        self._manager.on_advance(callback)
