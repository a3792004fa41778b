"""Connection handling shared by Jafka's binary and HTTP protocols.

Only received bytes take memory, not declared lengths. A failure without an error code closes the connection after the
earlier responses. Requests run in time slices and finish even if the client disconnects. Reading pauses while a request
is suspended or the client does not read its responses.
"""

import logging
from abc import ABC, abstractmethod
from typing import Final

from ottla.errors import KafkaError
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.jafka.codec import Malformed
from ottla.server.dialects.jafka.handlers import JafkaHandlers
from ottla.server.dialects.request_memory import expected_size
from ottla.server.dialects.session import Channel, Peer

RECEIVE_BYTES: Final = 64 * 1024

_log = logging.getLogger(__name__)


class Conversation(ABC):
    """The `Session` of one connection. `buffer` is shared by the listener and emptied after each read."""

    __slots__ = (
        "_buffer",
        "_is_finishing",
        "_is_over",
        "_is_syncing",
        "_peer",
        "_steps",
        "_time_slices",
        "_work_bytes",
        "channel",
        "pending",
    )

    def __init__(self, handlers: JafkaHandlers, buffer: memoryview, channel: Channel, peer: Peer) -> None:
        self._time_slices = handlers.topics.broker.time_slices
        self._steps: Steps[None] | None = None  # the request in progress
        self._work_bytes = 0  # its size
        self.channel = channel
        self.pending = bytearray()
        """Received bytes that are not parsed yet."""
        self._buffer = buffer
        self._peer = peer
        self._is_finishing = False
        self._is_over = False
        self._is_syncing = False

    @abstractmethod
    def take_next(self) -> Steps[None] | None:
        """Remove a complete request from `pending` and return the steps that handle it, or None.

        Raises `Malformed`. The steps may also raise `KafkaError` or `OSError`.
        """

    def get_buffer(self) -> memoryview:
        return self._buffer

    def received(self, received_bytes: int) -> None:
        self.pending += self._buffer[:received_bytes]
        self.resume()

    def resume(self) -> None:
        """Handle complete requests until the time slice ends or the channel is congested."""
        stalls = self._time_slices.stalls
        started_at = stalls.begin()
        try:
            self._handle_requests()
        except (Malformed, KafkaError) as error:
            _log.info("connection closed: %s", error, extra={"peer": self._peer.host})
            self.end()
        except Exception as error:
            _log.error("connection closed after an internal error", exc_info=error, extra={"peer": self._peer.host})
            self.end()
        if stalls.is_stall(started_at):
            stalls.report(started_at, "jafka", self._peer.host)

    def _handle_requests(self) -> None:
        is_first = True
        while not self._is_syncing and (self._steps is not None or self._may_begin()):
            if self._steps is None:
                pending_bytes = len(self.pending)
                self._steps = self.take_next()
                self._work_bytes = pending_bytes - len(self.pending)
            if self._steps is None:
                if not self._is_over:
                    self.channel.resume_reading()
                return
            if not is_first and self._time_slices.is_over():
                self._time_slices.wait(self.resume)
                break
            is_first = False
            self._step(self._steps)
        if not self._is_over:
            self.channel.pause_reading()

    def _may_begin(self) -> bool:
        return not (self._is_over or self.channel.is_congested)

    def _step(self, steps: Steps[None]) -> None:
        """Run one step of a request."""
        self._steps = None
        try:
            subscribe = next(steps)
        except StopIteration:
            if self._is_finishing:
                self.end()
        else:
            self._steps = steps
            if subscribe is not None:  # the request waits for a flush
                self._is_syncing = True
                subscribe(self._on_synced)

    def _on_synced(self) -> None:
        self._is_syncing = False
        self.resume()

    def send(self, response: bytes) -> None:
        if not self._is_over:
            self.channel.write(response)

    def buffered_bytes(self) -> int:
        return len(self.pending) + (0 if self._steps is None else self._work_bytes)

    def expected_bytes(self) -> int:
        return expected_size(len(self.pending))

    def ended(self) -> bool:
        """Close on EOF: all requests have been handled, unless the client is not reading its responses."""
        return False

    def finish(self) -> None:
        if self._steps is None:
            self.end()
        else:
            self._is_finishing = True

    def lost(self) -> None:
        self._is_over = True

    def end(self) -> None:
        """Close the connection after the pending responses are sent."""
        if not self._is_over:
            self._is_over = True
            self.channel.close()
