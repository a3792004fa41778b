"""Records as the JSON objects that `ottla consume --json` prints and `ottla produce --input json` reads."""

import base64
import json
from collections.abc import Iterable, Mapping
from typing import Final, Self

from ottla.common.records.record import Headers, Record
from ottla.model import TopicPartition

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_quoted: Final = json.encoder.encode_basestring
_NO_KEY: Final = '"key":null'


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


def json_lines(partition: TopicPartition, records: Iterable[Record]) -> list[str]:
    """Return each record as JSON, without a newline. Keys and values may be `Explained`."""
    start = f'{{"topic":{_quoted(partition.topic)},"partition":{partition.partition},"offset":'
    return [
        f'{start}{record.offset},"timestamp_ms":{record.timestamp},'
        f"{_NO_KEY if record.key is None else _members('key', record.key)},{_members('value', record.value)},"
        f'"headers":[{_headers(record.headers) if record.headers else ""}]}}'
        for record in records
    ]


def _headers(headers: Headers) -> str:
    return ",".join([f'{{"name":{_quoted(name)},{_members("value", value)}}}' for name, value in headers])


def _members(name: str, data: bytes | None) -> str:
    """Print the fields for a key or value."""
    if type(data) is bytes:
        try:
            return f'"{name}":{_quoted(data.decode())}'
        except UnicodeDecodeError:
            pass
    return ",".join([f'"{key}":{_as_json(field)}' for key, field in json_field(name, data).items()])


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
