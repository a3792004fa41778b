"""Lends buffered records to application threads, so that the blocking consumer does not cross threads for each.

A position does not advance while records are on loan. Code that reads or changes a position first recalls the loan, and
advances past the records that were taken. So no commit can cover a record that the application has not received.

A loan has no lock, because a signal handler that closes the consumer could deadlock on it. Instead, threads take
records from the left of a deque, and a recall removes the rest from the right. Each record therefore goes to exactly
one side, and the records that were taken have no gaps.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.records import ConsumerRecord
from ottla.common.records.record import Record

LOAN_SECONDS: Final = 0.02
"""After this long the next poll goes to the event loop again, where it lets auto-commits run and errors surface."""


class Loan:
    """Consecutive records of one partition. Any thread may take one with `record_of(rows.popleft())`."""

    __slots__ = ("__weakref__", "_taken", "_timer", "deserializers", "record_of", "rows", "size")

    def __init__(
        self,
        rows: Iterable[Record],
        record_of: Callable[[Record], ConsumerRecord],
        deserializers: Mapping[int, Deserializers],
    ) -> None:
        self.rows = deque(rows)
        self.size = self._taken = len(self.rows)
        self.record_of = record_of
        self.deserializers = deserializers
        """The functions for each offset, if they differ between records."""
        self._timer = asyncio.get_running_loop().call_later(LOAN_SECONDS, self._withdraw)
        _loans.add(self)

    @property
    def is_overdue(self) -> bool:
        return asyncio.get_running_loop().time() > self._timer.when()

    def extend_to(self, seconds: float) -> None:
        """Let a new loan last for `seconds`, if that is longer than usual."""
        if seconds > LOAN_SECONDS:
            self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_later(seconds, self._withdraw)

    def recall(self) -> int:
        """Withdraw the remaining records, and return how many were taken."""
        self._timer.cancel()
        self._withdraw()
        return self._taken

    def _withdraw(self) -> None:
        with suppress(IndexError):
            while True:
                self.rows.pop()
                self._taken -= 1


_loans: Final[WeakSet[Loan]] = WeakSet()


def _recall_all() -> None:
    """A forked child must not process its parent's records."""
    for loan in _loans:
        loan.rows.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_recall_all)
