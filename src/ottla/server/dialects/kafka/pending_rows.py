"""Per-partition results that may have to wait until data is loaded (`Pending`)."""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ottla.errors import KafkaError, RequestTimedOut
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.storage_interface import Pending, Ticket

DEFAULT_TIMEOUT_MS: Final = 30_000
_WINDOW: Final = 16
"""How many rows take turns, so that their downloads overlap but stay cached until they are used."""


class Row(Protocol):
    error_code: int


class PendingRows:
    """Fills response rows, and repeats the attempts that could not finish at once."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Row, Callable[[], None], Ticket]] = deque()

    def fill(self, row: Row, attempt: Callable[[], None]) -> None:
        """Run `attempt`, which fills `row` or raises the row's error."""
        try:
            attempt()
            row.error_code = 0
        except KafkaError as error:
            row.error_code = error_code(error)
        except Pending as pending:
            row.error_code = RequestTimedOut.code
            self._waiting.insert(_WINDOW, (row, attempt, pending.ticket))

    def wait(self, broker: Broker, timeout_ms: int) -> Steps[None]:
        """Wait until all rows are filled. Those left at the timeout report REQUEST_TIMED_OUT."""
        deadline = broker.clock.monotonic() + (timeout_ms if timeout_ms > 0 else DEFAULT_TIMEOUT_MS) / 1000
        while self._waiting and broker.clock.monotonic() < deadline:
            row, attempt, ticket = self._waiting.popleft()
            is_done: Promise[bool] = Promise()
            ticket.on_done(partial(is_done.resolve, True))
            if not (yield from is_done.wait_until(broker.timers, deadline, False)):
                return
            yield  # an attempt may be a step of a long search, and many requests may resume at once
            if ticket.error is None:
                self.fill(row, attempt)
            else:
                row.error_code = error_code(ticket.error)
