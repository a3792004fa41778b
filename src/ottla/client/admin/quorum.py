"""The metadata quorum, feature levels and broker registrations (`Admin.quorum`)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Literal, NamedTuple, cast

from ottla.client.admin.controller import ask_controller
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestPartitionData,
    DescribeQuorumRequestTopicData,
    DescribeQuorumResponse,
    ReplicaState,
)
from ottla.common.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from ottla.common.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from ottla.errors import KafkaError, UnknownServerError, error_for_code

METADATA_TOPIC: Final = "__cluster_metadata"


class UpgradeType(IntEnum):
    """The permitted direction of a feature update, with its protocol code."""

    UPGRADE = 1
    SAFE_DOWNGRADE = 2
    UNSAFE_DOWNGRADE = 3


type UpgradeTypeLike = (
    UpgradeType
    | Literal["upgrade", "safe_downgrade", "unsafe_downgrade", "UPGRADE", "SAFE_DOWNGRADE", "UNSAFE_DOWNGRADE"]
)


class QuorumReplica(NamedTuple):
    """A voter or observer. Unknown timestamps are -1."""

    replica_id: int
    log_end_offset: int
    last_fetch_ms: int
    last_caught_up_ms: int


@dataclass(frozen=True, slots=True)
class QuorumDescription:
    """The metadata quorum as its leader sees it."""

    leader_id: int
    leader_epoch: int
    high_watermark: int
    voters: Sequence[QuorumReplica]
    observers: Sequence[QuorumReplica]


@checked_arguments
class Quorum:
    """Quorum and feature operations, available as `Admin.quorum`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def describe(self) -> QuorumDescription:
        """Describe the metadata quorum.

        Returns:
            Its leader, voters and observers.
        """
        partitions = [DescribeQuorumRequestPartitionData(partition_index=0)]
        request = DescribeQuorumRequest(
            topics=[DescribeQuorumRequestTopicData(topic_name=METADATA_TOPIC, partitions=partitions)]
        )
        response = await self._cluster.call(ApiKey.DESCRIBE_QUORUM, request, DescribeQuorumResponse)
        raise_error(response.error_code, response.error_message)
        for topic in response.topics:
            for row in topic.partitions:
                raise_error(row.error_code, row.error_message)
                return QuorumDescription(
                    row.leader_id,
                    row.leader_epoch,
                    row.high_watermark,
                    _replicas(row.current_voters),
                    _replicas(row.observers),
                )
        raise UnknownServerError("the DescribeQuorum response contains no partition")

    async def update_features(
        self,
        levels: Mapping[str, int],
        upgrade_type: UpgradeTypeLike = UpgradeType.UPGRADE,
        *,
        validate_only: bool = False,
        return_errors: bool = False,
    ) -> dict[str, KafkaError | None]:
        """Set feature levels.

        Args:
            levels: The level of each feature; 0 disables it.
            upgrade_type: Whether downgrades are allowed.
            validate_only: Check the request without applying it.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each feature, or with `return_errors` its error.

        Raises:
            KafkaError: The update was rejected as a whole, as newer clusters do.
        """
        request = UpdateFeaturesRequest(
            timeout_ms=self._cluster.settings.connection.request_timeout_ms,
            feature_updates=[
                FeatureUpdateKey(feature=name, max_version_level=level, upgrade_type=cast(UpgradeType, upgrade_type))
                for name, level in levels.items()
            ],
            validate_only=validate_only,
        )
        response = await ask_controller(self._cluster, ApiKey.UPDATE_FEATURES, request, UpdateFeaturesResponse)
        raise_error(response.error_code, response.error_message)
        errors = {row.feature: error_for_code(row.error_code, row.error_message) for row in response.results}
        results = {name: errors.get(name) for name in levels}
        return checked_changes(results, return_errors=return_errors)

    async def unregister_broker(self, node_id: int) -> None:
        """Remove the registration of a decommissioned broker.

        Args:
            node_id: The broker.

        Raises:
            BrokerIdNotRegistered: The broker is unknown.
        """
        response = await ask_controller(
            self._cluster,
            ApiKey.UNREGISTER_BROKER,
            UnregisterBrokerRequest(broker_id=node_id),
            UnregisterBrokerResponse,
        )
        raise_error(response.error_code, response.error_message)


def _replicas(rows: Sequence[ReplicaState]) -> list[QuorumReplica]:
    return [
        QuorumReplica(row.replica_id, row.log_end_offset, row.last_fetch_timestamp, row.last_caught_up_timestamp)
        for row in rows
    ]
