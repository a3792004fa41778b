"""How long a client's calls wait and retry.

A call has two limits. It starts no retry after its *deadline*. And it is interrupted when it has made no progress for
`call_seconds`, because the deadline is only checked between attempts, and an attempt may last a whole request timeout.

Slow is not dead, so three kinds of time do not count towards the second limit:

* The time before the latest `Progress` of the work that the call waits for. A transaction's commit waits for its
  records, for example, and each acknowledged batch starts the limit again.
* The time for which a broker has told the client to hold its requests back, because of a quota.
* The time in which the event loop did not run. If the application blocks the loop or the process is frozen, a plain
  timer fires at once afterwards, and would blame the broker for a call that had no chance to proceed.

A call may reach that limit although the broker has answered every attempt, for example with a storage error. So each
part of the client notes the errors that it retries, and a timeout names the last one.
"""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from ottla.client.errors import ConnectionLost
from ottla.client.network.cluster_settings import DEFAULT_API_TIMEOUT_MS, ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.lifetime import Lifetime
from ottla.client.network.pool import ConnectionPool
from ottla.client.network.retry import Backoff
from ottla.errors import KafkaError

GRACE_SECONDS: Final = 1.0
"""How long a call may outlast `api_timeout_ms`. Retries that get responses then end first, with a precise error."""
CLEANUP_SECONDS: Final = 10.0
"""How long an abort that makes no progress may delay an exception, or such a flush the exit of the process."""
SHORT_BACKOFF_MS: Final = 2
"""The first retry delay for conditions that normally pass within milliseconds, such as a topic being created."""
STEPS: Final = 5
"""A limit is counted down in this many steps. A step counts only once, however late the loop runs it."""
RESOLUTION_SECONDS: Final = 0.001


class Progress:
    """When a piece of some work last succeeded. A response with an error is no progress."""

    def __init__(self) -> None:
        self.noted_at = -math.inf

    def note(self, now: float | None = None) -> None:
        """`now` is the loop time, if the caller has it at hand."""
        self.noted_at = asyncio.get_running_loop().time() if now is None else now


class Countdown:
    """Calls `expire` after `seconds` without progress, unless it is cancelled.

    `progressed_at` returns the loop time of the latest progress, which for a throttled client lies in the future.
    """

    def __init__(self, seconds: float, progressed_at: Callable[[], float], expire: Callable[[], object]) -> None:
        self._seconds = seconds
        self._progressed_at = progressed_at
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._begin_step(seconds)

    def cancel(self) -> None:
        self._timer.cancel()

    def _begin_step(self, seconds_left: float) -> None:
        step_seconds = min(seconds_left, self._seconds / STEPS)
        self._timer = self._loop.call_later(step_seconds, self._end_step, seconds_left - step_seconds)

    def _end_step(self, seconds_left: float) -> None:
        seconds_since_progress = self._loop.time() - self._progressed_at()
        seconds_left = max(seconds_left, self._seconds - seconds_since_progress)
        if seconds_left < RESOLUTION_SECONDS:
            self._expire()
        else:
            self._begin_step(seconds_left)


class TimeLimits:
    """The limits and the backoff of one client's calls."""

    def __init__(self, settings: ClusterSettings, pool: ConnectionPool, lifetime: Lifetime) -> None:
        self.api_timeout_ms = settings.api_timeout_ms
        self._settings = settings
        self._pool = pool
        self._lifetime = lifetime
        self._short_backoff = Backoff(SHORT_BACKOFF_MS, settings.retry_backoff_max_ms)
        self._retry_backoff = Backoff(settings.retry_backoff_ms, settings.retry_backoff_max_ms)
        self._last_error = ""
        self._last_error_at = -math.inf

    def allow_for_failover(self) -> None:
        """Retry for long enough that another broker can take over."""
        self.api_timeout_ms = max(self.api_timeout_ms, self._settings.failover_timeout_ms)

    def deadline(self) -> float:
        """Return the loop time at which a call that starts now stops retrying."""
        return asyncio.get_running_loop().time() + self.api_timeout_ms / 1000

    @property
    def call_seconds(self) -> float:
        """How long a call may go without progress."""
        if not self.api_timeout_ms:  # a single attempt, in which the connection limits each wait
            return math.inf
        least_ms = self._settings.min_call_timeout_ms
        if self.api_timeout_ms == DEFAULT_API_TIMEOUT_MS:  # as in Java, it yields to a longer request timeout
            least_ms = max(least_ms, self._settings.connection.request_timeout_ms)
        return max(self.api_timeout_ms / 1000 + GRACE_SECONDS, least_ms / 1000)

    @asynccontextmanager
    async def time_limit(
        self, seconds: float | None = None, *, progress: Progress | None = None
    ) -> AsyncIterator[float]:
        """Interrupt a call with `ConnectionLost` after `seconds` without progress, by default `call_seconds`.

        Every loop that retries a request runs in such a block, which yields the deadline for its retries. A call that
        waits for other work than one request of its own passes the `progress` of that work.
        """
        seconds = self.call_seconds if seconds is None else seconds
        if math.isinf(seconds):
            yield self.deadline()
            return
        began_at = asyncio.get_running_loop().time()
        try:
            async with self.patience(seconds, progress):
                yield self.deadline()
        except OutOfPatience:
            stalled_at = began_at if progress is None else max(began_at, progress.noted_at)
            raise _timeout(self._pool.awaited_addresses(), seconds, self.describe_last_error(stalled_at)) from None

    @asynccontextmanager
    async def patience(self, seconds: float, progress: Progress | None) -> AsyncIterator[None]:
        """Interrupt a block with `OutOfPatience` after `seconds` without progress, whatever it waits for."""

        def progressed_at() -> float:
            return max(self._pool.throttled_until(), -math.inf if progress is None else progress.noted_at)

        try:
            async with asyncio.timeout(None) as timeout:
                countdown = Countdown(seconds, progressed_at, lambda: timeout.reschedule(0))
                try:
                    yield
                finally:
                    countdown.cancel()
        except TimeoutError:
            if not timeout.expired():
                raise
            raise OutOfPatience from None

    def note_error(self, error: KafkaError) -> None:
        """Note an error that the client may retry. `pause` does so too."""
        self._last_error, self._last_error_at = str(error), asyncio.get_running_loop().time()

    def describe_last_error(self, since: float) -> str:
        """Return a suffix for a timeout's message, or an empty string if no error was noted since this loop time."""
        if self._last_error_at < since:
            return ""
        age_seconds = asyncio.get_running_loop().time() - self._last_error_at
        return f" (last error, {age_seconds:.0f} s ago: {self._last_error})"

    def describe_obstacle(self, last_error: KafkaError | None) -> str:
        """Say why a call has not ended yet. `last_error` is that of its latest attempt."""
        if self._pool.throttled_until() > asyncio.get_running_loop().time():
            return "a quota throttles this client"
        if last_error is not None:
            return f"last error: {last_error}"
        return f"no response yet from {self._pool.awaited_addresses()}"

    def watch(
        self, connection: Connection, held_seconds: float, report: Callable[[ConnectionLost], None]
    ) -> Countdown | None:
        """Call `report` if the broker stays silent for `call_seconds` after it has held a request for `held_seconds`.

        Unlike `time_limit`, this lets a background request go on. Its response may be large, so each byte is progress.
        Returns the countdown to cancel at the response, or None if the request would time out first.
        """
        call_seconds = self.call_seconds
        if call_seconds * 1000 >= connection.request_timeout_ms:
            return None
        seconds = call_seconds + held_seconds
        return Countdown(seconds, connection.heard_until, lambda: report(_timeout(connection.address, seconds)))

    async def pause(self, attempt: int, deadline: float, error: KafkaError, *, is_brief: bool = False) -> None:
        """Back off after `attempt` failures, or raise `error` if that would pass `deadline`."""
        self._lifetime.check_open()
        self.note_error(error)
        seconds = (self._short_backoff if is_brief else self._retry_backoff).delay_seconds(attempt, random.random)
        if asyncio.get_running_loop().time() + seconds > deadline:
            raise error
        generation = self._lifetime.generation
        await asyncio.sleep(seconds)
        self._lifetime.check_generation(generation)

    def retry_delay_seconds(self, attempt: int) -> float:
        """Return the backoff after `attempt` failures."""
        return self._retry_backoff.delay_seconds(attempt, random.random)


class OutOfPatience(TimeoutError):
    """Ends a `patience` block. Its class tells it from a timeout of the work inside the block."""


def _timeout(address: str, seconds: float, last_error: str = "") -> ConnectionLost:
    """Return the error of a call that has reached its time limit. `last_error` is from `describe_last_error`."""
    missing = "success" if last_error else "response"
    reason = f"no {missing} within {seconds:g} s{last_error}; see default.api.timeout.ms"
    return ConnectionLost(address, reason, seconds)
