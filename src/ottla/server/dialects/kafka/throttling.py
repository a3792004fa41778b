"""Applies client quotas to Kafka requests. It is attached only once a quota exists.

Produced bytes and request time are charged here. Handlers charge fetched bytes and partition mutations through
`RequestContext.quota`, because those quotas change the response.

Request time is the time spent handling a client's requests. Only admin requests count as mutations, so a topic that is
created automatically does not. Lite and Jafka listeners enforce only `connection_creation_rate`.
"""

from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.mirror_tag import find_payload
from ottla.server.broker.broker import Broker
from ottla.server.broker.security.quotas import PRODUCE, REQUEST_TIME, ConnectionQuota, QuotaManager
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.responses import RequestContext, Settled

OVERHEAD_SECONDS: Final = 30e-6
"""An estimate of the time that a request takes outside its handler: socket calls, decoding and encoding."""


class Throttling(Interceptor):
    """Sets the throttle time of each response."""

    def __init__(self, broker: Broker) -> None:
        self._quotas = broker.image.client_quotas
        self._manager = QuotaManager(self._quotas, broker.config, broker.clock)

    def allows_fast_path(self, context: RequestContext) -> bool:
        """The fast path does not read the client id, so it is only for users whom no quota could limit."""
        user = self._quota_of(context).user
        return not (self._quotas.may_limit(PRODUCE, user) or self._quotas.may_limit(REQUEST_TIME, user))

    def on_request(self, exchange: Exchange) -> Settled:
        exchange.is_timed = self._quota_for(exchange).is_limited(REQUEST_TIME)
        return None

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        if _is_copy(exchange, response):
            return
        quota = self._quota_for(exchange)
        if exchange.header.api_key == ApiKey.PRODUCE:
            quota.record(PRODUCE, exchange.request_bytes)
        if response is not None:  # as in Kafka, acks=0 is exempt
            quota.record_request_time(exchange.handler_seconds + OVERHEAD_SECONDS)
        exchange.throttle_ms = max(exchange.throttle_ms, quota.take_throttle_ms())

    def _quota_for(self, exchange: Exchange) -> ConnectionQuota:
        quota = self._quota_of(exchange.context)
        quota.client_id = exchange.header.client_id or ""
        return quota

    def _quota_of(self, context: RequestContext) -> ConnectionQuota:
        if context.quota is None:
            context.quota = ConnectionQuota(self._manager, context.principal)
        return context.quota


def _is_copy(exchange: Exchange, response: Message | None) -> bool:
    """A mirror is exempt, like Kafka's replication. The quotas that it copies would otherwise slow it down."""
    if response is None or find_payload(response.unknown_tags) is None:
        return False
    return exchange.context.allows(Operation.CLUSTER_ACTION, Resource.CLUSTER, log=False)
