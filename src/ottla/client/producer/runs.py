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

    The blocking producer only takes the records, on the calling thread, and puts them into its `Inbox`.

    Attributes:
        own: Follows the records until they are stored.
        error: What the source, `key` or a serializer has raised. That ends the run, and fails none of its records.
    """

    def __init__(
        self,
        router: RecordRouter,
        topic: str,
        values: Iterator[Any],
        key: Callable[[Any], Any] | None,
        headers: Headers,
    ) -> None:
        own = OwnRecords()
        super().__init__(router, own)
        self.own = own
        self.error: Exception | None = None
        self._is_source_slow = True
        self._topic = topic
        self._values = values
        self._key = key
        self._headers = router.traced(headers)

    def take(self) -> OutgoingRecord | None:
        try:
            value = _next(self._values, _END)
            return None if value is _END else self.record_of(value)
        except Exception as error:
            self.error = error
            return None

    def record_of(self, value: Any) -> OutgoingRecord:
        key = None if self._key is None else self._key(value)
        topic, serializers = self._topic, self._router.serializers
        key_bytes = serializers.key.apply(topic, key)
        value_bytes = serializers.value.apply(topic, value)
        record = self._router.serialized_record(topic, value_bytes, key_bytes, None, None, None)
        record.headers = self._headers
        record.owner = self.own
        return record


@final
class OutputRun(Run):
    """The outputs of a stage, which are already serialized."""

    def __init__(self, router: RecordRouter, outputs: list[Output]) -> None:
        super().__init__(router, None)
        self._outputs = outputs

    def take(self) -> OutgoingRecord | None:
        return self._outputs[self.count].to_send() if self.count < len(self._outputs) else None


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
