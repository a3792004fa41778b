"""The admin client's public interface: topics, offsets, configuration and cluster information.

async with Admin("localhost:9092") as admin:
    await admin.create_topic("orders", partitions=6, configs={"retention.ms": "86400000"})
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from types import TracebackType
from typing import Final, NamedTuple, Self, cast

from ottla.client.admin.configs import (
    ConfigEntry,
    ConfigResource,
    ConfigValue,
    ResourceType,
    ResourceTypeLike,
    alteration_rows,
    config_entries,
    describe_rows,
)
from ottla.client.admin.controller import ask_controller, known_node, named_error, only
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import check_fields, checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import BrokerAddress, TopicInfo, topic_info
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsResponse
from ottla.common.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
from ottla.errors import KafkaError, TopicAlreadyExists, error_for_code
from ottla.model import ZERO_TOPIC_ID, IsolationLevel, TopicId, TopicPartition
lazy from ottla.client.admin.acls import Acls
lazy from ottla.client.admin.groups import Groups
lazy from ottla.client.admin.quorum import Quorum
lazy from ottla.client.admin.replicas import Replicas
lazy from ottla.client.admin.share_groups import ShareGroups
lazy from ottla.client.admin.tokens import Tokens
lazy from ottla.client.admin.transactions import Transactions
lazy from ottla.client.admin.users import Users
lazy from ottla.client.arguments.forms import IsolationLevelLike, warn_of_doubtful_time
lazy from ottla.client.requests.leaders import call_leaders
lazy from ottla.client.requests.list_offsets import OffsetAndTimestamp, list_offsets
lazy from ottla.common.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
lazy from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
lazy from ottla.common.protocol.messages.delete_topics import (
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
lazy from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
lazy from ottla.common.protocol.messages.incremental_alter_configs import (
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
lazy from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
lazy from ottla.common.protocol.messages.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)

BROKER_DEFAULT: Final = -1
"""A partition count or replication factor of -1 leaves the choice to the cluster (KIP-464)."""


@dataclass(frozen=True, slots=True)
class NewTopic:
    """A topic to be created. `assignments` gives the replicas of each partition in place of the two counts."""

    name: str
    partitions: int = BROKER_DEFAULT
    replication_factor: int = BROKER_DEFAULT
    configs: Mapping[str, str] | None = None
    assignments: Mapping[int, Sequence[int]] | None = None

    def __post_init__(self) -> None:
        check_fields(self)
        if self.assignments and (
            self.partitions not in (BROKER_DEFAULT, len(self.assignments))
            or self.replication_factor not in (BROKER_DEFAULT, *map(len, self.assignments.values()))
        ):
            raise ValueError("partitions or replication_factor contradicts assignments; omit the two counts")


class CreatedTopic(NamedTuple):
    """A created topic. Old brokers report counts of -1 and a zero id."""

    name: str
    topic_id: TopicId
    partitions: int
    replication_factor: int


class ClusterDescription(NamedTuple):
    """A cluster's id, controller and brokers. `controller_id` is -1 if unknown."""

    cluster_id: str | None
    controller_id: int
    brokers: Sequence[BrokerAddress]


@checked_arguments
class Admin:
    """Administers any Kafka-compatible cluster. Tasks on one event loop may share it.

    A method that changes something raises `KafkaError` if the broker refuses any item; the other items stay changed.
    A method that looks up several items returns a result or a `KafkaError` for each. Any method may raise
    `ClusterUnreachable`, `UnsupportedVersion` or `ClientClosed`. Requests follow a moving leader, coordinator or
    controller for up to `api_timeout_ms`.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        cluster: Connection and retry settings.

    Raises:
        ValueError: An address is invalid.
    """

    def __init__(self, bootstrap: str | Iterable[str], *, cluster: ClusterSettings | None = None) -> None:
        self._cluster = Cluster(bootstrap, cluster)

    @property
    def cluster(self) -> Cluster:
        """The connections and cached metadata, for the console. Not a stable interface."""
        return self._cluster

    # ---- operation groups, imported lazily

    @cached_property
    def acls(self) -> Acls:
        """Access control lists."""
        return Acls(self._cluster)

    @cached_property
    def groups(self) -> Groups:
        """Groups and their offsets."""
        return Groups(self._cluster)

    @cached_property
    def share_groups(self) -> ShareGroups:
        """The offsets of share groups."""
        return ShareGroups(self._cluster)

    @cached_property
    def replicas(self) -> Replicas:
        """Log directories, elections, reassignments, producers."""
        return Replicas(self._cluster)

    @cached_property
    def users(self) -> Users:
        """Quotas and SCRAM credentials."""
        return Users(self._cluster)

    @cached_property
    def tokens(self) -> Tokens:
        """Delegation tokens."""
        return Tokens(self._cluster)

    @cached_property
    def quorum(self) -> Quorum:
        """The metadata quorum, feature levels and broker registrations."""
        return Quorum(self._cluster)

    @cached_property
    def transactions(self) -> Transactions:
        """Listing, describing and aborting transactions."""
        return Transactions(self._cluster)

    # ---- lifecycle

    async def start(self) -> None:
        """Connect to the cluster.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
        """
        await self._cluster.start()

    async def close(self) -> None:
        """Close the connections. Pending calls raise `ClientClosed`; a later call reconnects."""
        await self._cluster.close()
        self._cluster.reopen()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    # ---- topics

    async def create_topic(
        self,
        name: str,
        *,
        partitions: int = BROKER_DEFAULT,
        replication_factor: int = BROKER_DEFAULT,
        configs: Mapping[str, str] | None = None,
        exist_ok: bool = False,
    ) -> CreatedTopic:
        """Create a topic.

        Args:
            name: The topic name.
            partitions: The partition count; by default the broker's.
            replication_factor: The replica count; by default the broker's.
            configs: Topic settings.
            exist_ok: Accept a topic that exists already. Its partitions and settings stay as they are.

        Returns:
            The topic's id and actual counts.

        Raises:
            KafkaError: For example `TopicAlreadyExists`, `InvalidTopicException` or `InvalidConfig`.
        """
        results = await self.create_topics([NewTopic(name, partitions, replication_factor, configs)], exist_ok=exist_ok)
        return only(results)

    async def create_topics(
        self,
        topics: Sequence[NewTopic],
        *,
        exist_ok: bool = False,
        validate_only: bool = False,
        return_errors: bool = False,
    ) -> dict[str, CreatedTopic | KafkaError]:
        """Create topics.

        Args:
            topics: The topics.
            exist_ok: As for `create_topic`.
            validate_only: Check the request without applying it.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            Each topic's result, or with `return_errors` its error.
        """
        request = CreateTopicsRequest(
            topics=[_creatable(topic) for topic in topics],
            timeout_ms=self._timeout_ms,
            validate_only=validate_only,
        )
        response = await ask_controller(self._cluster, ApiKey.CREATE_TOPICS, request, CreateTopicsResponse)
        results = {
            row.name: error_for_code(row.error_code, row.error_message)
            or CreatedTopic(row.name, TopicId(row.topic_id), row.num_partitions, row.replication_factor)
            for row in response.topics
        }
        existing = [name for name, result in results.items() if isinstance(result, TopicAlreadyExists)]
        if exist_ok and existing:
            results |= {name: _existing(name, found) for name, found in (await self.describe_topics(existing)).items()}
        return checked_changes(results, return_errors=return_errors)

    async def delete_topic(self, name: str) -> None:
        """Delete a topic and its records.

        Args:
            name: The topic name.

        Raises:
            KafkaError: For example `UnknownTopicOrPartition`.
        """
        await self.delete_topics([name])

    async def delete_topics(self, names: Sequence[str], *, return_errors: bool = False) -> dict[str, KafkaError | None]:
        """Delete topics and their records.

        Args:
            names: The topic names.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each topic, or with `return_errors` its error.
        """
        request = DeleteTopicsRequest(
            topics=[DeleteTopicState(name=name) for name in names],
            topic_names=list(names),
            timeout_ms=self._timeout_ms,
        )
        connection = await self._cluster.any_connection()
        if connection.version_for(ApiKey.DELETE_TOPICS) < 6:
            request.topics = []
        response = await ask_controller(self._cluster, ApiKey.DELETE_TOPICS, request, DeleteTopicsResponse)
        results = {
            row.name or "": named_error(row.error_code, row.error_message, row.name) for row in response.responses
        }
        return checked_changes(results, return_errors=return_errors)

    async def grow_topic(self, name: str, partitions: int) -> None:
        """Add partitions to a topic.

        Args:
            name: The topic name.
            partitions: The new total.

        Raises:
            InvalidPartitions: The total is not larger than the current count.
        """
        await self.grow_topics({name: partitions})

    async def grow_topics(
        self, counts: Mapping[str, int], *, validate_only: bool = False, return_errors: bool = False
    ) -> dict[str, KafkaError | None]:
        """Add partitions to topics. This changes which partition a key maps to.

        Args:
            counts: The new total of each topic.
            validate_only: Check the request without applying it.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each topic, or with `return_errors` its error.
        """
        request = CreatePartitionsRequest(
            topics=[CreatePartitionsTopic(name=name, count=count, assignments=None) for name, count in counts.items()],
            timeout_ms=self._timeout_ms,
            validate_only=validate_only,
        )
        response = await ask_controller(self._cluster, ApiKey.CREATE_PARTITIONS, request, CreatePartitionsResponse)
        results = {row.name: named_error(row.error_code, row.error_message, row.name) for row in response.results}
        return checked_changes(results, return_errors=return_errors)

    async def list_topics(self, *, include_internal: bool = False) -> list[TopicInfo]:
        """List topics.

        Args:
            include_internal: Include topics such as `__consumer_offsets`.

        Returns:
            The topics, sorted by name.
        """
        response = await self._cluster.ask_metadata(None)
        topics = [topic_info(row) for row in response.topics if not row.error_code]
        return sorted(topic for topic in topics if include_internal or not topic.is_internal)

    async def describe_topic(self, name: str) -> TopicInfo:
        """Describe a topic.

        Args:
            name: The topic name.

        Returns:
            Its partitions, leaders and replicas.

        Raises:
            KafkaError: For example `UnknownTopicOrPartition`.
        """
        return only(await self.describe_topics([name]))

    async def describe_topics(self, names: Sequence[str]) -> dict[str, TopicInfo | KafkaError]:
        """Describe topics without auto-creating them.

        Args:
            names: The topic names.

        Returns:
            Each topic's metadata or error.
        """
        response = await self._cluster.ask_metadata(names)
        self._cluster.update(response)
        return {
            row.name or "": named_error(row.error_code, None, row.name) or topic_info(row) for row in response.topics
        }

    # ---- offsets

    async def list_offsets(
        self,
        timestamps_ms: Mapping[TopicPartition, int],
        isolation_level: IsolationLevelLike = IsolationLevel.READ_UNCOMMITTED,
    ) -> dict[TopicPartition, OffsetAndTimestamp | KafkaError]:
        """Look up the first offset at or after a time.

        Args:
            timestamps_ms: A timestamp, or a special value such as `ottla.model.LATEST_TIMESTAMP`, per partition.
            isolation_level: With "read_committed", the latest offset is the last stable offset.

        Returns:
            Each partition's offset or error.
        """
        warn_of_doubtful_time(timestamps_ms.values())
        return await list_offsets(self._cluster, timestamps_ms, cast(IsolationLevel, isolation_level))

    async def delete_records(
        self, before_offsets: Mapping[TopicPartition, int], *, return_errors: bool = False
    ) -> dict[TopicPartition, int | KafkaError]:
        """Delete the records before an offset.

        Args:
            before_offsets: The offset for each partition; -1 means the high watermark.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            Each partition's new log start offset, or with `return_errors` its error.

        Raises:
            UnknownTopicOrPartition: A topic does not exist.
        """
        await self._cluster.require_topics(partition.topic for partition in before_offsets)
        results = await call_leaders(self._cluster, before_offsets, partial(self._delete_records, before_offsets))
        return checked_changes(results, return_errors=return_errors)

    async def _delete_records(
        self, before_offsets: Mapping[TopicPartition, int], connection: Connection, partitions: list[TopicPartition]
    ) -> dict[TopicPartition, int | KafkaError]:
        topics: defaultdict[str, list[DeleteRecordsPartition]] = defaultdict(list)
        for partition in partitions:
            offset = before_offsets[partition]
            topics[partition.topic].append(DeleteRecordsPartition(partition_index=partition.partition, offset=offset))
        request = DeleteRecordsRequest(
            topics=[DeleteRecordsTopic(name=name, partitions=rows) for name, rows in topics.items()],
            timeout_ms=self._timeout_ms,
        )
        response = await connection.call(ApiKey.DELETE_RECORDS, request, DeleteRecordsResponse)
        return {
            TopicPartition(topic.name, row.partition_index): named_error(
                row.error_code, None, f"{topic.name}-{row.partition_index}"
            )
            or row.low_watermark
            for topic in response.topics
            for row in topic.partitions
        }

    # ---- settings

    async def describe_configs(
        self, resources: Sequence[ConfigResource], names: Sequence[str] | None = None
    ) -> dict[ConfigResource, dict[str, ConfigEntry] | KafkaError]:
        """Read settings and their sources.

        Args:
            resources: The topics, brokers or other resources.
            names: The settings to read, or None for all.

        Returns:
            Each resource's settings by name, or its error.
        """
        results: dict[ConfigResource, dict[str, ConfigEntry] | KafkaError] = {}
        for node_id, group in _by_broker(resources).items():
            request = DescribeConfigsRequest(
                resources=describe_rows(group, names), include_synonyms=True, include_documentation=False
            )
            response = await self._cluster.call(
                ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse, await known_node(self._cluster, node_id)
            )
            for row in response.results:
                resource = ConfigResource.of(row.resource_type, row.resource_name)
                results[resource] = error_for_code(row.error_code, row.error_message) or config_entries(row)
        return results

    async def alter_configs(
        self,
        changes: Mapping[ConfigResource, Mapping[str, ConfigValue]],
        *,
        validate_only: bool = False,
        return_errors: bool = False,
    ) -> dict[ConfigResource, KafkaError | None]:
        """Change individual settings (KIP-339).

        Args:
            changes: New values for each resource. None resets a setting to its default.
            validate_only: Check the request without applying it.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each resource, or with `return_errors` its error.
        """
        results: dict[ConfigResource, KafkaError | None] = {}
        for node_id, group in _by_broker(changes).items():
            request = IncrementalAlterConfigsRequest(
                resources=alteration_rows({resource: changes[resource] for resource in group}),
                validate_only=validate_only,
            )
            response = await self._cluster.call(
                ApiKey.INCREMENTAL_ALTER_CONFIGS,
                request,
                IncrementalAlterConfigsResponse,
                await known_node(self._cluster, node_id),
            )
            for row in response.responses:
                resource = ConfigResource.of(row.resource_type, row.resource_name)
                results[resource] = error_for_code(row.error_code, row.error_message)
        return checked_changes(results, return_errors=return_errors)

    async def list_config_resources(self, types: Iterable[ResourceTypeLike] = ()) -> list[ConfigResource]:
        """List configurable resources (KIP-1142).

        Args:
            types: The resource types; all if empty.

        Returns:
            The resources, sorted.
        """
        request = ListConfigResourcesRequest(resource_types=[cast(ResourceType, one) for one in types])
        response = await self._cluster.call(ApiKey.LIST_CONFIG_RESOURCES, request, ListConfigResourcesResponse)
        raise_error(response.error_code)
        return sorted(ConfigResource.of(row.resource_type, row.resource_name) for row in response.config_resources)

    # ---- the cluster

    async def describe_cluster(self) -> ClusterDescription:
        """Describe the cluster.

        Returns:
            Its id, controller and brokers.
        """
        connection = await self._cluster.any_connection()
        if ApiKey.DESCRIBE_CLUSTER not in connection.versions:
            await self._cluster.refresh()
            brokers = sorted(self._cluster.brokers.values())
            return ClusterDescription(self._cluster.cluster_id, self._cluster.controller_id, brokers)
        response = await self._cluster.call(ApiKey.DESCRIBE_CLUSTER, DescribeClusterRequest(), DescribeClusterResponse)
        raise_error(response.error_code, response.error_message)
        rows = [BrokerAddress(row.broker_id, row.host, row.port, row.rack) for row in response.brokers]
        return ClusterDescription(response.cluster_id, response.controller_id, sorted(rows))

    async def acquire_producer_id(self) -> int:
        """Allocate a producer id, as an idempotent producer does at startup.

        Returns:
            The new id.
        """
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=2**31 - 1)
        attempt = 0
        async with self._cluster.time_limit() as deadline:
            while True:
                response = await self._cluster.call(ApiKey.INIT_PRODUCER_ID, request, InitProducerIdResponse)
                error = error_for_code(response.error_code)
                if error is None:
                    return response.producer_id
                if not error.retriable:
                    raise error
                attempt += 1
                await self._cluster.pause(attempt, deadline, error)

    async def api_versions(self, node_id: int | None = None) -> ApiVersionsResponse:
        """Get a broker's API version ranges and features.

        Args:
            node_id: The broker, or None for any.

        Returns:
            Its ApiVersions response.

        Raises:
            LeaderNotAvailable: The broker is unknown.
        """
        node = await known_node(self._cluster, node_id)
        if node is None:
            return (await self._cluster.any_connection()).api_versions
        return (await self._cluster.connection_to(node)).api_versions

    # ---- internals

    @property
    def _timeout_ms(self) -> int:
        return self._cluster.settings.connection.request_timeout_ms


def _creatable(topic: NewTopic) -> CreatableTopic:
    assignments = topic.assignments or {}
    return CreatableTopic(
        name=topic.name,
        num_partitions=BROKER_DEFAULT if assignments else topic.partitions,
        replication_factor=BROKER_DEFAULT if assignments else topic.replication_factor,
        assignments=[
            CreatableReplicaAssignment(partition_index=partition, broker_ids=list(replicas))
            for partition, replicas in sorted(assignments.items())
        ],
        configs=[CreatableTopicConfig(name=name, value=value) for name, value in (topic.configs or {}).items()],
    )


def _existing(name: str, found: TopicInfo | KafkaError) -> CreatedTopic:
    if isinstance(found, KafkaError):  # a user may be allowed to create a topic, but not to describe it
        return CreatedTopic(name, ZERO_TOPIC_ID, BROKER_DEFAULT, BROKER_DEFAULT)
    return CreatedTopic(name, found.topic_id, len(found.partitions), len(found.partitions[0].replicas))


def _by_broker(resources: Iterable[ConfigResource]) -> dict[int | None, list[ConfigResource]]:
    """Group resources by target broker: only a broker itself knows its own settings."""
    groups: defaultdict[int | None, list[ConfigResource]] = defaultdict(list)
    for resource in resources:
        groups[resource.broker_to_ask].append(resource)
    return groups
