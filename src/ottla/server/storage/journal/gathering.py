"""Decides when a frame waits for the rest of one producer's requests.

A producer that saturates one partition keeps five requests in flight. If the first request starts a sync, the other
four need a second sync. Their responses then leave in two groups, so the next five requests arrive in two groups as
well. If the frame waits until all five have arrived, each round takes one sync instead of two.
"""

from typing import Final, final

MAX_WAIT_SECONDS: Final = 0.002
"""The longest wait. Loop timers count whole milliseconds, so it really lasts between one and two."""
MAX_WINDOW: Final = 5
"""The most requests that a frame waits for, which is an idempotent producer's limit of requests in flight.

With more in flight, it is faster to append some of them while the others are synced.
"""
MIN_PAUSE_FRAMES: Final = 4
MAX_PAUSE_FRAMES: Final = 4096


@final
class Gathering:
    """Estimates the producer's requests in flight: the appends in the last frame, and those that came during its sync.

    If a wait times out, the next frames are written at once. That pause doubles with each further timeout, and shrinks
    again with each wait that gets all its appends.
    """

    __slots__ = ("_appends", "_expected", "_frame_appends", "_is_gathered", "_next_pause", "_pause", "waits")

    def __init__(self) -> None:
        self.waits = 0
        """Numbers the waits, so that the timer of an earlier one does not end the current one."""
        self._appends = 0  # since the last frame was taken
        self._frame_appends = 0  # in the last frame
        self._expected = 0  # the number of appends that ends the current wait; 0 if there is no wait
        self._is_gathered = False  # the last frame waited, and got all its appends
        self._pause = 0  # the number of frames that are still written without a wait
        self._next_pause = MIN_PAUSE_FRAMES

    def note_frame(self) -> None:
        """Record that a frame has taken all appends so far."""
        self._frame_appends, self._appends = self._appends, 0

    def begin_wait(self, is_one_log: bool) -> bool:
        """After a frame's sync, return whether the next frame should wait for more appends.

        It waits only if a single log is written and its producer keeps several requests in flight. The wait ends when
        `note_append` returns True, or when the caller's timer calls `give_up`.
        """
        window = self._frame_appends + self._appends
        is_saturated = self._appends > 0 or self._is_gathered
        self._is_gathered = False
        if self._pause:
            self._pause -= 1
            return False
        if not (is_one_log and is_saturated and 1 < window <= MAX_WINDOW):
            return False
        self._expected = window
        self.waits += 1
        return True

    def note_append(self) -> bool:
        """Count an append, and return whether it ends the wait."""
        self._appends += 1
        if self._appends != self._expected:
            return False
        self._expected = 0
        self._is_gathered = True
        self._next_pause = max(self._next_pause * 7 // 8, MIN_PAUSE_FRAMES)
        return True

    def give_up(self, wait: int) -> bool:
        """End a wait that has timed out, or return False if it has already ended. `wait` is its number in `waits`."""
        if wait != self.waits or not self._expected:
            return False
        self._expected = 0
        self._pause = self._next_pause
        self._next_pause = min(2 * self._next_pause, MAX_PAUSE_FRAMES)
        return True
