"""The pending result of one record.

A `Delivery` only points into its batch, so records need no future of their own. It follows the record when a batch is
split, and raises the record's own error if the broker names one (KIP-467).
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, final

from mypy_extensions import mypyc_attr

from ottla.client.arguments.validation import check_callback
from ottla.client.producer.batching import ProducerBatch
from ottla.client.producer.results import RecordMetadata, wait_for_result
from ottla.model import NO_OFFSET


@final
@mypyc_attr(free_list_len=1)  # most are dropped before the next one is made
class Delivery:
    """The pending result of `Producer.enqueue`. Awaiting it returns `RecordMetadata` or raises the record's error."""

    __slots__ = ("_batch", "_index", "_timestamp_ms")

    def __init__(self, batch: ProducerBatch, index: int, timestamp_ms: int) -> None:
        self._batch = batch
        self._index = index
        self._timestamp_ms = timestamp_ms

    def __await__(self) -> Generator[Any, None, RecordMetadata]:
        return wait_for_result(self._find, self.result)

    @property
    def is_done(self) -> bool:
        """Whether the record was acknowledged or has failed."""
        batch = self._find()[0]
        return batch.done.done() and not batch.parts  # the loop may have split it since, if this is another thread

    def result(self) -> RecordMetadata:
        """Get the result without waiting.

        Returns:
            The record's partition, offset and timestamp.

        Raises:
            KafkaError: The delivery failed.
            asyncio.InvalidStateError: The delivery is not done yet.
        """
        batch, index = self._find()
        if batch.done.done():
            batch.watched.add(index)
        if batch.record_errors is not None and index in batch.record_errors:
            raise batch.record_errors[index]
        base_offset = batch.done.result()
        topic, partition = batch.queue.partition
        offset = base_offset + index if base_offset >= 0 else NO_OFFSET
        append_time_ms = batch.log_append_time_ms
        return RecordMetadata(topic, partition, offset, self._timestamp_ms if append_time_ms < 0 else append_time_ms)

    def _collect(self) -> RecordMetadata:
        """Like `result`, but counts as awaiting the delivery."""
        batch, index = self._find()
        if batch.error is not None:
            batch.awaited.add(index)
        return self.result()

    def add_done_callback(self, callback: Callable[[Delivery], object]) -> None:
        """Register a callback, which is much cheaper than a task that awaits the delivery.

        `flush` still raises an error that only a callback has seen.

        Args:
            callback: Called on the event loop with this delivery. Its exceptions go to the loop's exception handler.
        """
        check_callback("callback", callback)
        batch, index = self._find()
        batch.watched.add(index)

        def batch_is_done(_: asyncio.Future[int]) -> None:
            if batch.parts:
                self.add_done_callback(callback)
            else:
                callback(self)

        batch.done.add_done_callback(batch_is_done)

    def _find(self) -> tuple[ProducerBatch, int]:
        """Return the record's current batch and index, following splits."""
        batch, index = self._batch, self._index
        while batch.parts:
            first, second = batch.parts
            batch, index = (first, index) if index < first.count else (second, index - first.count)
        return batch, index
