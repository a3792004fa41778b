"""The handler interface: the request context, and the results that a handler may return.

* A response, sent after those of earlier requests. It is a `Message` or an `EncodedResponse`.
* None: no response (Produce with acks=0).
* `Steps` that end in a result, for a request that waits or is large. The connection handles no other request meanwhile.
* A `DeferredResponse`, completed by a callback, if the wait is pipelined or must be cancelled on disconnect.

See `docs/design/requests.md`.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, Protocol

from ottla.acls import CLUSTER_NAME, Operation, Resource
from ottla.common.protocol.codec import Message
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.authorizer import Authorizer
from ottla.server.dialects.kafka.request_stats import ConnectionStats
from ottla.server.dialects.session import Part, Peer

if TYPE_CHECKING:
    from ottla.server.broker.security.quotas import ConnectionQuota


ITEMS_PER_STEP: Final = 32
"""Response entries built between two yields: about a millisecond for the most expensive ones."""

type EncodedResponse = list[Part]
"""The frame of a response, ready for the socket. Interceptors cannot read or change it any more.

It is the list that an encoder returns, and no class of its own, so that the fast paths allocate nothing for it.
"""
type Response = Message | EncodedResponse | None
"""What is sent for a request. None sends nothing, as for a Produce request with acks=0."""


class Authenticator(Protocol):
    """The SASL state of one connection."""

    def is_authenticated(self) -> bool:
        """Whether requests may be served: authentication has succeeded and the session has not expired."""

    def uses_delegation_token(self) -> bool: ...

    def receive(self, frame: memoryview, done: Callable[[], None]) -> None:
        """Handle a frame while not authenticated. Writes the response and calls `done`, or closes the connection."""

    def reauthenticate(self, mechanism: str, version: int) -> Message:
        """Handle a SaslHandshake that follows a successful authentication. May raise `CloseConnection`."""

    def close(self) -> None:
        """Cancel pending work and timers."""


class RequestContext:
    """The connection and the header of its current request.

    There is one per connection, updated for each request. A handler that defers its response copies what it needs.
    """

    def __init__(self, broker: Broker, peer: Peer, *, api_version: int = -1) -> None:
        self.broker = broker
        self.peer = peer
        self.principal = peer.principal
        self.authenticator: Authenticator | None = None
        """Set on SASL listeners."""
        self.authorizer: Authorizer | None = broker.authorizer
        self.last_denial: object = None
        """The request's last logged denial, so that the partitions of a topic cause one log line."""
        self._writable_topic = ""
        self._writable_by = ""
        self._writable_version = -1
        self.quota: ConnectionQuota | None = None
        """None until the cluster has a client quota."""
        self.is_from_broker = False
        """True on the listener that only a cluster's own brokers can use."""
        self.is_disconnected = False
        self.fetch_session_id = 0
        self.stats: ConnectionStats | None = None
        """None unless metrics are enabled."""
        self.api_key = -1
        self.api_version = api_version
        self.client_id: str | None = None
        self.client_software = ""
        """The name that the client's library has given in ApiVersions."""
        self.is_long = False
        """True if the request is large enough that the handler should work in steps."""

    @property
    def listener_name(self) -> str:
        return self.peer.listener_name

    def may_write(self, topic: str, *, log: bool = False) -> bool:
        """Like `allows` for Produce: remembers the last permitted topic until the ACLs change."""
        authorizer = self.authorizer
        if authorizer is None:
            return True
        is_current = self._writable_version == authorizer.version and self._writable_by == self.principal
        if is_current and self._writable_topic == topic:
            return True
        if not self.allows(Operation.WRITE, Resource.TOPIC, topic, log=log):
            return False
        self._writable_topic, self._writable_by, self._writable_version = topic, self.principal, authorizer.version
        return True

    def allows(self, operation: Operation, resource: Resource, name: str = CLUSTER_NAME, *, log: bool = True) -> bool:
        """Whether the connection's principal may perform an operation; always true without an authorizer.

        Pass `log=False` if a denial only filters a listing or is followed by another check.
        """
        authorizer = self.authorizer
        if authorizer is None or authorizer.allows(self.principal, self.peer.host, operation, resource, name):
            return True
        denial: object = (operation, resource, name)
        if log and self.last_denial != denial:
            self.last_denial = denial
            authorizer.log_denial(self.principal, self.peer.host, operation, resource, name)
        return False


class DeferredResponse:
    """A handler's promise of a `Response`. The handler completes it when its wait is over, and the session listens."""

    __slots__ = ("_on_complete", "_steps", "cancel", "finish_now", "held_bytes", "is_complete", "response")

    def __init__(self) -> None:
        self.cancel: Callable[[], None] | None = None
        """Called when the connection is lost first."""
        self.finish_now: Callable[[], None] | None = None
        """Called at shutdown or when memory is short, to complete the response with what is available."""
        self.held_bytes = 0
        """The memory that the request keeps while it waits."""
        self.is_complete = False
        self.response: Response = None
        self._steps: Steps[Settled] | None = None
        """The work that remains after the wait."""
        self._on_complete: Callable[[], None] | None = None

    def complete(self, response: Response) -> None:
        """Send `response`, or nothing if it is None."""
        self.response = response
        self.is_complete = True
        on_complete, self._on_complete = self._on_complete, None  # it may refer back to this response
        if on_complete is not None:
            on_complete()

    def take_steps(self) -> Steps[Settled] | None:
        """Return and forget the remaining work, which refers back to this response.

        A cycle would keep all of a request's partitions until the next garbage collection.
        """
        steps, self._steps = self._steps, None
        return steps

    def continue_with(self, steps: Steps[Settled]) -> None:
        """End the wait and build the response in steps. Only for a deferred response that `Steps` returned."""
        self._steps = steps
        self.complete(None)

    def listen(self, on_complete: Callable[[], None]) -> None:
        """Register the session's completion callback."""
        self._on_complete = on_complete


def map_in_steps[ItemT, RowT](items: Iterable[ItemT], row: Callable[[ItemT], RowT]) -> Steps[list[RowT]]:
    """Build the response entry of each item, yielding every `ITEMS_PER_STEP` items."""
    rows: list[RowT] = []
    for item in items:
        rows.append(row(item))
        if len(rows) % ITEMS_PER_STEP == 0:
            yield
    return rows


type Settled = Response | DeferredResponse
"""What a handler comes to when it has no more steps to run."""
type HandlerResult = Settled | Steps[Settled]
type Handler = Callable[[Any, RequestContext], HandlerResult]
"""Called with the decoded request of its API."""
