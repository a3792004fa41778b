"""Responses that are deferred until a change is durable."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ottla.dialects.kafka.responses import DeferredResponse
from ottla.engine import Ticket
from ottla.errors import KafkaError
from ottla.protocol.schema import Message

ResponseT = TypeVar("ResponseT", bound=Message)


def when_durable(
    ticket: Ticket | None, response: ResponseT, refuse: Callable[[KafkaError], ResponseT]
) -> ResponseT | DeferredResponse:
    """Return `response` once `ticket` is durable; at once if it already is or nothing was written.

    `refuse` builds the response for a failed write.
    """
    if ticket is None or ticket.is_durable:
        return response
    later = DeferredResponse()

    def complete() -> None:
        later.complete(response if ticket.error is None else refuse(ticket.error))

    ticket.on_done(complete)
    return later
