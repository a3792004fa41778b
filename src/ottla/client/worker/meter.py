"""Counts and times the calls of a consumer's handlers, for `ConsumerCollector`. No I/O."""

import threading
from bisect import bisect_left
from typing import Final

BUCKET_SECONDS: Final = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0]
"""The upper bounds of the histogram. One further bucket has the longer calls."""
_SHORTEST: Final = BUCKET_SECONDS[0]


class HandlerMeter:
    """The totals of one consumer, over all its workers and replays."""

    def __init__(self) -> None:
        self.handled_records = 0
        self.failed_attempts = 0
        self.seconds = 0.0
        self.calls = [0] * (len(BUCKET_SECONDS) + 1)
        """For each bucket, the calls that were too long for the bucket before it."""
        self._lock = threading.Lock()

    def add_call(self, seconds: float, handled_records: int) -> None:
        bucket = 0 if seconds <= _SHORTEST else bisect_left(BUCKET_SECONDS, seconds)  # short calls would feel a search
        self.calls[bucket] += 1
        self.seconds += seconds
        self.handled_records += handled_records

    def add_call_on_thread(self, seconds: float, handled_records: int) -> None:
        """Like `add_call`, with a lock whose cost the handlers on the event loop can save."""
        with self._lock:
            self.add_call(seconds, handled_records)

    def add_failure(self) -> None:
        with self._lock:
            self.failed_attempts += 1
