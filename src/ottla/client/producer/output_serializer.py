"""Turns the outputs of a stage into records for its transactions. No I/O, and any thread may call it."""

from collections.abc import Container
from typing import Any, final

from mypy_extensions import mypyc_attr

from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.router import OutgoingRecord, RecordRouter
from ottla.common.records.record import Headers


@final
@mypyc_attr(acyclic=True)
class Output:
    """A stage's serialized output, which waits for a transaction.

    Thousands wait at a time. Unlike an `OutgoingRecord`, this can be part of no cycle, so garbage collection skips it.
    """

    __slots__ = ("headers", "key", "partition", "timestamp_ms", "topic", "value")

    def __init__(self, record: OutgoingRecord) -> None:
        self.topic: str = record.topic
        self.key: bytes | None = record.key
        self.value: bytes | None = record.value
        self.partition: int | None = record.partition
        self.headers: Headers = record.headers
        self.timestamp_ms: int = record.timestamp_ms

    def to_send(self) -> OutgoingRecord:
        return OutgoingRecord(self.topic, self.key, self.value, self.partition, self.headers, self.timestamp_ms)


class OutputSerializer:
    """`topics` are those whose metadata is cached.

    An output is a `NewRecord`. It is declared as any tuple, so that the router reports a field of the wrong type.
    """

    def __init__(self, router: RecordRouter, topics: Container[str]) -> None:
        self._router = router
        self._topics = topics

    def is_prepared(self, output: tuple[Any, ...]) -> bool:
        """Return whether an output's topic and serializers are at hand."""
        return output[0] in self._topics and self.has_serializers(output)

    def has_serializers(self, output: tuple[Any, ...]) -> bool:
        topic, value, key = output[0], output[1], output[2]
        return self._router.serializers.can_serialize(topic, key, value)

    def serialize(self, output: tuple[Any, ...]) -> Output:
        """Check and serialize an output whose serializers are at hand."""
        topic, value, key, partition, headers, timestamp_ms = output
        return Output(self._router.record(topic, value, key, partition, headers, timestamp_ms))

    def raw(self, output: NewRecord[bytes, bytes]) -> Output:
        """Like `serialize` for a record that the serializers must not see, such as a dead letter."""
        topic, value, key, partition, headers, timestamp_ms = output
        return Output(self._router.serialized_record(topic, value, key, partition, headers, timestamp_ms))
