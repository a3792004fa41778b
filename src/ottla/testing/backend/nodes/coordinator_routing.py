"""Names the coordinator of each group and transactional id, and fails their requests on the other nodes."""

from functools import partial
from typing import Any, Final

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.common.protocol.messages.list_groups import ListGroupsResponse
from ottla.common.protocol.messages.list_transactions import ListTransactionsResponse
from ottla.common.protocol.schema import Message
from ottla.errors import NotCoordinator
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.group_requests import GROUP_FIELDS
from ottla.server.dialects.kafka.handlers.find_coordinator import TRANSACTION
from ottla.testing.backend.nodes.topology import CoordinatorKey, NodeTopology
from ottla.testing.faults.groups import fail_entries
from ottla.testing.faults.patches import PatchingInterceptor

_TRANSACTION_FIELDS: Final = ("transactional_id", "transactional_ids", "v3_and_below_transactional_id")
_FOR_TRANSACTION_COORDINATOR: Final = (
    ApiKey.INIT_PRODUCER_ID,
    ApiKey.ADD_PARTITIONS_TO_TXN,
    ApiKey.ADD_OFFSETS_TO_TXN,
    ApiKey.END_TXN,
    ApiKey.DESCRIBE_TRANSACTIONS,
)
_NOT_FOR_GROUP_COORDINATOR: Final = (
    ApiKey.SHARE_FETCH,
    ApiKey.SHARE_ACKNOWLEDGE,
    *range(ApiKey.INITIALIZE_SHARE_GROUP_STATE, ApiKey.READ_SHARE_GROUP_STATE_SUMMARY + 1),
)
"""The exceptions among the other APIs that name a group."""


class CoordinatorRouting(PatchingInterceptor):
    def __init__(self, topology: NodeTopology) -> None:
        super().__init__()
        self._topology = topology

    def on_request(self, exchange: Exchange) -> Message | None:
        request, header = exchange.request, exchange.header
        if request is None or header.api_key in _NOT_FOR_GROUP_COORDINATOR:
            return None
        is_transaction = header.api_key in _FOR_TRANSACTION_COORDINATOR
        is_here = partial(self._is_here, exchange, is_transaction=is_transaction)
        for field in _TRANSACTION_FIELDS if is_transaction else GROUP_FIELDS:
            value = getattr(request, field, None)
            if isinstance(value, list) and not all(map(is_here, value)):
                patch = fail_entries(
                    request, header.api_version, [field], lambda one: not is_here(one), NotCoordinator()
                )
                self.patch(exchange, patch)
            elif isinstance(value, str) and value and not is_here(value):
                return error_response(request, header.api_version, NotCoordinator())
        return None

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        super().on_response(exchange, response)
        if isinstance(response, FindCoordinatorResponse):
            self._name_coordinators(exchange, response)
        elif isinstance(response, ListGroupsResponse):
            response.groups = [one for one in response.groups if self._is_here(exchange, one, is_transaction=False)]
        elif isinstance(response, ListTransactionsResponse):
            response.transaction_states = [
                one
                for one in response.transaction_states
                if self._is_here(exchange, one.transactional_id, is_transaction=True)
            ]

    def _is_here(self, exchange: Exchange, item: Any, *, is_transaction: bool) -> bool:
        key = CoordinatorKey(item if isinstance(item, str) else item.group_id, is_transaction)
        return self._topology.coordinator(key) == self._topology.node_of(exchange.context)

    def _name_coordinators(self, exchange: Exchange, response: FindCoordinatorResponse) -> None:
        request = exchange.request
        assert isinstance(request, FindCoordinatorRequest)
        entries: list[Any] = [response, *response.coordinators]
        for entry in entries:
            if entry.host:
                key = CoordinatorKey(getattr(entry, "key", request.key), request.key_type == TRANSACTION)
                endpoint = self._topology.endpoints[self._topology.coordinator(key), exchange.context.listener_name]
                entry.node_id, entry.port = endpoint.node_id, endpoint.port
