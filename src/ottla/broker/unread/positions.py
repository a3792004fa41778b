"""`LocalPositions`: the committed offsets and share start offsets that this broker's coordinators store."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

from ottla.broker.runtime.peers import PartitionRef, Positions
from ottla.broker.runtime.shards import ShardSet
from ottla.broker.runtime.share_state import ShareKey
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.share.host import ShareHost
from ottla.errors import KafkaError
from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC

POSITION_TOPICS: Final = (OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC)


class LocalPositions:
    """Looks up the groups' positions in this broker's coordinators.

    `coordinators` returns the shards of the coordinators that have started, by internal topic.
    """

    def __init__(self, broker: ShareHost, coordinators: Callable[[], Mapping[str, ShardSet[Any]]]) -> None:
        self._broker = broker
        self._coordinators = coordinators
        self.expired: deque[tuple[str, Mapping[PartitionRef, int]]] = deque()
        """Groups with their expired offsets, until their unread records are counted.

        `durable` still returns these positions, because records and offsets both expire after a week by default.
        Otherwise retention could delete the records before they are counted, and their loss would go unreported.
        """

    def durable(self, partitions: Collection[PartitionRef]) -> Steps[Positions]:
        """Return the positions of all groups in these partitions, once a crash can no longer undo them."""
        found = Positions()
        for topic in POSITION_TOPICS:
            stored_in, shards = self._broker.partitions_of(topic), self._coordinators().get(topic)
            if shards is None:
                found.is_complete &= not stored_in
                continue
            for number in [one.topic_partition.partition for one in stored_in[: shards.partition_count] if one.is_led]:
                try:
                    yield from _read_shard(shards, number, partitions, found)
                except KafkaError:
                    found.is_complete = False
            found.is_complete &= not shards.is_loading
        wanted = set(partitions)
        for group_id, offsets in self.expired:
            for partition in filter(wanted.__contains__, offsets):
                found.add(group_id, partition, offsets[partition])
        return found

    def current(self, group_id: str, partition: PartitionRef) -> int | None:
        """Return a position that may not be durable yet, or None if no shard of this broker has one."""
        coordinators, offset = self._coordinators(), None
        if OFFSETS_TOPIC in coordinators:
            with suppress(KafkaError):
                offset = coordinators[OFFSETS_TOPIC].for_key(group_id).shard.offsets.position(group_id, partition)
        if offset is None and SHARE_GROUP_STATE_TOPIC in coordinators:
            key = ShareKey(group_id, partition.topic_id, partition.topic_partition.partition)
            with suppress(KafkaError):
                state = coordinators[SHARE_GROUP_STATE_TOPIC].for_key(key.coordinator_key).find(key)
                offset = None if state is None else state.start_offset
        return offset


def _read_shard(
    shards: ShardSet[Any], number: int, partitions: Collection[PartitionRef], found: Positions
) -> Steps[None]:
    """Add a shard's positions to `found`. Raises `KafkaError` if the shard is not served."""
    yield from shards.wait_for(number)
    if shards.topic == OFFSETS_TOPIC:
        shard = shards.get(number).shard
        positions = shard.offsets.positions(partitions)
    else:
        shard = shards.get(number)
        positions = shard.positions(partitions)
    if positions:
        yield from shard.log.wait_durable()
    for position in positions:
        found.add(*position)
    yield
