"""Routing of per-partition requests to partition leaders, with retries when a leader moves."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, cast

from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.time_limits import GRACE_SECONDS
from ottla.errors import KafkaError, LeaderNotAvailable, UnknownServerError, UnknownTopicOrPartition
from ottla.model import TopicPartition

type LeaderRequest[R] = Callable[[Connection, list[TopicPartition]], Awaitable[Mapping[TopicPartition, R | KafkaError]]]
"""Sends one request for partitions that share a leader, and returns each partition's result."""

MISSING_TOPIC_ATTEMPTS: Final = 3
"""A new topic may not have reached every broker yet, so a missing one is looked up more than once."""


async def call_leaders[R](
    cluster: Cluster,
    partitions: Iterable[TopicPartition],
    request: LeaderRequest[R],
    deadline: float | None = None,
    *,
    waits_for_leaders: bool = True,
) -> dict[TopicPartition, R | KafkaError]:
    """Run `request` on all leaders concurrently and return each partition's result or last error.

    Retriable errors are retried with fresh metadata until the loop time `deadline` (default: the API timeout).
    Without `waits_for_leaders`, a partition that the metadata shows as offline is not. Raises `ClusterUnreachable`.
    """
    results: dict[TopicPartition, R | KafkaError] = {}
    pending = list(partitions)
    generation = cluster.generation
    loop = asyncio.get_running_loop()
    seconds, began = cluster.limits.call_seconds, loop.time()
    deadline = cluster.deadline() if deadline is None else deadline
    await cluster.load_topics(partition.topic for partition in pending)

    async def call(node_id: int | None, group: list[TopicPartition]) -> None:
        if node_id is None:
            results.update((partition, no_leader_error(cluster, partition)) for partition in group)
            return
        try:
            async with cluster.time_limit(seconds):  # for each leader, so that the others' results are kept
                found = await request(await cluster.connection_to(node_id), group)
        except KafkaError as error:
            found = dict.fromkeys(group, error)
        omitted = UnknownServerError(f"the response of broker {node_id} omits the partition")
        results.update((partition, found.get(partition, omitted)) for partition in group)

    def seconds_left() -> float:
        ends_at = max(began + cluster.limits.call_seconds, deadline + GRACE_SECONDS)
        return max(ends_at - loop.time(), GRACE_SECONDS)

    attempt = 0
    while True:
        attempt += 1
        by_leader: defaultdict[int | None, list[TopicPartition]] = defaultdict(list)
        for partition in pending:
            by_leader[cluster.leader_of(partition)].append(partition)
        await asyncio.gather(*(call(node_id, group) for node_id, group in by_leader.items()))
        pending = [partition for partition in pending if _can_retry(cluster, partition, results[partition], attempt)]
        if not waits_for_leaders:
            pending = [partition for partition in pending if cluster.leader_of(partition) is not None]
        delay = cluster.retry_delay_seconds(attempt)
        if not pending or loop.time() + delay > deadline:
            return results
        cluster.limits.note_error(cast(KafkaError, results[pending[0]]))
        await asyncio.sleep(delay)
        cluster.check_generation(generation)
        async with cluster.time_limit(seconds_left()):
            await cluster.refresh()
        seconds = seconds_left()


def _can_retry(cluster: Cluster, partition: TopicPartition, result: object, attempt: int) -> bool:
    if isinstance(result, UnknownTopicOrPartition) and cluster.leader_of(partition) is None:
        return attempt < MISSING_TOPIC_ATTEMPTS
    return isinstance(result, KafkaError) and result.retriable


def no_leader_error(cluster: Cluster, partition: TopicPartition) -> KafkaError:
    """Return the reason why the cached metadata has no leader for a partition."""
    error = cluster.topic_errors.get(partition.topic)
    if error is not None:
        return error
    topic = cluster.topics.get(partition.topic)
    if topic is not None and not 0 <= partition.partition < len(topic.partitions):
        return UnknownTopicOrPartition(f"{partition} does not exist; the topic has {len(topic.partitions)} partitions")
    return LeaderNotAvailable(f"{partition} has no leader")
