"""A long-poll fetch that returns record values.

It reads one chunk per event-loop iteration. While waiting it holds only a count, and reads the values again afterwards.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ottla.common.clock import Timer
from ottla.errors import KafkaError
from ottla.model import ZERO_TOPIC_ID, TopicPartition
from ottla.server.broker.adapters.value_reader import CHUNK_BYTES, read_values
from ottla.server.broker.broker import Broker
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.partition import PartitionRead
from ottla.server.broker.runtime.purgatory import Waiting
from ottla.server.broker.runtime.response_memory import Claim

LAST_OFFSET: Final = (1 << 63) - 1
VALUE_OVERHEAD_BYTES: Final = 4
"""The length that precedes each value in a response. It counts toward the limit on the response's size."""


class ValueFetch:
    """One fetch. `on_done` gets the count and the encoded values once, possibly before `__init__` returns.

    The result is limited to `max_bytes`, counting four extra bytes per value, but always includes the first value.
    It ends early if memory is short.
    """

    def __init__(
        self,
        broker: Broker,
        partition: TopicPartition,
        start_offset: int,
        *,
        max_bytes: int,
        min_count: int,
        max_wait_ms: int,
        encode: Callable[[Sequence[bytes]], bytes],
        on_done: Callable[[int, bytes | KafkaError], None],
    ) -> None:
        """Start the fetch. An offset below the log start is raised to it; one past the end returns no values."""
        self._broker = broker
        self._partition = partition
        self._start_offset = min(start_offset, LAST_OFFSET)
        self._max_bytes = min(max_bytes, broker.config.fetch_max_bytes)
        self._min_count = min_count
        self._deadline = broker.clock.monotonic() + max_wait_ms / 1000
        self._encode = encode
        self._on_done = on_done
        self._waiting: Waiting[FetchPlan] | None = None
        self._next_step: Timer | None = None
        self._claim = Claim(broker.responses)
        self._count_before = 0
        """The number of values found before the wait."""
        self._collect()

    def finish_now(self) -> None:
        """Complete now with the available values."""
        self._deadline = 0.0
        if self._waiting is not None:
            self._waiting.finish_now()

    def cancel(self) -> None:
        """Abandon the fetch."""
        self._claim.release()
        if self._waiting is not None:
            self._waiting.cancel()
        if self._next_step is not None:
            self._next_step.cancel()

    def _collect(self) -> None:
        self._count_before = 0
        self._count = 0
        self._parts: list[bytes] = []
        self._left_bytes = self._max_bytes
        self._offset = self._start_offset
        self._step()

    def _step(self) -> None:
        """Read one chunk, then continue, wait or complete."""
        self._next_step = None
        try:
            is_more = self._read_chunk()
        except KafkaError as error:
            self._claim.release()
            self._on_done(0, error)
            return
        if is_more and (not self._count or self._claim.try_grow(len(self._parts[-1]))):
            self._next_step = self._broker.timers.call_at(self._broker.clock.monotonic(), self._step)
            return
        self._claim.release()
        if is_more:
            self._left_bytes = 0
        if not self._begin_wait():
            if self._count_before:
                self._deadline = 0.0
                self._collect()
            else:
                values, self._parts = b"".join(self._parts), []
                self._on_done(self._count, values)

    def _read_chunk(self) -> bool:
        """Add one chunk's values and return whether to read another.

        Raises `KafkaError` for an unknown partition, or for corruption before the first value.
        """
        partition = self._broker.partition(self._partition.topic, self._partition.partition)
        offsets = partition.offsets()
        self._offset = max(self._offset, offsets.log_start_offset)
        if self._offset >= offsets.high_watermark:
            return False
        chunk = read_values(partition, self._offset)
        self._add(chunk.values)
        if chunk.problem is not None and not self._count:
            raise chunk.problem
        if chunk.problem is not None or chunk.next_offset <= self._offset:
            self._left_bytes = 0
        self._offset = chunk.next_offset
        return self._left_bytes > 0 and self._offset < offsets.high_watermark

    def _add(self, values: list[bytes]) -> None:
        """Add the values that fit, and always the first of the fetch."""
        taken = 0
        for value in values:
            self._left_bytes -= VALUE_OVERHEAD_BYTES + len(value)
            if self._left_bytes < 0 and self._count + taken:
                break
            taken += 1
        self._count += taken
        self._parts.append(self._encode(values[:taken]))

    def _begin_wait(self) -> bool:
        """Wait for more values if they are needed and the limits allow; return whether the wait began."""
        count = self._count_before + self._count
        wait_ms = round((self._deadline - self._broker.clock.monotonic()) * 1000)
        if count >= self._min_count or self._left_bytes <= 0 or wait_ms <= 0:
            return False
        entry = FetchEntry(self._partition.topic, ZERO_TOPIC_ID, self._partition.partition, self._offset, CHUNK_BYTES)
        found = self._broker.fetches.fetch(FetchPlan([entry], wait_ms, 1, CHUNK_BYTES), self._wake)
        if not isinstance(found, Waiting):  # an offset beyond the end
            _release(found)
            return False
        self._waiting = found
        self._count_before = count
        self._count = 0
        self._parts = []
        return True

    def _wake(self, reads: list[PartitionRead]) -> None:
        _release(reads)
        self._waiting = None
        self._step()


def _release(reads: Sequence[PartitionRead]) -> None:
    for read in reads:
        read.release()
