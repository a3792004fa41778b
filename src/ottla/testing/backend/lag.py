"""Counts the records that a group has yet to handle. Subtracting offsets would count transaction markers too."""

from collections import defaultdict
from collections.abc import Iterator, Mapping

from ottla.common.records.control import ControlType, marker_of
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.testing.backend.coordinators import get_group, members_of, share_state
from ottla.testing.backend.last_subscriptions import LastSubscriptions
from ottla.testing.backend.topics import get_partitions, read_batches, read_partition, user_topics
lazy from ottla.server.broker.groups.group import Group
lazy from ottla.server.broker.groups.share.group import ShareGroup
lazy from ottla.server.broker.share.window import FINISHED


def lag(last: LastSubscriptions, group_id: str, topic: str | None, broker: Broker) -> dict[TopicPartition, int]:
    """Return the count for each partition of one topic, or of those that the group reads."""
    group = get_group(broker, group_id)
    if isinstance(group, ShareGroup):
        return _share_lag(broker, group, topic)
    committed, existing = broker.groups.committed_offsets(group_id), user_topics(broker)
    subscribed = last.select(group_id, existing) if group.is_empty else set(filter(group.is_subscribed_to, existing))
    topics = [name for name in existing if name in committed or name in subscribed]
    lags = {}
    for name in topics if topic is None else [topic]:
        for number, partition in enumerate(get_partitions(broker, name)):
            position = committed.get(name, {}).get(number)
            offsets = _offsets_to_handle(partition, 0 if position is None else position.offset)
            lags[partition.topic_partition] = sum(1 for _ in offsets)
    return lags


def _share_lag(broker: Broker, group: ShareGroup, topic: str | None) -> dict[TopicPartition, int]:
    known = {*group.subscribed_topics(), *map(broker.topic_name, group.partitions.topic_ids)}
    lags = {}
    for name in [name for name in user_topics(broker) if name in known] if topic is None else [topic]:
        for partition in get_partitions(broker, name):
            state = share_state(broker, group, partition)
            finished = [range(first, last + 1) for first, last, status, _ in state.runs if status in FINISHED]
            offsets = _offsets_to_handle(partition, max(0, state.start_offset))
            lags[partition.topic_partition] = sum(all(offset not in run for run in finished) for offset in offsets)
    return lags


def _offsets_to_handle(partition: Partition, start: int) -> Iterator[int]:
    """Yield the offsets from `start` on of all records that are neither aborted nor part of an open transaction."""
    for record in read_partition(partition, start, IsolationLevel.READ_COMMITTED):
        yield record.offset

    # That read has stopped at the first open transaction. The records behind it are only hidden for now.
    offsets = partition.offsets()
    position = max(start, offsets.last_stable_offset, offsets.log_start_offset)
    undecided: dict[int, list[int]] = defaultdict(list)  # by producer id
    while position < offsets.high_watermark and (batches := read_batches(partition, position)):
        for batch in batches:
            if batch.is_control:
                ended, marker = undecided.pop(batch.producer_id, []), marker_of(batch)
                if marker is not None and marker.type is ControlType.COMMIT:
                    yield from ended
                continue
            found = [record.offset for record in batch.decode() if record.offset >= position]
            if batch.is_transactional:
                undecided[batch.producer_id] += found
            else:
                yield from found
        position = batches[-1].next_offset


def describe_group(last: LastSubscriptions, group: Group, broker: Broker) -> str:
    """Return one line with a group's state, members and lag."""
    line = f"{group.group_id!r}: {group.state_name}, clients {sorted(members_of(group).values())}"
    return f"{line}, {describe_lag(lag(last, group.group_id, None, broker))}"


def describe_lag(lags: Mapping[TopicPartition, int]) -> str:
    if not lags:
        return "no subscribed topic and no committed offset"
    behind = ", ".join(f"{partition}: {count}" for partition, count in lags.items() if count)
    return f"lag {sum(lags.values())}" + (f" ({behind})" if behind else "")
