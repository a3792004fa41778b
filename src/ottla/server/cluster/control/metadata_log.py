"""The metadata log in PostgreSQL: batches of Kafka's metadata records, and snapshots.

The transaction that appends a batch also mirrors its effect on ownership into the `lease` and `partition` tables.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple
from uuid import UUID, uuid4

from ottla.model import TopicId
from ottla.server.broker.metadata.partition_records import NO_LEADER_CHANGE
from ottla.server.broker.metadata.records import (
    BrokerRegistrationChangeRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    encode_record,
)
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.cluster.control.announcements import announce, needs_announcement
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import CorruptData, LeaseLost
from ottla.server.cluster.ownership import Assignment, assign_partitions, delete_topics

_SIZE_BYTES: Final = 4


class Batch(NamedTuple):
    """Encoded records. A snapshot is a batch from offset 0, without an `attempt_id`, that has fewer records."""

    base_offset: int
    end_offset: int
    attempt_id: UUID | None
    values: Sequence[bytes]


class Proposal:
    """A batch that is not committed yet, with the changes of ownership that it implies."""

    def __init__(self, state: MetadataState, base_offset: int, records: Sequence[MetadataRecord]) -> None:
        values = [encode_record(record, state.metadata_version) for record in records]
        self.batch = Batch(base_offset, base_offset + len(values), uuid4(), values)
        self.is_announced = needs_announcement(records)
        self._leases = {broker.node_id: UUID(bytes=broker.incarnation_id) for broker in state.brokers()}
        self._fenced: list[UUID] = []
        self._assignments: list[Assignment] = []
        self._deleted: list[TopicId] = []
        for record in records:
            self._mirror(state, record)

    def _mirror(self, state: MetadataState, record: MetadataRecord) -> None:
        match record:
            case RegisterBrokerRecord():
                self._leases[record.broker_id] = UUID(bytes=record.incarnation_id)
            case BrokerRegistrationChangeRecord(fenced=1):
                self._fenced.append(self._leases[record.broker_id])
            case RemoveTopicRecord():
                self._deleted.append(TopicId(record.topic_id))
            case PartitionRecord():
                self._assign(record, record.leader_epoch)
            case PartitionChangeRecord() if record.leader != NO_LEADER_CHANGE:
                before = state.recorded_partition(TopicId(record.topic_id), record.partition_id)
                assert before is not None, "no decision creates and moves a partition"
                self._assign(record, before.leader_epoch + 1)

    def _assign(self, record: PartitionRecord | PartitionChangeRecord, leader_epoch: int) -> None:
        lease = self._leases.get(record.leader)
        self._assignments.append(Assignment(TopicId(record.topic_id), record.partition_id, lease, leader_epoch))

    async def append(self, connection: Connection, lease: UUID | None) -> bool:
        """Append the batch in the caller's transaction. Returns False if the log no longer ends at its base offset.

        Raises `LeaseLost` if the writer's `lease` is fenced. Offline tools have none.
        """
        base_offset, end_offset, attempt_id, values = self.batch
        advance = "update cluster set metadata_end = $2 where metadata_end = $1 returning true"
        if not await connection.fetchval(advance, base_offset, end_offset):
            return False
        is_held = "select not fenced from lease where id = $1 for key share"  # holds off a fence, but no commit
        if lease is not None and not await connection.fetchval(is_held, lease):
            raise LeaseLost("this broker was fenced")
        await connection.execute("insert into metadata values ($1, $2, $3)", base_offset, attempt_id, _pack(values))
        if self._fenced:
            await connection.execute("update lease set fenced = true where id = any($1::uuid[])", self._fenced)
        await assign_partitions(connection, self._assignments)
        await delete_topics(connection, self._deleted)
        if self.is_announced:
            await announce(connection)
        return True


async def read_log(connection: Connection) -> list[Batch]:
    """Return the latest snapshot, if any, and all later batches."""
    row = await connection.fetchrow("select end_offset, records from snapshot order by end_offset desc limit 1")
    if row is None:
        return await read_batches(connection, 0)
    snapshot = Batch(0, row["end_offset"], None, _unpack(row["records"]))
    return [snapshot, *await read_batches(connection, snapshot.end_offset)]


async def read_batches(connection: Connection, offset: int) -> list[Batch]:
    """Return the batches from `offset` on. Raises `CorruptData` if some are missing."""
    batches = []
    for row in await connection.fetch("select * from metadata where base_offset >= $1 order by base_offset", offset):
        if row["base_offset"] != offset:
            raise CorruptData(f"the metadata from offset {offset} to {row['base_offset']} is no longer in the database")
        values = _unpack(row["records"])
        offset += len(values)
        batches.append(Batch(row["base_offset"], offset, row["attempt_id"], values))
    return batches


async def load_state(connection: Connection, cluster_id: str, node_id: int = -1) -> MetadataState:
    """Return the cluster's metadata, for offline tools. Raises `MetadataRefused` or `CorruptData`."""
    state = MetadataState(cluster_id, node_id, is_clustered=True)
    for batch in await read_log(connection):
        for value in batch.values:
            state.replay(value)
    return state


async def write_snapshot(connection: Connection, end_offset: int, values: Iterable[bytes]) -> None:
    """Store the state as of `end_offset`. The batches since the previous snapshot stay, for brokers that lag."""
    await connection.execute(
        """with replaced as (delete from snapshot where end_offset < $1 returning end_offset),
                pruned as (delete from metadata where base_offset < (select min(end_offset) from replaced))
           insert into snapshot values ($1, $2) on conflict (end_offset) do update set records = excluded.records""",
        end_offset,
        _pack(values),
    )


def _pack(values: Iterable[bytes]) -> bytes:
    return b"".join(len(value).to_bytes(_SIZE_BYTES) + value for value in values)


def _unpack(data: bytes) -> list[bytes]:
    values, end = [], 0
    while end < len(data):
        start = end + _SIZE_BYTES
        end = start + int.from_bytes(data[end:start])
        values.append(data[start:end])
    if end != len(data):
        raise CorruptData(f"a metadata batch has {len(data)} bytes (expected {end})")
    return values
