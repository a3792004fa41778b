"""Count and log the pieces of work that block the event loop, so that an operator can find their cause."""

import logging
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, final

STALL_SECONDS: Final = 0.1
WAITING_SECONDS: Final = 1.0
"""A stall with little CPU time is logged only from this length: a busy machine causes shorter ones at random."""
WARN_EVERY_SECONDS: Final = 60.0
SAMPLE_SECONDS: Final = 0.02
"""How often CPU time is read, which takes a system call."""
MAX_SAMPLES: Final = 3_000
"""Measurements within a stall take samples too, and the one from its start must survive them. This lasts a minute."""
MAX_CLIENT_CHARACTERS: Final = 200

_log = logging.getLogger(__name__)


@final
class Stalls:
    """The stalls of one event loop, in real time. Measurements may nest, and the innermost gets the blame."""

    __slots__ = (
        "_cpu",
        "_now",
        "_reported_until",
        "_sampled_at",
        "_samples",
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
        self._samples = deque([(self._sampled_at, cpu())], MAX_SAMPLES)  # real time and CPU time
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
            self._samples.append((now, self._cpu()))
        return now

    def is_stall(self, started_at: float) -> bool:
        """Whether the work since `started_at` must be reported."""
        now = self._now()
        return now - started_at >= STALL_SECONDS and now - self._reported_until >= STALL_SECONDS

    def report(self, started_at: float, cause: str, client: str = "") -> None:
        """Record a stall that ends now. `cause` becomes a metric label, so no client may choose it."""
        now = self._now()
        started_at = max(started_at, self._reported_until)
        seconds, cpu_now = now - started_at, self._cpu()
        cpu_seconds = min(seconds, cpu_now - self._cpu_at(started_at))
        self._sampled_at = self._reported_until = now
        self._samples.append((now, cpu_now))
        self.counts[cause] = count = self.counts.get(cause, 0) + 1
        self.seconds[cause] = self.seconds.get(cause, 0.0) + seconds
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

    def _cpu_at(self, moment: float) -> float:
        """Return the CPU time of the last sample that is not later than `moment`."""
        for sampled_at, cpu_seconds in reversed(self._samples):
            if sampled_at <= moment:
                return cpu_seconds
        return self._samples[0][1]

    def report_callback(self, started_at: float, callback: object) -> None:
        """Record a stall under the name of the function that caused it."""
        self.report(started_at, callback_name(callback))


def callback_name(callback: object) -> str:
    """Return the name of a function, or of the one that defines it."""
    while isinstance(callback, partial):
        callback = callback.func
    return str(getattr(callback, "__qualname__", type(callback).__name__)).partition(".<locals>")[0]
