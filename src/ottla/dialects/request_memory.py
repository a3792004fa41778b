"""Bound the memory of received requests on all listeners together (`queued.max.request.bytes`).

Above the limit, connections with large requests form a line and are not read, except for the first: it can always
complete its request, so they cannot deadlock. Small requests are never paused, so the line does not delay heartbeats.

A stalled sender must not block the line. Its turn passes on while less than twice the limit is in use, and beyond that
it is closed.
"""

from __future__ import annotations

import logging
from typing import Final, Protocol

from ottla.broker.runtime.heap import PEAK_BYTES, HeapTrimmer
from ottla.clock import Clock, Timers
from ottla.config.broker_config import BrokerConfig
from ottla.protocol.connection import AHEAD_BYTES, ReceiveBuffers

DEFAULT_LIMIT_BYTES: Final = 64 * 1024 * 1024
LARGE_REQUEST_BYTES: Final = 32 * 1024
LARGE_READ_BYTES: Final = 128 * 1024
TICK_SECONDS: Final = 0.1
STALLED_SECONDS: Final = 2.0
DEADLINE_SECONDS: Final = 10.0

_log = logging.getLogger(__name__)


class Receiver(Protocol):
    """A connection that buffers requests."""

    @property
    def last_active(self) -> float: ...

    @property
    def is_receiving(self) -> bool:
        """Whether the broker is waiting for the rest of a request, so that silence is the client's fault."""

    def wait_for_memory(self, must_wait: bool) -> None:
        """Stop or resume reading."""

    def abort(self) -> None: ...


class RequestMemory:
    """Tracks the buffered bytes of every connection."""

    def __init__(self, config: BrokerConfig, timers: Timers, clock: Clock, heap: HeapTrimmer | None = None) -> None:
        configured = config.integer("queued.max.request.bytes")
        self.limit_bytes = configured if configured > 0 else DEFAULT_LIMIT_BYTES
        self.buffers = ReceiveBuffers()
        """For the sessions' frame readers, which allocate nothing in advance above half of the limit."""
        self.used_bytes = 0
        self.is_full = False
        self.evictions = 0
        self._large_bytes = min(LARGE_REQUEST_BYTES, self.limit_bytes // 16)
        self._ceiling = 3 * self.limit_bytes + config.socket_request_max_bytes
        self._timers = timers
        self._clock = clock
        self._heap = heap
        self._sizes: dict[Receiver, int] = {}
        self._line: dict[Receiver, None] = {}  # until a request is complete, in order of arrival
        self._paused: dict[Receiver, None] = {}
        self._turn: Receiver | None = None
        self._turn_began_at = 0.0
        self._is_ticking = False

    def read_bytes(self, buffered_bytes: int) -> int:
        """Return how much a connection may read at once while `is_full`."""
        return LARGE_READ_BYTES if buffered_bytes > self._large_bytes else LARGE_REQUEST_BYTES // 2

    def update(self, receiver: Receiver, size: int) -> None:
        """Record that a connection now buffers `size` bytes. May pause, resume or abort any connection."""
        growth = size - self._sizes.pop(receiver, 0)
        if size:
            self._sizes[receiver] = size
        if self.used_bytes > PEAK_BYTES and self._heap is not None:
            self._heap.note_peak()
        self.used_bytes += growth
        self.is_full = self.used_bytes > self.limit_bytes
        self.buffers.is_frugal = 2 * self.used_bytes > self.limit_bytes or bool(self._line)
        if growth < 0 and self._line:
            self._line.pop(receiver, None)
            self._resume(receiver)
            self._advance()
        elif growth > 0 and self.is_full:
            if size > self._large_bytes and receiver.is_receiving and receiver is not self._turn:
                self._line.setdefault(receiver)
                self._paused[receiver] = None
                receiver.wait_for_memory(True)
                self._advance()
            while self.used_bytes > self._ceiling:  # thousands of connections, each with a small request
                self._evict(max(self._sizes, key=self._waste))

    def _advance(self) -> None:
        """Resume the first in line, and as many others as are likely to fit."""
        first = next(iter(self._line), None)
        if first is not self._turn:
            self._turn, self._turn_began_at = first, self._clock.monotonic()
        if first is not None:
            self._resume(first)
        free_bytes = self.limit_bytes - self.used_bytes
        while self._paused and free_bytes >= 0:
            self._resume(next(iter(self._paused)))
            free_bytes -= AHEAD_BYTES
        if self._paused and not self._is_ticking:
            self._is_ticking = True
            self._timers.call_at(self._clock.monotonic() + TICK_SECONDS, self._tick)

    def _resume(self, receiver: Receiver) -> None:
        if receiver in self._paused:
            del self._paused[receiver]
            receiver.wait_for_memory(False)

    def _tick(self) -> None:
        self._is_ticking = False
        if self._paused and self._timers.lag_seconds < STALLED_SECONDS / 2:  # else the silence was the broker's
            self._remove_obstacles()
        self._advance()

    def _remove_obstacles(self) -> None:
        now, first = self._clock.monotonic(), self._turn
        assert first is not None
        has_spare = self.used_bytes < 2 * self.limit_bytes
        is_overdue = now - self._turn_began_at >= DEADLINE_SECONDS
        silent_since = now - (DEADLINE_SECONDS if has_spare else STALLED_SECONDS)
        stalled = [
            receiver
            for receiver, size in self._sizes.items()
            if size > self._large_bytes and receiver.is_receiving and receiver.last_active <= silent_since
        ]
        is_silent = first.is_receiving and now - first.last_active >= TICK_SECONDS
        if (has_spare and is_silent) or (is_overdue and (has_spare or not first.is_receiving)):
            self._line[first] = self._line.pop(first)
        elif is_overdue and not stalled:
            stalled.append(first)
        for receiver in stalled:
            self._evict(receiver)

    def _waste(self, receiver: Receiver) -> tuple[float, int]:
        size = self._sizes[receiver]
        return size * (self._clock.monotonic() - receiver.last_active), size

    def _evict(self, receiver: Receiver) -> None:
        _log.warning(
            "closing a connection with an incomplete request of %d bytes: %d in use, queued.max.request.bytes is %d",
            self._sizes[receiver],
            self.used_bytes,
            self.limit_bytes,
        )
        self.evictions += 1
        receiver.abort()
        self.update(receiver, 0)
