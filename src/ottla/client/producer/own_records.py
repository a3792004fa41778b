"""Follows the records of one `send_many`, which waits and raises only for these.

Other calls may add records to the same batches. So the call notes which spans of each batch are its own, and forgets a
span as soon as its batch is stored.
"""

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import final

from ottla.client.producer.batching import ProducerBatch, Span


@final
class OwnRecords:
    """The unfinished and the failed records of one call. Use it on the event loop; other threads may read `error`.

    Attributes:
        error: The first error of a record. No further record is sent after it.
    """

    def __init__(self) -> None:
        self.error: Exception | None = None
        self._open_count = 0
        self._all_done = asyncio.Event()
        self._all_done.set()
        self._failed: list[tuple[ProducerBatch, range]] = []

    def add_last(self, batch: ProducerBatch) -> None:
        """Add the record with which this batch ends."""
        span, count = batch.last_span, batch.count
        if span is not None and span.owner is self and span.end == count - 1:
            span.end = count
        else:
            batch.last_span = self._follow(batch, count - 1, count)

    def add_failed(self, batch: ProducerBatch, start: int, end: int) -> None:
        """Add the records of a failed batch from index `start` to before `end`."""
        self._failed.append((batch, range(start, end)))
        if self.error is None:
            self.error = batch.error

    def wait(self) -> Awaitable[object]:
        """Wait until each record is stored or has failed."""
        return self._all_done.wait()

    def raise_error(self) -> None:
        """Raise the first error, if there is one. `flush` then does not raise for these records again."""
        for batch, indexes in self._failed:
            batch.awaited.update(indexes)
        if self.error is not None:
            raise self.error

    def _follow(self, batch: ProducerBatch, start: int, end: int) -> Span:
        span = Span(self, start, end)
        self._open_count += 1
        self._all_done.clear()
        batch.done.add_done_callback(partial(self._on_done, batch, span))
        return span

    def _on_done(self, batch: ProducerBatch, span: Span, _: object) -> None:
        start, end = span.start, span.end
        if batch.parts:  # it was too large, and has been split
            first, second = batch.parts
            if start < first.count:
                self._follow(first, start, min(end, first.count))
            if end > first.count:
                self._follow(second, max(start - first.count, 0), end - first.count)
        elif batch.error is not None:
            self.add_failed(batch, start, end)
        self._open_count -= 1
        if not self._open_count:
            self._all_done.set()
