"""Reads and changes the settings of topics and groups, for a client that sets up what it works with."""

from collections.abc import Iterable, Mapping, Sequence

from ottla.client.admin.configs import ConfigEntry, ConfigResource, alteration_rows, config_entries, describe_rows
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
from ottla.common.protocol.messages.incremental_alter_configs import (
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from ottla.errors import KafkaError, error_for_code


async def read_settings(
    cluster: Cluster, resource: ConfigResource, names: Sequence[str], node_id: int | None = None
) -> dict[str, ConfigEntry]:
    """Return those of the settings that a broker knows (any broker if `node_id` is None). Raises `KafkaError`."""
    request = DescribeConfigsRequest(resources=describe_rows([resource], names))
    response = await cluster.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse, node_id)
    settings: dict[str, ConfigEntry] = {}
    for result in response.results:
        raise_error(result.error_code, result.error_message)
        settings |= config_entries(result)
    return settings


async def read_topic_setting(cluster: Cluster, topics: Iterable[str], name: str) -> dict[str, str | KafkaError]:
    """Return each topic's value or error, with one request. The value is empty if the broker does not report it."""
    if not (resources := [ConfigResource.topic(topic) for topic in topics]):
        return {}
    request = DescribeConfigsRequest(resources=describe_rows(resources, [name]))
    response = await cluster.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse)
    values: dict[str, str | KafkaError] = {resource.name: "" for resource in resources}
    for result in response.results:
        if (error := error_for_code(result.error_code, result.error_message or None)) is not None:
            values[result.resource_name] = error
        elif (entry := config_entries(result).get(name)) is not None:
            values[result.resource_name] = entry.value or ""
    return values


async def change_settings(cluster: Cluster, resource: ConfigResource, values: Mapping[str, str]) -> None:
    """Set these values. Raises `KafkaError`. In a cluster, each broker applies them a moment later."""
    request = IncrementalAlterConfigsRequest(resources=alteration_rows({resource: values}))
    response = await cluster.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, request, IncrementalAlterConfigsResponse)
    for result in response.responses:
        raise_error(result.error_code, result.error_message)
