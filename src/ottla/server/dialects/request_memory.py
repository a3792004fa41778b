"""Bound the memory of received requests on all listeners together (`queued.max.request.bytes`).

An incomplete request is of no use, so memory that is spread over too many of them serves nobody. A large request
therefore *reserves* the memory for its remaining bytes, and is then read to its end. If its reservation does not fit
into the limit, its connection waits in a line and is not read. Small requests are never paused, so the line does not
delay heartbeats.

One connection at a time has the *turn*, which lets it exceed the limit, so the line cannot deadlock. Slow senders leave
much of their reservations empty. The turn then passes on at every tick, until twice the limit is used or reserved.

A sender that is silent or only trickles must not block the line with memory that it does not use. It loses its
reservation, and is then read only while the received bytes are within the limit. A silent sender is later closed.
"""

import logging
from typing import Final, Protocol

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.memory_budgets import scaled
from ottla.common.protocol.connection import AHEAD_BYTES, ReceiveBuffers
from ottla.server.broker.runtime.heap import PEAK_BYTES, HeapTrimmer

DEFAULT_LIMIT_BYTES: Final = 64 * 1024 * 1024
LARGE_REQUEST_BYTES: Final = 32 * 1024
LARGE_READ_BYTES: Final = 128 * 1024
TICK_SECONDS: Final = 0.1
TURN_SECONDS: Final = 1.0
"""How long a slow sender keeps the turn while the memory is full, but less than twice the limit is used or reserved."""
STALLED_SECONDS: Final = 2.0
DEADLINE_SECONDS: Final = 10.0
MAX_RESERVED_SECONDS: Final = 60.0
"""A sender that would need longer to fill its reservation is trickling. This is twice the clients' default timeout."""
TRUST_FACTOR: Final = 32
"""A request reserves at most this many times what has arrived. Thus a large request of up to 1 MiB reserves it all."""

_log = logging.getLogger(__name__)


def expected_size(received_bytes: int, declared_bytes: int = AHEAD_BYTES) -> int:
    """Return the memory to plan for an incomplete request. The default is for protocols that declare no size here."""
    return min(declared_bytes, TRUST_FACTOR * received_bytes)


class Receiver(Protocol):
    """A connection that buffers requests."""

    @property
    def last_active(self) -> float: ...

    @property
    def is_receiving(self) -> bool:
        """Whether the broker is waiting for the rest of a request, so that silence is the client's fault."""

    def expected_bytes(self) -> int:
        """See `Session.expected_bytes`."""

    def wait_for_memory(self, must_wait: bool) -> None:
        """Stop or resume reading."""

    def abort(self) -> None: ...


class RequestMemory:
    """Tracks the buffered bytes of every connection."""

    def __init__(self, config: BrokerConfig, timers: Timers, clock: Clock, heap: HeapTrimmer | None = None) -> None:
        configured = config.integer("queued.max.request.bytes")
        self.limit_bytes = configured if configured > 0 else scaled(DEFAULT_LIMIT_BYTES)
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
        self._reservations: dict[Receiver, int] = {}
        self._reserved_bytes = 0
        self._samples: dict[Receiver, tuple[float, int]] = {}  # a time and the size then, to measure a sender's rate
        self._trickling: set[Receiver] = set()
        self._line: dict[Receiver, None] = {}  # the paused connections, in order of arrival
        self._turn: Receiver | None = None  # taken whenever the line is not empty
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
        reserved_bytes = self._release(receiver) if self._reserved_bytes else 0
        if growth < 0:  # the request is complete, or its connection is closed
            if receiver is self._turn:
                self._turn = None
            self._samples.pop(receiver, None)
            self._trickling.discard(receiver)
            self._resume(receiver)
        elif size > self._large_bytes:
            self._admit(receiver, reserved_bytes - growth)
        if self._line:
            self._advance()
        self._note_pressure()
        while growth > 0 and self.used_bytes > self._ceiling:  # thousands of connections, each with a small request
            self._evict(max(self._sizes, key=self._waste))

    def _note_pressure(self) -> None:
        taken_bytes = self.used_bytes + self._reserved_bytes
        self.is_full = taken_bytes > self.limit_bytes or bool(self._line)
        self.buffers.is_frugal = self.is_full or 2 * taken_bytes > self.limit_bytes

    # -- reservations

    def _missing_bytes(self, receiver: Receiver) -> int:
        return max(0, receiver.expected_bytes() - self._sizes[receiver])

    def _fits(self, more_bytes: int) -> bool:
        return self.used_bytes + self._reserved_bytes + more_bytes <= self.limit_bytes

    def _reserve(self, receiver: Receiver, size_bytes: int) -> None:
        if size_bytes > 0:
            self._reservations[receiver] = size_bytes
            self._reserved_bytes += size_bytes

    def _release(self, receiver: Receiver) -> int:
        """End a connection's reservation, and return its size."""
        size_bytes = self._reservations.pop(receiver, 0)
        self._reserved_bytes -= size_bytes
        return size_bytes

    # -- the line

    def _admit(self, receiver: Receiver, granted_bytes: int) -> None:
        """Reserve the rest of a large request, or put it in line. `granted_bytes` remain of its last reservation."""
        if receiver in self._line:  # a read that was under way
            return
        if receiver in self._trickling:
            if self.used_bytes <= self.limit_bytes:
                return
            self._trickling.remove(receiver)
        missing_bytes = self._missing_bytes(receiver)
        if missing_bytes <= granted_bytes or receiver is self._turn or self._fits(missing_bytes):
            self._reserve(receiver, missing_bytes)
        elif receiver.is_receiving:
            self._line[receiver] = None
            self._samples.pop(receiver, None)
            receiver.wait_for_memory(True)

    def _advance(self) -> None:
        """Resume connections in order of arrival while they fit, and give the next one the turn if it is free."""
        while self._line:
            first = next(iter(self._line))
            missing_bytes = self._missing_bytes(first)
            if not self._fits(missing_bytes):
                if self._turn is not None:
                    break
                self._turn, self._turn_began_at = first, self._clock.monotonic()
            self._reserve(first, missing_bytes)
            self._resume(first)
        if self._line and not self._is_ticking:
            self._is_ticking = True
            self._timers.call_at(self._clock.monotonic() + TICK_SECONDS, self._tick)

    def _resume(self, receiver: Receiver) -> None:
        if receiver in self._line:
            del self._line[receiver]
            receiver.wait_for_memory(False)

    # -- slow and stalled senders

    def _tick(self) -> None:
        self._is_ticking = False
        if self._line and self._timers.lag_seconds < STALLED_SECONDS / 2:  # else the silence was the broker's
            self._remove_obstacles()
        self._advance()
        self._note_pressure()

    def _remove_obstacles(self) -> None:
        now, holder = self._clock.monotonic(), self._turn
        assert holder is not None
        self._release_trickling(now)
        has_spare = self.used_bytes < 2 * self.limit_bytes
        stalled = self._silent_since(now - (DEADLINE_SECONDS if has_spare else STALLED_SECONDS))
        is_silent = holder.is_receiving and now - holder.last_active >= TICK_SECONDS
        is_overdue = now - self._turn_began_at >= DEADLINE_SECONDS
        if self.used_bytes + self._reserved_bytes < 2 * self.limit_bytes:
            if is_silent or now - self._turn_began_at >= TURN_SECONDS or self.used_bytes < self.limit_bytes:
                self._turn = None
        elif is_overdue and (has_spare or not holder.is_receiving):
            self._release(holder)
            self._turn = None
        elif is_overdue and not stalled:
            stalled.append(holder)
        for receiver in stalled:
            self._evict(receiver)

    def _release_trickling(self, now: float) -> None:
        for receiver, reserved_bytes in list(self._reservations.items()):
            size = self._sizes[receiver]
            sampled_at, sampled_size = self._samples.setdefault(receiver, (receiver.last_active, size))
            if now - sampled_at >= STALLED_SECONDS:
                del self._samples[receiver]
                rate = (size - sampled_size) / (now - sampled_at)
                # Above the limit only completed requests free memory, so any sender that makes progress continues.
                if not rate or (rate * MAX_RESERVED_SECONDS < reserved_bytes and self.used_bytes <= self.limit_bytes):
                    self._release(receiver)
                    self._trickling.add(receiver)

    def _silent_since(self, time: float) -> list[Receiver]:
        return [
            receiver
            for receiver, size in self._sizes.items()
            if size > self._large_bytes and receiver.is_receiving and receiver.last_active <= time
        ]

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
