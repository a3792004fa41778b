"""Offset lookup by timestamp (ListOffsets), shared by the consumer and the admin client."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from ottla.errors import KafkaError, error_for_code
from ottla.model import NO_LEADER_EPOCH, IsolationLevel, TopicPartition

PARTITIONS_PER_REQUEST: Final = 1000
"""Larger lookups are split, so that none occupies a broker for long."""


class OffsetAndTimestamp(NamedTuple):
    """A lookup result. `offset` is -1 if no record is late enough; the other fields are -1 if not reported."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


type OffsetResults = dict[TopicPartition, "OffsetAndTimestamp | KafkaError"]


async def list_offsets(
    cluster: Cluster,
    timestamps_ms: Mapping[TopicPartition, int],
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    deadline: float | None = None,
    *,
    checks_epoch: bool = False,
) -> OffsetResults:
    """Look up offsets at the partition leaders.

    Args:
        cluster: The cluster to query.
        timestamps_ms: A timestamp, `LATEST_TIMESTAMP` or another special value for each partition.
        isolation_level: With READ_COMMITTED, the latest offset is the last stable offset.
        deadline: The loop time at which retries stop; by default after `api_timeout_ms`.
        checks_epoch: Accept a result only from the leader epoch in the cached metadata, as a consumer must.

    Returns:
        The offset or error of each partition.

    Raises:
        ClusterUnreachable: No broker is reachable.
    """
    request = partial(_request_offsets, cluster, timestamps_ms, isolation_level, checks_epoch=checks_epoch)
    return await call_leaders(cluster, timestamps_ms, request, deadline)


async def require_offsets(
    cluster: Cluster, timestamps_ms: Mapping[TopicPartition, int], isolation_level: IsolationLevel
) -> dict[TopicPartition, OffsetAndTimestamp]:
    """Look up offsets for a consumer, and raise the first error of a topic or partition."""
    await cluster.require_topics(partition.topic for partition in timestamps_ms)
    found: dict[TopicPartition, OffsetAndTimestamp] = {}
    for partition, result in (await list_offsets(cluster, timestamps_ms, isolation_level, checks_epoch=True)).items():
        if isinstance(result, KafkaError):
            raise result
        found[partition] = result
    return found


async def available_offsets(
    cluster: Cluster,
    partitions: Iterable[TopicPartition],
    timestamp_ms: int,
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
) -> dict[TopicPartition, int]:
    """Look up offsets, omitting partitions that fail or are offline. It does not wait for them to get a leader."""
    led = [partition for partition in partitions if cluster.leader_of(partition) is not None]
    found: dict[TopicPartition, int] = {}
    for chunk in batched(led, PARTITIONS_PER_REQUEST):
        request = partial(_request_offsets, cluster, dict.fromkeys(chunk, timestamp_ms), isolation_level)
        results = await call_leaders(cluster, chunk, request, waits_for_leaders=False)
        found |= {key: result.offset for key, result in results.items() if not isinstance(result, KafkaError)}
    return found


async def _request_offsets(
    cluster: Cluster,
    timestamps_ms: Mapping[TopicPartition, int],
    isolation_level: IsolationLevel,
    connection: Connection,
    partitions: list[TopicPartition],
    *,
    checks_epoch: bool = False,
) -> OffsetResults:
    topics: defaultdict[str, list[ListOffsetsPartition]] = defaultdict(list)
    for partition in partitions:
        topics[partition.topic].append(
            ListOffsetsPartition(
                partition_index=partition.partition,
                current_leader_epoch=cluster.leader_epoch_of(partition) if checks_epoch else NO_LEADER_EPOCH,
                timestamp=timestamps_ms[partition],
            )
        )
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation_level,
        topics=[ListOffsetsTopic(name=name, partitions=rows) for name, rows in topics.items()],
        timeout_ms=cluster.settings.connection.request_timeout_ms,
    )
    response = await connection.call(ApiKey.LIST_OFFSETS, request, ListOffsetsResponse)
    return {
        TopicPartition(topic.name, row.partition_index): _named_error(topic.name, row.partition_index, row.error_code)
        or OffsetAndTimestamp(row.offset, row.timestamp, row.leader_epoch)
        for topic in response.topics
        for row in topic.partitions
    }


def _named_error(topic: str, partition: int, code: int) -> KafkaError | None:
    error = error_for_code(code)
    return None if error is None else type(error)(f"{topic}-{partition}: {error.sentence}")
