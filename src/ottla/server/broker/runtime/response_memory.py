"""Bound the memory of requests from the start of their handling until their responses are sent.

Memory is *held* by unsent responses and by requests that wait for records or a flush. It is *claimed* by work that
builds a response in steps. As their sum nears `ottla.queued.max.response.bytes`:

1. Fetches return less (`allowance`), which never delays them.
2. Claims wait. The oldest ignores all other claims, so work cannot deadlock, and each claim becomes the oldest in turn.
3. If held memory blocks the oldest claim, fetches that wait for records end early, which harms nobody.
4. If it still does for long, or doubles the limit, the slowest holders must give theirs up.
"""

from collections.abc import Callable
from typing import Final, Protocol, cast, final

from ottla.common.clock import Clock, Timer, Timers
from ottla.server.broker.runtime.heap import PEAK_BYTES, HeapTrimmer
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices

EXEMPT_BYTES: Final = 64 * 1024
"""What each connection may use regardless, so that heartbeats and other small requests never wait."""
ENTRY_BYTES: Final = 400
"""The approximate size of the objects for one partition of a request."""
SPAN_BYTES: Final = 256
"""The same for a file span and the header before it."""
STEP_BYTES: Final = 16 * 1024
"""What one step is assumed to allocate: it decodes 64 array elements or builds 32 entries."""
PATIENCE_SECONDS: Final = 5.0
FETCH_PATIENCE_SECONDS: Final = 0.1
"""Not zero, or idle consumers would end each other's waits without a pause."""


class Holder(Protocol):
    """A connection that holds memory."""

    def give_up_memory(self) -> None:
        """End the wait or close the connection. The memory may be released later."""


@final
class ResponseMemory:
    """The budget of one broker."""

    def __init__(
        self, limit_bytes: int, timers: Timers, clock: Clock, time_slices: TimeSlices, heap: HeapTrimmer
    ) -> None:
        self.limit_bytes = limit_bytes
        self.exempt_bytes = min(EXEMPT_BYTES, limit_bytes // 16)
        self.held_bytes = 0
        self.claimed_bytes = 0
        self.evictions = 0
        self._timers = timers
        self._clock = clock
        self._time_slices = time_slices
        self._heap = heap
        self._holders: dict[Holder, tuple[int, float]] = {}  # size and time of the last progress
        self._fetches: set[Holder] = set()  # the holders that wait for records
        self._line: dict[Claim, None] = {}  # oldest first
        self._waiting: dict[Claim, Callable[[], None]] = {}
        self._patience: Timer | None = None
        self._fetch_patience: Timer | None = None

    @property
    def is_full(self) -> bool:
        return self.held_bytes >= self.limit_bytes

    def allowance(self, shares: int = 1) -> int:
        """Return the memory for one fetch response, if `shares` are being built. Fetches take half of the limit."""
        return max(4 * self.exempt_bytes, (self.limit_bytes // 2 - self.held_bytes) // (8 * shares), 1)

    # -- held memory --

    def hold(self, holder: Holder, size_bytes: int, is_fetch: bool = False) -> None:
        """Record that `holder` has made progress and now holds `size_bytes`. Growth may evict other holders."""
        size_bytes = max(0, size_bytes - self.exempt_bytes)
        before = self._holders.pop(holder, (0, 0.0))[0]
        if size_bytes:
            self._holders[holder] = size_bytes, self._clock.monotonic()
        if size_bytes and is_fetch:
            self._fetches.add(holder)
        else:
            self._fetches.discard(holder)
        self._note_peak()
        self.held_bytes += size_bytes - before
        if size_bytes < before:
            self._wake()
        elif size_bytes > before and self.held_bytes - size_bytes > 2 * self.limit_bytes:
            self._timers.call_at(self._clock.monotonic(), self._evict_to_ceiling)  # holders may be running now

    def _evict_to_ceiling(self) -> None:
        self._evict(2 * self.limit_bytes + max([size for size, _ in self._holders.values()], default=0))

    def _lose_patience(self) -> None:
        self._patience = None
        self._evict(self.limit_bytes - 1)
        self._wake()

    def _end_fetches(self) -> None:
        self._fetch_patience = None
        if self._waiting:
            self._evict(self.limit_bytes - 1, only_fetches=True)
            self._wake()

    def _evict(self, target_bytes: int, *, only_fetches: bool = False) -> None:
        """Evict by size and time without progress."""
        now = self._clock.monotonic()
        waste = {holder: (size * (now - since), size) for holder, (size, since) in self._holders.items()}
        for holder in sorted(waste, key=waste.__getitem__, reverse=True):
            if self.held_bytes <= target_bytes:
                return
            if holder in self._holders and (holder in self._fetches or not only_fetches):
                self.evictions += 1
                holder.give_up_memory()

    # -- claims --

    def meter[T](self, steps: Steps[T]) -> Steps[T]:
        """Run steps under a claim that grows with their number."""
        claim = Claim(self)
        try:
            while True:
                subscribe = next(steps)
                if subscribe is not None:
                    self._leave_line(claim)  # it may wait for a later claim's work
                yield subscribe
                if subscribe is None and not claim.try_grow(STEP_BYTES):
                    yield from claim.grow(STEP_BYTES)
        except StopIteration as end:
            claim.release()
            return cast(T, end.value)
        except Exception:
            claim.release()
            raise

    def admit(self, claim: Claim, more_bytes: int) -> bool:
        """Add to a claim if that is allowed now."""
        if claim.size_bytes + more_bytes > self.exempt_bytes:
            self._line.setdefault(claim)
            if not self._has_room(claim, more_bytes):
                return False
            self._note_peak()
        claim.size_bytes += more_bytes
        self.claimed_bytes += more_bytes
        return True

    def wait(self, claim: Claim, resume: Callable[[], None]) -> None:
        """Call `resume` when a refused claim should try again."""
        self._waiting[claim] = resume
        self._wake()

    def release(self, claim: Claim) -> None:
        self.claimed_bytes -= claim.size_bytes
        claim.size_bytes = 0
        self._leave_line(claim)

    def _leave_line(self, claim: Claim) -> None:
        self._line.pop(claim, None)
        self._wake()

    def _has_room(self, claim: Claim, more_bytes: int) -> bool:
        is_small = claim.size_bytes + more_bytes <= self.limit_bytes // 32  # these get past the large ones
        limit_bytes = 2 * self.limit_bytes if is_small else self.limit_bytes
        oldest = next(iter(self._line))
        if claim is oldest:
            return self.held_bytes < limit_bytes
        return self.held_bytes + self.claimed_bytes - oldest.size_bytes + more_bytes <= limit_bytes

    def _wake(self) -> None:
        if not self._waiting:
            return
        for claim in list(self._waiting):
            if self._has_room(claim, claim.wanted_bytes):
                self._time_slices.wait(self._waiting.pop(claim))
        if next(iter(self._line)) in self._waiting:
            now = self._clock.monotonic()
            if self._patience is None:
                self._patience = self._timers.call_at(now + PATIENCE_SECONDS, self._lose_patience)
            if self._fetch_patience is None and self._fetches:
                self._fetch_patience = self._timers.call_at(now + FETCH_PATIENCE_SECONDS, self._end_fetches)
        elif self._patience is not None:
            self._patience.cancel()
            self._patience = None

    def _note_peak(self) -> None:
        if self.held_bytes + self.claimed_bytes > PEAK_BYTES:
            self._heap.note_peak()


@final
class Claim:
    """The memory of one response while it is built. Release it before waiting for anything else."""

    __slots__ = ("_memory", "size_bytes", "wanted_bytes")

    def __init__(self, memory: ResponseMemory) -> None:
        self._memory = memory
        self.size_bytes = 0
        self.wanted_bytes = 0

    def try_grow(self, more_bytes: int) -> bool:
        """Return whether the caller may allocate this much more."""
        return self._memory.admit(self, more_bytes)

    def grow(self, more_bytes: int) -> Steps[None]:
        """Wait until the caller may allocate this much more."""
        self.wanted_bytes = more_bytes
        while not self.try_grow(more_bytes):
            yield self._subscribe

    def release(self) -> None:
        self._memory.release(self)

    def _subscribe(self, resume: Callable[[], None]) -> None:
        self._memory.wait(self, resume)
