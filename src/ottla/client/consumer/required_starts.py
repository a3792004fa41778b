"""Finds the log start offsets of the partitions whose topics have a group in `ottla.required.groups`.

The leader is asked first, so that the reset of any other group does not depend on its coordinator.
"""

from collections.abc import Collection
from functools import partial
from typing import Final

from ottla.client.admin.configs import ResourceType
from ottla.client.consumer.offset_fetcher import NO_RETRY
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.offsets import fetch_committed
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders
from ottla.client.requests.list_offsets import list_offsets
from ottla.client.runtime.logs import client_logger
from ottla.common.config.required_groups import parse_groups
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from ottla.errors import KafkaError, error_for_code
from ottla.model import EARLIEST_TIMESTAMP, TopicPartition

_log = client_logger(__name__)

COORDINATOR_SECONDS: Final = 5.0
"""How long a reset waits for the coordinator. The other lookups at the same leader wait too."""


async def find_required_starts(
    link: CoordinatorLink, partitions: Collection[TopicPartition]
) -> dict[TopicPartition, int]:
    """Return the log start of each partition that is known to require the group. Raises only those lookups' errors."""
    results = await call_leaders(link.cluster, partitions, partial(_ask_leader, link.key), NO_RETRY)
    unknown = [partition for partition, result in results.items() if isinstance(result, KafkaError)]
    required = {partition: EARLIEST_TIMESTAMP for partition, result in results.items() if result is True}
    starts = await _ask_coordinator(link, unknown) if unknown else {}
    for partition, start in (await list_offsets(link.cluster, required, deadline=NO_RETRY)).items():
        if isinstance(start, KafkaError):
            raise start
        starts[partition] = start.offset
    return starts


async def _ask_leader(
    group_id: str, connection: Connection, partitions: list[TopicPartition]
) -> dict[TopicPartition, bool | KafkaError]:
    """Return whether the settings of each partition's topic require the group."""
    resources = [
        DescribeConfigsResource(
            resource_type=ResourceType.TOPIC, resource_name=topic, configuration_keys=[REQUIRED_GROUPS]
        )
        for topic in sorted({partition.topic for partition in partitions})
    ]
    request = DescribeConfigsRequest(resources=resources)
    response = await connection.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse)
    by_topic: dict[str, bool | KafkaError] = {}
    for result in response.results:
        groups = parse_groups({row.name: row.value for row in result.configs}.get(REQUIRED_GROUPS))
        by_topic[result.resource_name] = error_for_code(result.error_code) or group_id in groups
    return {partition: by_topic[partition.topic] for partition in partitions if partition.topic in by_topic}


async def _ask_coordinator(link: CoordinatorLink, partitions: list[TopicPartition]) -> dict[TopicPartition, int]:
    """Return the log starts that have passed a required group's offsets. This needs no permission to read settings.

    The coordinator returns them instead of the stored offsets, but only for the partitions that a request names.
    """
    try:
        async with link.cluster.time_limit(min(COORDINATOR_SECONDS, link.cluster.limits.call_seconds / 2)):
            named = await fetch_committed(link, partitions, require_stable=False)
            stored = await fetch_committed(link, None, require_stable=False)
    except KafkaError as error:
        message = "%s: cannot tell whether group %s is in %s, so auto_offset_reset applies: %s"
        _log.warning(message, ", ".join(map(str, partitions)), link.key, REQUIRED_GROUPS, error)
        return {}
    return {one: start.offset for one, start in named.items() if one not in stored or stored[one].offset < start.offset}
