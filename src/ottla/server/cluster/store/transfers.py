"""Lets transfers that share a slow link complete, by adapting their number and their time limit to its speed.

Transfers that all start at once all finish late. If they are then abandoned and repeated, the link is busy for ever
and delivers nothing.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from ottla.server.cluster.limits import MAX_TRANSFER_SECONDS

SMALL_BYTES: Final = 64 << 10
"""A smaller transfer never waits for its turn, and its duration says nothing about the link's speed."""
FIRST_WINDOW_BYTES: Final = 1 << 20
WINDOW_SECONDS: Final = 10.0
"""No transfer starts while the link needs this long for those that are running."""
LIMIT_FACTOR: Final = 4
"""A transfer gets this many times as long as the latest slow one took for its size."""
_LATENCY_BYTES: Final = 1 << 20
"""Below this size, a slow transfer may owe its time to latency, so that twice the size need not take twice as long."""


class TransferQueue:
    """Starts transfers in order, as many at a time as the link has recently carried within `WINDOW_SECONDS`.

    One always runs. So transfers that must not wait for each other use separate queues.
    """

    def __init__(self, slow_seconds: float) -> None:
        self.window_bytes: float = FIRST_WINDOW_BYTES
        self._slow_seconds = slow_seconds
        self._advanced_at = 0.0
        self._running_bytes = 0
        self._delivered_bytes = 0
        self._waiting: deque[tuple[asyncio.Future[None], int]] = deque()

    @property
    def is_slow(self) -> bool:
        """Whether transfers are running, and none has completed for a while."""
        return self._running_bytes > 0 and asyncio.get_running_loop().time() - self._advanced_at >= self._slow_seconds

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """Surround one transfer, of which this much is on the link at a time."""
        if size_bytes < SMALL_BYTES:
            yield
            return
        await self._wait_for_room(size_bytes)
        loop = asyncio.get_running_loop()
        started_at, delivered_before = loop.time(), self._delivered_bytes
        try:
            yield
            self._advanced_at = loop.time()
            self._delivered_bytes += size_bytes
            self._measure(self._delivered_bytes - delivered_before, loop.time() - started_at)
        except TimeoutError:
            self.window_bytes = 0
            raise
        finally:
            self._release(size_bytes)

    def _measure(self, delivered_bytes: int, seconds: float) -> None:
        """A quick transfer shows only the least that the link can carry, since it may have left the link idle."""
        window_bytes = delivered_bytes * WINDOW_SECONDS / max(seconds, 0.001)
        self.window_bytes = window_bytes if seconds >= self._slow_seconds else max(self.window_bytes, window_bytes)

    async def _wait_for_room(self, size_bytes: int) -> None:
        admitted = asyncio.get_running_loop().create_future()
        self._waiting.append((admitted, size_bytes))
        self._admit()
        try:
            await admitted
        except asyncio.CancelledError:
            if not admitted.cancelled():  # its turn had just come
                self._release(size_bytes)
            raise

    def _release(self, size_bytes: int) -> None:
        self._running_bytes -= size_bytes
        self._admit()

    def _admit(self) -> None:
        while self._waiting and (not self._running_bytes or self._running_bytes < self.window_bytes):
            admitted, size_bytes = self._waiting.popleft()
            if not admitted.cancelled():
                if not self._running_bytes:
                    self._advanced_at = admitted.get_loop().time()
                self._running_bytes += size_bytes
                admitted.set_result(None)


class _SlowTransfer(NamedTuple):
    size_bytes: int
    seconds: float


class TransferTimeouts:
    """The time limits of transfers whose progress cannot be seen, such as a PUT.

    Each slow transfer, whether it completed or not, raises the limit of the next. So a link that works at all soon
    gets the time that it needs, while a dead connection on a fast link is replaced after `min_seconds`.
    """

    def __init__(self, min_seconds: float | None, slow_seconds: float) -> None:
        self.min_seconds = min_seconds
        """None for no limit."""
        self._slow_seconds = slow_seconds
        self._slow: _SlowTransfer | None = None
        self._extended: dict[asyncio.Timeout, float] = {}
        """The running transfers, with the times at which they would end without an extension."""

    @asynccontextmanager
    async def limit(self, size_bytes: int) -> AsyncIterator[Callable[[], None]]:
        """Raises `TimeoutError`. Yields a function to call whenever a transfer in several parts has advanced."""
        min_seconds, size_bytes = self.min_seconds, max(size_bytes, _LATENCY_BYTES)
        if min_seconds is None:
            yield lambda: None
            return
        loop, timeout = asyncio.get_running_loop(), asyncio.timeout(None)
        advanced_at, longest_seconds = loop.time(), 0.0

        def advance() -> None:
            nonlocal advanced_at, longest_seconds
            advanced_at, longest_seconds = loop.time(), max(longest_seconds, loop.time() - advanced_at)
            if timeout in self._extended and not timeout.expired():
                self._extended[timeout] = advanced_at + min_seconds
                timeout.reschedule(advanced_at + max(min_seconds, self._extended_seconds(size_bytes)))

        try:
            async with timeout:
                self._extended[timeout] = advanced_at + min_seconds
                advance()
                yield advance
            self._note(size_bytes, max(longest_seconds, loop.time() - advanced_at))
        except TimeoutError:
            if timeout in self._extended:
                self._note(size_bytes, loop.time() - advanced_at)
            raise
        finally:
            self._extended.pop(timeout, None)

    def note_outage(self) -> None:
        """Withdraw all extensions, or a transfer that was lost in a long outage would be awaited long after its end."""
        extended, self._extended, self._slow = self._extended, {}, None
        for timeout, deadline in extended.items():
            if not timeout.expired():
                timeout.reschedule(deadline)

    def _extended_seconds(self, size_bytes: int) -> float:
        if self._slow is None:
            return 0
        return min(LIMIT_FACTOR * self._slow.seconds * size_bytes / self._slow.size_bytes, MAX_TRANSFER_SECONDS)

    def _note(self, size_bytes: int, seconds: float) -> None:
        if seconds >= self._slow_seconds:
            self._slow = _SlowTransfer(size_bytes, seconds)
        elif self._slow is not None and 2 * size_bytes >= self._slow.size_bytes:
            self._slow = None
