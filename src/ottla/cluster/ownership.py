"""The contract between the control plane, which decides who owns a partition, and the data plane, which stores it.

The statements here run in the transaction of the metadata change that they mirror. A partition may change its lease
only after the owner's `SharedLog.resign` has completed, or together with fencing the owner's lease.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol
from uuid import UUID

from ottla.cluster.database.sessions import Connection
from ottla.cluster.errors import StoreError
from ottla.engine import SharedLog, Ticket
from ottla.model import ProducerIdentity, TopicId, TopicPartition


class LeaseListener(Protocol):
    """Receives what the data plane learns about its lease. The first three calls should lead to `ClusterLog.detach`."""

    def on_fenced(self) -> None:
        """A commit found the lease fenced."""

    def on_regression(self, reason: str) -> None:
        """The database has lost commits that it confirmed. The cluster must halt."""

    def on_storage_failure(self, reason: str) -> None:
        """This broker cannot use its cache or tell the outcome of a commit, and should surrender its lease."""

    def on_discarded(self, partitions: Collection[TopicPartition], error: StoreError) -> None:
        """Records of these partitions could not be uploaded. The partitions have resigned, and need a new term."""

    def expect_retry(
        self, partition: TopicPartition, producer: ProducerIdentity, sequence: int, expires_ms: int
    ) -> None:
        """This batch was discarded, and its producer's later ones must not overtake it. See `ExpectedRetries`."""


class LateCommit(NamedTuple):
    """A commit that seems to hang. `next_end` completes when any commit ends; ask again then."""

    age_seconds: float
    next_end: Ticket


class LeasedLog(SharedLog, Protocol):
    """The data plane, which commits under the lease that it is attached to."""

    @property
    def confirmed_seq(self) -> int: ...

    def attach(self, lease_id: UUID, listener: LeaseListener, /) -> None: ...

    def detach(self) -> None: ...

    def new_object(self) -> AbstractContextManager[str]: ...

    def late_commit(self) -> LateCommit | None: ...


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
