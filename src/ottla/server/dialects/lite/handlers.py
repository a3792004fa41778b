"""Maps lite requests to broker calls. Every response, immediate or deferred, is passed to `reply`.

Records are reduced to their values, and a null value is empty. Fetch responses carry no offsets, so clients of
compacted topics need the Offsets request.
"""

import logging
import struct
from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.acls import ANONYMOUS, Operation
from ottla.common.records.builder import BatchBuilder
from ottla.errors import KafkaError, MessageTooLarge, UnknownServerError
from ottla.model import TopicPartition
from ottla.server.broker.adapters.value_fetch import ValueFetch
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.create_topics import TopicCreation, TopicSpec
from ottla.server.broker.metadata.topic_names import check_not_internal
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.audit import log_change, topic_created
from ottla.server.broker.security.authorizer import require_anonymous
from ottla.server.dialects.lite.codec import CreateTopic, Fetch, Offsets, Produce, Request, encode_values
from ottla.server.storage_interface import Ticket

VALUES_PER_STEP: Final = 256
_OPERATIONS: Final = {
    Produce: Operation.WRITE,
    Fetch: Operation.READ,
    CreateTopic: Operation.CREATE,
    Offsets: Operation.DESCRIBE,
}

_log = logging.getLogger(__name__)

type Reply = Callable[[bytes | KafkaError], None]


def handle(request: Request, broker: Broker, host: str, reply: Reply) -> ValueFetch | None:
    """Start handling a request. An error is either raised as `KafkaError` or passed to `reply`."""
    authorize = partial(require_anonymous, broker.authorizer, host, _OPERATIONS[type(request)], request.topic)
    authorize()
    if isinstance(request, Fetch):
        return _fetch(request, broker, partial(_reply_if_authorized, authorize, reply))
    if isinstance(request, Produce):
        broker.time_slices.run(
            _append(request, broker), partial(_when_appended, request, reply), partial(_reply_with_error, reply)
        )
    elif isinstance(request, CreateTopic):
        _create(request, broker, reply)
    else:
        offsets = broker.partition(request.topic, request.partition).offsets()
        reply(struct.pack(">QQ", offsets.log_start_offset, offsets.high_watermark))
    return None


def _reply_if_authorized(authorize: Callable[[], None], reply: Reply, response: bytes | KafkaError) -> None:
    """Check again, because the permission may have been revoked while the fetch waited."""
    try:
        authorize()
    except KafkaError as error:
        response = error
    reply(response)


def _fetch(request: Fetch, broker: Broker, reply: Reply) -> ValueFetch:
    return ValueFetch(
        broker,
        TopicPartition(request.topic, request.partition),
        request.start_offset,
        max_bytes=request.max_bytes,
        min_count=request.min_records,
        max_wait_ms=request.max_wait_ms,
        encode=encode_values,
        on_done=lambda count, found: reply(struct.pack(">I", count) + found if isinstance(found, bytes) else found),
    )


def _append(request: Produce, broker: Broker) -> Steps[Ticket]:
    """Append all values atomically, as one batch."""
    check_not_internal(request.topic)
    max_message_bytes = broker.partition(request.topic, request.partition).config.max_message_bytes
    batch, now_ms = BatchBuilder(), broker.clock.wall_ms()
    for number, value in enumerate(request.values, 1):
        batch.append(now_ms, None, value)
        if batch.size_in_bytes > max_message_bytes:
            raise MessageTooLarge("the values exceed the topic's max.message.bytes")
        if number % VALUES_PER_STEP == 0:
            yield
    partition = broker.partition(request.topic, request.partition)  # the topic may have changed meanwhile
    return (yield from broker.append_in_steps(partition, memoryview(bytearray(batch.build()))))


def _when_appended(request: Produce, reply: Reply, ticket: Ticket) -> None:
    _when_durable(ticket, struct.pack(">IQ", len(request.values), ticket.base_offset), reply)


def _reply_with_error(reply: Reply, error: Exception) -> None:
    if not isinstance(error, KafkaError):
        _log.error("internal error while handling a request", exc_info=error)
    reply(error if isinstance(error, KafkaError) else UnknownServerError())


def _create(request: CreateTopic, broker: Broker, reply: Reply) -> None:
    """Create a topic unless it exists."""
    check_not_internal(request.topic)
    if (topic := broker.find_topic(request.topic)) is not None:
        return reply(struct.pack(">I", len(topic.partitions)))
    committed = broker.metadata.create_topics([TopicSpec(request.topic, request.partitions)])
    created = committed.result[request.topic]
    if not isinstance(created, TopicCreation):
        raise created
    log_change(topic_created(created.name, created.num_partitions), ANONYMOUS)
    _when_durable(committed.ticket, struct.pack(">I", created.num_partitions), reply)


def _when_durable(ticket: Ticket | None, response: bytes, reply: Reply) -> None:
    if ticket is None or ticket.is_durable:
        reply(response)
    else:
        ticket.on_done(lambda: reply(ticket.error or response))
