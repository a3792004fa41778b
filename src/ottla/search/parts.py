"""A key or value after decoding, and what its bytes may stand for."""

from __future__ import annotations

import codecs
import re
from dataclasses import dataclass
from typing import Final

ENVELOPE: Final = "Connect"
MESSAGE_PACK: Final = "MessagePack"
INTERNAL: Final = "Kafka internal"
CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")


@dataclass(slots=True)
class Part:
    """A key or value as it is displayed and searched.

    Attributes:
        data: The stored bytes, or the JSON that they were decoded to.
        encoded: The stored bytes, if they were decoded.
        schema_id: The id or GUID of the schema that they name.
        problem: Why they could not be decoded.
        format: The format from which they were decoded, such as `ENVELOPE` or "Avro".
        unconverted: An envelope's payload as it was written, if `data` shows its decimals and dates in another way.
    """

    data: bytes | None
    encoded: bytes | None = None
    schema_id: int | str | None = None
    problem: str = ""
    format: str = ""
    unconverted: bytes | None = None

    @property
    def stored(self) -> bytes | None:
        return self.data if self.encoded is None else self.encoded


def schema_format(schema_type: str) -> str:
    return {"AVRO": "Avro", "PROTOBUF": "Protobuf", "JSON": "JSON Schema"}[schema_type]


def as_integer(data: bytes | None) -> int | None:
    """Read binary data of 4 or 8 bytes as Java writes an int or a long, as in Spring's dead-letter headers."""
    is_number = data is not None and len(data) in (4, 8) and as_text(data, len(data)) is None
    return int.from_bytes(data or b"", signed=True) if is_number else None


def as_text(data: bytes, limit: int) -> str | None:
    """Return the first `limit` bytes as text, or None if they are binary."""
    try:  # the limit may cut a character in two
        text = codecs.getincrementaldecoder("utf-8")().decode(data[:limit], final=len(data) <= limit)
    except UnicodeDecodeError:
        return None
    return None if CONTROL_CHARACTER.search(text) else text


def has_more_values(text: str, limit: int) -> bool:
    """Estimate from its punctuation whether JSON has more than `limit` values, since parsing it may take gigabytes."""
    return len(text) > limit and text.lstrip().startswith(("{", "[")) and sum(map(text.count, ",[{")) > limit
