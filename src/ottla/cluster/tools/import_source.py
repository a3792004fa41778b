"""A stopped broker's logs, presented as the sealed segments that an import uploads."""

from __future__ import annotations

import time
from collections.abc import Generator
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from ottla.broker.metadata.state import MetadataState
from ottla.cluster.data.checkpoint import encode_checkpoint
from ottla.cluster.data.partition import SEAL_BYTES
from ottla.cluster.errors import ClusterError, CorruptData
from ottla.config.current_config import CurrentConfig
from ottla.config.log_config import LogConfig
from ottla.engine import ReadLimit, RecordLog
from ottla.model import ZERO_TOPIC_ID, TopicPartition
from ottla.records.batch import RecordBatch
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.files import FileSystem, LocalFileSystem
from ottla.storage.log.leader_epochs import LeaderEpochs
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.producer_state import ProducerStates
from ottla.storage.log.segment import Segment
from ottla.storage.logdir.directory import list_partitions
from ottla.storage.manager import LogManager

_CONVERTED_BATCH_BYTES: Final = 256 << 10


class SourceSegment(NamedTuple):
    """An inactive segment, valid until the next one is requested."""

    segment: Segment
    filesystem: FileSystem
    modified_ms: int


class SourceLog(NamedTuple):
    """`size_bytes` is an estimate for a converted log."""

    start_offset: int
    end_offset: int
    size_bytes: int
    checkpoint: bytes
    segments: Generator[SourceSegment, None, None]


class Source(NamedTuple):
    """Recovered log directories. `filesystem` keeps all changes in memory."""

    metadata: MetadataState
    metadata_end: int
    settings: CurrentConfig
    logs: LogManager
    filesystem: FileSystem

    def open_logs(self, *, converts_jafka: bool) -> dict[TopicPartition, SourceLog]:
        """Raises `ClusterError` or `KafkaStorageError` unless every partition can be imported."""
        self._check_complete()
        logs = {}
        for topic in self.metadata.topics():
            config = self.settings.log_config(topic.configs)
            if config.is_jafka and not converts_jafka:
                raise ClusterError(
                    f"topic {topic.name} has ottla.format=jafka, which a cluster cannot serve; delete it, or pass "
                    "--convert-jafka to keep its records and Kafka offsets"
                )
            for one in topic.partitions:
                partition = TopicPartition(topic.name, one.partition)
                self.logs.configure(partition, config)
                logs[partition] = self._convert(partition, config) if config.is_jafka else self._open(partition)
        return logs

    def _check_complete(self) -> None:
        stored, node_id = self.logs.partitions(), self.metadata.node_id
        replicated, missing = [], []
        for topic in self.metadata.topics():
            if topic.configs.get("remote.storage.enable", "").strip().lower() == "true":
                raise ClusterError(
                    f"topic {topic.name} has records in Kafka's tiered storage, which cannot be imported; copy it to "
                    "a topic without remote.storage.enable and delete it"
                )
            for one in topic.partitions:
                partition = TopicPartition(topic.name, one.partition)
                if one.replicas != (node_id,):  # this copy may lag
                    replicated.append(partition)
                elif stored.get(partition) not in (topic.topic_id, ZERO_TOPIC_ID):
                    missing.append(partition)
        if replicated:
            raise ClusterError(
                f"other brokers have replicas of {list_partitions(replicated)}; reassign all partitions to broker "
                f"{node_id} alone before the import"
            )
        if missing:
            raise ClusterError(
                f"found no log for {list_partitions(missing)}; name all of the broker's log directories, or start "
                "and stop the broker to recreate these logs empty"
            )

    def _open(self, partition: TopicPartition) -> SourceLog:
        log = self.logs.log(partition)
        checkpoint = encode_checkpoint(log.epochs, log.producers)
        return SourceLog(log.log_start_offset, log.log_end_offset, log.size_bytes, checkpoint, self._segments(log))

    def _segments(self, log: PartitionLog) -> Generator[SourceSegment, None, None]:
        log.active.next_offset = log.log_end_offset
        for segment in log.segments:
            if segment.next_offset > max(segment.base_offset, log.log_start_offset):
                segment.become_inactive()
                yield SourceSegment(segment, self.filesystem, self.filesystem.modified_ms(segment.file.path))
                segment.unload_indexes()

    def _convert(self, partition: TopicPartition, config: LogConfig) -> SourceLog:
        logs = self.logs.for_format(config)
        offsets = logs.offsets(partition)
        start, end = offsets.log_start_offset, offsets.log_end_offset
        checkpoint = encode_checkpoint(LeaderEpochs(self.filesystem, ""), ProducerStates(0))
        segments = _converted_segments(logs, partition, start, end)
        return SourceLog(start, end, self.logs.size_bytes(partition), checkpoint, segments)


def _converted_segments(
    logs: RecordLog, partition: TopicPartition, offset: int, end: int
) -> Generator[SourceSegment, None, None]:
    """Write the batches that a Kafka consumer would get into one temporary segment at a time."""
    filesystem, limit = LocalFileSystem(), ReadLimit(_CONVERTED_BATCH_BYTES, end, True)
    while offset < end:
        with TemporaryDirectory(prefix="ottla-import-") as directory:
            segment = Segment(filesystem, OpenFiles(filesystem, 1), directory, offset, LogConfig())
            try:
                while offset < end and segment.size_bytes < SEAL_BYTES:
                    data = next(iter(logs.read(partition, offset, limit).spans), None)
                    if not isinstance(data, bytes | memoryview):
                        raise CorruptData(f"{partition} cannot be read at offset {offset}")
                    batch = RecordBatch(data)
                    offset = batch.next_offset
                    segment.append(data, offset - 1, batch.max_timestamp)
                segment.become_inactive()
                yield SourceSegment(segment, filesystem, time.time_ns() // 1_000_000)
            finally:
                segment.retire()
