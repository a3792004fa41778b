"""Hands records from application threads to the event loop, without a thread switch for each.

Threads only append to a deque and add to a size. The loop resets that size whenever it empties the deque, so an update
that two threads lose cannot accumulate, and no lock is needed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import max_record_bytes
from ottla.client.producer.router import OutgoingRecord, RecordRouter
from ottla.errors import KafkaError

MAX_INBOX_BYTES: Final = 1 << 20
"""How far threads may run ahead of the loop."""
OBJECT_BYTES: Final = 128
"""The memory that a record takes besides its content, until it is in a batch."""


def size_of(record: OutgoingRecord) -> int:
    """Return the memory that a record counts for while it waits for a batch."""
    return OBJECT_BYTES + max_record_bytes(record.key, record.value, record.headers)


class Inbox:
    """The records that the loop has not seen yet. `schedule` makes it call `drain`."""

    def __init__(self, router: RecordRouter, accumulator: Accumulator, schedule: Callable[[], object]) -> None:
        self.records: deque[OutgoingRecord] = deque()
        self.backlog_bytes = 0
        """The size of the records that the loop has taken, but could not put into a batch yet."""
        self._router = router
        self._accumulator = accumulator
        self._schedule = schedule
        self._size_bytes = 0
        self._is_scheduled = False

    def offer(self, record: OutgoingRecord) -> bool:
        """Like `put`, but return False instead if the buffer may be full."""
        self._accumulator.check_accepting()
        size_bytes = self._size_bytes
        if size_bytes >= MAX_INBOX_BYTES or size_bytes + self.backlog_bytes >= self._accumulator.free_bytes:
            return False
        self.put(record)
        return True

    def put(self, record: OutgoingRecord) -> None:
        """Add a record, on any thread."""
        self._size_bytes += size_of(record)
        self.records.append(record)
        self.wake()

    def wake(self) -> None:
        """Make sure that the loop calls `drain`."""
        if not self._is_scheduled:
            try:
                self._is_scheduled = True
                self._schedule()
            except BaseException:  # such as KeyboardInterrupt
                self._is_scheduled = False
                raise

    def drain(self, transaction: int, blocked: dict[str, Any], divert: Callable[[OutgoingRecord], None]) -> None:
        """Put the records of this transaction into batches, except for `blocked` topics. `divert` gets all others."""
        self._is_scheduled = False
        self._size_bytes = 0
        take = self.records.popleft
        for _ in range(len(self.records)):
            record = take()
            if record.transaction == transaction and record.topic not in blocked:
                try:
                    record.delivery = self._router.place(record)
                except KafkaError:
                    record.delivery = None  # `divert` meets the error again, and reports it
            if record.delivery is None:
                divert(record)
            else:
                record.key = record.value = None
