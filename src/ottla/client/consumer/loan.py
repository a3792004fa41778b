"""Lends buffered records to application threads, so that the blocking consumer does not cross threads for each.

Positions do not advance while records are on loan. Whatever reads or changes one first recalls the loan and advances
past the records that were taken, so no commit can cover a record that the application has not received.

There is no lock, which a signal handler that closes the consumer could deadlock on. Threads take from the left of a
deque and a recall takes from the right, so each record goes to one side and those taken have no gaps.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.deserializing import Deserializers
from ottla.clock import real_monotonic

LOAN_SECONDS: Final = 0.02
"""After this long the next poll goes to the event loop again, where it lets rebalances and auto-commits run."""


class Loan:
    """Consecutive records of one partition, with keys and values as bytes."""

    __slots__ = ("__weakref__", "_expires_at", "_records", "deserializers", "size")

    def __init__(self, records: Iterable[ConsumerRecord] = (), deserializers: Mapping[int, Deserializers] = {}) -> None:
        self._records = deque(records)
        self.size = len(self._records)
        self._expires_at = real_monotonic() + LOAN_SECONDS
        self.deserializers = deserializers
        """The functions for each offset, if they differ between records."""
        _loans.add(self)

    def take(self) -> ConsumerRecord | None:
        """Return the next record, or None if the loan is used up, expired or recalled. For any thread."""
        try:
            return self._records.popleft() if real_monotonic() < self._expires_at else None
        except IndexError:
            return None

    def recall(self) -> int:
        """Withdraw the remaining records, and return how many were taken. For a single call."""
        taken = self.size
        with suppress(IndexError):
            while True:
                self._records.pop()
                taken -= 1
        return taken


_loans: Final[WeakSet[Loan]] = WeakSet()


def _recall_all() -> None:
    """A forked child must not process its parent's records."""
    for loan in _loans:
        loan.recall()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_recall_all)
