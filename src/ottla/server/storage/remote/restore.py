"""Opens downloaded files as a log. Unlike recovery after a crash, it truncates nothing: every byte was committed."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla.common.clock import Clock
from ottla.common.config.log_config import LogConfig
from ottla.model import TopicPartition
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import LEADER_EPOCHS
from ottla.server.storage.fs.files import FileSystem, LocalFile, LocalFileSystem
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.replay import recover_segment
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.remote.checkpoint import CorruptStoredLog, encode_checkpoint, load_checkpoint
from ottla.server.storage.remote.sealed import SealedSegment, open_downloaded
from ottla.server.storage_interface import Offload

READ_AHEAD_BYTES: Final = 256 << 10


class TailSegment(NamedTuple):
    """An unsealed segment, of which only the `.log` file exists."""

    base_offset: int
    end_offset: int
    size_bytes: int
    modified_ms: int


class StoredLog(NamedTuple):
    """A log's downloaded segments in offset order, and the checkpoint at which its tail begins."""

    start_offset: int
    end_offset: int
    sealed: Sequence[SealedSegment]
    checkpoint: bytes | None
    tail: Sequence[TailSegment]


class RolledSegment(NamedTuple):
    """A segment that waits to be sealed, with the checkpoint at its end."""

    segment: Segment
    checkpoint: bytes
    modified_ms: int


def cache_context(clock: Clock, filesystem: FileSystem, offload: Offload) -> LogContext:
    """Return the context of logs that are never synced. Their appends wait for `PartitionLog.mark_durable`."""
    return LogContext(
        clock=clock,
        filesystem=filesystem,
        offload=offload,
        open_files=OpenFiles(filesystem),
        schedule_flush=lambda _: None,
        syncs_appends=True,
    )


def restore_log(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    stored: StoredLog,
    *,
    producer_expiration_ms: int,
) -> tuple[PartitionLog, list[RolledSegment]]:
    """Replay a downloaded tail on its checkpoint. May run on a thread; without files it does no I/O.

    Returns:
        The log and its complete but unsealed segments.

    Raises:
        CorruptStoredLog: The checkpoint or a batch is invalid.
        OSError: A file cannot be read or written.
    """
    filesystem = context.filesystem
    epochs, producers = LeaderEpochs(filesystem, f"{directory}/{LEADER_EPOCHS}"), ProducerStates(producer_expiration_ms)
    producers.begin_recovery(context.clock)
    if stored.checkpoint is not None:
        load_checkpoint(stored.checkpoint, epochs, producers)
    segments = [open_downloaded(context, sealed, directory, config) for sealed in stored.sealed]
    rolled = []
    for base_offset, end_offset, size_bytes, modified_ms in stored.tail:
        # The shared descriptor cache belongs to the event loop.
        segment = Segment(filesystem, OpenFiles(_ReadAheadFiles(), 1), directory, base_offset, config)
        segment.attach(size_bytes)
        is_rolled = end_offset < stored.end_offset
        try:
            recover_segment(segment, producers, epochs, stores_indexes=is_rolled)
        finally:
            segment.file.move_to(context.open_files)
        if segment.next_offset != end_offset:
            raise CorruptStoredLog(f"the tail has an invalid batch at offset {segment.next_offset}")
        segments.append(segment)
        if is_rolled:
            rolled.append(RolledSegment(segment, encode_checkpoint(epochs, producers), modified_ms))
    if not stored.tail:
        segments.append(Segment(filesystem, context.open_files, directory, stored.end_offset, config))
        segments[-1].file.is_new = True
    segments[-1].created_ms = context.clock.wall_ms()
    epochs.truncate_from_start(stored.start_offset)
    log = PartitionLog(
        context,
        partition,
        directory,
        config,
        segments=segments,
        log_start_offset=stored.start_offset,
        log_end_offset=stored.end_offset,
        epochs=epochs,
        producers=producers,
    )
    return log, rolled


class _ReadAheadFiles(LocalFileSystem):
    def open(self, path: str, *, create: bool = False) -> LocalFile:
        return _ReadAheadFile(super().open(path).descriptor)


class _ReadAheadFile(LocalFile):
    """Spares the replay a system call per batch, after each of which it would wait for a busy event loop's GIL."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor)
        self._start, self._buffer = 0, b""

    def pread(self, size_bytes: int, position: int) -> bytes:
        if not self._start <= position <= self._start + len(self._buffer) - size_bytes:
            self._start, self._buffer = position, super().pread(max(size_bytes, READ_AHEAD_BYTES), position)
        return self._buffer[position - self._start : position - self._start + size_bytes]
