"""Applies deserializers to a consumer's record."""

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.records import ConsumerRecord, RecordFields, new_tuple
from ottla.client.runtime.foreign_errors import add_note, attribute_of
from ottla.client.serializers import Deserializer


def deserialized(
    record: ConsumerRecord, key_deserializer: Deserializer | None, value_deserializer: Deserializer | None
) -> ConsumerRecord:
    """Return the record for a poll. An exception keeps its type and gains the raw record as `consumer_record`."""
    try:
        return _converted(record, key_deserializer, value_deserializer)
    except Exception as error:
        vars(error)["consumer_record"] = record
        where = f"offset {record.offset} of {record.topic}-{record.partition}"
        add_note(error, f"while deserializing {where}; the next poll skips this record")
        raise


def deserialized_for_handler(record: RecordFields, functions: Deserializers) -> ConsumerRecord:
    """Like `deserialized`, but leave an exception to the worker."""
    return _converted(record, functions.key, functions.value)


def _converted(record: RecordFields, for_key: Deserializer | None, for_value: Deserializer | None) -> ConsumerRecord:
    topic, partition, offset, timestamp_ms, key, value, headers = record
    if key is not None and for_key is not None:
        key = for_key(key)
    if value is not None and for_value is not None:
        value = for_value(value)
    return new_tuple(ConsumerRecord, (topic, partition, offset, timestamp_ms, key, value, headers))


def is_undecoded(record: ConsumerRecord, error: BaseException) -> bool:
    """Return whether a deserializer has raised `error` for this raw record."""
    return attribute_of(error, "consumer_record") is record
