"""FindCoordinator v0 to v6: locate the coordinator of a group, a transactional id or a share partition.

The coordinator is the leader of the key's partition in an internal topic. The first request creates that topic, and
its response waits until the creation is durable. From v4 a request has several keys.
"""

from typing import Final, NamedTuple

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from ottla.errors import (
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
    InvalidRequest,
    KafkaError,
    TransactionalIdAuthorizationFailed,
)
from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC, TopicPartition, parse_uuid
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorization import denial
from ottla.server.dialects.kafka.error_responses import error_response_in_steps
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps
from ottla.server.storage_interface import BrokerEndpoint

BATCHES_FROM_VERSION: Final = 4
SHARE_GROUPS_FROM_VERSION: Final = 6

GROUP: Final = 0
TRANSACTION: Final = 1
SHARE: Final = 2

TOPICS: Final = {GROUP: OFFSETS_TOPIC, TRANSACTION: TRANSACTION_TOPIC, SHARE: SHARE_GROUP_STATE_TOPIC}

NO_NODE: Final = BrokerEndpoint(-1, "", -1, None)


class _Found(NamedTuple):
    """A coordinator, or the error."""

    endpoint: BrokerEndpoint
    error: KafkaError | None = None


def handle(request: FindCoordinatorRequest, context: RequestContext) -> Steps[Settled]:
    if request.key_type == SHARE and (denied := denial(context, Operation.CLUSTER_ACTION, Resource.CLUSTER)):
        return (yield from error_response_in_steps(request, context.api_version, denied))
    failed = None
    if request.key_type in TOPICS:
        try:
            yield from context.broker.coordinators.create_topic(TOPICS[request.key_type])
        except KafkaError as error:
            failed = _Found(NO_NODE, error)
    if context.api_version < BATCHES_FROM_VERSION:
        return _only(failed or _find(request.key_type, request.key, context))
    rows = yield from map_in_steps(
        request.coordinator_keys,
        lambda key: _row(request.key_type, key, failed or _find(request.key_type, key, context)),
    )
    return FindCoordinatorResponse(coordinators=rows)


def _only(found: _Found) -> FindCoordinatorResponse:
    """Return the response of the versions with one key."""
    return FindCoordinatorResponse(
        error_code=0 if found.error is None else found.error.code,
        error_message="NONE" if found.error is None else str(found.error),  # Kafka's name for no error
        node_id=found.endpoint.node_id,
        host=found.endpoint.host,
        port=found.endpoint.port,
    )


def _row(key_type: int, key: str, found: _Found) -> Coordinator:
    is_known_type = key_type in (GROUP, TRANSACTION, SHARE)
    return Coordinator(
        key=key,
        node_id=found.endpoint.node_id,
        host=found.endpoint.host,
        port=found.endpoint.port,
        error_code=0 if found.error is None else found.error.code,
        error_message="" if is_known_type else str(found.error),  # as in Kafka, where rows have no text
    )


def _find(key_type: int, key: str, context: RequestContext) -> _Found:
    try:
        return _Found(_coordinator(key_type, key, context))
    except KafkaError as refusal:
        return _Found(NO_NODE, refusal)


def _coordinator(key_type: int, key: str, context: RequestContext) -> BrokerEndpoint:
    if key_type not in (GROUP, TRANSACTION, SHARE):
        raise InvalidRequest(f"There is no coordinator type {key_type}.")
    if key_type == SHARE and (context.api_version < SHARE_GROUPS_FROM_VERSION or not _is_share_key(key)):
        raise InvalidRequest("A share coordinator's key is GROUP:TOPIC-ID:PARTITION, from version 6 on.")
    if key_type == GROUP and not context.allows(Operation.DESCRIBE, Resource.GROUP, key):
        raise GroupAuthorizationFailed
    if key_type == TRANSACTION and not context.allows(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, key):
        raise TransactionalIdAuthorizationFailed
    topic = TOPICS.get(key_type)
    if topic is not None and (shards := context.broker.coordinators.shards_of(topic)).partition_count:
        owner = context.broker.membership.leader_for(TopicPartition(topic, shards.partition_of(key)))
        for endpoint in context.broker.membership.brokers(context.listener_name):
            if endpoint.node_id == owner:
                return endpoint
    raise CoordinatorNotAvailable


def _is_share_key(key: str) -> bool:
    try:
        group, topic_id, partition = key.rsplit(":", 2)
        parse_uuid(topic_id)
        return bool(group) and int(partition) >= 0
    except ValueError:
        return False
