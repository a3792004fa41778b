"""Encodes many Avro records that are given as columns, such as the rows of a CSV file.

A call of a writer for each cell would be most of the cost. So a column of plain strings or numbers is written at once.
No rule is decided here: any other column goes through its writer, and if a value is refused or doubted, the caller
encodes the records one by one.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise, repeat
from typing import Any

from ottla.common.records.varint import varints
from ottla.common.schemas.avro.encoder import AvroEncoder
from ottla.common.schemas.avro.scalars import Output, long_bytes
from ottla.common.schemas.floats import DOUBLE
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import ABSENT, InvalidValue


def encode_columns(encoder: AvroEncoder, record: Any, columns: Mapping[str, Sequence[Any]]) -> list[bytes] | None:
    """Return each record's encoding, or None if one of them needs a closer look."""
    if not (columns and columns.keys() <= record.fields_dict.keys()):
        return None
    count = len(next(iter(columns.values())))
    pieces: list[Iterable[bytes]] = []
    out = Output()
    try:
        for field in record.fields:
            if field.name in columns:
                values = columns[field.name]
                pieces += _plain_pieces(encoder, field.type, values) or [_written(encoder, out, field, values)]
            else:
                pieces.append(_written(encoder, out, field, [ABSENT]) * count)
    except Mismatch, InvalidValue, RecursionError, UnicodeError, struct.error, OverflowError:
        return None
    return None if out.doubts else list(map(b"".join, zip(*pieces, strict=True)))


def _plain_pieces(encoder: AvroEncoder, type_: Any, values: Sequence[Any]) -> list[list[bytes]]:
    """Return lists with one piece of bytes for each value, or no list if the values are not all plain."""
    if type_.type == "union":
        return _nullable_pieces(encoder, type_, values)
    if "logicalType" in type_.props:
        return []
    kinds = set(map(type, values))
    if type_.type == "string" and kinds == {str}:
        texts = list(map(str.encode, values))
        return [varints(list(map(len, texts))), texts]
    if type_.type == "double" and kinds <= {int, float}:
        return [list(map(DOUBLE.pack, values))]
    if type_.type in ("int", "long") and kinds == {int}:
        for extreme in (min(values), max(values)):
            encoder.writer(type_)(Output(), extreme, 1)  # it checks the range
        return [varints(list(values))]
    return []


def _nullable_pieces(encoder: AvroEncoder, union: Any, values: Sequence[Any]) -> list[list[bytes]]:
    types = [branch.type for branch in union.schemas]
    if len(types) != 2 or "null" not in types:
        return []
    null_index = types.index("null")
    pieces = _plain_pieces(encoder, union.schemas[1 - null_index], [one for one in values if one is not None])
    if not pieces:
        return []
    null = long_bytes(null_index)
    present = map(b"".join, zip(repeat(long_bytes(1 - null_index)), *pieces))
    return [[null if value is None else next(present) for value in values]]


def _written(encoder: AvroEncoder, out: Output, field: Any, values: Sequence[Any]) -> list[bytes]:
    write, ends = encoder.writer(field.type), [0]
    for value in values:
        if value is ABSENT:
            encoder.write_omitted(out, field, 1)
        else:
            write(out, value, 1)
        ends.append(len(out))
    data = bytes(out)
    out.clear()
    return [data[start:end] for start, end in pairwise(ends)]
