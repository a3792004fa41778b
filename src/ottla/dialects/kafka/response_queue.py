"""The responses of one Kafka connection that cannot be sent yet, in the order of their requests. No I/O.

A client expects its responses in the order of its requests, but they may complete in another order. Suppose that a
client sends two Produce requests, A and B:

1. A is appended, and must wait for a flush. The session calls `add` with A's response, which is not complete yet.
2. B is refused at once. Its response is complete, but must not overtake A's, so the session adds it too.
3. The flush completes A's response. The session calls `take_ready` twice, and sends first A's response and then B's.

A response in the queue is *pending*. It owns two things, which must be given back even if it is never sent:

* Memory. The queue reports it to `ResponseMemory`, the *budget* that all connections of the broker share.
* The *file spans* of a Fetch response. A span stands for records that will be sent straight from a segment's file. It
  keeps that file open, even after retention has deleted the segment.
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
    """The pending responses of one connection. When memory is short, the budget may call `give_up_memory`."""

    __slots__ = ("_memory", "_pending", "held_bytes", "in_flight")

    def __init__(self, memory: ResponseMemory) -> None:
        self._memory = memory
        self._pending: deque[PendingResponse] = deque()
        self.in_flight = 0
        """The number of requests whose responses are pending. It is 0 exactly if the queue is empty."""
        self.held_bytes = 0
        """The memory that those requests keep."""

    def add(self, exchange: Exchange, deferred: DeferredResponse, requests: int = 1) -> None:
        """Give the last place to a response, which need not be complete. It answers that many `requests`."""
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
        """For a shutdown, end the injected delays, and waits such as a Fetch's for records. Waits for a flush go on."""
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
        before = self.held_bytes
        after = before + more_bytes
        if after == before:
            return
        if after < 0:  # the connection was lost, and `abandon` has already released everything
            return
        self.held_bytes = after
        if max(before, after) > self._memory.exempt_bytes:  # the budget ignores smaller amounts
            # When memory is short, the budget first ends the waits of Fetch requests, because an early response harms
            # nobody. A Fetch never overlaps other requests, so if one is waiting, it is the last and only entry.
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
    """Give up a response that can no longer be sent: release its file spans if it is complete, or else cancel it."""
    if deferred.is_complete:
        release(deferred.frame or frame_of(exchange, deferred.response))
    elif deferred.cancel is not None:
        deferred.cancel()


def release(frame: Sequence[Part]) -> None:
    """Release the file spans of a frame that will not be sent."""
    for part in frame:
        if not isinstance(part, (bytes, memoryview)):
            part.release()
