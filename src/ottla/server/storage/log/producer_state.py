"""Idempotence and transaction state of a log's producers (KIP-98): sequences, epochs and open transactions.

`ProducerStates.check` validates a batch before the write; `update` applies it afterwards and during recovery. The rules
are Kafka's:

* A batch with the same first and last sequence as one of the producer's last five is a duplicate, whatever it contains,
  and gets the original's offsets.
* Otherwise sequences are consecutive and wrap to 0 after 2^31 - 1. An unknown producer may start anywhere, a new epoch
  starts at 0, and an older epoch is fenced.
* Only client batches have sequences; coordinator batches do not.
* A transaction opens with its first batch and ends with a marker. The last stable offset is the first offset of the
  oldest transaction that is open or whose marker is not yet below the high watermark.

A `.snapshot` file (version 1, CRC-32C, count, 46 bytes per producer) stores only each producer's last batch. Producers
without an open transaction expire `producer.id.expiration.ms` after their last append. Kafka counts from the records'
timestamp, and so forgets an active producer of old records.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i16_be, write_i32_be, write_i64_be
from mypy_extensions import mypyc_attr

from ottla.common.clock import Clock
from ottla.common.records.control import ControlType, EndTransactionMarker
from ottla.common.records.crc32c import crc32c
from ottla.errors import (
    InvalidProducerEpoch,
    InvalidTxnState,
    OutOfOrderSequenceNumber,
    TransactionCoordinatorFenced,
)
from ottla.model import NO_OFFSET, NO_PRODUCER_EPOCH, NO_SEQUENCE, NO_TIMESTAMP_MS, AppendOrigin
from ottla.server.storage.log.txn_index import AbortedTxn

RETAINED_BATCHES: Final = 5
MAX_SEQUENCE: Final = 2**31 - 1
NO_COORDINATOR_EPOCH: Final = -1
RECOVERY_GRACE_MS: Final = 60 * 60 * 1000

_CLIENT: Final = AppendOrigin.CLIENT  # looking up an enum member is slow
_REPLICATION: Final = AppendOrigin.REPLICATION

_BATCH: Final = struct.Struct(">iqiq")
"""The fields of a `ProducedBatch`."""
_BATCH_BYTES: Final = 24
_LAST_OFFSET_AT: Final = 4
_NO_BATCH: Final = _BATCH.pack(NO_SEQUENCE, NO_OFFSET, 0, NO_TIMESTAMP_MS)

_NO_OLDEST_MS: Final = 2**61
_SNAPSHOT_CHUNK_BYTES = 64 * 1024  # not `Final`: the simulation lowers it
_SNAPSHOT_VERSION: Final = 1
_SNAPSHOT_HEAD: Final = struct.Struct(">hI")
_SNAPSHOT_COUNT: Final = struct.Struct(">i")
_SNAPSHOT_ENTRY: Final = struct.Struct(">qhiqiqiq")
_EPOCH_BUMP_VERSION: Final = 2
"""From this transaction version on, a marker carries an epoch above its transaction's (KIP-890)."""


class CorruptSnapshot(ValueError):
    """A producer snapshot that cannot be read; the state can be rebuilt from the log."""


@final
@mypyc_attr(acyclic=True)
class BatchMetadata:
    """The header fields that producer state needs, with the batch's assigned offsets."""

    __slots__ = (
        "base_offset",
        "base_sequence",
        "is_transactional",
        "last_offset",
        "max_timestamp_ms",
        "producer_epoch",
        "producer_id",
    )

    def __init__(
        self,
        producer_id: int,
        producer_epoch: int,
        base_sequence: int,
        base_offset: int,
        last_offset: int,
        max_timestamp_ms: int,
        is_transactional: bool,
    ) -> None:
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.base_sequence = base_sequence
        self.base_offset = base_offset
        self.last_offset = last_offset
        self.max_timestamp_ms = max_timestamp_ms
        self.is_transactional = is_transactional


class ProducedBatch(NamedTuple):
    """A batch retained for duplicate detection."""

    last_sequence: int
    last_offset: int
    offset_delta: int
    timestamp_ms: int

    @property
    def first_sequence(self) -> int:
        first = self.last_sequence - self.offset_delta
        return first if self.last_sequence >= self.offset_delta else first + MAX_SEQUENCE + 1

    @property
    def first_offset(self) -> int:
        return self.last_offset - self.offset_delta


class CompletedTxn(NamedTuple):
    """A transaction whose marker was just appended."""

    producer_id: int
    first_offset: int
    last_offset: int
    is_aborted: bool


@final
@mypyc_attr(acyclic=True)
class ProducerState:
    """The state of one producer in one partition.

    Short-lived producers leave hundreds of thousands of these behind. The retained batches are therefore packed, newest
    first, and the compiled class is not tracked by the garbage collector.
    """

    __slots__ = (
        "active_ms",
        "coordinator_epoch",
        "current_txn_first_offset",
        "last_timestamp_ms",
        "packed_batches",
        "producer_epoch",
        "producer_id",
    )

    def __init__(self, producer_id: int) -> None:
        self.producer_id = producer_id
        self.producer_epoch = NO_PRODUCER_EPOCH
        self.coordinator_epoch = NO_COORDINATOR_EPOCH
        self.last_timestamp_ms = NO_TIMESTAMP_MS
        self.active_ms = NO_TIMESTAMP_MS
        """The time from which expiration counts."""
        self.current_txn_first_offset: int | None = None
        self.packed_batches = b""

    @property
    def batches(self) -> tuple[ProducedBatch, ...]:
        """The retained batches, oldest first."""
        return tuple(ProducedBatch(*fields) for fields in _BATCH.iter_unpack(self.packed_batches))[::-1]

    @property
    def last_sequence(self) -> int:
        return int(read_i32_be(self.packed_batches, 0)) if self.packed_batches else NO_SEQUENCE

    @property
    def last_data_offset(self) -> int | None:
        return int(read_i64_be(self.packed_batches, _LAST_OFFSET_AT)) if self.packed_batches else None

    def add_batch(self, last_sequence: int, last_offset: int, offset_delta: int, timestamp_ms: int) -> None:
        """Retain a batch, dropping the oldest if there are too many."""
        out = BytesWriter()  # the fields of `_BATCH`
        write_i32_be(out, last_sequence)
        write_i64_be(out, last_offset)
        write_i32_be(out, offset_delta)
        write_i64_be(out, timestamp_ms)
        out.write(self.packed_batches)
        out.truncate(min(len(out), RETAINED_BATCHES * _BATCH_BYTES))
        self.packed_batches = out.getvalue()

    def find_duplicate(self, producer_epoch: int, base_sequence: int, last_sequence: int) -> ProducedBatch | None:
        if producer_epoch != self.producer_epoch:
            return None
        at = len(self.packed_batches)
        while at:
            at -= _BATCH_BYTES
            if int(read_i32_be(self.packed_batches, at)) == last_sequence:
                batch = ProducedBatch(*_BATCH.unpack_from(self.packed_batches, at))
                if batch.first_sequence == base_sequence:
                    return batch
        return None

    def write_snapshot_entry(self, out: BytesWriter) -> None:
        """Write the fields of `_SNAPSHOT_ENTRY`. `Struct.pack` would make a segment roll several times slower."""
        write_i64_be(out, self.producer_id)
        write_i16_be(out, self.producer_epoch)
        last_batch = self.packed_batches if len(self.packed_batches) else _NO_BATCH
        write_i64_be(out, read_i64_be(last_batch, 0))  # its first 16 bytes, without allocating a slice
        write_i64_be(out, read_i64_be(last_batch, 8))
        write_i64_be(out, self.last_timestamp_ms)
        write_i32_be(out, self.coordinator_epoch)
        write_i64_be(out, NO_OFFSET if self.current_txn_first_offset is None else self.current_txn_first_offset)

    def enter_epoch(self, producer_epoch: int) -> None:
        """Switch epochs. Sequences restart, so the retained batches are dropped."""
        if producer_epoch != self.producer_epoch:
            self.packed_batches = b""
            self.producer_epoch = producer_epoch


def follows(batch: BatchMetadata, before: BatchMetadata) -> bool:
    """True if `batch` directly continues `before`, or neither has a producer id.

    Such a batch is valid whenever `before` is, without a lookup of producer state.
    """
    if batch.producer_id < 0 or before.producer_id < 0:
        return batch.producer_id == before.producer_id
    last_sequence = add_to_sequence(before.base_sequence, before.last_offset - before.base_offset)
    return (
        batch.producer_id == before.producer_id
        and batch.producer_epoch == before.producer_epoch
        and batch.base_sequence == add_to_sequence(last_sequence, 1)
    )


class ProducerStates:
    """All producers of one log."""

    __slots__ = (
        "_oldest_active_ms",
        "_open_txns",
        "_producers",
        "_recovered_at",
        "_recovery_clock",
        "_unstable_txns",
        "append_time_ms",
        "expiration_ms",
    )

    def __init__(self, expiration_ms: int) -> None:
        self.expiration_ms = expiration_ms
        self.append_time_ms = NO_TIMESTAMP_MS
        """The broker's time for the batches that are applied next."""
        self._recovered_at = 0.0
        self._recovery_clock: Clock | None = None
        """Set while expiration is suspended, which a step of the wall clock must not cut short."""
        self._producers: dict[int, ProducerState] = {}
        self._oldest_active_ms = _NO_OLDEST_MS
        """No producer's `active_ms` is lower, so that `expire` can usually skip its scan."""
        self._open_txns: dict[int, int] = {}
        """Producer id to the first offset of its open transaction, oldest first."""
        self._unstable_txns: dict[int, int] = {}
        """First offset of an ended transaction to its marker's offset, until the high watermark has passed that."""

    def __len__(self) -> int:
        return len(self._producers)

    def __iter__(self) -> Iterator[ProducerState]:
        return iter(self._producers.values())

    @property
    def has_transactions(self) -> bool:
        """False when the last stable offset is the high watermark."""
        return bool(self._open_txns) or bool(self._unstable_txns)

    @property
    def first_unstable_offset(self) -> int | None:
        """First offset of the oldest transaction that has no marker below the high watermark."""
        oldest_open = next(iter(self._open_txns.values()), None)
        oldest_ended = min(self._unstable_txns, default=None)
        if oldest_open is None:
            return oldest_ended
        return oldest_open if oldest_ended is None else min(oldest_open, oldest_ended)

    def find(self, producer_id: int) -> ProducerState | None:
        return self._producers.get(producer_id)

    def check(self, batch: BatchMetadata, origin: AppendOrigin) -> ProducedBatch | None:
        """Validate a data batch before it is appended. Returns the original if it is a duplicate.

        Raises `InvalidProducerEpoch`, `OutOfOrderSequenceNumber`, `InvalidTxnState`.
        """
        if origin is _REPLICATION:
            return None
        state = self._producers.get(batch.producer_id)
        if state is None:
            state = ProducerState(batch.producer_id)
        if origin is _CLIENT:
            last_sequence = add_to_sequence(batch.base_sequence, batch.last_offset - batch.base_offset)
            duplicate = state.find_duplicate(batch.producer_epoch, batch.base_sequence, last_sequence)
            if duplicate is not None:
                return duplicate
        check_epoch(state, batch.producer_epoch)
        if origin is _CLIENT:
            check_sequence(state, batch.producer_epoch, batch.base_sequence)
        if state.current_txn_first_offset is not None and not batch.is_transactional:
            raise InvalidTxnState(
                f"producer {batch.producer_id} has an open transaction and sent a non-transactional batch"
            )
        return None

    def check_marker(
        self, producer_id: int, producer_epoch: int, marker: EndTransactionMarker, transaction_version: int
    ) -> None:
        """Validate a transaction marker. Raises `InvalidProducerEpoch`, `TransactionCoordinatorFenced`."""
        state = self._producers.get(producer_id)
        if state is None:
            return
        check_epoch(state, producer_epoch)
        is_duplicate = state.current_txn_first_offset is None
        if transaction_version >= _EPOCH_BUMP_VERSION and producer_epoch == state.producer_epoch and not is_duplicate:
            raise InvalidProducerEpoch(f"the marker of producer {producer_id} does not bump epoch {producer_epoch}")
        if state.coordinator_epoch > marker.coordinator_epoch:
            raise TransactionCoordinatorFenced(
                f"marker has coordinator epoch {marker.coordinator_epoch} (expected at least {state.coordinator_epoch})"
            )

    def update(self, batch: BatchMetadata) -> None:
        """Apply an appended data batch."""
        state = self._note_activity(batch)
        offset_delta = batch.last_offset - batch.base_offset
        last_sequence = add_to_sequence(batch.base_sequence, offset_delta)
        state.add_batch(last_sequence, batch.last_offset, offset_delta, batch.max_timestamp_ms)
        if batch.is_transactional and state.current_txn_first_offset is None:
            state.current_txn_first_offset = batch.base_offset
            self._open_txns[batch.producer_id] = batch.base_offset

    def end_txn(self, batch: BatchMetadata, marker: EndTransactionMarker) -> CompletedTxn | None:
        """Apply an appended marker. Returns the transaction that it ended, if one was open."""
        state = self._note_activity(batch)
        first_offset = state.current_txn_first_offset
        state.current_txn_first_offset = None
        state.coordinator_epoch = marker.coordinator_epoch
        if first_offset is None:
            return None
        return CompletedTxn(batch.producer_id, first_offset, batch.base_offset, marker.type == ControlType.ABORT)

    def complete(self, txn: CompletedTxn) -> AbortedTxn | None:
        """Close an ended transaction. Returns its transaction index entry if it was aborted."""
        del self._open_txns[txn.producer_id]
        last_stable_offset = next(iter(self._open_txns.values()), txn.last_offset + 1)
        self._unstable_txns[txn.first_offset] = txn.last_offset
        if not txn.is_aborted:
            return None
        return AbortedTxn(txn.producer_id, txn.first_offset, txn.last_offset, last_stable_offset)

    @property
    def open_transactions(self) -> dict[int, int]:
        """A copy of the first offsets of the open transactions, by producer id."""
        return dict(self._open_txns)

    def move_txn_start(self, producer_id: int, first_offset: int | None) -> None:
        """Let an open transaction begin at a later offset, or forget it."""
        self._producers[producer_id].current_txn_first_offset = first_offset
        del self._open_txns[producer_id]
        if first_offset is not None:
            self._open_txns[producer_id] = first_offset
            self._sort_open_txns()

    def _sort_open_txns(self) -> None:
        self._open_txns = dict(sorted(self._open_txns.items(), key=lambda txn: txn[1]))

    def note_high_watermark(self, high_watermark: int) -> None:
        """Mark transactions as stable once their markers are below the high watermark."""
        if self._unstable_txns:  # deleting would keep the slots of all replayed transactions, for each fetch to scan
            self._unstable_txns = {first: last for first, last in self._unstable_txns.items() if last >= high_watermark}

    def expire(self, now_ms: int) -> None:
        """Expire inactive producers that have no open transaction."""
        if now_ms - self._oldest_active_ms < self.expiration_ms or self._is_expiration_suspended():
            return
        self._oldest_active_ms = _NO_OLDEST_MS
        expired: list[int] = []
        for state in self._producers.values():
            if self._is_expired(state, now_ms):
                expired.append(state.producer_id)
            else:
                self._oldest_active_ms = min(self._oldest_active_ms, state.active_ms)
        for producer_id in expired:
            del self._producers[producer_id]

    def clear(self) -> None:
        self._producers.clear()
        self._open_txns.clear()
        self._unstable_txns.clear()

    def begin_recovery(self, clock: Clock) -> None:
        """Suspend expiration for long enough that producers can retry. Their append times were not stored."""
        self._recovery_clock = clock
        self._recovered_at = clock.monotonic()

    def load(self, states: Iterable[ProducerState], now_ms: int) -> None:
        """Replace the state with a snapshot's, skipping expired producers."""
        self.clear()
        for state in states:
            state.active_ms = state.last_timestamp_ms
            if self._recovery_clock is None and self._is_expired(state, now_ms):
                continue
            self._producers[state.producer_id] = state
            self._oldest_active_ms = min(self._oldest_active_ms, state.active_ms)
            if state.current_txn_first_offset is not None:
                self._open_txns[state.producer_id] = state.current_txn_first_offset
        self._sort_open_txns()

    def _is_expiration_suspended(self) -> bool:
        clock, grace_ms = self._recovery_clock, min(self.expiration_ms, RECOVERY_GRACE_MS)
        if clock is not None and (clock.monotonic() - self._recovered_at) * 1000 >= grace_ms:
            self._recovery_clock = None
        return self._recovery_clock is not None

    def _is_expired(self, state: ProducerState, now_ms: int) -> bool:
        return state.current_txn_first_offset is None and now_ms - state.active_ms >= self.expiration_ms

    def _note_activity(self, batch: BatchMetadata) -> ProducerState:
        """Return the state of a batch's producer, created if necessary, with the batch's epoch and timestamp."""
        state = self._producers.get(batch.producer_id)
        if state is None:
            state = self._producers[batch.producer_id] = ProducerState(batch.producer_id)
        state.enter_epoch(batch.producer_epoch)
        state.last_timestamp_ms = batch.max_timestamp_ms
        state.active_ms = max(batch.max_timestamp_ms, self.append_time_ms)
        self._oldest_active_ms = min(self._oldest_active_ms, state.active_ms)
        return state


def check_epoch(state: ProducerState, producer_epoch: int) -> None:
    if producer_epoch < state.producer_epoch:
        raise InvalidProducerEpoch(
            f"producer {state.producer_id} sent epoch {producer_epoch} (expected at least {state.producer_epoch})"
        )


def check_sequence(state: ProducerState, producer_epoch: int, base_sequence: int) -> None:
    """Raise `OutOfOrderSequenceNumber` unless the batch continues the producer's sequence."""
    if producer_epoch != state.producer_epoch:
        if base_sequence != 0 and state.producer_epoch != NO_PRODUCER_EPOCH:
            raise OutOfOrderSequenceNumber(
                f"epoch {producer_epoch} of producer {state.producer_id} starts at sequence {base_sequence}, not at 0"
            )
        return
    if state.producer_epoch == NO_PRODUCER_EPOCH:
        return
    last_sequence = state.last_sequence
    expected = 0 if last_sequence == MAX_SEQUENCE else last_sequence + 1
    if base_sequence != expected:
        raise OutOfOrderSequenceNumber(
            f"producer {state.producer_id} sent sequence {base_sequence} (expected {expected})"
        )


def add_to_sequence(sequence: int, increment: int) -> int:
    """Add to a sequence, wrapping to 0 after 2^31 - 1. `NO_SEQUENCE` is unchanged."""
    if sequence == NO_SEQUENCE:
        return NO_SEQUENCE
    total = sequence + increment
    return total if total <= MAX_SEQUENCE else total - MAX_SEQUENCE - 1


def encode_snapshot(states: Iterable[ProducerState]) -> bytearray:
    """Return the bytes of a `.snapshot` file. They are built in one buffer, because they may be many megabytes."""
    entries_at = _SNAPSHOT_HEAD.size + _SNAPSHOT_COUNT.size
    data, chunk = bytearray(entries_at), BytesWriter()
    for state in states:
        state.write_snapshot_entry(chunk)
        if len(chunk) >= _SNAPSHOT_CHUNK_BYTES:
            data.extend(chunk.getvalue())
            chunk.truncate(0)
    data.extend(chunk.getvalue())
    _SNAPSHOT_COUNT.pack_into(data, _SNAPSHOT_HEAD.size, (len(data) - entries_at) // _SNAPSHOT_ENTRY.size)
    _SNAPSHOT_HEAD.pack_into(data, 0, _SNAPSHOT_VERSION, crc32c(memoryview(data)[_SNAPSHOT_HEAD.size :]))
    return data


def decode_snapshot(data: bytes | bytearray) -> list[ProducerState]:
    """Read a `.snapshot` file. Raises `CorruptSnapshot`."""
    if len(data) < _SNAPSHOT_HEAD.size + _SNAPSHOT_COUNT.size:
        raise CorruptSnapshot(f"producer snapshot is truncated to {len(data)} bytes")
    version, crc = _SNAPSHOT_HEAD.unpack_from(data)
    if version != _SNAPSHOT_VERSION:
        raise CorruptSnapshot(f"unsupported producer snapshot version {version} (expected {_SNAPSHOT_VERSION})")
    body = memoryview(data)[_SNAPSHOT_HEAD.size :]
    if crc32c(body) != crc:
        raise CorruptSnapshot("producer snapshot fails its checksum")
    (count,) = _SNAPSHOT_COUNT.unpack_from(body)
    entries = body[_SNAPSHOT_COUNT.size :]
    if count < 0 or len(entries) != count * _SNAPSHOT_ENTRY.size:
        raise CorruptSnapshot(f"producer snapshot declares {count} producers but has {len(entries)} bytes of entries")
    return [_decode_entry(entry) for entry in _SNAPSHOT_ENTRY.iter_unpack(entries)]


def encode_retained(states: Iterable[ProducerState]) -> bytes:
    """Return all retained batches, of which a snapshot has only each producer's last."""
    batches = [state.packed_batches for state in states]
    return b"".join([bytes(map(len, batches)), *batches])


def decode_retained(snapshot: bytes, retained: bytes) -> list[ProducerState]:
    """Decode a snapshot and the matching result of `encode_retained`. Raises `CorruptSnapshot`."""
    states = decode_snapshot(snapshot)
    position = len(states)
    for state, size_bytes in zip(states, retained, strict=False):
        state.packed_batches = retained[position : position + size_bytes]
        position += size_bytes
    if position != len(retained):
        raise CorruptSnapshot(f"the retained batches have {len(retained)} bytes (expected {position})")
    return states


def _decode_entry(entry: tuple[int, int, int, int, int, int, int, int]) -> ProducerState:
    producer_id, epoch, last_sequence, last_offset, offset_delta, timestamp_ms, coordinator_epoch, txn_offset = entry
    state = ProducerState(producer_id)
    state.producer_epoch = epoch
    state.coordinator_epoch = coordinator_epoch
    state.last_timestamp_ms = timestamp_ms
    if last_offset >= 0:
        state.add_batch(last_sequence, last_offset, offset_delta, timestamp_ms)
    if txn_offset >= 0:
        state.current_txn_first_offset = txn_offset
    return state
