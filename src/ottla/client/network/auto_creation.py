"""Creates a missing topic with settings of the client's choice, before the broker can create it with its defaults.

A broker creates a missing topic when a producer looks it up, and gives it the default settings. Those do not suit every
topic: after seven days, the default retention would delete dead letters that are the only copies of their records.

So the client first looks such a topic up without allowing its creation, and creates the topic if it is missing. That
does not depend on the broker's `auto.create.topics.enable`, since a record would be lost or held up without the topic.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from ottla.client.errors import raise_error
from ottla.client.network.connection import Connection
from ottla.client.runtime.logs import client_logger
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.common.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
)
from ottla.common.protocol.messages.metadata import MetadataResponse
from ottla.errors import KafkaError, TopicAlreadyExists, UnknownTopicOrPartition

_log = client_logger(__name__)

BROKER_RESOURCE: Final = 4
DEFAULT_SOURCE: Final = 5
CONTROLLER_DEFAULT: Final = -1
CREATION_TIMEOUT_MS: Final = 5000
PARTITIONS: Final = "num.partitions"
REPLICAS: Final = "default.replication.factor"


class AutoCreation:
    """Creates the topics in `configs` before a lookup would. `connection_to` takes a node id."""

    def __init__(self, connection_to: Callable[[int], Awaitable[Connection]]) -> None:
        self.configs: dict[str, Mapping[str, str]] = {}
        """For each topic that must not get the broker's defaults, the settings to create it with."""
        self.optional_configs: dict[str, Callable[[], Awaitable[Mapping[str, str]]]] = {}
        """For some of those topics, finds further settings. The topic is created without them if they are refused."""
        self._connection_to = connection_to
        self._warned_topics: set[str] = set()

    def has_any_of(self, topics: Iterable[str]) -> bool:
        return not self.configs.keys().isdisjoint(topics)

    async def create_missing(self, metadata: MetadataResponse) -> bool:
        """Create those of our topics that `metadata` reports as missing.

        Returns False after a temporary failure. The broker must not create the topics then; a later lookup tries again.
        """
        for row in metadata.topics:
            if row.name in self.configs and row.error_code == UnknownTopicOrPartition.code:
                try:
                    await self._create(row.name, metadata.controller_id)
                except KafkaError as error:
                    if error.retriable:
                        return False
                    self._warn_once(row.name, error)
        return True

    async def _create(self, topic: str, node_id: int) -> None:
        find_optional = self.optional_configs.get(topic)
        if find_optional is not None and (optional := await find_optional()):
            try:
                return await self._request(topic, {**self.configs[topic], **optional}, node_id)
            except KafkaError as error:
                if error.retriable:
                    raise
        return await self._request(topic, self.configs[topic], node_id)

    async def _request(self, topic: str, configs: Mapping[str, str], node_id: int) -> None:
        connection = await self._connection_to(node_id)  # with KRaft, a broker that forwards to the controller
        settings = await _read_broker_settings(connection, node_id)
        new_topic = CreatableTopic(
            name=topic,
            num_partitions=_explicit_count(settings.get(PARTITIONS)),
            replication_factor=_explicit_count(settings.get(REPLICAS)),
            configs=[CreatableTopicConfig(name=name, value=value) for name, value in configs.items()],
        )
        request = CreateTopicsRequest(topics=[new_topic], timeout_ms=CREATION_TIMEOUT_MS)
        response = await connection.call(ApiKey.CREATE_TOPICS, request, CreateTopicsResponse)
        for result in response.topics:
            if result.error_code != TopicAlreadyExists.code:  # another client may have been faster
                raise_error(result.error_code, result.error_message)

    def _warn_once(self, topic: str, error: KafkaError) -> None:
        if topic not in self._warned_topics:
            self._warned_topics.add(topic)
            _log.warning(
                "topic %r does not exist, and this client cannot create it: %s; create it with %s",
                topic,
                error,
                ", ".join(f"{name}={value}" for name, value in self.configs[topic].items()),
            )


async def _read_broker_settings(connection: Connection, node_id: int) -> dict[str, DescribeConfigsResourceResult]:
    """Return the settings by which a broker creates topics, or none if this user may not read them."""
    resource = DescribeConfigsResource(
        resource_type=BROKER_RESOURCE, resource_name=str(node_id), configuration_keys=[PARTITIONS, REPLICAS]
    )
    request = DescribeConfigsRequest(resources=[resource])
    response = await connection.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse)
    return {setting.name: setting for result in response.results for setting in result.configs}


def _explicit_count(setting: DescribeConfigsResourceResult | None) -> int:
    """Return a count that the broker's own configuration sets, or else ask for the controller's default.

    Kafka's controller may run on another node. Its defaults would then override a broker's replication factor of 3.
    """
    if setting is None or setting.value is None or setting.config_source == DEFAULT_SOURCE:
        return CONTROLLER_DEFAULT
    return int(setting.value)
