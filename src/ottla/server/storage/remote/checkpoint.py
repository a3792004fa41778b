"""A partition's leader epochs and producer state at the end of its sealed segments.

Kafka's producer snapshot keeps one batch per producer, which would reject four of five retries after a failover. The
checkpoint therefore consists of the epochs, that snapshot, and all retained batches of each of its producers.
"""

import struct
from typing import Final

from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import (
    CorruptSnapshot,
    ProducerStates,
    decode_retained,
    encode_retained,
    encode_snapshot,
)

_SIZES: Final = struct.Struct(">II")
_EPOCH: Final = struct.Struct(">iq")


class CorruptStoredLog(Exception):
    """A stored checkpoint or batch is invalid."""


def take_checkpoint(log: PartitionLog) -> bytes:
    """Return the checkpoint at the log's end."""
    return encode_checkpoint(log.epochs, log.producers)


def check_checkpoint(data: bytes) -> None:
    """Raise `CorruptStoredLog` unless a log could be restored from this checkpoint."""
    load_checkpoint(data, LeaderEpochs(read_only_filesystem(), ""), ProducerStates(0))


def encode_checkpoint(epochs: LeaderEpochs, producers: ProducerStates) -> bytes:
    entries = b"".join(_EPOCH.pack(*entry) for entry in epochs.entries)
    snapshot = encode_snapshot(producers)
    return b"".join([_SIZES.pack(len(entries), len(snapshot)), entries, snapshot, encode_retained(producers)])


def load_checkpoint(data: bytes, epochs: LeaderEpochs, producers: ProducerStates) -> None:
    """Fill empty `epochs` and `producers`. Raises `CorruptStoredLog`."""
    try:
        epoch_bytes, snapshot_bytes = _SIZES.unpack_from(data)
        snapshot_at = _SIZES.size + epoch_bytes
        sizes_at = snapshot_at + snapshot_bytes
        for epoch, start_offset in _EPOCH.iter_unpack(data[_SIZES.size : snapshot_at]):
            epochs.replay(epoch, start_offset)
        states = decode_retained(data[snapshot_at:sizes_at], data[sizes_at:])
    except (struct.error, CorruptSnapshot) as error:
        raise CorruptStoredLog(f"invalid checkpoint: {error}") from error
    producers.load(states, now_ms=0)  # expiry is left to the periodic check, as on the previous leader
