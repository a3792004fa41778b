"""Return freed memory to the operating system after a peak, which the C allocator does not do by itself."""

from typing import Final

from ottla.common.clock import Clock, Timers
from ottla.common.system.system import release_freed_memory
from ottla.server.storage_interface import Offload

PEAK_BYTES: Final = 8 * 1024 * 1024
QUIET_SECONDS: Final = 1.0


class HeapTrimmer:
    """Waits until a peak is over, because a busy broker would only have to fault the pages in again."""

    def __init__(self, timers: Timers, clock: Clock, offload: Offload) -> None:
        self._timers = timers
        self._clock = clock
        self._offload = offload
        self._is_armed = False
        self._has_peaked = False

    def note_peak(self) -> None:
        """Call whenever a use of memory above `PEAK_BYTES` changes."""
        self._has_peaked = True
        if not self._is_armed:
            self._check()

    def _check(self) -> None:
        self._is_armed, self._has_peaked = self._has_peaked, False
        if self._is_armed:
            self._timers.call_at(self._clock.monotonic() + QUIET_SECONDS, self._check)
        else:
            self._offload.submit(release_freed_memory, lambda _: None)
