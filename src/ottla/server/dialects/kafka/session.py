"""One Kafka connection: decodes its requests, calls their handlers, and sends the responses in order.

A client relies on order: each request sees the effects of the earlier ones, and the responses come in the order of the
requests. And all connections share one event loop, so a session must neither block that loop nor keep it for long.

## One ordinary request

A client sends an ApiVersions request. It arrives as a *frame*, which is the bytes of one request or response.

1. `received` runs when bytes arrive. It calls `_advance`, which handles the buffered frames one after the other.
2. `_handle_general` decodes the frame. It creates an `Exchange`, which describes the request until it is answered.
3. `_dispatch` shows the request to the *interceptors*, and then calls the handler. An interceptor is a hook that checks
   permissions, applies quotas, counts requests or injects a test's faults. `_admission` holds all of them.
4. The handler returns the response, and `_send` encodes it and adds it to `_output`.
5. When no whole frame is left, `_write_output` writes `_output` to the socket.

## A response that has to wait

A Produce request is answered only when its records have been flushed to disk. So its handler returns a
`DeferredResponse`, which is an object that the handler completes later. Until then, the request has a `Place` in
`_queue` (see `response_queue.py`). Suppose that a client sends two Produce requests and a Metadata request at once:

1. The first Produce request appends its records, and takes a place in the queue.
2. The second Produce request does the same, without waiting for the first, so that one flush can serve both. An API
   whose requests may overlap in this way is *pipelined*. For clients, only Produce is pipelined.
3. Metadata is not pipelined, so it may start only when the queue is empty. Its frame is kept as `_parked_frame`.
4. The flush ends, and completes both responses. That calls `_settle`, which moves them from the queue to `_output`.
5. In the next iteration of the event loop, `_continue` writes the output and handles the Metadata request.

A request that is not pipelined can wait too, as a Fetch does for new records. No later request starts meanwhile.

## A handler that runs in steps

A handler may also return `Steps`: a generator that lets other connections run at each `yield`. It yields either to wait
for something, or to offer a pause in long work. Long work is paused once it has used up the *time slice*, which is its
10 ms of each iteration of the event loop. The comment above `_first_step` follows such a request to its end.

## Other paths

The first example took the general path. The two fast paths exist only for speed, and must give the same results.

| Path | Taken by | Starts in |
| --- | --- | --- |
| Fast Produce | A *run*: consecutive simple Produce requests, which are appended undecoded | `_try_fast_path` |
| Direct Fetch | A simple Fetch, which is parsed straight into its handler's arguments | `_try_direct_fetch` |
| Large | A request of many bytes or elements, which is even decoded in steps | `_handle_large` |
| General | Any other request | `_handle_general` |

A response is normally a `Message` until `_send` encodes it. The fast paths, and steps that do long work, may encode it
earlier, into an `EncodedResponse`, which `_send` passes on as it is.

## Why the next request may have to wait

`_must_wait` checks these reasons. Whatever ends a reason leads to `_advance`, which goes on with the buffered frames.

| Reason | Begins when | Ends when |
| --- | --- | --- |
| `_blocks_later_requests` | A request is in steps, or waits and is not pipelined | The queue is empty |
| `_parked_frame` | A request that is not pipelined finds the queue in use | The queue is empty |
| `_is_authenticating` | The authenticator gets a frame | It has responded |
| `_awaits_time_slice` | The time slice is used up | The next slice begins |
| `_throttle_timer` | A quota gives a response a throttle time | That time has passed |
| `_delay_timer` | An injected fault delays a response | The delay has passed |
| `Channel.is_congested` | The client is slow to read | The output is sent |
| `_queue.held_bytes` is large | The broker's memory for responses is full | A queued response is sent |
| `MAX_IN_FLIGHT` | That many requests are in the queue | A queued response is sent |
| `_is_finishing` | The broker shuts down, or a request fails behind queued ones | Never |
| `_is_closed` | Either side closes the connection | Never |

Even a Produce request blocks later ones while it is in steps, since a later Produce could otherwise be appended first.
That block ends before the queue is empty: as soon as the steps have appended all batches, and only the flush remains.

A queue that holds at most `ResponseMemory.exempt_bytes` never waits for memory. So a client with small requests is
served even while other clients have filled the broker's memory for responses.

## When the socket is read

A session that has handled all its frames reads the socket. A session that must wait has to choose, because only by
reading does it notice a disconnect, upon which it cancels the waiting request and drops the buffered ones. That is
wanted while a Fetch waits for records. It is harmful if the session is only behind with its work: a producer with
acks=0 may send its last requests and disconnect at once. So `_pause_or_resume_reading` applies the first row that fits:

| While the session waits | The socket is |
| --- | --- |
| Its time slice is used up, it is throttled, or more than `HELD_BYTES` are buffered | Paused |
| Steps are doing long work | Paused |
| Steps only wait, and their request is large or further bytes are buffered | Paused |
| A request blocks later ones, and nothing is buffered that a disconnect would lose | Read |
| Anything else | Left as it is |

`RequestMemory` may also pause the socket, for its own reasons.

## What a pipelined handler must promise

`served_apis.py` says which APIs are pipelined. On the listener for a cluster's other brokers, all of them are. Such a
handler may start while earlier requests are not yet durable. If it returns a `DeferredResponse`, it must:

* Make its change first, because the next request starts as soon as the handler has returned.
* Complete the response with `complete`, not with `continue_with`. Only one request at a time can be in steps.

## Errors

A malformed or unsupported request closes the connection, as in Kafka. Only ApiVersions gets a response in any version.
An exception from a handler or from its steps closes the connection too. The failed request gets no response, and later
ones never start. But earlier requests that still wait for their flush get their responses before the connection closes.

If the connection is lost, `lost` cancels the waits in the queue and releases the responses that were never sent. Steps
cannot be cancelled, because they may be halfway through a change. They run to their end, and their result is discarded.
"""

import logging
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Final, cast

from ottla.common.clock import Timer
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import DecodeError, Message, TooManyElements, decode, decode_in_steps
from ottla.common.protocol.connection import FrameReader, InvalidFrame
from ottla.common.protocol.headers import (
    RequestHeader,
    decode_request_header,
    encode_response_frame,
    encode_response_frame_in_steps,
)
from ottla.server.broker.runtime.time_slices import LongWork, Steps
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.errors import CloseConnection, unsupported_request
from ottla.server.dialects.kafka.handlers.fetch import serve_fetch
from ottla.server.dialects.kafka.handlers.fetch_decoding import FetchArguments
from ottla.server.dialects.kafka.handlers.produce_fast_path import RUN_REQUESTS, AppendedRun, append_run
from ottla.server.dialects.kafka.response_queue import Place, ResponseQueue, discard, frame_of, release
from ottla.server.dialects.kafka.responses import (
    Authenticator,
    DeferredResponse,
    HandlerResult,
    RequestContext,
    Response,
    Settled,
)
from ottla.server.dialects.kafka.router import Route, Router
from ottla.server.dialects.request_memory import LARGE_REQUEST_BYTES, expected_size
from ottla.server.dialects.session import Channel, Part
from ottla.server.storage_interface import Ticket

HELD_BYTES: Final = 64 * 1024
"""While the session waits, it stops reading the socket once more than this is buffered."""
MAX_IN_FLIGHT: Final = 1000
"""How many requests may be in the queue. The session starts no further request until one has been answered."""
FLUSH_PARTS: Final = 16
"""Output is written once it has this many parts, even if more requests are buffered."""
GENERAL_COST: Final = 8
"""The cost of one request on the general path.

A *cost* is a rough measure of work that needs no look at the clock. One batch on the Produce fast path costs 1.
"""
CHECK_SLICE_AFTER: Final = 2 * GENERAL_COST
"""The cost after which the session checks whether the time slice is used up. One general request stays below it."""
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
        "_output",
        "_parked_frame",
        "_place_of_steps",
        "_queue",
        "_reader",
        "_request_bytes_in_steps",
        "_response_memory",
        "_router",
        "_routes",
        "_steps_only_wait",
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
        self._fast_exchange = Exchange(context, _FAST_PATH_HEADER, 0)
        """Stands in the queue for every run of the fast path, which has no `Exchange` of its own."""
        self._api_key = -1  # of the latest request, to name it if it stalls the event loop
        self._unchecked_bytes = 0  # received since the time slice was last checked
        self._is_advancing = False
        """Whether `_advance` is running. A callback can call it again from inside a request, for example when a step of
        the authentication ends at once. That must not start the next request in the middle of the current one."""

        # The request that is being handled in steps, if there is one
        self._place_of_steps: Place | None = None
        """That request's place in the queue. Steps get one only when they first wait or pause."""
        self._request_bytes_in_steps = 0
        self._steps_only_wait = False
        """True while the steps have yielded only to wait, as for a flush, and never to pause in long work."""

        # Responses
        self._queue = ResponseQueue(self._response_memory)
        self._output: list[Part] = []  # encoded responses that `_write_output` has not written yet
        self._is_continue_scheduled = False  # `_continue` will write `_output` and handle the next requests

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
            self._settle()  # `hurry` has ended the delay, so the delayed response can be sent
        self._maybe_close()

    def lost(self) -> None:
        self._is_closed = True
        self._queue.abandon()
        unwritten, self._output = self._output, []
        release(unwritten)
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

    def is_replaceable(self) -> bool:
        """Whether a new session could take over the socket, because this one has no login and no request under way."""
        has_request = self._queue.in_flight > 0 or self._reader.pending_bytes > 0 or self._parked_frame is not None
        return self._context.authenticator is None and not (has_request or self._output or self._must_wait())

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
        """Handle frames until none is left or the session must wait, and decide whether the socket is read on."""
        unchecked_cost = 0  # counts towards the next check of the time slice
        stalls = self._time_slices.stalls
        started_at = stalls.begin()
        while not self._must_wait():
            cost = self._handle_next()
            if not cost:  # no whole frame is left
                self._write_output()
                self._channel.resume_reading()
                return
            # Output is gathered to save system calls, but not beyond the work of a full run. A run has at least one
            # batch for each request, so a full one costs at least `RUN_REQUESTS`.
            if cost >= RUN_REQUESTS or len(self._output) >= FLUSH_PARTS:
                self._write_output()
            if stalls.is_stall(started_at):
                self._report_stall(started_at)
            unchecked_cost += cost
            if unchecked_cost >= CHECK_SLICE_AFTER or self._unchecked_bytes >= CHECK_SLICE_AFTER_BYTES:
                self._unchecked_bytes = 0
                # This client keeps the session busy. So the count does not restart at 0, but one general request
                # short of the next check.
                unchecked_cost = CHECK_SLICE_AFTER - GENERAL_COST
                if self._time_slices.is_over():
                    self._awaits_time_slice = True
                    self._time_slices.wait(self._next_slice)

        self._write_output()
        self._reader.hold()  # keeps the unhandled frames, although the receive buffer is reused
        self._pause_or_resume_reading()

    def _pause_or_resume_reading(self) -> None:
        """For a session that must wait, apply the table under "When the socket is read" at the top of the module."""
        reader = self._reader
        if not self._were_steps_suspended():
            must_pause_for_steps = False
        elif self._steps_only_wait:
            # Such a wait is usually short, and to pause and resume the socket would cost two system calls each time.
            must_pause_for_steps = reader.pending_bytes > 0 or self._request_bytes_in_steps > LARGE_REQUEST_BYTES
        else:
            must_pause_for_steps = True  # the steps are doing long work

        if self._is_closed:
            reader.close()
        elif (
            self._awaits_time_slice
            or must_pause_for_steps
            or self._throttle_timer is not None
            or reader.pending_bytes > HELD_BYTES
        ):
            self._channel.pause_reading()
        elif self._blocks_later_requests and not reader.pending_bytes:
            self._channel.resume_reading()

    def _report_stall(self, started_at: float) -> None:
        """Report that a request has kept the event loop for too long, and name its API and its client."""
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

        Returns the cost of the work: `GENERAL_COST` for a request on the general path, the number of batches for a run,
        and 0 if no whole frame is buffered.
        """
        frame, self._parked_frame = self._parked_frame, None
        authenticator = self._context.authenticator
        if authenticator is not None and not authenticator.is_authenticated():
            return self._authenticate(authenticator, self._reader.next_frame() if frame is None else frame)
        appended: Sequence[Ticket] = ()  # a ticket for each batch of the next request that is already in its log
        if frame is None:
            run = self._try_fast_path()
            if run is not None:
                if run.count == 0:
                    # The fast path has finished no request. It has appended, say, two of a request's five batches, and
                    # then met an error or the end of the time slice. The general path goes on with the third batch.
                    appended = run.tickets
                else:
                    self._api_key = _PRODUCE
                    self._respond_to_run(run)
                    if not run.was_interrupted:
                        return len(run.tickets)
                    # The fast path has finished `run.count` requests, but could not append the one after them. That
                    # request is still buffered, and the general path handles it and reports any error.
            frame = self._reader.next_frame()
            if frame is None:
                return 0
        self._handle_general(frame, appended)
        return GENERAL_COST

    def _authenticate(self, authenticator: Authenticator, frame: memoryview | None) -> int:
        """Give a frame to the authenticator, once the queue is empty. Returns the cost, like `_handle_next`."""
        if frame is None:
            return 0
        if self._queue.in_flight:
            self._parked_frame = memoryview(bytes(frame))
        else:
            self._write_output()  # the authenticator writes to the channel itself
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
        if not admission.watches_fast_path:  # no interceptor watches the fast path
            return append_run(reader, context, max_requests)

        # Each interceptor that watches may forbid the fast path. If none does, the run is reported to them.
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
        """Send a run's responses if they are next and each append is durable or has failed. Otherwise queue them."""
        if not self._queue.in_flight and run.is_settled():
            self._output.append(run.encode())
            return
        deferred = run.defer()
        deferred.listen(self._settle)
        place = self._queue.add(self._fast_exchange, run.count)
        self._queue.wait_for(place, deferred)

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
        """Handle a Fetch straight from its bytes. Returns False if it must be decoded instead."""
        if self._admission.watches_fast_path:  # such an interceptor must also be shown each Fetch request
            return False
        context, header = self._context, exchange.header
        arguments = FetchArguments(context.broker, header.api_version)
        if not arguments.parse(frame, body_at):
            return False
        if self._admission.is_active:  # there are interceptors, but they need to see only the response
            exchange.observe()
        # Given the correlation id, the handler may encode the response's frame itself, which is faster. Interceptors
        # cannot read a frame, so for them the handler gets None, and then returns a message.
        correlation_id = None if exchange.is_observed else header.correlation_id
        self._accept(exchange, route, serve_fetch(arguments, context, correlation_id))
        return True

    def _accept(self, exchange: Exchange, route: Route, result: HandlerResult) -> None:
        """Send, queue or run what a handler has returned."""
        if result is None or isinstance(result, (list, Message)):  # a `Response`
            self._respond(exchange, result)
        elif not isinstance(result, DeferredResponse):  # `Steps`
            self._first_step(exchange, route, result)
        elif result.is_complete:  # the handler has not had to wait after all
            self._respond(exchange, result.response)
        else:
            self._respond_later(exchange, route, result)

    def _dispatch(self, exchange: Exchange, route: Route, request: Message) -> HandlerResult:
        """Call the handler, unless an interceptor responds instead."""
        if self._admission.is_active:  # there is at least one interceptor
            exchange.handler = route.handle
            response = self._admission.on_request(exchange, request)
            if exchange.delay_seconds:
                deadline = exchange.started_at + exchange.delay_seconds
                self._delay_timer = self._context.broker.timers.call_at(deadline, partial(self._end_delay, exchange))
            return exchange.handle() if response is None else response
        return route.handle(request, self._context)

    def _respond_unsupported(self, header: RequestHeader) -> None:
        """An unsupported version of ApiVersions gets a response in version 0 (KIP-511)."""
        if header.api_key != ApiKey.API_VERSIONS:
            raise unsupported_request(header)
        frame = encode_response_frame(header.api_key, 0, header.correlation_id, self._router.unsupported_version)
        self._output += cast("list[Part]", frame)

    # -- requests that are processed in steps ---------------------------------------------------------------------
    #
    # Take an OffsetCommit request, whose handler stores the offsets and then waits until they are durable:
    #
    # 1. `_first_step` runs the handler up to its first `yield`, which is the wait for the flush.
    # 2. `_run_steps` gives the rest of the handler to the scheduler, `TimeSlices`. There is no response yet, so it
    #    reserves a `Place` in the queue for the request. Later requests wait.
    # 3. The flush ends. The scheduler resumes the handler, which returns its response.
    # 4. `_on_steps_done` fills the place with that response. `_settle` sends it, and later requests go on.
    #
    # Steps that end without a wait or a pause need no place. Their response is sent like that of any other handler.
    #
    # Steps can also end before their request does, by returning a `DeferredResponse`. A Fetch of 1,000 partitions does
    # so if it finds no records. Its step 4 is replaced by these:
    #
    # 4. `_on_steps_done` calls `_wait_after_steps`, which lets the place wait for the `DeferredResponse`.
    # 5. Records arrive, and `_after_wait` is called. The Fetch has further steps, which read the records and build the
    #    response, so they go to the scheduler. (A large Produce has none, and its response is sent here.)
    # 6. Those steps end, and `_on_steps_done` fills the place.
    #
    # The methods up to `_on_steps_failed` drive the steps, in the order above. The generators after it wrap a handler's
    # steps, so that a large response is encoded in steps too. They also unwrap a `DeferredResponse` that is complete,
    # so one that reaches `_on_steps_done` always stands for a wait.

    def _were_steps_suspended(self) -> bool:
        """True if a request is in steps, and those have already had to wait or pause at least once."""
        return self._place_of_steps is not None

    def _first_step(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> None:
        """Run a handler up to its first `yield`. Most handlers end without one, and so need no scheduler."""
        try:
            wait = next(steps)
        except StopIteration as end:
            result: Settled = end.value
            if isinstance(result, DeferredResponse):  # it may bring further steps, now or after its wait
                self._run_steps(exchange, route, self._finish_steps(exchange, result))
            else:
                self._respond(exchange, result)
        else:
            self._run_steps(exchange, route, self._after_first_step(exchange, steps, wait))

    def _run_steps(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> None:
        """Run the latest request's steps. If they have to wait or pause, keep its place and block later requests."""
        assert self._place_of_steps is None, "only one request at a time is handled in steps"
        work = self._schedule_steps(exchange, route, steps)
        if not work.is_over:
            self._place_of_steps = self._queue.add(exchange)
            self._request_bytes_in_steps = exchange.request_bytes
            self._blocks_later_requests = True

    def _schedule_steps(self, exchange: Exchange, route: Route, steps: Steps[Settled]) -> LongWork:
        """Give steps to the scheduler, which starts them at once. It may call `_on_steps_done` before this returns."""
        done = partial(self._on_steps_done, exchange, route)
        # Long work builds a large response. So `meter` claims some of the broker's memory for responses at each offer
        # to pause, and makes the steps wait while that memory is full.
        metered = self._response_memory.meter(steps)
        return self._time_slices.run(metered, done, self._on_steps_failed, self._report_stall)

    def _on_steps_done(self, exchange: Exchange, route: Route, result: Settled) -> None:
        """Pass on what the steps have returned."""
        place = self._place_of_steps  # None if the steps have ended without a wait or a pause
        self._place_of_steps = None
        self._request_bytes_in_steps = 0
        if self._is_closed:  # steps run to their end even if the client has gone
            discard(exchange, result)
        elif isinstance(result, DeferredResponse):
            if place is None:
                place = self._queue.add(exchange)
            self._wait_after_steps(route, place, result)
        elif place is None:
            self._respond(exchange, result)
        else:
            place.fill(result)
            self._settle()

    def _wait_after_steps(self, route: Route, place: Place, deferred: DeferredResponse) -> None:
        """Have `_after_wait` called when `deferred`, which the steps have returned, is complete."""
        # The steps are over. So a Produce request, which now waits only for its flush, lets later ones start.
        self._blocks_later_requests = not route.is_pipelined
        self._queue.wait_for(place, deferred)
        deferred.listen(partial(self._after_wait, route, place, deferred))
        if self._is_finishing and deferred.finish_now is not None:
            deferred.finish_now()  # `finish` was called during the steps, too early to end this wait
        else:
            self._advance()

    def _after_wait(self, route: Route, place: Place, deferred: DeferredResponse) -> None:
        """Send the response now that `deferred` is complete, or start the handler's further steps."""
        further_steps = deferred.take_steps()
        if further_steps is None:
            self._settle()
            return
        assert self._place_of_steps is None, "only one request at a time is handled in steps"
        self._place_of_steps = place
        # The further steps wait while the memory for responses is full (see `_schedule_steps`). If this request still
        # counted as holding memory, its steps could wait for memory that only their own end would free.
        self._queue.stop_waiting(place)
        exchange = place.exchange
        self._schedule_steps(exchange, route, self._run_and_finish(exchange, further_steps))

    def _on_steps_failed(self, error: Exception) -> None:
        if self._were_steps_suspended():
            self._place_of_steps = None
            self._request_bytes_in_steps = 0
            self._queue.drop_last()  # their place is the last one, because the steps have blocked all later requests
        self._close_because(error, after_responses=True)

    def _after_first_step(self, exchange: Exchange, steps: Steps[Settled], wait: object) -> Steps[Settled]:
        """Run the rest of a handler. `wait` is what its first step has yielded: a wait, or None to offer a pause.

        A handler that only waits has a small response, which `_send` encodes in one piece. An offer to pause shows that
        the handler does long work, so its response may have to be encoded in steps too.
        """
        result: Settled = None
        has_ended = False
        self._steps_only_wait = True
        try:
            while wait is not None:
                yield wait
                wait = next(steps)
        except StopIteration as end:
            has_ended = True
            result = end.value
        self._steps_only_wait = False

        if not has_ended:  # the handler has offered a pause; the scheduler sees only its later offers
            result = yield from steps
        elif isinstance(result, Message):  # the handler has only waited
            return result
        return (yield from self._finish_steps(exchange, result))

    def _handle_large(self, exchange: Exchange, route: Route, frame: memoryview, body_at: int) -> Steps[Settled]:
        """Decode, handle and encode a request in steps. `frame` must not be a view of the receive buffer."""
        request = yield from decode_in_steps(route.request, exchange.header.api_version, frame, body_at, MAX_ELEMENTS)
        self._context.is_long = True
        result = self._dispatch(exchange, route, request)
        if isinstance(result, Generator):
            return (yield from self._run_and_finish(exchange, result))
        return (yield from self._finish_steps(exchange, result))

    def _run_and_finish(self, exchange: Exchange, steps: Steps[Settled]) -> Steps[Settled]:
        result = yield from steps
        return (yield from self._finish_steps(exchange, result))

    def _finish_steps(self, exchange: Exchange, result: Settled) -> Steps[Settled]:
        """Do what remains after a handler has returned `result`: run its further steps, and encode a large response."""
        # A deferred response is complete already if its wait has ended before the session could listen to it.
        while isinstance(result, DeferredResponse) and result.is_complete:
            further_steps = result.take_steps()
            if further_steps is None:
                return result.response
            result = yield from further_steps

        if not self._were_steps_suspended():
            return result  # a response that was built so quickly is small, and `_send` can encode it in one piece
        if not isinstance(result, Message):
            return result  # there is no message to encode, or none yet

        if exchange.is_observed and not self._is_closed:  # interceptors may change a response until it is encoded
            self._admission.on_response(exchange, result)
        header = exchange.header
        frame = yield from encode_response_frame_in_steps(
            header.api_key, header.api_version, header.correlation_id, result
        )
        return cast("list[Part]", frame)  # an `EncodedResponse`

    # -- responses ------------------------------------------------------------------------------------------------

    def _respond(self, exchange: Exchange, response: Response) -> None:
        """Send a response now, unless it must wait in the queue: behind earlier ones, or for an injected delay."""
        if response is not None and (self._queue.in_flight or exchange.delay_seconds):
            place = self._queue.add(exchange)
            place.fill(response)
        else:
            self._send(exchange, response)

    def _respond_later(self, exchange: Exchange, route: Route, deferred: DeferredResponse) -> None:
        """Keep the request's place in the queue until its handler completes `deferred`."""
        place = self._queue.add(exchange)
        self._queue.wait_for(place, deferred)
        self._blocks_later_requests = not route.is_pipelined
        deferred.listen(self._settle)

    def _settle(self) -> None:
        """Move the completed responses at the head of the queue to the output, and arrange for `_continue`."""
        if self._is_closed:
            return
        try:
            self._send_completed()
        except Exception as error:
            self._close_because(error)
            return
        if self._is_advancing or self._is_continue_scheduled:
            return  # `_advance` or `_continue` will write the output, and go on with the buffered frames

        # There are two reasons to leave `_continue` to the next iteration of the event loop.
        # First, the flush that has completed these responses may complete more. One write for all of them is cheaper.
        may_complete_more = bool(self._output) and self._queue.in_flight > 0
        # Second, the code that has completed a response may be halfway through a change of state, as when a rebalance
        # answers one JoinGroup after the other. A request that started in this call would see the unfinished change.
        has_next_request = self._parked_frame is not None or self._reader.pending_bytes > 0
        if may_complete_more or has_next_request:
            self._is_continue_scheduled = True
            self._context.broker.offload.call_soon(self._continue)
        else:
            self._continue()

    def _continue(self) -> None:
        self._is_continue_scheduled = False
        if not self._is_closed:
            self._write_output()
            self._advance()
            self._maybe_close()

    def _send_completed(self) -> None:
        queue = self._queue
        while queue.in_flight:
            place = queue.take_ready()
            if place is None:
                return
            self._send(place.exchange, place.response())
        self._blocks_later_requests = False  # the queue is empty

    def _send(self, exchange: Exchange, response: Response) -> None:
        """Add a response to `_output`."""
        frame: Sequence[Part]
        if isinstance(response, list):  # an `EncodedResponse`: any interceptors have seen it before it was encoded
            frame = response
        else:
            if exchange.is_observed:
                self._admission.on_response(exchange, response)
            frame = frame_of(exchange, response)

        # An interceptor may have asked to drop the response, to close the connection or to throttle the client.
        if exchange.drops_response:
            release(frame)
        else:
            self._output += frame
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

    def _write_output(self) -> None:
        out = self._output
        if not out:
            return
        self._output = []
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
            self._admission.on_refusal(self._context, str(error))
        elif not isinstance(error, CloseConnection):
            _log.error("connection ended: internal error in a request", exc_info=error, extra={"peer": peer})
            self._admission.on_refusal(self._context, "internal error in a request")
        if after_responses and self._queue.in_flight:
            self._write_output()  # the responses that are already in the output must not wait for the queued ones
            self._is_finishing = True
        else:
            self._close()

    def _close(self) -> None:
        if self._is_closed:
            return
        self._write_output()
        self._is_closed = True
        self._channel.close()
