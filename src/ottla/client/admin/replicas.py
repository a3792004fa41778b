"""Log directories, leader elections, reassignments and producer state (`Admin.replicas`)."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Literal, NamedTuple, cast

from ottla.client.admin.controller import ask_controller, known_node, named_error
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import by_topic
from ottla.client.requests.leaders import call_leaders
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla.common.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from ottla.common.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
)
from ottla.common.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from ottla.common.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from ottla.common.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics,
)
from ottla.errors import KafkaError, error_for_code
from ottla.model import TopicPartition

type Outcomes = dict[TopicPartition, "KafkaError | None"]


class Election(IntEnum):
    """The type of a leader election, with its protocol code."""

    PREFERRED = 0
    UNCLEAN = 1


type ElectionLike = Election | Literal["preferred", "unclean", "PREFERRED", "UNCLEAN"]


class ReplicaSize(NamedTuple):
    """A replica on disk. A future replica is being moved here and is `offset_lag` behind the current one."""

    size_bytes: int
    offset_lag: int
    is_future: bool


@dataclass(frozen=True, slots=True)
class LogDirectory:
    """A broker's log directory. Volume sizes are None if the broker does not report them."""

    path: str
    replicas: Mapping[TopicPartition, ReplicaSize]
    total_bytes: int | None
    usable_bytes: int | None
    is_cordoned: bool


class ActiveProducer(NamedTuple):
    """A producer's state in one partition. Unknown values are -1."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    coordinator_epoch: int
    txn_start_offset: int


class Reassignment(NamedTuple):
    """A partition reassignment in progress."""

    replicas: Sequence[int]
    adding: Sequence[int]
    removing: Sequence[int]


@checked_arguments
class Replicas:
    """Replica operations, available as `Admin.replicas`. Moves and elections are started, not awaited."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    # ---- on disk

    async def log_dirs(
        self, node_id: int | None = None, partitions: Iterable[TopicPartition] | None = None
    ) -> dict[str, LogDirectory | KafkaError]:
        """Describe a broker's log directories.

        Args:
            node_id: The broker, or None for any.
            partitions: The replicas to include, or None for all.

        Returns:
            Each directory's description or error, by path.
        """
        topics = None
        if partitions is not None:
            topics = [
                DescribableLogDirTopic(topic=name, partitions=numbers) for name, numbers in by_topic(partitions).items()
            ]
        response = await self._cluster.call(
            ApiKey.DESCRIBE_LOG_DIRS,
            DescribeLogDirsRequest(topics=topics),
            DescribeLogDirsResponse,
            await known_node(self._cluster, node_id),
        )
        raise_error(response.error_code)
        return {
            row.log_dir: named_error(row.error_code, None, row.log_dir) or _directory(row) for row in response.results
        }

    async def move_to_directories(
        self, node_id: int, paths: Mapping[TopicPartition, str], *, return_errors: bool = False
    ) -> Outcomes:
        """Move replicas between a broker's log directories.

        Args:
            node_id: The broker.
            paths: The target directory of each partition.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error.
        """
        directories: defaultdict[str, list[TopicPartition]] = defaultdict(list)
        for partition, path in paths.items():
            directories[path].append(partition)
        request = AlterReplicaLogDirsRequest(
            dirs=[
                AlterReplicaLogDir(
                    path=path,
                    topics=[
                        AlterReplicaLogDirTopic(name=name, partitions=numbers)
                        for name, numbers in by_topic(partitions).items()
                    ],
                )
                for path, partitions in directories.items()
            ]
        )
        response = await self._cluster.call(
            ApiKey.ALTER_REPLICA_LOG_DIRS,
            request,
            AlterReplicaLogDirsResponse,
            await known_node(self._cluster, node_id),
        )
        results = {
            TopicPartition(topic.topic_name, row.partition_index): named_error(
                row.error_code, None, TopicPartition(topic.topic_name, row.partition_index)
            )
            for topic in response.results
            for row in topic.partitions
        }
        return checked_changes(results, return_errors=return_errors)

    # ---- leaders and brokers

    async def elect_leaders(
        self,
        partitions: Iterable[TopicPartition] | None = None,
        election: ElectionLike = Election.PREFERRED,
        *,
        return_errors: bool = False,
    ) -> Outcomes:
        """Trigger leader elections.

        Args:
            partitions: The partitions, or None for all.
            election: Preferred or unclean.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error. A partition that has the right leader already
            has `ElectionNotNeeded`, which is never raised.
        """
        topics = None
        if partitions is not None:
            topics = [TopicPartitions(topic=name, partitions=numbers) for name, numbers in by_topic(partitions).items()]
        election = cast(Election, election)
        request = ElectLeadersRequest(election_type=election, topic_partitions=topics, timeout_ms=self._timeout_ms)
        response = await ask_controller(self._cluster, ApiKey.ELECT_LEADERS, request, ElectLeadersResponse)
        raise_error(response.error_code)
        results = {
            TopicPartition(topic.topic, row.partition_id): error_for_code(row.error_code, row.error_message)
            for topic in response.replica_election_results
            for row in topic.partition_result
        }
        return checked_changes(results, return_errors=return_errors)

    async def reassign(
        self, replicas: Mapping[TopicPartition, Sequence[int] | None], *, return_errors: bool = False
    ) -> Outcomes:
        """Reassign partitions to other brokers.

        Args:
            replicas: The new replicas of each partition. None cancels a reassignment.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error.
        """
        request = AlterPartitionReassignmentsRequest(
            timeout_ms=self._timeout_ms,
            topics=[
                ReassignableTopic(
                    name=name,
                    partitions=[_reassignable(number, replicas[TopicPartition(name, number)]) for number in numbers],
                )
                for name, numbers in by_topic(replicas).items()
            ],
        )
        response = await ask_controller(
            self._cluster, ApiKey.ALTER_PARTITION_REASSIGNMENTS, request, AlterPartitionReassignmentsResponse
        )
        raise_error(response.error_code, response.error_message)
        results = {
            TopicPartition(topic.name, row.partition_index): error_for_code(row.error_code, row.error_message)
            for topic in response.responses
            for row in topic.partitions
        }
        return checked_changes(results, return_errors=return_errors)

    async def reassignments(
        self, partitions: Iterable[TopicPartition] | None = None
    ) -> dict[TopicPartition, Reassignment]:
        """List the reassignments in progress.

        Args:
            partitions: The partitions, or None for all.

        Returns:
            The reassignment of each partition that has one.
        """
        topics = None
        if partitions is not None:
            topics = [
                ListPartitionReassignmentsTopics(name=name, partition_indexes=numbers)
                for name, numbers in by_topic(partitions).items()
            ]
        request = ListPartitionReassignmentsRequest(timeout_ms=self._timeout_ms, topics=topics)
        response = await ask_controller(
            self._cluster, ApiKey.LIST_PARTITION_REASSIGNMENTS, request, ListPartitionReassignmentsResponse
        )
        raise_error(response.error_code, response.error_message)
        return {
            TopicPartition(topic.name, row.partition_index): Reassignment(
                row.replicas, row.adding_replicas, row.removing_replicas
            )
            for topic in response.topics
            for row in topic.partitions
        }

    # ---- producers

    async def producers(
        self, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, list[ActiveProducer] | KafkaError]:
        """List the active producers of partitions (KIP-664).

        Args:
            partitions: The partitions.

        Returns:
            Each partition's producers or error.

        Raises:
            UnknownTopicOrPartition: A topic does not exist.
        """
        wanted = list(partitions)
        await self._cluster.require_topics(partition.topic for partition in wanted)
        return await call_leaders(self._cluster, wanted, self._producers)

    async def _producers(
        self, connection: Connection, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, list[ActiveProducer] | KafkaError]:
        topics = [TopicRequest(name=name, partition_indexes=numbers) for name, numbers in by_topic(partitions).items()]
        response = await connection.call(
            ApiKey.DESCRIBE_PRODUCERS, DescribeProducersRequest(topics=topics), DescribeProducersResponse
        )
        return {
            TopicPartition(topic.name, row.partition_index): error_for_code(row.error_code, row.error_message)
            or [
                ActiveProducer(
                    one.producer_id,
                    one.producer_epoch,
                    one.last_sequence,
                    one.last_timestamp,
                    one.coordinator_epoch,
                    one.current_txn_start_offset,
                )
                for one in row.active_producers
            ]
            for topic in response.topics
            for row in topic.partitions
        }

    @property
    def _timeout_ms(self) -> int:
        return self._cluster.settings.connection.request_timeout_ms


def _directory(row: DescribeLogDirsResult) -> LogDirectory:
    replicas = {
        TopicPartition(topic.name, one.partition_index): ReplicaSize(
            one.partition_size, one.offset_lag, one.is_future_key
        )
        for topic in row.topics
        for one in topic.partitions
    }
    total_bytes = row.total_bytes if row.total_bytes >= 0 else None
    usable_bytes = row.usable_bytes if row.usable_bytes >= 0 else None
    return LogDirectory(row.log_dir, replicas, total_bytes, usable_bytes, row.is_cordoned)


def _reassignable(number: int, replicas: Sequence[int] | None) -> ReassignablePartition:
    return ReassignablePartition(partition_index=number, replicas=None if replicas is None else list(replicas))
