"""`GroupShard`: the groups and offsets of one `__consumer_offsets` partition.

`commit` appends records as one batch and replays them at once, so the next decision sees them; responses wait in
`when_durable`. Loading replays the newest record of each key. Each group type registers its own record types.

As in Kafka, records of unknown types are skipped and stay in the log. An unreadable record of a known type fails the
load, because skipping it could rewind a group's offsets.
"""

import logging
from collections.abc import Callable, Sequence, Set
from typing import Final

from ottla.common.protocol.internal.framing import (
    CoordinatorRecord,
    RawCoordinatorRecord,
    decode_group_record,
    encode_coordinator_key,
    encode_versioned,
)
from ottla.common.protocol.internal.group_records import OffsetCommitKey
from ottla.common.protocol.internal.stored_offset import read_stored_offset
from ottla.common.protocol.primitives import DecodeError
from ottla.common.protocol.schema import Message
from ottla.model import NO_LEADER_EPOCH, NO_PRODUCER_ID, ProducerIdentity, TxnMarker
from ottla.server.broker.groups.group import Group
from ottla.server.broker.groups.offsets import CommittedOffsets
from ottla.server.broker.runtime.shards import RECORDS_PER_STEP, Done, ShardLog
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import StateBatch, StateRecord

_log = logging.getLogger(__name__)

TYPE_BYTES: Final = 2
GROUP_AT: Final = 4
KNOWN_TYPES: Final = frozenset(range(24)) - {9, 18}
"""Types 9 and 18 were written only by previews of share and streams groups."""
OFFSET_TYPE: Final = b"\x01"
GROUP_TYPES: Final = (b"\x02", b"\x03", b"\x0b", b"\x11")
"""Record types of the group-level keys of classic, consumer, share and streams groups."""

type Replay = Callable[[CoordinatorRecord], None]


class GroupShard:
    """The state of one partition. The persistent parts of `groups` and `offsets` change only by replay."""

    __slots__ = ("_loaded", "_make_simple_group", "_offsets", "_replays", "deferred", "groups", "log", "stored_epochs")

    def __init__(self, log: ShardLog, *, make_simple_group: Callable[[str], Group]) -> None:
        """`make_simple_group` creates the group of a client that commits offsets without joining."""
        self.log = log
        self.groups: dict[str, Group] = {}
        self.stored_epochs: dict[str, int] = {}
        """For each group that was loaded with members, the leader epoch in which the group had last changed."""
        self.deferred: Callable[[], None] | None = None
        """A change to the offsets that is made before they are next used."""
        self._offsets = CommittedOffsets()
        self._make_simple_group = make_simple_group
        self._replays: dict[type[Message], Replay] = {}
        self._loaded: list[Callable[[], None]] = []

    @property
    def offsets(self) -> CommittedOffsets:
        self.apply_deferred()
        return self._offsets

    def apply_deferred(self) -> None:
        if self.deferred is not None:
            change, self.deferred = self.deferred, None
            change()

    def has_offsets_without_id(self, topics: Set[str]) -> bool:
        """Return whether an offset of these topics may be stored without the topic's id."""
        return not self._offsets.topics_without_id.isdisjoint(topics)

    # -- hooks for group types --------------------------------------------------------------------------------------

    def on_replay(self, key: type[Message], replay: Replay) -> None:
        """Register the replay function of a record type. A record whose value is None is a tombstone."""
        self._replays[key] = replay

    def on_loaded(self, callback: Callable[[], None]) -> None:
        """Register a callback that starts timers once all records are replayed."""
        self._loaded.append(callback)

    # -- decide, append, replay -----------------------------------------------------------------------------------

    def commit(self, records: Sequence[CoordinatorRecord]) -> None:
        """Append records as one batch and replay them. Raises as `ShardLog.append`, leaving the state unchanged."""
        if records:
            stored = [encode_group_record(record) for record in records]
            for record_offset, record in enumerate(records, self.log.append(stored)):
                self._replay(record, record_offset)

    def commit_transactional(self, records: Sequence[CoordinatorRecord], producer: ProducerIdentity) -> None:
        """Like `commit`, for offsets that stay pending until the producer's marker arrives."""
        if records:
            base_offset = self.log.append_transactional([encode_group_record(record) for record in records], producer)
            for record_offset, record in enumerate(records, base_offset):
                self._replay(record, record_offset, producer.producer_id)

    def end_transaction(self, marker: TxnMarker) -> None:
        """Append a marker and commit or discard its producer's pending offsets. Raises as `ShardLog.append_marker`."""
        self.log.append_marker(marker)
        self.offsets.replay_end_of_transaction(marker.producer.producer_id, is_commit=marker.is_commit)

    def ensure_group(self, group_id: str) -> None:
        """Create a simple group in memory, unless a group with this id exists."""
        if group_id not in self.groups:
            self.groups[group_id] = self._make_simple_group(group_id)

    def when_durable(self, done: Done) -> None:
        """Call `done` once all records appended so far are durable (possibly at once), or with the error."""
        self.log.when_durable(done)

    # -- load -----------------------------------------------------------------------------------------------------

    def load(self) -> Steps[None]:
        """Replay group records, then offsets, and start the timers. Raises `KafkaStorageError` or `DecodeError`."""
        stored = NewestRecords()
        yield from self.log.read(stored.take)
        yield from self._replay_all(stored.committed, NO_PRODUCER_ID)
        for producer_id, pending in stored.pending.items():
            yield from self._replay_all(pending, producer_id)
        for group_id in stored.committing_groups:
            self.ensure_group(group_id)
        self.stored_epochs = {
            name: stored.epochs.get(name.encode(), NO_LEADER_EPOCH)
            for name, group in self.groups.items()
            if group.members
        }
        for callback in self._loaded:
            callback()

    def _replay_all(self, stored: RecordsByKey, producer_id: int) -> Steps[None]:
        offsets = []
        for count, (key, (record_offset, value)) in enumerate(stored.items(), 1):
            if count % RECORDS_PER_STEP == 0:
                yield
            if value is None:
                continue
            if key[1:TYPE_BYTES] == OFFSET_TYPE:
                offsets.append((key, record_offset, value))
            elif (record := self._decode(key, value, record_offset)) is not None:
                self._replay(record, record_offset, producer_id)
        for count, (key, record_offset, value) in enumerate(offsets, 1):
            if count % RECORDS_PER_STEP == 0:
                yield
            fields = read_stored_offset(key, value)
            if fields is not None:
                self.offsets.replay_stored(fields, record_offset=record_offset, producer_id=producer_id)
                if fields[0] not in self.groups:
                    self.groups[fields[0]] = self._make_simple_group(fields[0])
            elif (record := self._decode(key, value, record_offset)) is not None:
                self._replay(record, record_offset, producer_id)

    def close(self) -> None:
        """Fail waiting requests and cancel all timers."""
        for group in list(self.groups.values()):
            group.close()
        self.groups.clear()

    def _decode(self, key: bytes, value: bytes, record_offset: int) -> CoordinatorRecord | None:
        """Decode a record, or return None for an unknown type. Raises `DecodeError`."""
        if int.from_bytes(key[:TYPE_BYTES], "big") not in KNOWN_TYPES:
            _log.warning(
                "skipping a record of an unknown type", extra={"shard": str(self.log), "offset": record_offset}
            )
            return None
        try:
            record = decode_group_record(key, value)
            if isinstance(record, RawCoordinatorRecord):
                raise DecodeError(f"unknown version of record type {record.record_type}")
        except DecodeError as error:
            raise DecodeError(
                f"the record of offset {record_offset} cannot be read: {error} (a newer broker may have written it; "
                "inspect it with `ottla dump-log`)"
            ) from error
        return record

    def _replay(self, record: CoordinatorRecord, record_offset: int, producer_id: int = NO_PRODUCER_ID) -> None:
        key = record.key
        if isinstance(key, OffsetCommitKey):
            self.offsets.replay(record, record_offset=record_offset, producer_id=producer_id)
            if record.value is not None:
                self.ensure_group(key.group)
            return
        replay = self._replays.get(type(key))
        if replay is not None:
            replay(record)


type RecordsByKey = dict[bytes, tuple[int, bytes | None]]
"""Offset and value of the newest record of each key, in the order of the log."""


class NewestRecords:
    """The newest record of each key, without aborted transactions.

    Most of an uncompacted log is obsolete, so only these records are decoded.
    """

    __slots__ = ("_committing", "committed", "epochs", "pending")

    def __init__(self) -> None:
        self._committing: dict[bytes, None] = {}
        self.committed: RecordsByKey = {}
        self.epochs: dict[bytes, int] = {}
        """By group id, the leader epoch of the newest record that is not an offset."""
        self.pending: dict[int, RecordsByKey] = {}
        """Records of transactions that have not ended, by producer id."""

    def take(self, batch: StateBatch) -> None:
        """Apply the next batch of the log. Raises `DecodeError` for a record without a key."""
        if batch.is_commit is not None:
            ended = self.pending.pop(batch.producer_id, {})
            if batch.is_commit:
                for key, (record_offset, value) in ended.items():
                    self._apply_committed(key, record_offset, value)
            return
        records = self.committed
        if batch.producer_id != NO_PRODUCER_ID:
            records = self.pending.setdefault(batch.producer_id, {})
        for record_offset, (stored_key, value) in enumerate(batch.records, batch.base_offset):
            if stored_key is None:
                raise DecodeError(f"the record of offset {record_offset} has no key")
            records.pop(stored_key, None)  # keep the dict in log order
            records[stored_key] = (record_offset, value)
            self._note_group(stored_key, batch.leader_epoch, is_removal=value is None)
            if value is None and records is self.committed:  # a tombstone deletes pending offsets too
                for pending in self.pending.values():
                    pending.pop(stored_key, None)

    @property
    def committing_groups(self) -> list[str]:
        """The groups that committed offsets and still exist, even if those offsets were deleted."""
        return [group.decode(errors="replace") for group in self._committing]

    def _note_group(self, key: bytes, leader_epoch: int, *, is_removal: bool) -> None:
        """Track group existence. Every key starts with an int16 type and the length-prefixed group id."""
        group = key[GROUP_AT : GROUP_AT + int.from_bytes(key[TYPE_BYTES:GROUP_AT], "big")]
        if key[1:TYPE_BYTES] == OFFSET_TYPE:
            if not is_removal:
                self._committing[group] = None
            return
        self.epochs[group] = leader_epoch
        if is_removal and key[1:TYPE_BYTES] in GROUP_TYPES:
            self._committing.pop(group, None)

    def _apply_committed(self, key: bytes, record_offset: int, value: bytes | None) -> None:
        """Apply a committed transactional record, unless a later plain record replaced it."""
        if key not in self.committed or self.committed[key][0] < record_offset:
            self.committed.pop(key, None)
            self.committed[key] = (record_offset, value)


def encode_group_record(record: CoordinatorRecord) -> StateRecord:
    """Encode a `__consumer_offsets` record."""
    value = None if record.value is None else encode_versioned(record.value, record.version)
    return StateRecord(encode_coordinator_key(record.key), value)


def tombstone(key: Message) -> CoordinatorRecord:
    """Return the record that removes a key."""
    return CoordinatorRecord(key, None, -1)
