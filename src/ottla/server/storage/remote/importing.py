"""Presents the log of a stopped broker as segments that are ready to be sealed."""

import time
from collections.abc import Generator
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import RecordBatch
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import FileSystem, LocalFileSystem
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.manager import LogManager
from ottla.server.storage.remote.checkpoint import encode_checkpoint, take_checkpoint
from ottla.server.storage_interface import ReadLimit, RecordLog

_CONVERTED_SEGMENT_BYTES: Final = 64 << 20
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
    segments: Generator[SourceSegment]


def open_source_log(
    logs: LogManager, filesystem: FileSystem, partition: TopicPartition, config: LogConfig
) -> SourceLog:
    """A log in Jafka's format is converted. Raises `KafkaStorageError`."""
    logs.configure(partition, config)
    if not config.is_jafka:
        log = logs.log(partition)
        if log.gaps is not None:  # in a cluster, nothing would keep consumers from passing them
            raise KafkaStorageError(f"{partition} has missing or damaged records; see docs/operations/repair.md")
        segments = _segments(log, filesystem)
        return SourceLog(log.log_start_offset, log.log_end_offset, log.size_bytes, take_checkpoint(log), segments)
    jafka = logs.for_format(config)
    offsets = jafka.offsets(partition)
    start, end = offsets.log_start_offset, offsets.log_end_offset
    checkpoint = encode_checkpoint(LeaderEpochs(filesystem, ""), ProducerStates(0))
    segments = _converted_segments(jafka, partition, start, end)
    return SourceLog(start, end, logs.size_bytes(partition), checkpoint, segments)


def _segments(log: PartitionLog, filesystem: FileSystem) -> Generator[SourceSegment]:
    log.active.next_offset = log.log_end_offset
    for segment in log.segments:
        if segment.next_offset > max(segment.base_offset, log.log_start_offset):
            segment.become_inactive()
            yield SourceSegment(segment, filesystem, filesystem.modified_ms(segment.file.path))
            segment.unload_indexes()


def _converted_segments(logs: RecordLog, partition: TopicPartition, offset: int, end: int) -> Generator[SourceSegment]:
    """Write the batches that a Kafka consumer would get into one temporary segment at a time."""
    filesystem, limit = LocalFileSystem(), ReadLimit(_CONVERTED_BATCH_BYTES, end, True)
    while offset < end:
        with TemporaryDirectory(prefix="ottla-import-") as directory:
            segment = Segment(filesystem, OpenFiles(filesystem, 1), directory, offset, LogConfig())
            segment.file.is_new = True
            try:
                while offset < end and segment.size_bytes < _CONVERTED_SEGMENT_BYTES:
                    data = next(iter(logs.read(partition, offset, limit).spans), None)
                    if not isinstance(data, bytes | memoryview):
                        raise KafkaStorageError(f"{partition} cannot be read at offset {offset}")
                    batch = RecordBatch(data)
                    offset = batch.next_offset
                    segment.append(data, offset - 1, batch.max_timestamp)
                segment.become_inactive()
                yield SourceSegment(segment, filesystem, time.time_ns() // 1_000_000)
            finally:
                segment.retire()
