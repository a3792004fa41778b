"""What a producer reports about records that are stored, and the wait for that. None of this can be compiled."""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from ottla.client.producer.batching import ProducerBatch


class RecordMetadata(NamedTuple):
    """The location of a written record. `offset` is -1 with acks=0 or if the broker only reported a duplicate."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int


class Written(NamedTuple):
    """Totals of the records delivered to a partition. The offsets are None with acks=0."""

    records: int = 0
    size_bytes: int = 0
    """The size of the batches as sent."""
    first_offset: int | None = None
    last_offset: int | None = None

    def and_batch(self, batch: ProducerBatch, base_offset: int) -> Written:
        """Return the totals including `batch`, written at `base_offset`."""
        records = self.records + batch.count
        size_bytes = self.size_bytes + (0 if batch.data is None else len(batch.data))
        if base_offset < 0:
            return self._replace(records=records, size_bytes=size_bytes)
        last_offset = base_offset + batch.count - 1
        if self.first_offset is None or self.last_offset is None:
            return Written(records, size_bytes, base_offset, last_offset)
        return Written(records, size_bytes, min(self.first_offset, base_offset), max(self.last_offset, last_offset))


def wait_for_result(
    find: Callable[[], tuple[ProducerBatch, int]], result: Callable[[], RecordMetadata]
) -> Generator[Any, None, RecordMetadata]:
    """Await the batch in which `find` locates a record, and return `result()`. A split moves the record to another."""
    while True:
        batch, index = find()
        batch.awaited.add(index)
        if batch.done.done():
            return result()
        waiter: asyncio.Future[None] = batch.done.get_loop().create_future()
        batch.waiters[waiter] = None
        try:
            yield from waiter
        except asyncio.CancelledError:
            batch.waiters.pop(waiter, None)
            batch.awaited.discard(index)
            raise
