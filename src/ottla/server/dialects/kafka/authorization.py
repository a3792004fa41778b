"""Enforces the whole-request requirements of `served_apis`, and provides the checks that handlers share."""

from typing import Final

from ottla.acls import CLUSTER_NAME, Operation, Resource
from ottla.common.config.resource_type import ResourceType
from ottla.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    KafkaError,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
)
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.error_responses import error_response_in_steps
from ottla.server.dialects.kafka.responses import HandlerResult, RequestContext
from ottla.server.dialects.kafka.served_apis import SERVED_APIS

_ERRORS: Final[dict[Resource, type[KafkaError]]] = {
    Resource.TOPIC: TopicAuthorizationFailed,
    Resource.GROUP: GroupAuthorizationFailed,
    Resource.CLUSTER: ClusterAuthorizationFailed,
    Resource.TRANSACTIONAL_ID: TransactionalIdAuthorizationFailed,
}
_CONFIG_RESOURCES: Final[dict[int, Resource]] = {ResourceType.TOPIC: Resource.TOPIC, ResourceType.GROUP: Resource.GROUP}


class Authorization(Interceptor):
    """Rejects a request whose principal lacks a permission that the whole request needs."""

    def on_request(self, exchange: Exchange) -> HandlerResult:
        context, request = exchange.context, exchange.request
        assert request is not None
        permissions = SERVED_APIS[context.api_key].permissions
        for operation, resource, field, is_checked_by_handler, versions, alternative in permissions:
            if is_checked_by_handler or context.api_version not in versions:
                continue
            name = CLUSTER_NAME if field is None else getattr(request, field)
            if name is None or (alternative and context.allows(alternative, resource, name, log=False)):
                continue
            error = denial(context, operation, resource, name)
            if error is not None:
                return error_response_in_steps(request, context.api_version, error)
        return None


def denial(
    context: RequestContext, operation: Operation, resource: Resource, name: str = CLUSTER_NAME
) -> KafkaError | None:
    """Return Kafka's error if the operation is denied, else None. The message does not reveal the resource's name."""
    if context.allows(operation, resource, name):
        return None
    kind = resource.name.lower().replace("_", " ")
    return _ERRORS[resource](f"Authorization failed: {operation.name} permission on the {kind} is required.")


def config_denial(context: RequestContext, operation: Operation, resource_type: int, name: str) -> KafkaError | None:
    """As `denial`, for the settings of a resource. All but those of topics and groups belong to the cluster."""
    resource = _CONFIG_RESOURCES.get(resource_type, Resource.CLUSTER)
    return denial(context, operation, resource, CLUSTER_NAME if resource is Resource.CLUSTER else name)
