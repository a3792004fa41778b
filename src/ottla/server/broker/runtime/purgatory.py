"""Purgatory, as in Kafka: delayed operations that wait for an event or a deadline.

A waiter watches keys. `wake(key)` checks each waiter of that key. A waiter is removed from all its keys before it
responds, because responding lets its connection continue, and the next request may wake the same key.
"""

from collections import deque
from collections.abc import Callable, Hashable, Sequence
from typing import Protocol

from ottla.common.clock import Timer, Timers


class Waiter[K_contra: Hashable](Protocol):
    """A delayed operation."""

    def is_done(self, key: K_contra) -> bool:
        """Return whether the event on `key` ends the wait. Not called again after it returns True."""

    def finish(self) -> None:
        """Respond with what is available. Called once, when the operation is done or has expired."""


class Waiting[K: Hashable]:
    """The handle of a waiter in the purgatory."""

    __slots__ = ("_purgatory", "_timer", "keys", "on_cancel", "waiter")

    def __init__(self, purgatory: Purgatory[K], waiter: Waiter[K], keys: Sequence[K]) -> None:
        self._purgatory = purgatory
        self._timer: Timer | None = None
        self.waiter: Waiter[K] | None = waiter
        """None once the wait has ended."""
        self.keys = keys
        self.on_cancel: Callable[[], None] | None = None

    def start_timer(self, timers: Timers, deadline: float) -> None:
        """Expire at `deadline` (called by `Purgatory.wait`)."""
        self._timer = timers.call_at(deadline, self.finish_now)

    def cancel(self) -> None:
        """End the wait without a response. Does nothing if it has ended."""
        if self.waiter is not None:
            on_cancel = self.on_cancel
            self._leave()
            if on_cancel is not None:
                on_cancel()

    def finish_now(self) -> None:
        """End the wait and let the waiter respond. Does nothing if it has ended."""
        waiter = self.waiter
        if waiter is not None:
            self._leave()
            waiter.finish()

    def _leave(self) -> None:
        self._purgatory.remove(self)
        if self._timer is not None:
            self._timer.cancel()
        # The waiter usually refers back to this handle; a cycle would keep the request until a garbage collection.
        self.waiter = None
        self.on_cancel = None
        self.keys = ()


class Purgatory[K: Hashable]:
    """All waiters of one kind, by the keys that they watch."""

    __slots__ = ("_by_key", "_is_waking", "_timers", "_woken")

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._by_key: dict[K, dict[Waiting[K], None]] = {}  # a dict as an ordered set: first come, first woken
        self._woken: deque[K] = deque()
        self._is_waking = False

    def __len__(self) -> int:
        """Return the number of waiters, counting each once per key."""
        return sum(len(waitings) for waitings in self._by_key.values())

    def wait(self, waiter: Waiter[K], keys: Sequence[K], deadline: float) -> Waiting[K]:
        """Keep `waiter` until it is done, cancelled, or `deadline` (seconds, monotonic) has passed."""
        waiting = Waiting(self, waiter, keys)
        for key in keys:
            self._by_key.setdefault(key, {})[waiting] = None
        waiting.start_timer(self._timers, deadline)
        return waiting

    def wake(self, key: K) -> None:
        """Check every waiter of `key`. Keys woken by a response are queued, not handled recursively."""
        if key not in self._by_key:
            return
        self._woken.append(key)
        if self._is_waking:
            return
        self._is_waking = True
        try:
            while self._woken:
                self._check_waiters(self._woken.popleft())
        finally:
            self._is_waking = False

    def finish_all(self) -> None:
        """End every current wait, as if its deadline had passed."""
        for waiting in [waiting for waitings in self._by_key.values() for waiting in waitings]:
            waiting.finish_now()

    def _check_waiters(self, key: K) -> None:
        for waiting in list(self._by_key.get(key, ())):
            if waiting.waiter is not None and waiting.waiter.is_done(key):
                waiting.finish_now()

    def remove(self, waiting: Waiting[K]) -> None:
        """Take a waiter off its keys (called by `Waiting.cancel`)."""
        for key in waiting.keys:
            waitings = self._by_key.get(key)
            if waitings is not None:
                waitings.pop(waiting, None)
                if not waitings:
                    del self._by_key[key]
