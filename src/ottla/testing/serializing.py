"""Applies the serializers and deserializers that a test gives to `EmbeddedBroker`'s methods.

They run in the test's process. A registry's client is asynchronous, and the test's own event loop may be waiting for
the method, so schemas are fetched on the loop of the blocking clients.
"""

from typing import Any

from ottla.client.consumer.records import ConsumerRecord
from ottla.common.records.record import Headers
from ottla.testing.arguments import to_bytes
lazy from ottla.client.consumer.decoding import deserialized_for_handler
lazy from ottla.client.consumer.deserializing import Deserializers
lazy from ottla.client.runtime.foreign_errors import add_note
lazy from ottla.client.runtime.loop_thread import shared_loop
lazy from ottla.client.serializers import Deserializer, PreparedDeserializer, PreparedSerializer, Serializer, checked

type GivenSerializer = Serializer | PreparedSerializer | None
type GivenDeserializer = Deserializer | PreparedDeserializer | None


def serialize(serializer: GivenSerializer, topic: str, data: Any, *, is_key: bool) -> bytes | None:
    """Return the bytes of a key or a value. As in a producer, None is not serialized."""
    if serializer is None or data is None:
        return to_bytes("key" if is_key else "value", data)
    if isinstance(serializer, PreparedSerializer):
        serializer = shared_loop().run(serializer.prepare(topic, is_key=is_key))
    return checked(serializer)(data)


def deserialize(
    records: list[ConsumerRecord], for_key: GivenDeserializer, for_value: GivenDeserializer
) -> list[ConsumerRecord]:
    """Return the records as a consumer would. An exception gains the raw record as its `consumer_record`."""
    if for_key is None and for_value is None:
        return records
    converted = []
    for record in records:
        functions = Deserializers(
            _function(for_key, record.key, record.headers, is_key=True),
            _function(for_value, record.value, record.headers, is_key=False),
        )
        try:
            converted.append(deserialized_for_handler(record, functions))
        except Exception as error:
            vars(error)["consumer_record"] = record
            add_note(error, f"while deserializing offset {record.offset} of {record.topic}-{record.partition}")
            raise
    return converted


def _function(given: GivenDeserializer, data: bytes | None, headers: Headers, *, is_key: bool) -> Deserializer | None:
    if not isinstance(given, PreparedDeserializer):
        return given
    if data is None:
        return None
    while (function := given.prepared(data, headers, is_key=is_key)) is None:
        shared_loop().run(given.prepare(data, headers, is_key=is_key))
    return function
