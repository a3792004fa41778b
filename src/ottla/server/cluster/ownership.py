"""The contract between the control plane, which decides who owns a partition, and the data plane, which stores it.

The statements here run in the transaction of the metadata change that they mirror. A partition may change its lease
only after the owner's `SharedLog.resign` has completed, or together with fencing the owner's lease.
"""

from collections.abc import Sequence
from typing import NamedTuple
from uuid import UUID

from ottla.model import TopicId
from ottla.server.cluster.database.sessions import Connection


class Assignment(NamedTuple):
    """A partition's owner. `lease` is None while it has no leader."""

    topic_id: TopicId
    number: int
    lease: UUID | None
    leader_epoch: int


async def assign_partitions(connection: Connection, assignments: Sequence[Assignment]) -> None:
    """Record new partitions and leader changes, at most one per partition."""
    if assignments:
        await connection.execute(
            """insert into partition as old (topic_id, number, lease, leader_epoch, tail_leases)
               select *, array_remove(array[lease], null)
               from unnest($1::bytea[], $2::integer[], $3::uuid[], $4::integer[]) as new (topic, number, lease, epoch)
               on conflict (topic_id, number) do update
               set lease = excluded.lease, leader_epoch = excluded.leader_epoch,
                   tail_leases = array_remove(old.tail_leases, excluded.lease) || excluded.tail_leases""",
            *zip(*assignments, strict=True),
        )


async def delete_topics(connection: Connection, topic_ids: Sequence[TopicId]) -> None:
    """Remove the partitions of deleted topics. The collector removes their segments and WAL rows."""
    if topic_ids:
        await connection.execute("delete from partition where topic_id = any($1::bytea[])", topic_ids)
