"""The message indexes that precede a payload: the path to its message through the schema's nested messages.

They are zigzag varints, the first of which counts the others. A single 0 stands for the first message.
"""

from collections.abc import Sequence

from librt.strings import BytesWriter

from ottla.common.records.varint import VarintError, read_varint, write_varint
from ottla.common.schemas.limits import MAX_DEPTH
from ottla.common.schemas.model import InvalidValue


def write_indexes(indexes: Sequence[int]) -> bytes:
    """Return the prefix of a payload."""
    out = BytesWriter()
    for number in (0,) if list(indexes) == [0] else (len(indexes), *indexes):
        write_varint(out, number)
    return out.getvalue()


def read_indexes(payload: bytes) -> tuple[tuple[int, ...], bytes]:
    """Return the indexes and the message's bytes. Raises `InvalidValue`."""
    indexes = []
    try:
        count, position = read_varint(payload, 0)
        if not 0 <= count <= MAX_DEPTH:
            raise InvalidValue(f"the record has {count} message indexes, expected 0 to {MAX_DEPTH}")
        for _ in range(count):
            index, position = read_varint(payload, position)
            indexes.append(index)
    except IndexError, VarintError:
        raise InvalidValue("the record's message indexes are truncated or malformed") from None
    return tuple(indexes) or (0,), payload[position:]
