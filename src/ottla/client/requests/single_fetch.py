"""A single Fetch request, for tools that choose their own offsets: the console, the mirror and the registry."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.requests.fetch_session import (
    TOPIC_IDS_FROM,
    FetchPosition,
    SessionRequest,
    forgotten_rows,
    topic_rows,
)
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse, PartitionData
from ottla.model import ZERO_TOPIC_ID, IsolationLevel, TopicId, TopicPartition

_LAST_EPOCH_FROM: Final = 12
_NO_SESSION: Final = -1


class Fetched(NamedTuple):
    """A Fetch response. A throttled one has no partitions, and an incremental one only those that changed."""

    session_id: int
    is_throttled: bool
    partitions: dict[TopicPartition, PartitionData]


def without_session(positions: Mapping[TopicPartition, FetchPosition]) -> SessionRequest:
    """Return the plan of a fetch that the broker does not cache."""
    plan = SessionRequest(0, _NO_SESSION)
    plan.positions += positions.items()
    return plan


async def send_fetch(
    cluster: Cluster,
    connection: Connection,
    plan: SessionRequest,
    *,
    max_bytes: int,
    max_wait_ms: int,
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    last_epochs: Mapping[TopicPartition, int] | None = None,
) -> Fetched:
    """Fetch by topic id, or by name if the plan or the cluster lacks an id. Raises the error of the whole request.

    With `last_epochs`, the leader epoch of each partition's previous batch, the broker reports where its log diverges.
    """
    ids = {position.topic_id for _, position in plan.positions}
    ids.update(topic.topic_id for topic in cluster.topics.values())  # a session's plan names only what changed
    version = connection.version_for(ApiKey.FETCH, TOPIC_IDS_FROM - 1 if ZERO_TOPIC_ID in ids else None)
    request = FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=1,
        max_bytes=max_bytes,
        isolation_level=isolation_level,
        session_id=plan.session_id,
        session_epoch=plan.session_epoch,
        topics=topic_rows(plan),
        forgotten_topics_data=forgotten_rows(plan, by_name=version < TOPIC_IDS_FROM),
    )
    if last_epochs and version >= _LAST_EPOCH_FROM:
        for topic in request.topics:
            for entry in topic.partitions:
                entry.last_fetched_epoch = last_epochs[TopicPartition(topic.topic, entry.partition)]
    response = await connection.send(ApiKey.FETCH, request, version, connection.request_timeout_ms + max_wait_ms)
    assert isinstance(response, FetchResponse)
    raise_error(response.error_code)
    partitions = {}
    for found in response.responses:
        name = found.topic or cluster.topic_name(TopicId(found.topic_id)) or ""
        partitions.update({TopicPartition(name, data.partition_index): data for data in found.partitions})
    return Fetched(response.session_id, response.throttle_time_ms > 0, partitions)


def records_of(data: PartitionData) -> memoryview:
    """Return a fetched partition's bytes, of which the last batch may be incomplete."""
    assert data.records is None or isinstance(data.records, memoryview)
    return data.records or memoryview(b"")


def aborted_of(data: PartitionData) -> list[tuple[int, int]]:
    """Return the producer id and first offset of each aborted transaction in a read_committed response."""
    return [(one.producer_id, one.first_offset) for one in data.aborted_transactions or ()]
