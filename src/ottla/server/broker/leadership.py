"""`Leadership` decides which partitions and coordinator shards a broker serves.

A single broker has `SoleLeadership`. A cluster's implementation is in `server/cluster/control/leadership.py`.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.lease import Lease
from ottla.server.broker.runtime.time_slices import Steps
lazy from ottla.server.broker.runtime.shards import ShardSet


class Leadership(Protocol):
    @property
    def lease(self) -> Lease | None:
        """What limits the right to serve; None if no other broker can take over."""

    def adopt(self, partition: Partition) -> None:
        """Take charge of a new `Partition` object, which is served unless this call says otherwise."""

    def forget(self, partition: Partition) -> None:
        """Stop serving a partition whose topic was deleted."""

    def open_shards(self, shards: ShardSet[Any], partitions: Sequence[Partition]) -> None:
        """Have a coordinator topic's shards loaded whenever this broker leads their partitions. Idempotent."""

    def wait_until_loaded(self, partitions: Sequence[Partition]) -> Steps[None]:
        """Wait briefly for those of the partitions that this broker is loading."""


class SoleLeadership:
    """Leads every partition from its creation to its deletion."""

    lease = None

    def adopt(self, partition: Partition) -> None:
        pass

    def forget(self, partition: Partition) -> None:
        pass

    def open_shards(self, shards: ShardSet[Any], partitions: Sequence[Partition]) -> None:
        if not shards.partition_count:
            shards.open(len(partitions))
            for number, partition in enumerate(partitions):
                shards.load(number, partition.leader_epoch)

    def wait_until_loaded(self, partitions: Sequence[Partition]) -> Steps[None]:
        yield from ()
