"""Hands records from application threads to the event loop, without a thread switch for each.

Threads append to a list and add the record's size to a counter, without a lock. Two threads may overwrite each other's
addition, which makes the counter slightly too low. That error cannot accumulate, because the loop resets the counter
whenever it empties the list.
"""

from collections.abc import Callable
from typing import Any, Final

from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import max_record_bytes
from ottla.client.producer.router import OutgoingRecord, RecordRouter, TopicQueues
from ottla.common.system.system import mark_process
from ottla.errors import KafkaError

MAX_INBOX_BYTES: Final = 1 << 20
"""How many bytes threads may enqueue before one of them has to wait for the loop to take the records."""
OBJECT_BYTES: Final = 128
"""The memory that a record takes besides its content, until it is in a batch."""


def size_of(record: OutgoingRecord) -> int:
    """Return the memory that a record counts for while it waits for a batch."""
    return OBJECT_BYTES + max_record_bytes(record.key, record.value, record.headers)


class Inbox:
    """The records that the loop has not seen yet. `schedule` makes the loop call `drain`, from any thread."""

    def __init__(self, router: RecordRouter, accumulator: Accumulator, schedule: Callable[[], object]) -> None:
        self.records: list[OutgoingRecord] = []
        self.backlog_bytes = 0
        """The size of the records that the loop has taken, but could not put into a batch yet."""
        self.is_closed = False
        self._process: Any = mark_process()
        self._router = router
        self._accumulator = accumulator
        self._schedule = schedule
        self._size_bytes = 0
        self._is_scheduled = False

    def is_inherited(self) -> bool:
        """Return whether this process is a forked child, in which no loop would take the records."""
        return not self._process[0]

    def has_space(self) -> bool:
        """Return False if the buffer may be full. Raises the error of a producer that has failed."""
        self._accumulator.check_accepting()
        size_bytes = self._size_bytes
        return size_bytes < MAX_INBOX_BYTES and size_bytes + self.backlog_bytes < self._accumulator.free_bytes

    def offer(
        self, topic: Any, value: Any, key: Any, partition: Any, headers: Any, timestamp_ms: Any
    ) -> OutgoingRecord | None:
        """The usual case of `enqueue`, in one call. Returns None if the record cannot be added at once."""
        if self.is_closed or self.is_inherited() or not self.has_space():
            return None
        serializers = self._router.serializers
        if not serializers.are_plain and not serializers.can_serialize(topic, key, value):
            return None
        record = self._router.record(topic, value, key, partition, headers, timestamp_ms)
        self.put(record)
        return record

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
            except BaseException:  # such as KeyboardInterrupt; other threads may have relied on the flag meanwhile
                self._is_scheduled = False
                self._schedule()
                raise

    def drain(self, transaction: int, blocked: dict[str, Any], divert: Callable[[OutgoingRecord], None]) -> None:
        """Put the records into batches, and pass each one that cannot go into a batch now to `divert`.

        That includes the records of another transaction than `transaction`. It also includes those of `blocked`
        topics, which must not overtake earlier records that are waiting.
        """
        self._is_scheduled = False
        self._size_bytes = 0
        taken = self.records.copy()
        del self.records[: len(taken)]  # threads may have appended more
        self._router.close_old_batches()
        topic = ""
        queues: TopicQueues | None = None
        for record in taken:
            if record.topic is not topic:
                topic, queues = record.topic, self._router.queues_of(record.topic)
            if record.transaction == transaction and queues is not None and not (blocked and topic in blocked):
                try:
                    batch = self._router.append_to(queues, record)
                except KafkaError:
                    batch = None  # `divert` meets the error again, and reports it
                if batch is not None:
                    record.set_place(batch, batch.count - 1)
                    continue
            divert(record)
