"""Helpers shared by the group handlers."""

from ottla.common.protocol.schema import Message
from ottla.errors import KafkaError
from ottla.server.dialects.kafka.responses import DeferredResponse, RequestContext


def client_host(context: RequestContext) -> str:
    """The address of the client as Kafka shows it."""
    return f"/{context.peer.host}"


def code_of(error: KafkaError | None) -> int:
    return 0 if error is None else error.code


def complete_once(deferred: DeferredResponse, response: Message) -> None:
    """Complete a response unless shutdown has completed it already."""
    if not deferred.is_complete:
        deferred.complete(response)
