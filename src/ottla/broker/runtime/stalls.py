"""Count and log the pieces of work that block the event loop, so that an operator can find their cause."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Final, final

STALL_SECONDS: Final = 0.1
WAITING_SECONDS: Final = 1.0
"""A stall with little CPU time is logged only from this length: a busy machine causes shorter ones at random."""
WARN_EVERY_SECONDS: Final = 60.0
SAMPLE_SECONDS: Final = 0.02
"""How often CPU time is read, which takes a system call."""
MAX_CLIENT_CHARACTERS: Final = 200

_log = logging.getLogger(__name__)


@final
class Stalls:
    """The stalls of one event loop, in real time. Measurements may nest, and the innermost gets the blame."""

    __slots__ = (
        "_cpu",
        "_cpu_seconds",
        "_earlier_cpu_seconds",
        "_now",
        "_reported_until",
        "_sampled_at",
        "_warned_at",
        "counts",
        "is_logged",
        "seconds",
    )

    def __init__(
        self, now: Callable[[], float] = time.perf_counter, cpu: Callable[[], float] = time.thread_time
    ) -> None:
        self._now = now
        self._cpu = cpu
        self._sampled_at = self._reported_until = now()
        self._cpu_seconds = self._earlier_cpu_seconds = cpu()
        self._warned_at: dict[str, float] = {}
        self.is_logged = True
        """False in test brokers, whose warnings must not depend on the machine's load."""
        self.counts: dict[str, int] = {}
        """By cause, as is `seconds`."""
        self.seconds: dict[str, float] = {}

    def begin(self) -> float:
        """Return the start of a measurement."""
        now = self._now()
        if now - self._sampled_at >= SAMPLE_SECONDS:
            self._sampled_at = now
            self._earlier_cpu_seconds = self._cpu_seconds
            self._cpu_seconds = self._cpu()
        return now

    def is_stall(self, started_at: float) -> bool:
        """Whether the work since `started_at` must be reported."""
        now = self._now()
        return now - started_at >= STALL_SECONDS and now - self._reported_until >= STALL_SECONDS

    def report(self, started_at: float, cause: str, client: str = "") -> None:
        """Record a stall that ends now. `cause` becomes a metric label, so no client may choose it."""
        now = self._now()
        seconds = now - max(started_at, self._reported_until)
        self._reported_until = now
        self.counts[cause] = count = self.counts.get(cause, 0) + 1
        self.seconds[cause] = self.seconds.get(cause, 0.0) + seconds
        cpu_before = self._earlier_cpu_seconds if self._sampled_at > started_at else self._cpu_seconds
        cpu_seconds = min(seconds, self._cpu() - cpu_before)
        is_serious = self.is_logged and (cpu_seconds >= STALL_SECONDS or seconds >= WAITING_SECONDS)
        if is_serious and (cause not in self._warned_at or now - self._warned_at[cause] >= WARN_EVERY_SECONDS):
            self._warned_at[cause] = now
            _log.warning(
                "%s stalled all clients for %d ms (%d ms of CPU time)",
                cause,
                seconds * 1000,
                cpu_seconds * 1000,
                extra={"stalls": count, "client": client[:MAX_CLIENT_CHARACTERS]} if client else {"stalls": count},
            )

    def report_callback(self, started_at: float, callback: object) -> None:
        """Record a stall under the name of the function that caused it."""
        while isinstance(callback, partial):
            callback = callback.func
        name = str(getattr(callback, "__qualname__", type(callback).__name__))
        self.report(started_at, name.partition(".<locals>")[0])
