"""The responses of one Kafka connection that cannot be sent yet, in the order of their requests. No I/O.

A client expects its responses in the order of its requests, but they may complete in another order. For example, a
Produce request waits for a flush, while the next one is refused at once. So a response that is not complete takes a
place in this queue, and all later responses wait behind it.

A pending response owns two things, which must be given back whether it is sent or its connection is lost:

* Memory, which the queue reports to the broker's budget (`ResponseMemory`).
* The file spans of its records. Each keeps a segment's file open, even after retention has deleted the segment.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import cast, final

from ottla.broker.runtime.response_memory import ResponseMemory
from ottla.dialects.kafka.admission import Exchange
from ottla.dialects.kafka.responses import DeferredResponse
from ottla.dialects.session import Part
from ottla.protocol.apis import ApiKey
from ottla.protocol.codec import Message
from ottla.protocol.headers import encode_response_frame


@final
class PendingResponse:
    """One place in the queue. It answers one request, or a whole run of Produce requests from the fast path."""

    __slots__ = ("deferred", "exchange", "requests")

    def __init__(self, exchange: Exchange, deferred: DeferredResponse, requests: int) -> None:
        self.exchange = exchange
        self.deferred = deferred
        self.requests = requests


@final
class ResponseQueue:
    """The pending responses of one connection. To the memory budget, it is a `Holder`."""

    __slots__ = ("_memory", "_pending", "held_bytes", "in_flight")

    def __init__(self, memory: ResponseMemory) -> None:
        self._memory = memory
        self._pending: deque[PendingResponse] = deque()
        self.in_flight = 0
        """The number of requests whose responses are pending. It is 0 exactly if the queue is empty."""
        self.held_bytes = 0
        """The memory that those requests keep."""

    def add(self, exchange: Exchange, deferred: DeferredResponse, requests: int = 1) -> None:
        """Give the last place to a response, which need not be complete."""
        self._pending.append(PendingResponse(exchange, deferred, requests))
        self.in_flight += requests
        if deferred.held_bytes:
            self._hold(deferred.held_bytes)

    def take_ready(self) -> PendingResponse | None:
        """Remove and return the first response, if it is complete and no injected fault delays it."""
        if not self._pending:
            return None
        first = self._pending[0]
        if not first.deferred.is_complete or first.exchange.delay_seconds:
            return None
        self._pending.popleft()
        self.in_flight -= first.requests
        if first.deferred.held_bytes:
            self._hold(-first.deferred.held_bytes)
        return first

    def drop_last(self) -> None:
        """Give up the last place, because its request has failed and will get no response."""
        if self._pending:  # it is empty if the connection was lost
            self.in_flight -= self._pending.pop().requests

    def hurry(self) -> None:
        """For a shutdown, end the injected delays and the waits for other clients. Waits for a flush go on."""
        for pending in list(self._pending):  # a copy, since a response that completes may leave the queue at once
            pending.exchange.delay_seconds = 0.0
            _end_wait(pending.deferred)

    def abandon(self) -> None:
        """Discard all responses, because the connection is lost."""
        self._hold(-self.held_bytes)
        abandoned, self._pending = self._pending, deque()
        self.in_flight = 0
        for pending in abandoned:
            discard(pending.exchange, pending.deferred)

    # -- memory ---------------------------------------------------------------------------------------------------

    def set_held_bytes(self, deferred: DeferredResponse, held_bytes: int) -> None:
        """Change the memory that a response in the queue keeps."""
        self._hold(held_bytes - deferred.held_bytes)
        deferred.held_bytes = held_bytes

    def give_up_memory(self) -> None:
        """Free memory by responding to a waiting Fetch now. A waiting Produce frees its memory when its flush ends."""
        for pending in list(self._pending):
            _end_wait(pending.deferred)

    def _hold(self, more_bytes: int) -> None:
        """Count more memory, or release some if `more_bytes` is negative."""
        before, after = self.held_bytes, self.held_bytes + more_bytes
        if after == before or after < 0:  # a lost connection has already released everything
            return
        self.held_bytes = after
        if max(before, after) > self._memory.exempt_bytes:
            is_fetch = bool(self._pending) and self._pending[-1].exchange.header.api_key == ApiKey.FETCH
            self._memory.hold(self, after, is_fetch)


def _end_wait(deferred: DeferredResponse) -> None:
    """Complete a response with what is available now, if its handler allows that."""
    if deferred.finish_now is not None and not deferred.is_complete:
        deferred.finish_now()


def frame_of(exchange: Exchange, response: Message | None) -> Sequence[Part]:
    """Encode a response. A request that gets none, such as a Produce with `acks=0`, has an empty frame."""
    if response is None:
        return ()
    header = exchange.header
    frame = encode_response_frame(header.api_key, header.api_version, header.correlation_id, response)
    return cast("list[Part]", frame)


def discard(exchange: Exchange, deferred: DeferredResponse) -> None:
    """Cancel a response that can no longer be sent, or release its file spans."""
    if deferred.is_complete:
        release(deferred.frame or frame_of(exchange, deferred.response))
    elif deferred.cancel is not None:
        deferred.cancel()


def release(frame: Sequence[Part]) -> None:
    """Release the file spans of a frame that will not be sent."""
    for part in frame:
        if not isinstance(part, (bytes, memoryview)):
            part.release()
