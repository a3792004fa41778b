"""The responses of one Kafka connection that cannot be sent yet, in the order of their requests. No I/O.

A client expects its responses in the order of its requests, but they may complete in another order. Suppose that a
client sends two Produce requests, A and B:

1. A is appended, and must wait for a flush. The session adds a `Place` for A, which waits for A's `DeferredResponse`.
2. B is refused at once. Its response must not overtake A's, so the session adds a place for B too, and fills it.
3. The flush completes A's response. The session calls `take_ready` twice, and sends first A's response and then B's.

A place owns two things, which must be given back even if its response is never sent:

* Memory. The queue reports it to `ResponseMemory`, the *budget* that all connections of the broker share.
* The *file spans* of a Fetch response. A span stands for records that will be sent straight from a segment's file. It
  keeps that file open, even after retention has deleted the segment.
"""

from collections import deque
from collections.abc import Sequence
from typing import cast, final

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.headers import encode_response_frame
from ottla.server.broker.runtime.response_memory import ResponseMemory
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.responses import DeferredResponse, Response, Settled
from ottla.server.dialects.session import Part


@final
class Place:
    """A request's place in the queue. A whole run of Produce requests from the fast path shares one place.

    | State | Meaning | Begins with | Ready to be sent |
    | --- | --- | --- | --- |
    | Reserved | The handler is running in steps | `ResponseQueue.add`, `ResponseQueue.stop_waiting` | No |
    | Waiting | The handler has returned `deferred` | `ResponseQueue.wait_for` | Once `deferred` is complete |
    | Filled | The handler has returned its response | `fill` | Yes |
    """

    __slots__ = ("_is_filled", "_response", "deferred", "exchange", "requests")

    def __init__(self, exchange: Exchange, requests: int) -> None:
        self.exchange = exchange
        self.requests = requests
        self.deferred: DeferredResponse | None = None
        self._is_filled = False
        self._response: Response = None

    def fill(self, response: Response) -> None:
        """Give a reserved place its response."""
        self._response = response
        self._is_filled = True

    def is_ready(self) -> bool:
        return self._is_filled if self.deferred is None else self.deferred.is_complete

    def response(self) -> Response:
        """Return the response of a place that is ready."""
        return self._response if self.deferred is None else self.deferred.response

    def finish_now(self) -> None:
        """Make a waiting handler respond with what is available now, if the handler allows that."""
        deferred = self.deferred
        if deferred is not None and deferred.finish_now is not None and not deferred.is_complete:
            deferred.finish_now()


@final
class ResponseQueue:
    """The places of one connection. When memory is short, the budget may call `give_up_memory`."""

    __slots__ = ("_memory", "_places", "held_bytes", "in_flight")

    def __init__(self, memory: ResponseMemory) -> None:
        self._memory = memory
        self._places: deque[Place] = deque()
        self.in_flight = 0
        """The number of requests that have a place. It is 0 exactly if the queue is empty."""
        self.held_bytes = 0
        """The memory that the waiting requests keep."""

    def add(self, exchange: Exchange, requests: int = 1) -> Place:
        """Reserve the last place, for the responses to that many `requests`."""
        place = Place(exchange, requests)
        self._places.append(place)
        self.in_flight += requests
        return place

    def wait_for(self, place: Place, deferred: DeferredResponse) -> None:
        """Let a reserved place wait for a handler's response, and count the memory that the request keeps meanwhile."""
        place.deferred = deferred
        if deferred.held_bytes:
            self._hold(deferred.held_bytes)

    def stop_waiting(self, place: Place) -> None:
        """Make a waiting place a reserved one again, because its handler goes on in steps. Releases its memory."""
        deferred, place.deferred = place.deferred, None
        assert deferred is not None, "the place is not waiting"
        self._hold(-deferred.held_bytes)

    def take_ready(self) -> Place | None:
        """Remove and return the first place, if it is ready and no injected fault delays it."""
        if not self._places:
            return None
        first = self._places[0]
        if not first.is_ready() or first.exchange.delay_seconds:
            return None
        self._places.popleft()
        self.in_flight -= first.requests
        if first.deferred is not None and first.deferred.held_bytes:
            self._hold(-first.deferred.held_bytes)
        return first

    def drop_last(self) -> None:
        """Give up the last place, because its request has failed and will get no response."""
        if self._places:  # it is empty if the connection was lost
            self.in_flight -= self._places.pop().requests

    def hurry(self) -> None:
        """For a shutdown, end the injected delays, and waits such as a Fetch's for records. Waits for a flush go on."""
        for place in list(self._places):  # a copy, since a response that completes may leave the queue at once
            place.exchange.delay_seconds = 0.0
            place.finish_now()

    def abandon(self) -> None:
        """Discard all responses, because the connection is lost."""
        self._hold(-self.held_bytes)
        abandoned, self._places = self._places, deque()
        self.in_flight = 0
        for place in abandoned:
            # A reserved place has nothing to discard yet. Its steps run on, and the session discards their result.
            discard(place.exchange, place.response() if place.is_ready() else place.deferred)

    # -- memory ---------------------------------------------------------------------------------------------------

    def give_up_memory(self) -> None:
        """Free memory by responding to a waiting Fetch now. A waiting Produce frees its memory when its flush ends."""
        for place in list(self._places):
            place.finish_now()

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
            is_fetch = bool(self._places) and self._places[-1].exchange.header.api_key == ApiKey.FETCH
            self._memory.hold(self, after, is_fetch)


def frame_of(exchange: Exchange, response: Response) -> Sequence[Part]:
    """Return the frame of a response. A request that gets none, such as a Produce with `acks=0`, has an empty frame."""
    if response is None:
        return ()
    if isinstance(response, list):  # an `EncodedResponse`
        return response
    header = exchange.header
    frame = encode_response_frame(header.api_key, header.api_version, header.correlation_id, response)
    return cast("list[Part]", frame)


def discard(exchange: Exchange, result: Settled) -> None:
    """Give up a result that can no longer be sent: cancel its wait, or release the file spans of its response."""
    if not isinstance(result, DeferredResponse):
        release(frame_of(exchange, result))
    elif result.is_complete:
        release(frame_of(exchange, result.response))
    elif result.cancel is not None:
        result.cancel()


def release(frame: Sequence[Part]) -> None:
    """Release the file spans of a frame that will not be sent."""
    for part in frame:
        if not isinstance(part, (bytes, memoryview)):
            part.release()
