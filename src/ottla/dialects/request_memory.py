"""Bound the memory that incomplete requests hold on all listeners together (`queued.max.request.bytes`).

Above the limit, large requests are received one at a time, each with a deadline. Small requests are never paused, so
stalled connections cannot block ordinary clients. Their memory is bounded by a ceiling instead, above which the
connections with the largest and longest-stalled requests are closed.
"""

from __future__ import annotations

import logging
from typing import Final, Protocol

from ottla.clock import Clock, Timer, Timers
from ottla.config.broker_config import BrokerConfig

DEFAULT_LIMIT_BYTES: Final = 256 * 1024 * 1024
LARGE_REQUEST_BYTES: Final = 2 * 1024 * 1024
DEADLINE_SECONDS: Final = 10.0

_log = logging.getLogger(__name__)


class Receiver(Protocol):
    """A connection that buffers requests."""

    @property
    def last_active(self) -> float: ...

    def wait_for_memory(self, must_wait: bool) -> None:
        """Stop or resume reading."""

    def abort(self) -> None: ...


class RequestMemory:
    """Tracks the buffered bytes of every connection."""

    def __init__(self, config: BrokerConfig, timers: Timers, clock: Clock) -> None:
        configured = config.integer("queued.max.request.bytes")
        self._limit = configured if configured > 0 else DEFAULT_LIMIT_BYTES
        self._ceiling = 2 * self._limit + config.socket_request_max_bytes
        self._timers = timers
        self._clock = clock
        self._sizes: dict[Receiver, int] = {}
        self._queue: list[Receiver] = []  # large requests above the limit; only the first is being read
        self._deadline: Timer | None = None
        self.used_bytes = 0

    def update(self, receiver: Receiver, size: int) -> None:
        """Record that a connection now buffers `size` bytes. May pause, resume or abort any connection."""
        growth = size - self._sizes.pop(receiver, 0)
        if size:
            self._sizes[receiver] = size
        self.used_bytes += growth
        if growth < 0 and self._queue:
            for released in self._queue[::-1] if self.used_bytes <= self._limit else [receiver]:
                self._dequeue(released)
        elif growth > 0 and self.used_bytes > self._limit:
            if size > LARGE_REQUEST_BYTES and receiver not in self._queue:
                self._queue.append(receiver)
                receiver.wait_for_memory(True)
                self._serve_first()
            while self.used_bytes > self._ceiling:
                self._evict(max(self._sizes, key=self._waste))

    def _waste(self, receiver: Receiver) -> tuple[float, int]:
        size = self._sizes[receiver]
        return size * (self._clock.monotonic() - receiver.last_active), size

    def _dequeue(self, receiver: Receiver) -> None:
        if receiver not in self._queue:
            return
        if self._deadline is not None and (receiver is self._queue[0] or len(self._queue) == 2):
            self._deadline.cancel()
            self._deadline = None
        self._queue.remove(receiver)
        receiver.wait_for_memory(False)
        self._serve_first()

    def _serve_first(self) -> None:
        if self._queue:
            self._queue[0].wait_for_memory(False)
        if len(self._queue) > 1 and self._deadline is None:
            self._deadline = self._timers.call_at(self._clock.monotonic() + DEADLINE_SECONDS, self._evict_first)

    def _evict_first(self) -> None:
        self._evict(self._queue[0])

    def _evict(self, receiver: Receiver) -> None:
        _log.warning(
            "closing a connection with an incomplete request of %d bytes: %d in use, queued.max.request.bytes is %d",
            self._sizes[receiver],
            self.used_bytes,
            self._limit,
        )
        receiver.abort()
        self.update(receiver, 0)
