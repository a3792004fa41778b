"""Appends many records in a row, without a coroutine or a `Delivery` for each.

A `Run` takes its records one at a time from wherever they are, and appends them until one has to wait or the event loop
needs a turn. `Producer._append_run` then does the waiting, and lets the run go on.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final, final

from ottla.client.producer.batching import ProducerBatch
from ottla.client.producer.output_serializer import Output
from ottla.client.producer.own_records import OwnRecords
from ottla.client.producer.router import OutgoingRecord, RecordRouter, TopicQueues
from ottla.common.records.record import Headers

RECORDS_PER_CHECK: Final = 64
"""How many serialized records a run appends before it asks again whether the event loop needs a turn."""
READ_AHEAD_BYTES: Final = 1 << 20
"""How far a blocking `send_many` reads ahead of the producer's buffer."""
OUTPUT_BYTES: Final = 64
"""What each record counts for besides its content, so that empty ones are limited too."""

_END: Final = object()
_next: Final[Callable[[Iterator[Any], object], Any]] = next
"""Bound early, because compiled code would look it up for each value."""


class Run:
    """Records that are appended in order.

    Attributes:
        count: How many have been appended.
        is_done: Whether `append_some` has found no further record.
    """

    def __init__(self, router: RecordRouter, own: OwnRecords | None) -> None:
        """With `own`, the run notes its records there, and ends once one of them has failed."""
        self.count = 0
        self.is_done = False
        self._router = router
        self._own = own
        self._is_source_slow = False
        """Whether `take` runs the application's code, which may block for any time."""

    def take(self) -> OutgoingRecord | None:
        """Return the next record, or None at the end. Each kind of run defines this."""
        raise NotImplementedError

    def append_some(self) -> OutgoingRecord | None:
        """Append records until the end, or until the event loop needs a turn, and return None.

        If a record needs metadata or buffer space, return it instead. The caller appends it and calls `note_appended`.
        """
        router, unchecked_count = self._router, 0
        queues: TopicQueues | None = None
        topic = ""
        self.is_done = self._own is not None and self._own.error is not None
        while not self.is_done:
            record = self.take()
            if record is None:
                self.is_done = True
                break
            needs_turn = False
            if self._is_source_slow or not unchecked_count:
                needs_turn = router.turns.is_due(record.wall_ns)
                unchecked_count = RECORDS_PER_CHECK
            unchecked_count -= 1
            if queues is None or record.topic is not topic:
                topic = record.topic
                queues = router.queues_of(topic)
            batch = None if queues is None else router.append_to(queues, record)
            if batch is None:
                return record
            self.note_appended(batch)
            if needs_turn:
                break
        return None

    def note_appended(self, batch: ProducerBatch) -> None:
        """Count the record with which this batch now ends."""
        self.count += 1
        if self._own is not None:
            self._own.add_last(batch)


@final
class ValueRun(Run):
    """The values of a `send_many`. Each is serialized before the next is read.

    Attributes:
        error: What the source, `key` or a serializer has raised. That ends the run, and fails none of its records.
    """

    def __init__(
        self, router: RecordRouter, own: OwnRecords, topic: str, values: Iterator[Any], key: Callable[[Any], Any] | None
    ) -> None:
        super().__init__(router, own)
        self.error: Exception | None = None
        self._is_source_slow = True
        self._topic = topic
        self._values = values
        self._key = key

    def take(self) -> OutgoingRecord | None:
        try:
            value = _next(self._values, _END)
            return None if value is _END else self.record_of(value)
        except Exception as error:
            self.error = error
            return None

    def record_of(self, value: Any) -> OutgoingRecord:
        key = None if self._key is None else self._key(value)
        return self._router.record(self._topic, value, key, None, None, None)


@final
class OutputRun(Run):
    """Records that are already serialized. One other thread may add to them with `read_ahead`."""

    def __init__(self, router: RecordRouter, own: OwnRecords | None, outputs: list[Output]) -> None:
        super().__init__(router, own)
        self.is_scheduled = False
        """Whether the loop is going to look for further records.

        The loop clears this before it looks, so that it cannot miss a record that is added just afterwards.
        """
        self._added = outputs
        self._taken: list[Output] = []
        self._position = 0
        self._taken_count = 0
        """How many records have left `_added` so far."""

    @property
    def waiting_count(self) -> int:
        """The number of records that are not in a batch yet."""
        return self._taken_count + len(self._added) - self.count

    def take(self) -> OutgoingRecord | None:
        if self._position == len(self._taken):
            self._taken, self._position = self._added.copy(), 0
            count = len(self._taken)
            if not count:
                return None
            self._taken_count += count
            del self._added[:count]  # the other thread may have added more
        self._position += 1
        return self._taken[self._position - 1].to_send()

    def read_ahead(
        self, source: ValueRun, complete: Callable[[OutgoingRecord], None] | None, schedule: Callable[[], None]
    ) -> bool:
        """Add records until one has failed or `READ_AHEAD_BYTES` are reached. Return False at the source's end.

        `complete` is called with each record first. `schedule` makes the loop append what has been added.
        """
        own, size_bytes = self._own, 0
        assert own is not None
        while size_bytes < READ_AHEAD_BYTES and own.error is None:
            record = source.take()
            if record is None:
                return False
            if complete is not None:
                complete(record)
            self._added.append(Output(record))
            key, value = record.key, record.value
            size_bytes += OUTPUT_BYTES + (0 if key is None else len(key)) + (0 if value is None else len(value))
            if not self.is_scheduled:
                self.is_scheduled = True
                schedule()
        return True


@final
class ColumnRun(Run):
    """Serialized records of one topic, as a list for each field. They all get the current time."""

    def __init__(
        self,
        router: RecordRouter,
        topic: str,
        keys: list[bytes | None],
        values: list[bytes | None],
        headers: list[Headers],
        partitions: list[int | None],
    ) -> None:
        super().__init__(router, None)
        self._record = router.serialized_record(topic, None, None, None, None, None)
        self._keys = keys
        self._values = values
        self._headers = headers
        self._partitions = partitions

    def take(self) -> OutgoingRecord | None:
        index, record = self.count, self._record
        if index == len(self._values):
            return None
        record.key = self._keys[index]
        record.value = self._values[index]
        record.headers = self._headers[index]
        record.partition = self._partitions[index]
        return record
