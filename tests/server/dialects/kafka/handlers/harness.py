"""A broker without sockets, for handlers: metadata in memory, logs in a temporary directory."""

from collections.abc import Generator
from pathlib import Path
from typing import Any

from ottla.common.clock import Timers
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.protocol.messages.metadata import MetadataResponse
from ottla.common.protocol.schema import Message
from ottla.server.broker.broker import Broker
from ottla.server.broker.local_peers import LocalPeers
from ottla.server.broker.membership import LocalMembership
from ottla.server.broker.metadata.registration import format_records
from ottla.server.dialects.kafka.responses import DeferredResponse, RequestContext
from ottla.server.dialects.session import Peer
from ottla.server.storage.state_store import LocalStateStore
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.broker.metadata.harness import MemoryStore, start
from tests.server.storage.harness import ManualOffload, start_manager
from tests.support.turns import finish

LISTENER = "PLAINTEXT"


class HandlerHarness:
    """One broker, and requests to it at any version."""

    def __init__(self, directory: Path, disk: ManualOffload | None = None, /, **settings: str) -> None:
        """With `disk` produced records are acknowledged once it has run what it was given."""
        self.store = MemoryStore(format_records())
        self.controller = start(self.store, **settings)
        membership = LocalMembership(1)
        membership.advertise(LISTENER, "localhost", 9092)
        self.storage = disk or ManualOffload()
        logs = start_manager(directory, fsync=disk is not None, offload=self.storage)
        self.timers, self.clock = Timers(), ManualClock(START_WALL_MS)
        self.broker = Broker(
            log=logs,
            directories=logs.directory_admin,
            state=LocalStateStore(logs, self.clock),
            metadata=self.controller,
            membership=membership,
            create_peers=lambda broker: LocalPeers(broker, lambda run: self.timers.call_at(0, run)),
            timers=self.timers,
            clock=self.clock,
            offload=disk or ManualOffload(),
        )
        self.broker.load()

    def context(self, version: int) -> RequestContext:
        return RequestContext(self.broker, Peer(LISTENER, "localhost", 50_000), api_version=version)

    def advance(self, seconds: float) -> None:
        """Move the clock and run what falls due."""
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())

    def request(self, module: Any, request: Message, version: int) -> Any:
        """Return the response of a handler's module; what waits for the disk gets it."""
        response = self.begin(module.handle(request, self.context(version)))
        if isinstance(response, DeferredResponse):
            self.store.tickets[-1].settle()
            return response.response if (steps := response.take_steps()) is None else self.begin(steps)
        if isinstance(response, (FetchResponse, MetadataResponse)):  # their arrays are already encoded
            return decode(type(response), version, encode(response, version))
        return response

    def begin(self, response: Any) -> Any:
        """Return what a handler comes to, which may still have to wait; what goes in steps is done in one turn."""
        return finish(response, self._flush)[0] if isinstance(response, Generator) else response

    def _flush(self):
        assert not self.store.tickets[-1].is_durable, "the steps wait for something other than the metadata log"
        self.store.tickets[-1].settle()
