"""Builds valid segments, ready to be uploaded, from what is left of a log. All methods raise `OSError`."""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.replay import recover_segment
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.log.txn_index import decode_aborted
from ottla.server.storage.remote.checkpoint import CorruptStoredLog, encode_checkpoint, load_checkpoint
from ottla.server.storage.remote.gaps import GapFiller, IndexedAborts, PresumedAborts


class SalvagedSegment(NamedTuple):
    """A segment in temporary files, and the offsets that it lacks."""

    segment: Segment
    gaps: list[range]


type Salvaging = AbstractContextManager[SalvagedSegment]


def salvage_sealed(data: bytes, offsets: range, aborted: bytes, timestamp_ms: int, *, is_truncated: bool) -> Salvaging:
    """Rebuild a sealed segment from the remains of its `.log` file. Its transaction index `aborted` stays valid."""
    filler = GapFiller(IndexedAborts(decode_aborted(aborted)), timestamp_ms, may_be_compacted=True)
    return _rebuild(data, offsets, filler, _empty_state(), is_truncated=is_truncated)


class TailSalvager:
    """Rebuilds the segments after a checkpoint, in offset order. Raises `CorruptStoredLog` if that is invalid."""

    def __init__(self, checkpoint: bytes | None, timestamp_ms: int) -> None:
        self._state = _, producers = _empty_state()
        self._timestamp_ms = timestamp_ms
        if checkpoint is not None:
            load_checkpoint(checkpoint, *self._state)
        self.aborts = PresumedAborts(producers)

    def salvage(self, data: bytes, offsets: range) -> Salvaging:
        filler = GapFiller(self.aborts, self._timestamp_ms, may_be_compacted=False)
        return _rebuild(data, offsets, filler, self._state, is_truncated=False)

    def checkpoint(self) -> bytes:
        return encode_checkpoint(*self._state)


def _empty_state() -> tuple[LeaderEpochs, ProducerStates]:
    return LeaderEpochs(read_only_filesystem(), ""), ProducerStates(2**62)


@contextmanager
def _rebuild(
    data: bytes, offsets: range, filler: GapFiller, state: tuple[LeaderEpochs, ProducerStates], *, is_truncated: bool
) -> Iterator[SalvagedSegment]:
    filesystem, (epochs, producers) = LocalFileSystem(), state
    with TemporaryDirectory(prefix="ottla-salvage-") as directory:
        segment = Segment(filesystem, OpenFiles(filesystem, 1), directory, offsets.start, LogConfig())
        Path(directory, "source").write_bytes(data)
        with closing(filesystem.open(f"{directory}/source")) as source, open(segment.file.path, "wb") as target:
            target.writelines(filler.batches(source, offsets, is_truncated=is_truncated))
        segment.attach(os.path.getsize(segment.file.path))
        try:
            if recover_segment(segment, producers, epochs):
                raise CorruptStoredLog(f"the batch at offset {segment.next_offset} is intact but cannot be replayed")
            segment.next_offset = offsets.stop  # compaction may have removed the last records
            yield SalvagedSegment(segment, filler.gaps)
        finally:
            segment.retire()
