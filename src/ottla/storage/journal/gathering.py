"""Decides when a frame waits for the rest of one producer's requests.

A producer that saturates one partition keeps five requests in flight. If the first starts a sync, the other four need
a second one, and the split repeats in every round. Waiting until all five are back takes one sync instead.
"""

from __future__ import annotations

from typing import Final, final

MAX_WAIT_SECONDS: Final = 0.002
"""Loop timers count whole milliseconds, so this is between one and two."""
MAX_WINDOW: Final = 5
"""An idempotent producer's limit. With more requests in flight, appending some while others are synced is faster."""
MIN_PAUSE_FRAMES: Final = 4
MAX_PAUSE_FRAMES: Final = 4096


@final
class Gathering:
    """Counts appends around each frame. After a wait in vain, ever more frames go without one."""

    __slots__ = ("_appends", "_expected", "_frame_appends", "_is_gathered", "_next_pause", "_pause", "waits")

    def __init__(self) -> None:
        self.waits = 0
        """Numbers the waits, so that the timer of an earlier one does not end the current one."""
        self._appends = 0  # since the last frame was taken
        self._frame_appends = 0
        self._expected = 0  # while waiting
        self._is_gathered = False  # the last wait got all its appends, and no frame has gone without one since
        self._pause = 0
        self._next_pause = MIN_PAUSE_FRAMES

    def note_frame(self) -> None:
        """Record that a frame has taken all appends so far."""
        self._frame_appends, self._appends = self._appends, 0

    def begin_wait(self, is_one_log: bool) -> bool:
        """After a frame's sync, return whether the next frame should wait for `note_append` or `give_up`."""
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
        """End the wait with this number. Returns False if it has already ended."""
        if wait != self.waits or not self._expected:
            return False
        self._expected = 0
        self._pause = self._next_pause
        self._next_pause = min(2 * self._next_pause, MAX_PAUSE_FRAMES)
        return True
