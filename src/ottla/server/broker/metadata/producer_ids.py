"""Producer id allocation, from blocks of 1,000 that are recorded before use.

The rest of a block is skipped after a restart, so an id is never reused.

Ids are divided into ranges of 2^40, and a cluster issues ids from one range. The target of a mirror moves to a range
above its source's, because a partition would take two producers with the same id for one.
"""

from typing import Final, NamedTuple

from ottla.errors import InvalidRequest, UnknownServerError
from ottla.model import FIRST_RESERVED_PRODUCER_ID, PRODUCER_ID_RANGE_BITS
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import ProducerIdsRecord

PRODUCER_IDS_PER_BLOCK: Final = 1_000
_LAST_PRODUCER_ID: Final = 2**63 - 1


class ProducerIdBlock(NamedTuple):
    """Ids from `first_id` up to but not including `end_id`."""

    first_id: int
    end_id: int


def decide_producer_id_block(view: MetadataView, *, broker_epoch: int) -> Decision[ProducerIdBlock]:
    """Allocate the next block to this broker."""
    first_id = view.next_producer_id
    if first_id > _LAST_PRODUCER_ID - PRODUCER_IDS_PER_BLOCK:
        raise UnknownServerError("The 64-bit range of producer ids is exhausted.")
    block = ProducerIdBlock(first_id, first_id + PRODUCER_IDS_PER_BLOCK)
    record = ProducerIdsRecord(broker_id=view.node_id, broker_epoch=broker_epoch, next_producer_id=block.end_id)
    return Decision([record], block)


def decide_producer_id_range(view: MetadataView, above_id: int, *, broker_epoch: int) -> Decision[None]:
    """Move to the range after that of `above_id`, unless the cluster is there or further. Raises `InvalidRequest`."""
    first_id = ((above_id >> PRODUCER_ID_RANGE_BITS) + 1) << PRODUCER_ID_RANGE_BITS
    if first_id >= FIRST_RESERVED_PRODUCER_ID:
        raise InvalidRequest(f"There is no range of producer ids above {above_id}.")
    record = ProducerIdsRecord(broker_id=view.node_id, broker_epoch=broker_epoch, next_producer_id=first_id)
    return Decision([record] if view.next_producer_id < first_id else [], None)


class ProducerIds:
    """The unused rest of this broker's block."""

    __slots__ = ("_end_id", "_next_id")

    def __init__(self) -> None:
        self._next_id = self._end_id = 0

    @property
    def is_empty(self) -> bool:
        return self._next_id == self._end_id

    def refill(self, block: ProducerIdBlock) -> None:
        self._next_id, self._end_id = block

    def take(self, next_block_id: int, lowest_id: int) -> int | None:
        """Return an id that is unique in the cluster, or None if the block is used up.

        The block is discarded if the cluster's next one, which starts at `next_block_id`, is in another range. It
        is also discarded if it lies below `lowest_id`, as when a cluster's broker has kept running through a restore.
        """
        is_in_old_range = self._end_id >> PRODUCER_ID_RANGE_BITS < next_block_id >> PRODUCER_ID_RANGE_BITS
        if is_in_old_range or self._next_id < lowest_id:
            self._next_id = self._end_id
        if self.is_empty:
            return None
        self._next_id += 1
        return self._next_id - 1
