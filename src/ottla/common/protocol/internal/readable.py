"""Records of internal topics as JSON types, for `ottla dump-log` and the console."""

import base64
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, Final

from ottla.common.protocol.internal.framing import (
    CoordinatorRecord,
    RawCoordinatorRecord,
    decode_group_record,
    decode_share_record,
    decode_transaction_record,
)
from ottla.common.protocol.schema import Message, Struct
from ottla.model import format_uuid

type CoordinatorDecoder = Callable[[bytes, bytes | None], CoordinatorRecord | RawCoordinatorRecord]

COORDINATOR_TOPICS: Final[Mapping[str, CoordinatorDecoder]] = {
    "__consumer_offsets": decode_group_record,
    "__transaction_state": decode_transaction_record,
    "__share_group_state": decode_share_record,
}
_UUID_BYTES: Final = 16


def type_name(key: Message) -> str:
    """Return the name of a coordinator record's type, such as `OffsetCommit`."""
    return type(key).__name__.removesuffix("Key")


def to_plain(value: Any) -> Any:
    """Convert a decoded message to JSON types: ids as text, other bytes as base64."""
    if isinstance(value, Struct):
        return {field.name: to_plain(getattr(value, field.name)) for field in type(value).SCHEMA.fields}
    if isinstance(value, bytes | memoryview):
        data = bytes(value)
        return format_uuid(data) if len(data) == _UUID_BYTES else base64.b64encode(data).decode()
    if isinstance(value, list | tuple):
        return [to_plain(one) for one in value]
    return value.name if isinstance(value, Enum) else value
