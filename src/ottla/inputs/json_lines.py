"""Records as the JSON objects that `ottla consume --json` prints and `ottla produce --input json` reads."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Final, Self

from ottla.model import TopicPartition
from ottla.records.record import Record

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


class Explained(bytes):
    """What is printed for a key or value after an attempt to decode it.

    Attributes:
        size: The size of the stored bytes.
        fields: What stands for it in a record's JSON object. A field of type `bytes` is already JSON.
    """

    size: int
    fields: Mapping[str, object]

    def __new__(cls, shown: bytes, size: int, fields: Mapping[str, object]) -> Self:
        made = super().__new__(cls, shown)
        made.size, made.fields = size, fields
        return made


def json_line(partition: TopicPartition, record: Record) -> str:
    """Return a record as JSON, without a newline. Its key and value may be `Explained`."""
    fields: dict[str, object] = {
        "topic": partition.topic,
        "partition": partition.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp,
        **json_field("key", record.key),
        **json_field("value", record.value),
        "headers": [{"name": name, **json_field("value", value)} for name, value in record.headers],
    }
    if isinstance(record.key, Explained) or isinstance(record.value, Explained):
        return "{" + ",".join([f'"{name}":{_as_json(field)}' for name, field in fields.items()]) + "}"
    return _ENCODER.encode(fields)


def _as_json(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else _ENCODER.encode(value)


def json_field(name: str, data: bytes | None) -> Mapping[str, object]:
    """Return the fields for a key or value. Bytes that are not UTF-8 go into one such as `value_base64`."""
    if isinstance(data, Explained):
        return data.fields
    if data is None:
        return {name: None}
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode("ascii")}
