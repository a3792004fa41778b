"""Keeps the producer ids of the target apart from those of the source.

A partition identifies a producer by its id alone. With an id from the copy, a new producer's records would be dropped
as duplicates, and its markers would decide the source's transactions.
"""

from itertools import batched

from ottla.client.requests.results import all_or_raise
from ottla.common.inputs.wording import some
from ottla.model import FIRST_RESERVED_PRODUCER_ID, PRODUCER_ID_RANGE_BITS, TopicPartition
from ottla.toolkit.mirror.model import Messages, MirrorError
from ottla.toolkit.mirror.side import PARTITIONS_PER_REQUEST, Side
from ottla.toolkit.mirror.survey import read_mirrors


class TargetInUse(MirrorError):
    """Producers of the target hold ids that the source uses too."""


async def highest_id(source: Side, target: Side) -> int:
    """Return an id from the source's range. Kafka counts from 0; the target refuses a batch that shows otherwise.

    Of the target's own backup, return the highest id that it has issued.
    """
    next_id = await source.next_producer_id() or 0
    return next_id - 1 if source.is_backup_of(target) else next_id


async def check_producers(source: Side, target: Side, source_id: int) -> int | None:
    """Return the target's next id if it must be raised above `source_id`. Raises `TargetInUse` if that is too late."""
    next_id = await target.next_producer_id() or 0
    if source.is_backup_of(target):  # each id means the same producer in both, if the target has issued it
        if source_id >= next_id:
            raise TargetInUse(
                f"the backup has producer ids up to {source_id}, which the target has yet to issue, so it is not from "
                "the target's past; restore the whole backup instead"
            )
        return None
    if next_id >> PRODUCER_ID_RANGE_BITS > source_id >> PRODUCER_ID_RANGE_BITS:
        return None
    if _has_issued_ids(next_id) and (users := await _users_of_ids(target)):
        raise TargetInUse(
            f"the target has producers of its own ({some(users)}), whose ids may equal the source's, which would lose "
            "records after a promotion; mirror into a new Ottla"
        )
    return next_id


async def separate_producer_ids(source: Side, target: Side, source_id: int, messages: Messages) -> None:
    """Make the target issue ids above the range of `source_id`. Raises `TargetInUse`."""
    next_id = await check_producers(source, target, source_id)
    if next_id is not None:
        await target.raise_producer_ids(source_id)
        if _has_issued_ids(next_id):  # `ottla ready` takes one too
            messages.warn("if a producer is already connected to the target, restart it before the promotion")


def _has_issued_ids(next_id: int) -> bool:
    return next_id % (1 << PRODUCER_ID_RANGE_BITS) > 0


async def _users_of_ids(target: Side) -> list[str]:
    users = {f"transactional id {one.transactional_id}" for one in await target.admin.transactions.list_transactions()}
    topics, mirrors = await read_mirrors(target)
    partitions = [
        TopicPartition(name, one.partition)
        for name in topics.keys() - mirrors.keys()
        for one in topics[name].partitions
    ]
    for chunk in batched(partitions, PARTITIONS_PER_REQUEST):
        for key, producers in all_or_raise(await target.admin.replicas.producers(chunk)).items():
            if any(one.producer_id < FIRST_RESERVED_PRODUCER_ID for one in producers):
                users.add(f"topic {key.topic}")
    return sorted(users)
