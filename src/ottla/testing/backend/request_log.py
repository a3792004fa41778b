"""The interceptor that records requests for `EmbeddedBroker.requests`."""

import itertools
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Final

from ottla.common.protocol.apis import API
from ottla.common.protocol.schema import Message, Struct
from ottla.common.records.batch import ATTRIBUTES_AT, CURRENT_MAGIC, HEADER_BYTES, MAGIC_AT, RECORD_COUNT_AT
from ottla.common.records.compression import Codec
from ottla.model import TopicPartition
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.response_errors import response_errors
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.testing.faults.targets import Selector, request_targets
from ottla.testing.options import REGISTRY_CLIENT_ID
from ottla.testing.received import ReceivedRequest

MAX_PER_API: Final = 10_000
"""The limit is per API, so that fetches and heartbeats do not displace rarer requests."""
_CODEC_MASK: Final = 0b111
_CODEC_NAMES: Final = {codec.value: codec.name.lower() for codec in Codec}


class RequestLog(Interceptor):
    """Must be attached first, to see requests before faults alter them, and responses afterwards."""

    def __init__(self, node_of: Callable[[RequestContext], int]) -> None:
        self._node_of = node_of
        self._sequence = itertools.count()
        self._by_api: dict[int, deque[tuple[int, ReceivedRequest]]] = defaultdict(lambda: deque(maxlen=MAX_PER_API))
        self._pending: dict[RequestContext, dict[Exchange, ReceivedRequest]] = {}

    def select(
        self, api_key: int | None, selector: Selector, client_id: str | None, node_id: int | None
    ) -> list[ReceivedRequest]:
        """Return the matching requests, oldest first. Safe on any thread."""
        queues = [queue.copy() for key, queue in self._by_api.copy().items() if api_key in (None, key)]
        return [
            request
            for _, request in sorted(itertools.chain(*queues))
            if client_id in (None, request.client_id)
            and node_id in (None, request.node_id)
            and selector.topic in (None, *request.topics)
            and (selector.partition is None or any(selector.matches(*one) for one in request.partitions))
        ]

    def clear(self) -> None:
        self._by_api.clear()

    def on_request(self, exchange: Exchange) -> None:
        header, context, request = exchange.header, exchange.context, exchange.request
        assert request is not None
        if header.client_id == REGISTRY_CLIENT_ID:
            return
        targets = request_targets(request, context.broker)
        entry = ReceivedRequest(
            api=API[header.api_key].name,
            version=header.api_version,
            client_id=header.client_id,
            node_id=self._node_of(context),
            time_ms=context.broker.clock.wall_ms(),
            topics=sorted({topic for topic, _ in targets if topic}),
            partitions=sorted(
                TopicPartition(topic, number) for topic, number in targets if topic and number is not None
            ),
            fields=_to_plain(request, header.api_version),
            errors=[],
        )
        self._by_api[header.api_key].append((next(self._sequence), entry))
        self._pending.setdefault(context, {})[exchange] = entry

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        entry = self._pending.get(exchange.context, {}).pop(exchange, None)
        if entry is not None and response is not None:
            entry.errors = [
                found[0].error.name for found in response_errors(response, exchange.context.broker).values()
            ]

    def on_disconnect(self, context: RequestContext) -> None:
        self._pending.pop(context, None)


def _to_plain(value: object, version: int) -> Any:
    if isinstance(value, Struct):
        return {
            field.name: _summarize(item) if field.type == "records" else _to_plain(item, version)
            for field in type(value).SCHEMA.fields
            if version in field.versions
            for item in [getattr(value, field.name)]
        }
    if isinstance(value, list):
        return [_to_plain(item, version) for item in value]
    return bytes(value) if isinstance(value, memoryview) else value


def _summarize(batch: memoryview | None) -> dict[str, object] | None:
    if batch is None or len(batch) < HEADER_BYTES or batch[MAGIC_AT] != CURRENT_MAGIC:
        return None
    return {
        "count": int.from_bytes(batch[RECORD_COUNT_AT:HEADER_BYTES], signed=True),
        "bytes": len(batch),
        "compression": _CODEC_NAMES.get(batch[ATTRIBUTES_AT + 1] & _CODEC_MASK),
    }
