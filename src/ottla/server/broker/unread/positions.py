"""`LocalPositions`: the committed offsets and share start offsets that this broker's coordinators store.

A coordinator applies a commit in memory before the commit is durable. Retention must not rely on such a position:

1. A group at the offset 10 commits the offset 40.
2. Retention sees 40, and deletes the records below it.
3. The power fails before the commit is flushed. The group is at 10 again, and the records from 10 to 39 are gone.

So there are two ways to ask. `durable` waits until a crash can no longer undo the positions, and only its result may
allow a deletion. `current` answers at once. A review uses it at the last moment, to notice that a group has moved.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from ottla.errors import KafkaError
from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC
from ottla.server.broker.runtime.peers import PartitionRef, Positions
from ottla.server.broker.runtime.shards import ShardSet
from ottla.server.broker.runtime.share_state import ShareKey
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.unread.expired_offsets import ExpiredOffsets
from ottla.server.broker.view import BrokerView

POSITION_TOPICS: Final = (OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC)
"""The internal topics that store positions. A coordinator has one shard for each of their partitions."""

type StartedCoordinators = Callable[[], Mapping[str, ShardSet[Any]]]
"""Returns the shards of each coordinator that has started, by the name of its internal topic."""


class LocalPositions:
    def __init__(self, broker: BrokerView, coordinators: StartedCoordinators, expired: ExpiredOffsets) -> None:
        self._broker = broker
        self._coordinators = coordinators
        self._expired = expired

    def durable(self, partitions: Collection[PartitionRef]) -> Steps[Positions]:
        """Serve `Peers.positions`: return the durable positions of all this broker's groups in these partitions."""
        found = Positions()
        for internal_topic in POSITION_TOPICS:
            yield from self._read_coordinator(internal_topic, partitions, found)
        self._add_expired(partitions, found)  # last, so that it includes offsets that expired during the waits above
        return found

    def current(self, group_id: str, partition: PartitionRef) -> int | None:
        """Return a position that may not be durable yet, or None if no shard of this broker has one."""
        offset = self._committed_offset(group_id, partition)
        if offset is None:
            return self._share_start_offset(group_id, partition)
        return offset

    def _read_coordinator(
        self, internal_topic: str, partitions: Collection[PartitionRef], found: Positions
    ) -> Steps[None]:
        """Add the positions in one coordinator's shards to `found`, and note there if some may be missing."""
        internal_partitions = self._broker.partitions_of(internal_topic)
        shards = self._coordinators().get(internal_topic)
        if shards is None:
            if internal_partitions:  # positions may be stored, but their coordinator has not started
                found.is_complete = False
            return
        with_shard = internal_partitions[: shards.partition_count]  # partitions that were added later are not used
        led_numbers = [one.topic_partition.partition for one in with_shard if one.is_led]
        for number in led_numbers:
            try:
                yield from _read_shard(shards, number, partitions, found)
            except KafkaError:
                found.is_complete = False
        if shards.is_loading:
            found.is_complete = False

    def _add_expired(self, partitions: Collection[PartitionRef], found: Positions) -> None:
        """Add the expired offsets whose unread records have yet to be counted. `expired_offsets.py` says why."""
        wanted = set(partitions)
        for group in self._expired.queue:
            for partition, offset in group.offsets.items():
                if partition in wanted:
                    found.add(group.group_id, partition, offset)

    def _committed_offset(self, group_id: str, partition: PartitionRef) -> int | None:
        shards = self._coordinators().get(OFFSETS_TOPIC)
        if shards is None:
            return None
        try:
            shard = shards.for_key(group_id).shard
        except KafkaError:  # this broker does not serve the group's shard
            return None
        offset: int | None = shard.offsets.position(group_id, partition)
        return offset

    def _share_start_offset(self, group_id: str, partition: PartitionRef) -> int | None:
        shards = self._coordinators().get(SHARE_GROUP_STATE_TOPIC)
        if shards is None:
            return None
        key = ShareKey(group_id, partition.topic_id, partition.topic_partition.partition)
        try:
            state = shards.for_key(key.coordinator_key).find(key)
        except KafkaError:  # this broker does not serve the key's shard
            return None
        offset: int | None = None if state is None else state.start_offset
        return offset


def _read_shard(
    shards: ShardSet[Any], number: int, partitions: Collection[PartitionRef], found: Positions
) -> Steps[None]:
    """Add a shard's positions to `found`. Raises `KafkaError` if the shard is not served."""
    yield from shards.wait_for(number)
    # The two coordinators store different objects. The group coordinator wraps each shard, and keeps the positions in
    # the shard's `offsets`. The share coordinator stores the shard itself.
    if shards.topic == OFFSETS_TOPIC:
        shard = shards.get(number).shard
        positions = shard.offsets.positions(partitions)
    else:
        shard = shards.get(number)
        positions = shard.positions(partitions)
    # Read first, and wait afterwards. In the other order, a commit that arrived during the wait would be read although
    # it is not durable.
    if positions:
        yield from shard.log.wait_durable()
    for group_id, partition, offset in positions:
        found.add(group_id, partition, offset)
    yield
