"""`Side`: the requests that the mirror sends to its source or its target, beyond those of `Admin`."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched
from typing import Final, NamedTuple

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.client.errors import raise_error
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import TopicInfo
from ottla.client.requests.fetch_session import FetchPosition
from ottla.client.requests.leaders import call_leaders
from ottla.client.requests.list_offsets import list_offsets
from ottla.client.requests.results import or_raise
from ottla.client.requests.single_fetch import records_of, send_fetch, without_session
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla.common.protocol.messages.fetch import PartitionData
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.common.protocol.mirror import (
    PRODUCE_VERSION,
    ChangedTopic,
    CopiedPartition,
    MirrorPartitionState,
    MirrorRequest,
    MirrorResponse,
    as_tags,
    from_payload,
)
from ottla.common.protocol.mirror_tag import find_payload
from ottla.common.records.batch import next_batch_size
from ottla.errors import KafkaError, RequestTimedOut, UnsupportedVersion, error_for_code
from ottla.model import IsolationLevel, TopicId, TopicPartition

NO_RETRIES: Final = 0.0
"""A deadline that has passed, so that one unavailable partition delays no other."""
ACCESS_PER_REQUEST: Final = 1000
TOPICS_PER_REQUEST: Final = 100
PARTITIONS_PER_REQUEST: Final = 2_000
PROBE_BYTES: Final = 128 * 1024
PROBE_WAIT_MS: Final = 1_000
FETCH_BYTES: Final = 1024 * 1024
THROTTLED_SECONDS: Final = 60.0
"""How long `fetch` waits for a quota. That can take longer than the API timeout, and is no failure."""
_TIERED: Final = ("remote.storage.enable", "confluent.tier.enable", "redpanda.remote.read")
_OMITTED: Final = "the response omits the partition, as it does over a quota"

type States = dict[TopicPartition, "MirrorPartitionState | KafkaError"]


class NoMirrorSupport(UnsupportedVersion):
    """The broker is a Kafka, or an Ottla from before mirrors."""


class NoRecords(RequestTimedOut):
    """A fetch below the end returned nothing. Kafka does that, without an error, if its remote tier is slow."""

    def __init__(self, key: TopicPartition, offset: int) -> None:
        super().__init__(
            f"{key} returns no records from offset {offset} on, although that is below its end; with tiered storage, "
            "raise the broker's remote.fetch.max.wait.ms or its quota for remote reads"
        )


class Copy(NamedTuple):
    """One partition of a mirror's request."""

    topic_id: TopicId
    report: CopiedPartition
    records: memoryview | None = None


class Side:
    """A cluster, with the metadata of all its topics as of the last `refresh`."""

    def __init__(self, bootstrap: str, settings: ClusterSettings | None = None) -> None:
        self.address = bootstrap
        self.admin = Admin(bootstrap, cluster=replace(settings or ClusterSettings(), allow_auto_create_topics=False))
        self.cluster = self.admin.cluster

    async def aclose(self) -> None:
        await self.admin.close()

    @property
    def cluster_id(self) -> str:
        return self.cluster.cluster_id or ""

    def is_backup_of(self, target: Side) -> bool:
        """Whether this source serves a backup of the target. `take_survey` refuses any other source with that id."""
        return self.cluster_id == target.cluster_id

    async def refresh(self) -> dict[str, TopicInfo]:
        """Return all topics except the coordinators'."""
        response = await self.cluster.ask_metadata(None)
        self.cluster.topics.clear()  # a restored cluster has lower leader epochs, which an update would ignore
        self.cluster.update(response)
        return {name: topic for name, topic in sorted(self.cluster.topics.items()) if not topic.is_internal}

    async def topic_settings(
        self, topics: Sequence[str], names: Sequence[str] | None = None
    ) -> dict[str, dict[str, ConfigEntry] | KafkaError]:
        """Return the effective settings of each topic, or its error."""
        found = {}
        for chunk in batched(topics, TOPICS_PER_REQUEST):
            results = await self.admin.describe_configs([ConfigResource.topic(name) for name in chunk], names)
            found.update({resource.name: result for resource, result in results.items()})
        return found

    async def offsets(
        self,
        partitions: Sequence[TopicPartition],
        timestamp_ms: int,
        deadline: float | None = None,
        *,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> dict[TopicPartition, int | KafkaError]:
        """Return each partition's log start offset, high watermark or last stable offset."""
        found = await list_offsets(self.cluster, dict.fromkeys(partitions, timestamp_ms), isolation, deadline=deadline)
        return {key: one if isinstance(one, KafkaError) else one.offset for key, one in found.items()}

    async def lacks_cluster_describe(self) -> bool:
        """Without that permission, ListGroups silently omits the groups that the user may not describe."""
        request = DescribeClusterRequest(include_cluster_authorized_operations=True)
        try:
            response = await self.cluster.call(ApiKey.DESCRIBE_CLUSTER, request, DescribeClusterResponse)
        except UnsupportedVersion:  # before Kafka 2.8
            return False
        allowed = response.cluster_authorized_operations
        return allowed >= 0 and not allowed & 1 << Operation.DESCRIBE

    # ---- the mirror's extension of Produce

    async def next_producer_id(self) -> int | None:
        """Return the start of the next block of producer ids, or None if the cluster cannot hold mirrors."""
        try:
            return (await self._request(MirrorRequest())).next_producer_id
        except NoMirrorSupport:
            return None

    async def is_read_only(self) -> bool:
        """Whether this is `ottla serve --read-only`."""
        try:
            return (await self._request(MirrorRequest())).is_read_only
        except NoMirrorSupport:
            return False

    async def count_mirrors(self) -> int:
        """Return the number of mirrors, including those that this user cannot see."""
        return (await self._request(MirrorRequest())).mirror_count

    async def raise_producer_ids(self, above_id: int) -> None:
        """Make the cluster issue producer ids from a range above that of `above_id`."""
        await self._request(MirrorRequest(producer_ids_above=above_id))

    async def skip_schema_ids(self) -> None:
        """Make the cluster's registry leave a gap before its next id."""
        await self._request(MirrorRequest(skips_schema_ids=True))

    async def copied_access(self) -> set[int]:
        """Return the numbers of the ACLs and quotas that a copier has made on this cluster."""
        return set((await self._request(MirrorRequest(reads_access=True))).copied_access)

    async def note_copied_access(self, *, added: Sequence[int] = (), removed: Sequence[int] = ()) -> None:
        for chunk in batched(added, ACCESS_PER_REQUEST):
            await self._request(MirrorRequest(added_access=list(chunk)))
        for chunk in batched(removed, ACCESS_PER_REQUEST):
            await self._request(MirrorRequest(removed_access=list(chunk)))

    async def change_mirrors(self, changes: Sequence[ChangedTopic]) -> None:
        """Change marks and partition counts. Raises `InvalidUpdateVersion` if another command changed a mark first."""
        for chunk in batched(changes, TOPICS_PER_REQUEST):
            await self._request(MirrorRequest(topics=list(chunk)))

    async def _request(self, request: MirrorRequest) -> MirrorResponse:
        return (await _produce(await self.cluster.any_connection(), request, []))[1]

    async def describe(self, partitions: Mapping[TopicPartition, TopicId], deadline: float | None = None) -> States:
        """Return each partition's state as its leader sees it."""
        describe = CopiedPartition()
        return await self.send({key: Copy(topic_id, describe) for key, topic_id in partitions.items()}, deadline)

    async def send(
        self, copies: Mapping[TopicPartition, Copy], deadline: float | None = NO_RETRIES, channel: str = ""
    ) -> States:
        """Send copies and reports to the partitions' leaders. A `channel` has connections of its own."""
        return await call_leaders(self.cluster, copies, partial(self._send_to_leader, copies, channel), deadline)

    async def _send_to_leader(
        self, copies: Mapping[TopicPartition, Copy], channel: str, connection: Connection, keys: list[TopicPartition]
    ) -> States:
        if channel and (leader := self.cluster.leader_of(keys[0])) is not None:
            connection = await self.cluster.connection_to(leader, channel)
        states: States = {}
        for chunk in batched(sorted(keys), PARTITIONS_PER_REQUEST):
            topics: list[TopicProduceData] = []
            for key in chunk:
                copy = copies[key]
                if not topics or topics[-1].topic_id != copy.topic_id:
                    topics.append(TopicProduceData(topic_id=copy.topic_id))
                topics[-1].partition_data.append(PartitionProduceData(index=key.partition, records=copy.records))
            request = MirrorRequest(partitions=[copies[key].report for key in chunk])
            response, result = await _produce(connection, request, topics)
            rows = (row for topic in response.responses for row in topic.partition_responses)
            for key, row, state in zip(chunk, rows, result.partitions, strict=True):
                states[key] = error_for_code(row.error_code, row.error_message) or state
        return states

    # ---- reading

    def position(self, key: TopicPartition, topic_id: TopicId, offset: int, max_bytes: int) -> FetchPosition:
        """Return fetch parameters with the leader's epoch, so that a replaced leader refuses them."""
        epoch = -1 if self.cluster.leader_of(key) is None else self.cluster.leader_epoch_of(key)
        return FetchPosition(topic_id, offset, epoch, max_bytes)

    async def fetch(
        self,
        key: TopicPartition,
        topic_id: TopicId,
        offset: int,
        isolation: IsolationLevel,
        *,
        follower: int | None = None,
    ) -> PartitionData:
        """Fetch from a partition's leader or a `follower`, with retries.

        Without records, none follow `offset`. Raises `KafkaError`.
        """

        async def request(connection: Connection, _: list[TopicPartition]) -> dict[TopicPartition, PartitionData]:
            if follower is not None:
                connection = await self.cluster.connection_to(follower)
            plan = without_session({key: self.position(key, topic_id, offset, FETCH_BYTES)})
            send = partial(send_fetch, self.cluster, connection, plan, max_bytes=FETCH_BYTES, isolation_level=isolation)
            deadline = time.monotonic() + THROTTLED_SECONDS
            while key not in (fetched := await send(max_wait_ms=PROBE_WAIT_MS)).partitions:
                if not fetched.is_throttled or time.monotonic() >= deadline:  # the connection delays the next request
                    raise RequestTimedOut(_OMITTED)
            row = fetched.partitions[key]
            raise_error(row.error_code)
            end = row.last_stable_offset if isolation is IsolationLevel.READ_COMMITTED else row.high_watermark
            if not records_of(row) and offset < end and not await self._is_blank(key, topic_id, offset):
                raise NoRecords(key, offset)
            return {key: row}

        return or_raise((await call_leaders(self.cluster, [key], request))[key])

    async def batches_at(
        self, offsets: Mapping[TopicPartition, tuple[TopicId, int]]
    ) -> dict[TopicPartition, bytes | KafkaError]:
        """Return the first batch at or after each offset below the log's end. It is empty if there is none."""
        positions = {key: self.position(key, *where, PROBE_BYTES) for key, where in offsets.items()}
        found = await call_leaders(self.cluster, positions, partial(self._first_batches, positions, 0), NO_RETRIES)
        # Only a response's first batch may be oversized, and Kafka may read only one partition from its remote tier.
        for key in [key for key, batch in found.items() if isinstance(batch, NoRecords)]:
            request = partial(self._first_batches, positions, PROBE_WAIT_MS)
            found |= await call_leaders(self.cluster, [key], request, NO_RETRIES)
            if isinstance(found[key], NoRecords) and await self._is_blank(key, *offsets[key]):
                found[key] = b""
        return found

    async def _first_batches(
        self,
        positions: Mapping[TopicPartition, FetchPosition],
        max_wait_ms: int,
        connection: Connection,
        keys: list[TopicPartition],
    ) -> dict[TopicPartition, bytes | KafkaError]:
        plan = without_session({key: positions[key] for key in keys})
        fetched = await send_fetch(
            self.cluster, connection, plan, max_bytes=PROBE_BYTES * len(keys), max_wait_ms=max_wait_ms
        )
        found: dict[TopicPartition, bytes | KafkaError] = {}
        for key in keys:
            row = fetched.partitions.get(key)
            if row is None:
                found[key] = RequestTimedOut(_OMITTED)
                continue
            records = records_of(row)
            batch = bytes(records[: max(next_batch_size(records, 0), 0)])
            # The response's high watermark does not explain an empty one, since a new leader's may lag.
            found[key] = error_for_code(row.error_code) or batch or NoRecords(key, positions[key].offset)
        return found

    async def _is_blank(self, key: TopicPartition, topic_id: TopicId, offset: int) -> bool:
        """Return whether the log has no batch from `offset` to its end. An empty fetch alone does not show that.

        An Ottla answers this question. Only the compaction of an older Kafka removes a log's last batch, so there the
        empty fetch is accepted for a compacted topic, unless it is tiered. Kafka never tiers one, but others do.
        """
        if await self.next_producer_id() is not None:
            state = (await self.send({key: Copy(topic_id, CopiedPartition(probe_offset=offset))}))[key]
            return not isinstance(state, KafkaError) and state.is_blank
        if has_topic_ids_in_produce(await self.cluster.any_connection()):
            return False
        settings = (await self.topic_settings([key.topic]))[key.topic]
        if isinstance(settings, KafkaError):
            return False
        values = {name: one.value or "" for name, one in settings.items()}
        return "compact" in values.get("cleanup.policy", "") and "true" not in map(values.get, _TIERED)


def has_topic_ids_in_produce(connection: Connection) -> bool:
    """Whether the broker is an Ottla, or at least Kafka 4.1."""
    return connection.versions.get(ApiKey.PRODUCE, (0, 0))[1] >= PRODUCE_VERSION


async def _produce(
    connection: Connection, request: MirrorRequest, topics: list[TopicProduceData]
) -> tuple[ProduceResponse, MirrorResponse]:
    if not has_topic_ids_in_produce(connection):
        raise NoMirrorSupport(f"{connection.address} cannot hold mirrors")
    produce = ProduceRequest(acks=-1, timeout_ms=connection.request_timeout_ms // 2, topic_data=topics)
    produce.unknown_tags = as_tags(request)
    response = await connection.send(ApiKey.PRODUCE, produce, PRODUCE_VERSION)
    assert isinstance(response, ProduceResponse)
    payload = find_payload(response.unknown_tags)
    if payload is None:  # a broker of a cluster refuses a request without the tag, and then disconnects
        for topic in response.responses:
            for row in topic.partition_responses:
                raise_error(row.error_code, row.error_message)
        raise NoMirrorSupport(f"{connection.address} cannot hold mirrors")
    result = from_payload(MirrorResponse, payload)
    raise_error(result.error_code, result.error_message)
    return response, result
