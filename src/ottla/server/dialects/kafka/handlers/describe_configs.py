"""DescribeConfigs v1 to v4: the settings of topics, brokers, groups and client metrics, with their sources.

This module resolves the resource; `ottla.common.config.describe` builds the entries. Groups and client metrics need not
exist to have settings. An unknown resource type fails the whole request.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.config.alter import check_resource
from ottla.common.config.describe import (
    UNKNOWN_TYPE,
    ConfigSource,
    DescribedSetting,
    describe_broker,
    describe_broker_default,
    describe_client_metrics,
    describe_group,
    describe_topic,
    documented,
)
from ottla.common.config.required_groups import parse_groups
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.setting import Scope
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.health import OUTAGES_ENTRY
from ottla.common.health.report import REPORT_ENTRY, encode_report
from ottla.common.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from ottla.errors import InvalidRequest, KafkaError, UnknownTopicOrPartition
from ottla.model import RESTORE_TIME_ENTRY
from ottla.server.broker.admin.loggers import describe_loggers
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.broker.metadata.topic_names import check_topic_name
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorization import config_denial
from ottla.server.dialects.kafka.health_report import report_for
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

DELIVERY_LIMIT: Final = "share.delivery.count.limit"
SCOPES: Final[Mapping[ResourceType, Scope]] = {
    ResourceType.TOPIC: Scope.TOPIC,
    ResourceType.BROKER: Scope.BROKER,
    ResourceType.CLIENT_METRICS: Scope.CLIENT_METRICS,
    ResourceType.GROUP: Scope.GROUP,
}


def handle(request: DescribeConfigsRequest, context: RequestContext) -> Steps[DescribeConfigsResponse]:
    unknown = next(
        (requested.resource_type for requested in request.resources if requested.resource_type not in _TYPES), None
    )
    if unknown is not None:
        error = InvalidRequest(f"Resources of type {unknown} have no settings.")
        return DescribeConfigsResponse(results=[_refused(requested, error) for requested in request.resources])
    if _asks_for_health_report(request):
        entries = [_status_entry(name, value) for name, value in encode_report(report_for(context)).items()]
        return DescribeConfigsResponse(results=[_described(request.resources[0], entries, request)])
    results = yield from map_in_steps(request.resources, lambda resource: _result(resource, request, context))
    return DescribeConfigsResponse(results=results)


def _asks_for_health_report(request: DescribeConfigsRequest) -> bool:
    """Such a request needs no permission, because `report_for` leaves out what the client may not see."""
    if len(request.resources) != 1:
        return False
    (resource,) = request.resources
    return resource.resource_type == ResourceType.BROKER and resource.configuration_keys == [REPORT_ENTRY]


def _refused(resource: DescribeConfigsResource, error: KafkaError) -> DescribeConfigsResult:
    return DescribeConfigsResult(
        error_code=error.code,
        error_message=error.message or "",
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
    )


def _result(
    resource: DescribeConfigsResource, request: DescribeConfigsRequest, context: RequestContext
) -> DescribeConfigsResult:
    kind = ResourceType(resource.resource_type)
    is_reader = _is_reader_asking_for_groups(resource, context)
    if not (is_reader or _is_member_asking_for_limit(resource, context)):
        denial = config_denial(context, Operation.DESCRIBE_CONFIGS, kind, resource.resource_name)
        if denial is not None:
            return _refused(resource, denial)
    try:
        entries = _DESCRIBERS[kind](resource, context.broker)
    except KafkaError as error:
        return _refused(resource, error)
    if is_reader:
        entries = [_with_own_groups(entry, context) for entry in entries]
    scope = SCOPES.get(kind)
    if request.include_documentation and scope is not None:
        entries = documented(entries, scope)
    return _described(resource, entries, request)


def _is_member_asking_for_limit(resource: DescribeConfigsResource, context: RequestContext) -> bool:
    """Return whether a principal with READ on a share group asks only for that group's delivery limit.

    Such a request needs no DESCRIBE_CONFIGS, because the delivery counts would reveal the limit anyway. A worker that
    does not know the limit must store a dead letter for every job that is delivered a second time.
    """
    if resource.resource_type != ResourceType.GROUP or resource.configuration_keys != [DELIVERY_LIMIT]:
        return False
    return context.allows(Operation.READ, Resource.GROUP, resource.resource_name, log=False)


def _is_reader_asking_for_groups(resource: DescribeConfigsResource, context: RequestContext) -> bool:
    """Return whether a principal that may read a topic, but not its settings, asks only for its required groups.

    It learns which of its own groups are required. A queue's worker must know that before its first fetch.
    """
    if resource.resource_type != ResourceType.TOPIC or resource.configuration_keys != [REQUIRED_GROUPS]:
        return False
    may = partial(context.allows, resource=Resource.TOPIC, name=resource.resource_name, log=False)
    return may(Operation.READ) and not may(Operation.DESCRIBE_CONFIGS)


def _with_own_groups(entry: DescribedSetting, context: RequestContext) -> DescribedSetting:
    own = [
        name for name in parse_groups(entry.value) if context.allows(Operation.READ, Resource.GROUP, name, log=False)
    ]
    return entry._replace(value=",".join(own), synonyms=())


def _described(
    resource: DescribeConfigsResource, entries: list[DescribedSetting], request: DescribeConfigsRequest
) -> DescribeConfigsResult:
    return DescribeConfigsResult(
        error_message="",
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
        configs=[_row(entry, request) for entry in entries],
    )


def _row(entry: DescribedSetting, request: DescribeConfigsRequest) -> DescribeConfigsResourceResult:
    synonyms = entry.synonyms if request.include_synonyms else ()
    return DescribeConfigsResourceResult(
        name=entry.name,
        value=entry.value,
        read_only=entry.read_only,
        config_source=entry.source,
        is_sensitive=entry.is_sensitive,
        synonyms=[DescribeConfigsSynonym(name=one.name, value=one.value, source=one.source) for one in synonyms],
        config_type=entry.config_type,
        documentation=entry.documentation,
    )


def _topic(resource: DescribeConfigsResource, broker: Broker) -> list[DescribedSetting]:
    check_topic_name(resource.resource_name)
    topic = broker.image.topic(resource.resource_name)
    if topic is None:
        raise UnknownTopicOrPartition
    entries = describe_topic(broker.metadata.settings.layers, topic.configs, resource.configuration_keys)
    if RESTORE_TIME_ENTRY in (resource.configuration_keys or ()):  # a registry may describe nothing but its topic
        entries.append(_status_entry(RESTORE_TIME_ENTRY, str(read_restore_mark(broker.image).time_ms)))
    return entries


def _broker(resource: DescribeConfigsResource, broker: Broker) -> list[DescribedSetting]:
    layers = broker.metadata.settings.layers
    if not resource.resource_name:
        return describe_broker_default(layers, resource.configuration_keys)
    check_resource(resource.resource_type, resource.resource_name, broker.node_id)
    entries = describe_broker(layers, resource.configuration_keys)
    if OUTAGES_ENTRY in (resource.configuration_keys or ()):
        outages = ". ".join(broker.health.outages())
        entries.append(_status_entry(OUTAGES_ENTRY, outages))
    return entries


def _status_entry(name: str, value: str) -> DescribedSetting:
    """Return an entry that is no setting, and is listed only on request."""
    return DescribedSetting(
        name, value, ConfigSource.DEFAULT, is_sensitive=False, read_only=True, config_type=UNKNOWN_TYPE, synonyms=()
    )


def _loggers(resource: DescribeConfigsResource, broker: Broker) -> list[DescribedSetting]:
    check_resource(resource.resource_type, resource.resource_name, broker.node_id)
    return describe_loggers(resource.configuration_keys)


def _client_metrics(resource: DescribeConfigsResource, broker: Broker) -> list[DescribedSetting]:
    overrides = _named_overrides(ResourceType.CLIENT_METRICS, resource, broker)
    return describe_client_metrics(broker.metadata.settings.layers, overrides, resource.configuration_keys)


def _group(resource: DescribeConfigsResource, broker: Broker) -> list[DescribedSetting]:
    overrides = _named_overrides(ResourceType.GROUP, resource, broker)
    return describe_group(broker.metadata.settings.layers, overrides, resource.configuration_keys)


def _named_overrides(
    resource_type: ResourceType, resource: DescribeConfigsResource, broker: Broker
) -> Mapping[str, str]:
    if not resource.resource_name:
        raise InvalidRequest("The resource name must not be empty.")
    return broker.image.configs(resource_type, resource.resource_name)


_DESCRIBERS: Final[Mapping[ResourceType, Callable[[DescribeConfigsResource, Broker], list[DescribedSetting]]]] = {
    ResourceType.TOPIC: _topic,
    ResourceType.BROKER: _broker,
    ResourceType.BROKER_LOGGER: _loggers,
    ResourceType.CLIENT_METRICS: _client_metrics,
    ResourceType.GROUP: _group,
}
_TYPES: Final = frozenset(map(int, _DESCRIBERS))
