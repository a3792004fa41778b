"""One Kafka connection: decodes requests, passes them through admission to handlers, and sends responses in order.

All connections share one event loop, so a session must neither block it nor keep it for long. A client also relies on
order: each request sees the effects of the earlier ones, and the responses come in the order of the requests.

Requests are therefore handled one at a time, as in Kafka. The exception is Produce: several may be appended and waiting
for a flush at once. A response that cannot be sent yet keeps its place in `_queue` (see `response_queue.py`). On the
listener for a cluster's other brokers, every API may have several requests in progress, like Produce.

## The four paths of a request

The first two paths exist only for speed, and must give the same results as the general path.

| Path | Taken by | Starts in |
| --- | --- | --- |
| Fast Produce | A *run* of consecutive simple Produce requests, which are appended undecoded | `_try_fast_path` |
| Direct Fetch | A simple Fetch, which is parsed straight into its handler's arguments | `_try_direct_fetch` |
| General | Any other request: it is decoded, admitted and given to its handler | `_handle_general` |
| Large | A request of many bytes or elements, which is even decoded in steps | `_handle_large` |

A handler returns a response, a `DeferredResponse` that it completes later, or `Steps` (see `responses.py`). `_accept`
passes the first two to `_respond`, and runs the steps. Every response ends in `_out`, which `_flush` writes.

## Waiting

The session handles received frames until one of the reasons below makes it wait (`_must_wait`). Whatever clears a
reason then calls `_advance`, which continues with the buffered frames.

A completed response is the exception. The code that completes it may be halfway through a change of state, as when a
rebalance answers one JoinGroup after the other. A request that ran inside that call would see the unfinished change.
So `_settle` leaves the buffered frames to the next event-loop iteration.

| Reason to wait | Set when | Cleared when | Socket is read |
| --- | --- | --- | --- |
| `_blocks_later_requests` | A request other than Produce waits | `_queue` is empty | Yes |
| The same, with `_response_in_steps` | Steps wait or outlast the slice | See below | Only if idle |
| `_parked_frame` | A frame must follow pending responses | `_queue` is empty | Yes |
| `_is_authenticating` | The authenticator gets a frame | It has responded | Yes |
| `_awaits_time_slice` | The time slice has ended | The next slice begins | No |
| `_throttle_timer` | A response has a throttle time | That time has passed | No |
| `_delay_timer` | An injected fault delays a response | The delay has passed | Yes |
| `Channel.is_congested` | The client is slow to read | The output is sent | Yes |
| `_queue.held_bytes` is large | The broker's response memory is full | A pending response is sent | Yes |
| `MAX_IN_FLIGHT` | That many requests are pending | A pending response is sent | Yes |
| `_is_finishing` | Shutdown, or an error after pending requests | Never | Yes |
| `_is_closed` | Either side closes the connection | Never | No |

"Yes" means until more than `HELD_BYTES` are buffered; reading on is how the session notices a disconnect. A socket
that an earlier reason has paused may stay paused, and `RequestMemory` pauses sockets independently of this table.

Up to `ResponseMemory.exempt_bytes`, the memory that the queue holds is no reason to wait. So a client with small
requests is served even while others have filled the budget.

Any request that is handled in steps blocks later ones, even a Produce, since a later Produce could otherwise be
appended first. The block ends once `_queue` is empty, or as soon as the steps of a Produce have appended its batches
and only the flush remains. Steps are *idle* while they only wait, for example for a flush. The socket is then read
until more bytes arrive, unless the request is larger than `LARGE_REQUEST_BYTES`.

## Errors

A malformed or unsupported request closes the connection, as in Kafka. Only ApiVersions gets a response in any version.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Final, cast

from ottla.broker.runtime.time_slices import LongWork, Steps
from ottla.clock import Timer
from ottla.dialects.kafka.admission import Exchange
from ottla.dialects.kafka.errors import CloseConnection, unsupported_request
from ottla.dialects.kafka.handlers.fetch import serve_fetch
from ottla.dialects.kafka.handlers.fetch_decoding import FetchArguments
from ottla.dialects.kafka.handlers.produce_fast_path import RUN_REQUESTS, AppendedRun, append_run
from ottla.dialects.kafka.response_queue import ResponseQueue, discard, frame_of, release
from ottla.dialects.kafka.responses import Authenticator, DeferredResponse, HandlerResult, RequestContext, Settled
from ottla.dialects.kafka.router import Route, Router
from ottla.dialects.request_memory import LARGE_REQUEST_BYTES, expected_size
from ottla.dialects.session import Channel, Part
from ottla.engine import Ticket
from ottla.protocol.apis import API, ApiKey
from ottla.protocol.codec import DecodeError, Message, TooManyElements, decode, decode_in_steps
from ottla.protocol.connection import FrameReader, InvalidFrame
from ottla.protocol.headers import (
    RequestHeader,
    decode_request_header,
    encode_response_frame,
    encode_response_frame_in_steps,
)

HELD_BYTES: Final = 64 * 1024
"""While the session waits, it stops reading the socket once more than this is buffered."""
MAX_IN_FLIGHT: Final = 1000
"""Produce requests that may wait for a flush before the connection stops processing more."""
FLUSH_PARTS: Final = 16
"""Output is written once it has this many parts, even if more requests are buffered."""
GENERAL_COST: Final = 8
"""The approximate cost of a request on the general path, in batches on the fast path."""
CHECK_SLICE_AFTER: Final = 2 * GENERAL_COST
"""The cost after which the time slice is checked. A client that sends one request at a time never reaches it."""
CHECK_SLICE_AFTER_BYTES: Final = 512 * 1024
"""Receiving this much also causes a check. The bytes add up across reads, because one loop iteration can make many."""
MAX_INLINE_ELEMENTS: Final = 256
"""A request with more array elements in total is processed in steps."""
MAX_INLINE_FETCH_ELEMENTS: Final = 4096
"""The limit for Fetch. It is higher because its codec is faster, and its reads are split into steps anyway."""
MAX_INLINE_BYTES: Final = 1024 * 1024
"""A larger request is processed in steps. This is the default max.request.size of Kafka's producer."""
MAX_ELEMENTS: Final = 1_000_000
"""The limit on array elements in one request: each takes a few hundred bytes while it is handled."""

_FETCH: Final = int(ApiKey.FETCH)
_PRODUCE: Final = int(ApiKey.PRODUCE)
_FAST_PATH_HEADER: Final = RequestHeader(_PRODUCE, -1, -1, None)

_log = logging.getLogger(__name__)


class KafkaSession:
    """The `Session` of a Kafka connection."""

    __slots__ = (
        "_admission",
        "_api_key",
        "_awaits_time_slice",
        "_blocks_later_requests",
        "_channel",
        "_context",
        "_delay_timer",
        "_fast_exchange",
        "_is_advancing",
        "_is_authenticating",
        "_is_closed",
        "_is_continue_scheduled",
        "_is_finishing",
        "_out",
        "_parked_frame",
        "_queue",
        "_reader",
        "_request_bytes_in_steps",
        "_response_in_steps",
        "_response_memory",
        "_router",
        "_routes",
        "_steps_are_idle",
        "_throttle_timer",
        "_time_slices",
        "_unchecked_bytes",
    )

    def __init__(self, router: Router, context: RequestContext, channel: Channel, reader: FrameReader) -> None:
        self._router = router
        self._routes = router.known
        self._admission = router.admission
        self._context = context
        self._channel = channel
        self._reader = reader
        self._time_slices = context.broker.time_slices
        self._response_memory = context.broker.responses

        # Requests
        self._fast_exchange = Exchange(context, _FAST_PATH_HEADER, 0)  # shared by all runs; no interceptor sees it
        self._api_key = -1  # of the latest request, to name it if it stalls the event loop
        self._unchecked_bytes = 0  # received since the time slice was last checked
        self._is_advancing = False
        """Whether `_advance` is running. A callback can call it again from inside a request, for example when a step of
        the authentication ends at once. That must not start the next request in the middle of the current one."""

        # The request that is being handled in steps, if there is one
        self._response_in_steps: DeferredResponse | None = None  # its place in the queue
        self._request_bytes_in_steps = 0
        self._steps_are_idle = False  # the steps have only waited so far, and have not needed a second time slice

        # Responses
        self._queue = ResponseQueue(self._response_memory)
        self._out: list[Part] = []  # encoded responses that `_flush` has not written yet
        self._is_continue_scheduled = False  # `_continue` will write `_out` and handle the next requests

        # The reasons to wait, which the table at the top of the module explains
        self._blocks_later_requests = False
        self._parked_frame: memoryview | None = None  # a copy, because the receive buffer is reused
        self._is_authenticating = False
        self._awaits_time_slice = False
        self._throttle_timer: Timer | None = None
        self._delay_timer: Timer | None = None
        self._is_finishing = False
        self._is_closed = False

        self._admission.on_connect(context)

    # -- called by the stream -------------------------------------------------------------------------------------

    def get_buffer(self) -> memoryview:
        return self._reader.get_buffer()

    def received(self, received_bytes: int) -> None:
        self._reader.buffer_updated(received_bytes)
        self._unchecked_bytes += received_bytes
        self._advance()

    def buffered_bytes(self) -> int:
        return self._reader.allocated_bytes + self._request_bytes_in_steps

    def expected_bytes(self) -> int:
        return expected_size(self._reader.pending_bytes, self._reader.declared_bytes)

    def ended(self) -> bool:
        """Kafka clients never half-close, so end of input means that the client is gone."""
        return False

    def resume(self) -> None:
        self._advance()

    def finish(self) -> None:
        self._is_finishing = True
        self._queue.hurry()
        if self._delay_timer is not None:
            self._settle()
        self._maybe_close()

    def lost(self) -> None:
        self._is_closed = True
        self._queue.abandon()
        gathered, self._out = self._out, []
        release(gathered)
        for timer in (self._throttle_timer, self._delay_timer):
            if timer is not None:
                timer.cancel()
        self._parked_frame = None
        self._reader.close()
        if self._context.authenticator is not None:
            self._context.authenticator.close()
        self._context.is_disconnected = True
        self._context.broker.abandon_fetch_session(self._context.fetch_session_id)
        self._context.broker.on_disconnect(self._context)
        self._admission.on_disconnect(self._context)

    # -- taking turns: when the next request may start ------------------------------------------------------------

    def _must_wait(self) -> bool:
        """True if the next frame must not be handled yet. The table at the top of the module has the reasons."""
        return (
            self._blocks_later_requests
            or self._is_authenticating
            or self._awaits_time_slice
            or self._is_finishing
            or self._is_closed
            or self._throttle_timer is not None
            or self._delay_timer is not None
            or self._channel.is_congested
            or (self._parked_frame is not None and self._queue.in_flight > 0)
            or (self._queue.held_bytes > self._response_memory.exempt_bytes and self._response_memory.is_full)
            or self._queue.in_flight >= MAX_IN_FLIGHT
        )

    def _advance(self) -> None:
        """Handle as many received frames as is allowed now, and send their responses."""
        if self._is_advancing:
            return
        self._is_advancing = True
        try:
            self._handle_frames()
        except Exception as error:
            self._close_because(error, after_responses=True)
        finally:
            self._is_advancing = False

    def _handle_frames(self) -> None:
        unchecked_cost = 0
        stalls = self._time_slices.stalls
        started_at = stalls.begin()
        while not self._must_wait():
            cost = self._handle_next()
            if not cost:  # no whole frame is left
                self._flush()
                self._channel.resume_reading()
                return
            if cost >= RUN_REQUESTS or len(self._out) >= FLUSH_PARTS:
                self._flush()
            if stalls.is_stall(started_at):
                self._report_stall(started_at)
            unchecked_cost += cost
            if unchecked_cost >= CHECK_SLICE_AFTER or self._unchecked_bytes >= CHECK_SLICE_AFTER_BYTES:
                self._unchecked_bytes = 0
                unchecked_cost = CHECK_SLICE_AFTER - GENERAL_COST  # from now on, check after each general request
                if self._time_slices.is_over():
                    self._awaits_time_slice = True
                    self._time_slices.wait(self._next_slice)

        # The session must wait. Decide whether the socket is read meanwhile, as in the table's last column.
        reader = self._reader
        self._flush()
        reader.hold()
        # The socket is not paused for idle steps, because that would cost two system calls in each short wait.
        is_busy = self._response_in_steps is not None and (
            not self._steps_are_idle or reader.pending_bytes > 0 or self._request_bytes_in_steps > LARGE_REQUEST_BYTES
        )
        if self._is_closed:
            reader.close()
        elif (
            self._awaits_time_slice or is_busy or self._throttle_timer is not None or reader.pending_bytes > HELD_BYTES
        ):
            self._channel.pause_reading()  # also keeps end of input from overtaking the buffered requests
        elif self._blocks_later_requests and not reader.pending_bytes:
            self._channel.resume_reading()  # to notice a disconnect during the wait

    def _report_stall(self, started_at: float) -> None:
        context = self._context
        api = API.get(self._api_key)
        client = f"{context.peer.host}:{context.peer.port} {context.client_id or ''}"
        self._time_slices.stalls.report(started_at, "authentication" if api is None else api.name, client)

    def _next_slice(self) -> None:
        self._awaits_time_slice = False
        self._advance()

    # -- starting a request ---------------------------------------------------------------------------------------

    def _handle_next(self) -> int:
        """Start the next request, or a run of Produce requests.

        Returns the work done, in the unit of `GENERAL_COST`, or 0 if no whole frame is buffered.
        """
        frame, self._parked_frame = self._parked_frame, None
        authenticator = self._context.authenticator
        if authenticator is not None and not authenticator.is_authenticated():
            return self._authenticate(authenticator, self._reader.next_frame() if frame is None else frame)
        appended: Sequence[Ticket] = ()
        if frame is None:
            run = self._try_fast_path()
            if run is not None and not run.count:  # it has stopped inside its first request
                appended = run.tickets
            elif run is not None:
                self._api_key = _PRODUCE
                self._respond_to_run(run)
                if not run.was_interrupted:
                    return len(run.tickets)
            frame = self._reader.next_frame()
            if frame is None:
                return 0
        self._handle_general(frame, appended)
        return GENERAL_COST

    def _authenticate(self, authenticator: Authenticator, frame: memoryview | None) -> int:
        if frame is None:
            return 0
        if self._queue.in_flight:
            self._parked_frame = memoryview(bytes(frame))
        else:
            self._flush()  # the authenticator writes to the channel itself
            self._is_authenticating = True
            authenticator.receive(frame, self._after_authentication_step)
        return GENERAL_COST

    def _after_authentication_step(self) -> None:
        self._is_authenticating = False
        self._advance()

    def _try_fast_path(self) -> AppendedRun | None:
        """Append the next Produce requests without decoding them. Returns None if the next frame needs another path."""
        admission, context, reader = self._admission, self._context, self._reader
        pending_bytes = reader.pending_bytes
        if not pending_bytes or context.api_key == _FETCH:  # after a Fetch, another one is far more likely
            return None
        max_requests = min(RUN_REQUESTS, MAX_IN_FLIGHT - self._queue.in_flight)
        if not admission.watches_fast_path:
            return append_run(reader, context, max_requests)
        if not admission.allows_fast_path(context):
            return None
        clock = context.broker.clock
        started_at = clock.monotonic()
        run = append_run(reader, context, max_requests)
        if run is not None and run.count:
            seconds = clock.monotonic() - started_at
            admission.on_fast_path(context, run.count, pending_bytes - reader.pending_bytes, seconds)
        return run

    def _respond_to_run(self, run: AppendedRun) -> None:
        if not self._queue.in_flight and run.is_settled():
            self._out.append(run.encode())
            return
        deferred = run.defer()
        deferred.listen(self._settle)
        self._queue.add(self._fast_exchange, deferred, run.count)

    def _handle_general(self, frame: memoryview, appended: Sequence[Ticket]) -> None:
        """Decode a request and call its handler.

        The fast path can stop in the middle of a Produce request. `appended` then has the tickets of the batches that
        it has appended, so that the handler does not append them again.
        """
        header, body_at = decode_request_header(frame)
        route = self._routes.get(header.api_key) or self._router.find(header.api_key)
        if route is None:
            raise unsupported_request(header)
        if self._queue.in_flight and not route.is_pipelined:
            self._parked_frame = memoryview(bytes(frame))
            return
        if not route.min_version <= header.api_version <= route.max_version:
            self._respond_unsupported(header)
            return
        if appended:
            route = route._replace(
                handle=partial(cast("Callable[..., HandlerResult]", route.handle), appended=appended)
            )
        context = self._context
        context.api_key = self._api_key = header.api_key
        context.api_version = header.api_version
        context.client_id = header.client_id
        context.is_long = False
        exchange = Exchange(context, header, len(frame))
        exchange.has_begun = bool(appended)
        if len(frame) > MAX_INLINE_BYTES:
            self._run_steps(exchange, route, self._handle_large(exchange, route, self._reader.detach(frame), body_at))
            return
        if header.api_key == _FETCH and self._try_direct_fetch(exchange, route, frame, body_at):
            return
        inline_limit = MAX_INLINE_FETCH_ELEMENTS if header.api_key == _FETCH else MAX_INLINE_ELEMENTS
        try:
            request = decode(route.request, header.api_version, frame, body_at, inline_limit)
        except TooManyElements:
            self._run_steps(exchange, route, self._handle_large(exchange, route, self._reader.detach(frame), body_at))
            return
        self._accept(exchange, route, self._dispatch(exchange, route, request))

    def _try_direct_fetch(self, exchange: Exchange, route: Route, frame: memoryview, body_at: int) -> bool:
        """Handle a Fetch straight from its bytes. Returns False if it must be decoded, as for an interceptor."""
        if self._admission.watches_fast_path:
            return False
        context, header = self._context, exchange.header
        arguments = FetchArguments(context.broker, header.api_version)
        if not arguments.parse(frame, body_at):
            return False
        if self._admission.is_active:
            exchange.observe()
        correlation_id = None if exchange.is_observed else header.correlation_id
        self._accept(exchange, route, serve_fetch(arguments, context, correlation_id))
        return True

    def _accept(self, exchange: Exchange, route: Route, result: HandlerResult) -> None:
        """Send, queue or run what a handler has returned."""
        if isinstance(result, DeferredResponse) and result.frame:
            assert not self._queue.in_flight, "a direct Fetch would overtake earlier responses"
            self._send(exchange, None, result.frame)
        elif result is None or isinstance(result, (Message, DeferredResponse)):
            self._respond(exchange, route, result)
        else:
            self._first_step(exchange, route, result)

    def _dispatch(self, exchange: Exchange, route: Route, request: Message) -> HandlerResult:
        """Call the handler, unless an interceptor responds instead."""
        if self._admission.is_active:
            exchange.handler = route.handle
            response = self._admission.on_request(exchange, request)
            if exchange.delay_seconds:
                deadline = exchange.started_at + exchange.delay_seconds
                self._delay_timer = self._context.broker.timers.call_at(deadline, partial(self._end_delay, exchange))
            return exchange.handle() if response is None else response
        return route.handle(request, self._context)

    def _first_step(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> None:
        """Run a handler's first step, which for nearly all requests is the only one."""
        try:
            wait = next(steps)
        except StopIteration as end:
            result: Settled = end.value
            if isinstance(result, DeferredResponse):
                self._run_steps(exchange, route, self._encode(exchange, result))
            else:
                self._respond(exchange, route, result)
        else:
            self._run_steps(exchange, route, self._after_first_step(exchange, steps, wait))

    def _respond_unsupported(self, header: RequestHeader) -> None:
        """An unsupported version of ApiVersions gets a response in version 0 (KIP-511)."""
        if header.api_key != ApiKey.API_VERSIONS:
            raise unsupported_request(header)
        frame = encode_response_frame(header.api_key, 0, header.correlation_id, self._router.unsupported_version)
        self._out += cast("list[Part]", frame)

    # -- requests that are processed in steps ---------------------------------------------------------------------
    #
    # 1. `_run_steps` starts the steps. If they end at once, their result is treated like that of any other handler.
    # 2. Otherwise a place in the queue is reserved for the response, and later requests are blocked.
    # 3. `_on_steps_done` puts the result in that place.
    # 4. The result may be a `DeferredResponse` that still waits, as for a flush or for records. `_wait_for` then fills
    #    the place when that wait ends. If the handler has more steps after its wait, they lead to 3 again.
    #
    # This is no class of its own, because nearly every line decides whether the session waits, or uses its queue.

    def _run_steps(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> None:
        """Run the latest request's steps. If they wait or outlast the time slice, later requests wait for them."""
        assert self._response_in_steps is None, "only one request at a time is handled in steps"
        if not self._start(exchange, route, steps).is_over:
            self._response_in_steps = self._reserve_response(exchange)
            self._request_bytes_in_steps = exchange.request_bytes
            self._blocks_later_requests = True

    def _start(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> LongWork:
        done = partial(self._on_steps_done, exchange, route)
        metered = self._response_memory.meter(steps)
        return self._time_slices.run(metered, done, self._on_steps_failed, self._report_stall)

    def _reserve_response(self, exchange: Exchange) -> DeferredResponse:
        """Keep a place in request order. Completing the returned object fills that place."""
        deferred = DeferredResponse()
        deferred.listen(self._settle)
        self._queue.add(exchange, deferred)
        return deferred

    def _handle_large(self, exchange: Exchange, route: Route, frame: memoryview, body_at: int) -> Steps[Settled]:
        """Decode, handle and encode a request in steps. `frame` must not be a view of the receive buffer."""
        request = yield from decode_in_steps(route.request, exchange.header.api_version, frame, body_at, MAX_ELEMENTS)
        self._context.is_long = True
        result = self._dispatch(exchange, route, request)
        if isinstance(result, Generator):
            return (yield from self._remaining_steps(exchange, result))
        return (yield from self._encode(exchange, result))

    def _after_first_step(self, exchange: Exchange, steps: Steps[Settled], wait: object) -> Steps[Settled]:
        """Run the rest of a handler whose first step yielded `wait`.

        A handler that only waits has a small response, which is encoded in one piece. A bare `yield` shows that the
        handler does long work, so its response is encoded in steps too.
        """
        result: Settled = None
        self._steps_are_idle = True
        try:
            while wait is not None:
                yield wait
                wait = next(steps)
        except StopIteration as end:
            result = end.value
        self._steps_are_idle = False
        if wait is None:
            result = yield from steps
        elif isinstance(result, Message):
            return result
        return (yield from self._encode(exchange, result))

    def _remaining_steps(self, exchange: Exchange, steps: Steps[Settled]) -> Steps[Settled]:
        result = yield from steps
        return (yield from self._encode(exchange, result))

    def _encode(self, exchange: Exchange, result: Settled) -> Steps[Settled]:
        """Encode a response in steps too, if building it took more than one time slice."""
        while isinstance(result, DeferredResponse) and (steps := result.take_steps()) is not None:
            result = yield from steps  # the wait has already ended
        if self._response_in_steps is None or not isinstance(result, Message):
            return result
        if exchange.is_observed and not self._is_closed:
            self._admission.on_response(exchange, result)
        header = exchange.header
        frame = yield from encode_response_frame_in_steps(
            header.api_key, header.api_version, header.correlation_id, result
        )
        encoded = DeferredResponse()
        encoded.frame = cast("list[Part]", frame)
        encoded.complete(result)
        return encoded

    def _on_steps_done(self, exchange: Exchange, route: Route, result: Settled) -> None:
        """Pass on the result of the steps. No place is reserved if they have ended within `_run_steps`."""
        reserved, self._response_in_steps = self._response_in_steps, None
        self._request_bytes_in_steps = 0
        if self._is_closed:  # steps run to their end even if the client has gone
            if isinstance(result, DeferredResponse):
                discard(exchange, result)
            else:
                release(frame_of(exchange, result))
        elif isinstance(result, DeferredResponse) and not result.is_complete:
            self._wait_for(exchange, route, result, reserved or self._reserve_response(exchange))
        elif reserved is None:
            self._respond(exchange, route, result)
        elif isinstance(result, DeferredResponse):
            reserved.frame = result.frame
            reserved.complete(result.response)
        else:
            reserved.complete(result)

    def _wait_for(self, exchange: Exchange, route: Route, result: DeferredResponse, reserved: DeferredResponse) -> None:
        """The steps returned a `result` that is not complete yet. Pass it on to `reserved` once it is."""
        self._blocks_later_requests = not route.is_pipelined
        reserved.cancel, reserved.finish_now = result.cancel, result.finish_now
        self._queue.set_held_bytes(reserved, result.held_bytes)
        result.listen(partial(self._after_wait, exchange, route, result, reserved))
        if self._is_finishing and reserved.finish_now is not None:
            reserved.finish_now()
        else:
            self._advance()

    def _after_wait(
        self, exchange: Exchange, route: Route, result: DeferredResponse, reserved: DeferredResponse
    ) -> None:
        """Fill the reserved place with the completed `result`, or start the steps that build the response."""
        remaining = result.take_steps()
        if remaining is None:
            reserved.complete(result.response)
            return
        assert self._response_in_steps is None, "only one request at a time is handled in steps"
        self._response_in_steps = reserved
        reserved.cancel = reserved.finish_now = None
        self._queue.set_held_bytes(reserved, 0)  # the steps claim this memory again, and would wait for themselves
        self._start(exchange, route, self._remaining_steps(exchange, remaining))

    def _on_steps_failed(self, error: Exception) -> None:
        if self._response_in_steps is not None:
            self._response_in_steps = None
            self._request_bytes_in_steps = 0
            self._queue.drop_last()  # the place that was reserved for the response
        self._close_because(error, after_responses=True)

    # -- responses ------------------------------------------------------------------------------------------------

    def _respond(self, exchange: Exchange, route: Route, result: Settled) -> None:
        """Send a handler's result, or queue it until it is complete and next in order."""
        if isinstance(result, DeferredResponse) and not result.is_complete:
            self._queue.add(exchange, result)
            self._blocks_later_requests = not route.is_pipelined
            result.listen(self._settle)
            return
        response = result.response if isinstance(result, DeferredResponse) else result
        if response is not None and (self._queue.in_flight or exchange.delay_seconds):
            deferred = DeferredResponse()
            deferred.complete(response)
            self._queue.add(exchange, deferred)
        else:
            self._send(exchange, response, ())

    def _settle(self) -> None:
        """Send the completed responses at the head of the queue, then continue with buffered requests."""
        if self._is_closed:
            return
        try:
            self._send_completed()
        except Exception as error:
            self._close_because(error)
            return
        if self._is_advancing or self._is_continue_scheduled:
            return
        # The fsync that has completed these responses may complete more. Each write wakes the client, so gather them.
        may_complete_more = bool(self._out) and self._queue.in_flight > 0
        # The caller may be halfway through a change of state, such as a rebalance, which no request may see.
        has_next_request = self._parked_frame is not None or self._reader.pending_bytes > 0
        if may_complete_more or has_next_request:
            self._is_continue_scheduled = True
            self._context.broker.offload.call_soon(self._continue)
        else:
            self._continue()

    def _continue(self) -> None:
        self._is_continue_scheduled = False
        if not self._is_closed:
            self._flush()
            self._advance()
            self._maybe_close()

    def _send_completed(self) -> None:
        queue = self._queue
        while queue.in_flight:
            ready = queue.take_ready()
            if ready is None:
                return
            self._send(ready.exchange, ready.deferred.response, ready.deferred.frame)
        self._blocks_later_requests = False

    def _send(self, exchange: Exchange, response: Message | None, frame: Sequence[Part]) -> None:
        """Add a response to the output that `_flush` writes. `frame` is its encoding, or empty if it has none yet."""
        if not frame:
            if exchange.is_observed:
                self._admission.on_response(exchange, response)
            frame = frame_of(exchange, response)
        if exchange.drops_response:
            release(frame)
        else:
            self._out += frame
        if exchange.closes_connection:
            raise CloseConnection
        if exchange.throttle_ms:
            self._throttle(exchange.throttle_ms)

    def _throttle(self, throttle_ms: int) -> None:
        broker = self._context.broker
        deadline = broker.clock.monotonic() + throttle_ms / 1000
        if self._throttle_timer is not None:
            deadline = max(deadline, self._throttle_timer.deadline)
            self._throttle_timer.cancel()
        self._throttle_timer = broker.timers.call_at(deadline, self._end_throttle)

    def _end_throttle(self) -> None:
        self._throttle_timer = None
        self._advance()

    def _end_delay(self, exchange: Exchange) -> None:
        self._delay_timer = None
        exchange.delay_seconds = 0.0
        self._settle()

    def _flush(self) -> None:
        out = self._out
        if not out:
            return
        self._out = []
        first = out[0]
        if len(out) == 1 and isinstance(first, bytes):
            self._channel.write(first)
        else:
            self._channel.write_parts(out)

    # -- closing --------------------------------------------------------------------------------------------------

    def _maybe_close(self) -> None:
        if self._is_finishing and not self._queue.in_flight and not self._is_closed:
            self._close()

    def _close_because(self, error: Exception, *, after_responses: bool = False) -> None:
        """Close the connection after a malformed request, a `CloseConnection` or an internal error.

        With `after_responses`, earlier requests get their responses first. Kafka would have sent those responses
        before it read the bad request.
        """
        peer = self._context.peer.host
        if isinstance(error, (InvalidFrame, DecodeError)) or (isinstance(error, CloseConnection) and error.args):
            _log.info("connection ended: %s", error, extra={"peer": peer})
        elif not isinstance(error, CloseConnection):
            _log.error("connection ended: internal error in a request", exc_info=error, extra={"peer": peer})
        if after_responses and self._queue.in_flight:
            self._flush()  # finished responses must not wait, nor hold their spans if the client disconnects first
            self._is_finishing = True
        else:
            self._close()

    def _close(self) -> None:
        if self._is_closed:
            return
        self._flush()
        self._is_closed = True
        self._channel.close()
