"""A key or value after decoding, and what its bytes may stand for."""

import codecs
import re
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ottla.toolkit.search.errors import Unexaminable

ENVELOPE: Final = "Connect"
MESSAGE_PACK: Final = "MessagePack"
INTERNAL: Final = "Kafka internal"
MAX_PARSED_VALUES: Final = 1_000_000
"""In one key, value or header. A compressed record of a few KB can hold many more, and each takes about 200 bytes."""
CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_STRING_OR_MARK: Final = re.compile(r'"(?>[^"\\]++|\\.)*+"?|([,\[{])', re.DOTALL)


@dataclass(slots=True)
class Part:
    """A key or value as it is displayed and searched.

    Attributes:
        data: The stored bytes, or the JSON that they were decoded to.
        encoded: The stored bytes, if they were decoded.
        schema_id: The id or GUID of the schema that they name.
        problem: Why they could not be decoded, or not completely.
        is_mismatch: Whether that is because no schema fits them. They may be binary data that starts like a schema id.
        format: The format from which they were decoded, such as `ENVELOPE` or "Avro".
        unconverted: An envelope's payload as it was written, if `data` shows its decimals and dates in another way.
    """

    data: bytes | None
    encoded: bytes | None = None
    schema_id: int | str | None = None
    problem: str = ""
    format: str = ""
    unconverted: bytes | None = None
    is_mismatch: bool = False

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


def check_values(text: str, limit: int) -> None:
    """Raise `Unexaminable` if `text` is JSON with more than `limit` values."""
    if _has_more_values(text, limit):
        raise Unexaminable(f"it has more than {limit:,} values; use ottla consume")


def _has_more_values(text: str, limit: int) -> bool:
    """Count JSON's punctuation to tell whether it has more than `limit` values, since parsing may take gigabytes."""
    if len(text) <= limit or not text.lstrip().startswith(("{", "[")) or sum(map(text.count, ",[{")) <= limit:
        return False
    marks = (token for token in _STRING_OR_MARK.finditer(text) if token.lastindex)
    return next(islice(marks, limit, None), None) is not None
