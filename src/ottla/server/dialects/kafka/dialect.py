"""State shared by all Kafka connections of a broker."""

import logging
from typing import Final

from ottla.common.health.health import ProblemKind
from ottla.common.health.retries import TaskRetries
from ottla.common.protocol.connection import MAX_FRAME_BYTES, FrameReader, ReceiveBuffers
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Admission
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.session import KafkaSession
from ottla.server.dialects.session import Channel, Peer
lazy from ottla.server.dialects.kafka.authorization import Authorization
lazy from ottla.server.dialects.kafka.throttling import Throttling

IMPORT_AFTER_SECONDS: Final = 10.0
"""The delay before unused handlers are imported, which spares startup and short runs."""
IMPORT_EVERY_SECONDS: Final = 0.1
"""Each import takes a millisecond or two; spacing them keeps a request from waiting for several."""

_log = logging.getLogger(__name__)


class KafkaDialect:
    """Creates sessions that serve `broker`. `max_request_bytes` is socket.request.max.bytes."""

    __slots__ = ("_broker", "_buffers", "_is_throttling", "_max_request_bytes", "router")

    def __init__(
        self,
        broker: Broker,
        max_request_bytes: int = MAX_FRAME_BYTES,
        admission: Admission | None = None,
        buffers: ReceiveBuffers | None = None,
    ) -> None:
        self._broker = broker
        self.router = Router(admission)
        self._buffers = ReceiveBuffers() if buffers is None else buffers
        self._max_request_bytes = max_request_bytes
        self._import_in(IMPORT_AFTER_SECONDS)
        self._is_throttling = False
        self._attach_interceptors()

    def _attach_interceptors(self) -> None:
        broker = self._broker
        if broker.authorizer is not None:
            self.router.admission.attach(Authorization(), fast_path=False)  # Produce and Fetch check their own topics
        retries = TaskRetries(ProblemKind.METADATA, broker.health, broker.timers, broker.clock, _log)
        # Watchers run during replay, which a failed import must not interrupt.
        broker.image.client_quotas.watchers.append(
            lambda key: retries.run("enforce client quotas", self._start_throttling)
        )
        self._start_throttling()

    def _start_throttling(self) -> None:
        if self._broker.image.client_quotas and not self._is_throttling:
            self.router.admission.attach(Throttling(self._broker))
            self._is_throttling = True

    def connect(self, channel: Channel, peer: Peer) -> KafkaSession:
        return KafkaSession(self.router, self.new_context(peer), channel, self.new_reader())

    def new_context(self, peer: Peer) -> RequestContext:
        return RequestContext(self._broker, peer)

    def new_reader(self) -> FrameReader:
        return FrameReader(self._buffers, self._max_request_bytes)

    def _import_in(self, seconds: float) -> None:
        self._broker.timers.call_at(self._broker.clock.monotonic() + seconds, self._import_next)

    def _import_next(self) -> None:
        try:
            if self.router.import_next():
                self._import_in(IMPORT_EVERY_SECONDS)
        except (OSError, ImportError) as error:  # ImportError if a shared object cannot be opened
            _log.warning("failed to import a request handler, will retry: %s", error)
            self._import_in(IMPORT_AFTER_SECONDS)
