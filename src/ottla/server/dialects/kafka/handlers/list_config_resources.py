"""ListConfigResources v0 and v1: list configurable resources (KIP-1142).

Version 0 lists only client metrics. All topics and brokers are listed; other resources only if they have settings.
"""

from collections.abc import Iterable
from typing import Final

from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from ottla.errors import UnsupportedVersion
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

TYPES_FROM_VERSION: Final = 1
KNOWN_TYPES: Final = frozenset(ResourceType)


def handle(request: ListConfigResourcesRequest, context: RequestContext) -> Steps[ListConfigResourcesResponse]:
    types: Iterable[int] = (ResourceType.CLIENT_METRICS,)
    if context.api_version >= TYPES_FROM_VERSION:
        types = dict.fromkeys(request.resource_types or sorted(KNOWN_TYPES))
    if not KNOWN_TYPES.issuperset(types):
        return ListConfigResourcesResponse(error_code=UnsupportedVersion.code)
    found = [(name, number) for number in types for name in _names(ResourceType(number), context.broker)]
    rows = yield from map_in_steps(found, lambda one: ConfigResource(resource_name=one[0], resource_type=one[1]))
    return ListConfigResourcesResponse(config_resources=rows)


def _names(resource_type: ResourceType, broker: Broker) -> Iterable[str]:
    if resource_type is ResourceType.TOPIC:
        return broker.image.topic_names()
    if resource_type in (ResourceType.BROKER, ResourceType.BROKER_LOGGER):
        return [str(one.node_id) for one in broker.image.brokers()]
    return broker.image.config_resources(resource_type)
