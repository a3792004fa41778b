"""Hands records from application threads to the event loop, without a thread switch for each.

The records of `enqueue` and of `send_many` share one list, so they keep the order in which a thread has given them. A
record in that list belongs to the producer, which delivers or reports it even if Ctrl-C ends the call.

The loop moves each record from the list into a batch. If the record needs metadata or buffer space first, it goes to
its topic's *backlog*, and all later records of that topic follow it there. Other topics are not delayed.

Two rules limit the memory. `send_many` waits for the loop after each megabyte. `enqueue` adds the record's size to a
counter, without a lock. Two threads may overwrite each other's addition, which makes the counter slightly too low. That
error cannot accumulate, because the loop resets the counter whenever it empties the list.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from ottla.client.errors import ClientClosed
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import ProducerBatch, max_record_bytes
from ottla.client.producer.router import OutgoingRecord, RecordRouter, TopicQueues
from ottla.client.producer.runs import ValueRun
from ottla.common.system.system import mark_process
from ottla.errors import KafkaError

MAX_INBOX_BYTES: Final = 1 << 20
"""How many bytes threads may enqueue, or one `send_many` may read, before they wait for the loop."""
OBJECT_BYTES: Final = 128
"""The memory that a record takes besides its content, until it is in a batch."""


def size_of(record: OutgoingRecord) -> int:
    """Return the memory that a record counts for while it waits for a batch."""
    return OBJECT_BYTES + max_record_bytes(record.key, record.value, record.headers)


class Inbox:
    """The records that are not in a batch yet. `schedule` makes the loop call `drain`, from any thread."""

    def __init__(self, router: RecordRouter, accumulator: Accumulator, schedule: Callable[[], object]) -> None:
        self.records: list[OutgoingRecord] = []
        """The records that the loop has not seen yet."""
        self.backlogs: dict[str, deque[OutgoingRecord]] = {}
        self.backlog_bytes = 0
        """The size of the enqueued records in all backlogs.

        The values of a `send_many` do not count, or a bulk load for a missing topic could block `enqueue` for others.
        """
        self.is_closed = False
        self._process: Any = mark_process()
        self._router = router
        self._accumulator = accumulator
        self._schedule = schedule
        self._size_bytes = 0
        self._is_scheduled = False

    # ---- on application threads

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

    def put_values(self, run: ValueRun, complete: Callable[[OutgoingRecord], None] | None) -> bool:
        """Add about `MAX_INBOX_BYTES` of a `send_many`. Return False if its source has ended or a record has failed.

        `complete` is called with each record first, to set its partition and transaction.
        """
        size_bytes = 0
        while run.own.error is None and (record := run.take()) is not None:
            if self.is_closed:
                raise ClientClosed
            if complete is not None:
                complete(record)
            size_bytes += size_of(record)
            run.count += 1
            self.records.append(record)
            self.wake()
            if size_bytes >= MAX_INBOX_BYTES:
                return True
        return False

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

    # ---- on the loop

    def drain(self, transaction: int, now: float, divert: Callable[[OutgoingRecord], None]) -> None:
        """Put each record into a batch, or else into its topic's backlog.

        `divert` gets each record that must begin a backlog, and those of another transaction than `transaction`.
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
            record.waiting_since = now
            if record.transaction != transaction:
                divert(record)
            elif self.backlogs and topic in self.backlogs:
                self.add_to_backlog(record)
            elif not self._try_to_place(queues, record):
                divert(record)

    def add_to_backlog(self, record: OutgoingRecord) -> None:
        self.backlogs[record.topic].append(record)
        if record.owner is None:
            self.backlog_bytes += size_of(record)

    def take_first(self, backlog: deque[OutgoingRecord]) -> OutgoingRecord:
        record = backlog.popleft()
        if record.owner is None:
            self.backlog_bytes -= size_of(record)
        return record

    def place_from(self, backlog: deque[OutgoingRecord]) -> list[OutgoingRecord]:
        """Move records from a backlog into batches until one cannot go, and return those that have gone."""
        self._router.close_old_batches()
        queues = self._router.queues_of(backlog[0].topic)
        placed: list[OutgoingRecord] = []
        while backlog:
            record = backlog[0]
            counted_bytes = size_of(record) if record.owner is None else 0  # a placed record has no content
            if not self._try_to_place(queues, record):
                break
            self.backlog_bytes -= counted_bytes
            placed.append(backlog.popleft())
        return placed

    def _try_to_place(self, queues: TopicQueues | None, record: OutgoingRecord) -> bool:
        owner = record.owner
        if queues is None or (owner is not None and owner.error is not None):
            return False
        try:
            batch = self._router.append_to(queues, record)
        except KafkaError:
            return False  # the task of the backlog meets the error again, and reports it
        if batch is None:
            return False
        self.note_placed(record, batch)
        return True

    def note_placed(self, record: OutgoingRecord, batch: ProducerBatch) -> None:
        """Tell the record's `Delivery`, or its `send_many`, that this batch now ends with it."""
        if record.owner is None:
            record.set_place(batch, batch.count - 1)
        else:
            record.owner.add_last(batch)
