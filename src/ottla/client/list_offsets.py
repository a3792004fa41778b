"""Offset lookup by timestamp (ListOffsets), shared by the consumer and the admin client."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from ottla.client.cluster import Cluster
from ottla.client.retry import Reaction, reaction_to
from ottla.errors import KafkaError, LeaderNotAvailable, UnknownTopicOrPartition, error_for_code
from ottla.model import IsolationLevel, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)


class OffsetAndTimestamp(NamedTuple):
    """A lookup result. `offset` is -1 if no record is late enough; the other fields are -1 if not reported."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


OffsetResults = dict[TopicPartition, "OffsetAndTimestamp | KafkaError"]


async def list_offsets(
    cluster: Cluster,
    timestamps_ms: Mapping[TopicPartition, int],
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
) -> OffsetResults:
    """Look up offsets at the partition leaders.

    Args:
        cluster: The cluster to query.
        timestamps_ms: A timestamp, `LATEST_TIMESTAMP` or another special value for each partition.
        isolation_level: With READ_COMMITTED, the latest offset is the last stable offset.
        deadline: The loop time at which retries stop; by default after `api_timeout_ms`.

    Returns:
        The offset or error of each partition.

    Raises:
        ClusterUnreachable: No broker is reachable.
    """
    answers: OffsetResults = {}
    left = dict(timestamps_ms)
    deadline = cluster.deadline()
    attempt = 0
    while left:
        by_leader: defaultdict[int | None, dict[TopicPartition, int]] = defaultdict(dict)
        for partition, timestamp_ms in left.items():
            by_leader[cluster.leader_of(partition)][partition] = timestamp_ms
        answers.update((partition, _missing(cluster, partition)) for partition in by_leader.get(None, ()))
        asked = await asyncio.gather(
            *(_ask(cluster, node, rows, isolation_level) for node, rows in by_leader.items() if node is not None)
        )
        for rows in asked:
            answers.update(rows)
        left = {partition: left[partition] for partition in left if _is_worth_asking_again(answers[partition], attempt)}
        if left:
            attempt += 1
            error = next(answer for answer in map(answers.__getitem__, left) if isinstance(answer, KafkaError))
            try:
                if attempt > 1 or None not in by_leader:
                    await cluster.pause(attempt, deadline, error)
            except KafkaError:
                return answers
            cluster.want({partition.topic for partition in left})
            await cluster.refresh()
    return answers


async def _ask(
    cluster: Cluster, node_id: int, timestamps_ms: Mapping[TopicPartition, int], isolation_level: IsolationLevel
) -> OffsetResults:
    topics: defaultdict[str, list[ListOffsetsPartition]] = defaultdict(list)
    for partition, timestamp_ms in timestamps_ms.items():
        topics[partition.topic].append(
            ListOffsetsPartition(partition_index=partition.partition, timestamp=timestamp_ms)
        )
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation_level,
        topics=[ListOffsetsTopic(name=name, partitions=rows) for name, rows in topics.items()],
        timeout_ms=cluster.settings.connection.request_timeout_ms,
    )
    try:
        response = await cluster.call(ApiKey.LIST_OFFSETS, request, ListOffsetsResponse, node_id)
    except KafkaError as error:
        return dict.fromkeys(timestamps_ms, error)
    return {
        TopicPartition(topic.name, row.partition_index): _named_error(topic.name, row.partition_index, row.error_code)
        or OffsetAndTimestamp(row.offset, row.timestamp, row.leader_epoch)
        for topic in response.topics
        for row in topic.partitions
    }


def _named_error(topic: str, partition: int, code: int) -> KafkaError | None:
    error = error_for_code(code)
    return None if error is None else type(error)(f"{topic}-{partition}: {error.sentence}")


def _missing(cluster: Cluster, partition: TopicPartition) -> KafkaError:
    error = cluster.topic_errors.get(partition.topic)
    if error is not None:
        return error
    topic = cluster.topics.get(partition.topic)
    if topic is not None and not 0 <= partition.partition < len(topic.partitions):
        return UnknownTopicOrPartition(f"{partition} does not exist; the topic has {len(topic.partitions)} partitions")
    return LeaderNotAvailable(f"{partition} has no leader")


def _is_worth_asking_again(answer: OffsetAndTimestamp | KafkaError, attempt: int) -> bool:
    """A topic that is unknown after fresh metadata does not exist; other troubles may pass."""
    if not isinstance(answer, KafkaError):
        return False
    is_missing = isinstance(answer, UnknownTopicOrPartition)
    return reaction_to(answer) is not Reaction.GIVE_UP and (attempt < 2 or not is_missing)
