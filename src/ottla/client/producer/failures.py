"""Makes sure that no record fails unnoticed.

If the application awaits a record's `Delivery`, the error is raised there. Otherwise the next `flush` raises it. Since
that may be much later or never, the error is also logged after a short delay.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Final

from ottla.client.producer.batching import ProducerBatch
from ottla.client.runtime.logs import client_logger, records_text
from ottla.errors import KafkaError

MAX_FAILED_BATCHES: Final = 1024
"""How many failed batches are kept, to see at the next flush whether the application has awaited their records.

Beyond this number the oldest batch is checked at once, and `flush` raises its error even if it is awaited later.
"""
LOG_DELAY_SECONDS: Final = 1.0
"""How long the application has to notice a failure before it is logged. It also limits the rate of those lines."""

_log = client_logger(__name__)


class Failures:
    """The batches that have failed since the last flush."""

    def __init__(self) -> None:
        self._failed: deque[ProducerBatch] = deque()
        self._unreported: KafkaError | None = None
        self._unlogged: list[ProducerBatch] = []
        self._timer: asyncio.TimerHandle | None = None

    def add(self, batch: ProducerBatch) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOG_DELAY_SECONDS, self.log_unnoticed)
        self._unlogged.append(batch)
        if self._unreported is None:
            self._failed.append(batch)
            if len(self._failed) > MAX_FAILED_BATCHES:
                self._unreported = self._failed.popleft().unreported_error

    def take_error(self) -> KafkaError | None:
        """Return the first error of a record that nobody has awaited, and forget all failures so far.

        The caller must raise that error, because it will no longer be logged.
        """
        error = self._unreported or first_unreported(self._failed)
        self._unreported = None
        self._failed.clear()
        self._unlogged.clear()
        return error

    def log_unnoticed(self) -> None:
        """Log one line for the records whose failure the application has not seen."""
        if self._timer is not None:
            self._timer.cancel()
        batches = [batch for batch in self._unlogged if batch.unnoticed_count]
        self._timer, self._unlogged = None, []
        if batches:
            count = sum(batch.unnoticed_count for batch in batches)
            _log.warning("%s failed: %s", records_text(count), batches[0].error)


def first_unreported(batches: Iterable[ProducerBatch]) -> KafkaError | None:
    """Return the first error of a record that nobody has awaited."""
    return next((error for batch in batches if (error := batch.unreported_error) is not None), None)
