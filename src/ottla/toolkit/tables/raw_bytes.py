"""Whether the stored bytes in an export still stand for the decoded columns beside them.

A script that masks `_key` leaves the original in `_raw_key`, which must then not be sent. Most bytes can be decoded
again and compared. Where that needs a schema or an option of the export, the file has a hash of the decoded columns.

Decoding again tries one order of day and month at a time. So a key with inferred dates in both orders always counts as
edited.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from hashlib import blake2b
from typing import Any, Final

import pyarrow as pa

from ottla.common.records.record import Headers, Record
from ottla.toolkit.search.decoding import may_name_schema
from ottla.toolkit.tables.columns import ReadAs, converted, leaves_of, replaced
from ottla.toolkit.tables.errors import TableError, Unfit
from ottla.toolkit.tables.formats.decoding import Format, PartDecoder
from ottla.toolkit.tables.formats.json_values import parse
from ottla.toolkit.tables.names import CHECK_COLUMNS, RAW_COLUMNS, RESERVED
from ottla.toolkit.tables.printing import json_texts
from ottla.toolkit.tables.strings import DAY_FIRST, EMPTY, MONTH_FIRST, Reading
from ottla.toolkit.tables.unfit_rows import error_explains_row

SELF_DESCRIBING: Final[tuple[Format, ...]] = ("json", "text", "connect")
_CHECK_BYTES: Final = 8
_USUAL_TYPES: Final = {pa.large_string(): pa.string(), pa.string_view(): pa.string()}
"""pandas and Polars save strings as these."""


class Verdict(Enum):
    """What has become of the decoded form of some stored bytes."""

    UNCHANGED = auto()
    EDITED = auto()
    UNKNOWN = auto()


def checks_of(rows: pa.RecordBatch, part: str, *, has_fields: bool) -> pa.Array:
    """Return a hash of the decoded "key" or "value" for each row that has its bytes, and can be printed."""
    checks: list[bytes | None] = [None] * len(rows)
    positions = _rows_with_bytes(rows, part)
    with suppress(Unfit):
        if positions and (decoded := _decoded(rows, part, has_fields)) is not None:
            for at, text in zip(positions, json_texts(decoded.take(positions)), strict=True):
                checks[at] = blake2b(text.encode(), digest_size=_CHECK_BYTES).digest()
    return pa.array(checks, pa.binary())


def verdicts_on(rows: pa.RecordBatch, part: str, *, has_fields: bool) -> dict[int, Verdict]:
    """Judge each row that has the bytes of its "key" or "value", by position."""
    positions = _rows_with_bytes(rows, part)
    if not positions or (decoded := _decoded(rows, part, has_fields)) is None:
        return {}
    verdicts = {}
    if any(checks := _cells(rows, CHECK_COLUMNS[part])):
        present = checks_of(rows, part, has_fields=has_fields)
        for at, check in enumerate(present.to_pylist()):
            if check and checks[at]:
                verdicts[at] = Verdict.UNCHANGED if check == checks[at] else Verdict.EDITED
    errors, stored, headers = _cells(rows, "_error"), _cells(rows, RAW_COLUMNS[part]), _cells(rows, "_headers")
    for has_error in (False, True):
        group = [at for at in positions if at not in verdicts and bool(errors[at]) == has_error]
        if group:
            records = [Record(0, 0, stored[at], stored[at], _as_headers(headers[at])) for at in group]
            found = _by_decoding(records, decoded.take(group), part, has_error=has_error)
            if has_error and pa.types.is_struct(decoded.type):
                found = _by_fields(records, decoded.take(group), part, [str(errors[at]) for at in group], found)
            verdicts.update(zip(group, found, strict=True))
    return verdicts


def _cells(rows: pa.RecordBatch, name: str) -> list[Any]:
    return rows[name].to_pylist() if name in rows.schema.names else [None] * len(rows)


def _as_headers(cell: Any) -> Headers:
    return tuple((one["key"], one["value"]) for one in cell) if isinstance(cell, list) else ()


def _rows_with_bytes(rows: pa.RecordBatch, part: str) -> list[int]:
    return [at for at, data in enumerate(_cells(rows, RAW_COLUMNS[part])) if isinstance(data, bytes)]


def _decoded(rows: pa.RecordBatch, part: str, has_fields: bool) -> pa.Array | None:
    """Return the keys or values, if the rows have columns for them. Their order does not matter."""
    if part == "value" and has_fields:
        names = sorted(set(rows.schema.names) - RESERVED - set(CHECK_COLUMNS.values()))
        return rows.select(names).to_struct_array() if names else None
    name = "_key" if part == "key" else "value"
    return rows[name] if name in rows.schema.names else None


def _by_decoding(records: list[Record], decoded: pa.Array, part: str, *, has_error: bool) -> list[Verdict]:
    """A file does not say how its bytes were read, so any reading that gives a row's value will do."""
    kind = replaced(decoded.type, _USUAL_TYPES)
    try:
        texts = json_texts(decoded)
    except Unfit:
        return [Verdict.UNKNOWN] * len(records)
    open_rows = set(range(len(records)))
    if has_error:  # what could not be decoded is null, as was the whole row up to release 0.7.0
        open_rows -= _blank_rows(decoded)
    for read in _readings(records, kind, part, has_error=has_error):
        if not open_rows:
            break
        with suppress(Unfit, TableError, pa.ArrowException):
            again = json_texts(read())
            open_rows = {at for at in open_rows if again[at] != texts[at]}
    verdicts = [Verdict.UNCHANGED] * len(records)
    for at in open_rows:
        verdicts[at] = Verdict.UNKNOWN if _needs_schema(records[at], kind, part) else Verdict.EDITED
    return verdicts


def _by_fields(
    records: list[Record], decoded: pa.Array, part: str, errors: list[str], by_decoding: list[Verdict]
) -> list[Verdict]:
    """Correct the verdicts on rows with an `_error`, which one reading of the whole row can get wrong in both ways.

    It misses a row with both a given type and an inferred one. And it takes a masked value for one that did not fit.
    """
    kind, verdicts = replaced(decoded.type, _USUAL_TYPES), list(by_decoding)
    envelopes = PartDecoder("", part, "connect", None)
    for at in set(range(len(records))) - _blank_rows(decoded):
        with suppress(ValueError, RecursionError, TableError, pa.ArrowException):  # not JSON, so the verdict stands
            row = parse(json_texts(decoded.take([at]))[0].encode())
            if any(error_explains_row(errors[at], part, one, row, kind) for one in _as_json(records[at], envelopes)):
                verdicts[at] = Verdict.UNCHANGED
            elif verdicts[at] is Verdict.UNCHANGED:
                verdicts[at] = Verdict.UNKNOWN
    return verdicts


def _as_json(record: Record, envelopes: PartDecoder) -> Iterator[Any]:
    """Yield the parsed bytes and, if they are an envelope of Kafka Connect, its decoded payload."""
    yield parse(record.value or b"")
    envelopes.learn([record])
    envelopes.settle()
    payloads, problems = envelopes.decode([record], ReadAs(envelopes.type), stops_early=True)
    if not problems:
        yield parse(json_texts(payloads)[0].encode())


def _blank_rows(decoded: pa.Array) -> set[int]:
    columns = decoded.flatten() if pa.types.is_struct(decoded.type) else [decoded]
    nulls = zip(*(column.is_null().to_pylist() for column in columns), strict=True)
    return {at for at, row in enumerate(nulls) if all(row)}


def _needs_schema(record: Record, kind: pa.DataType, part: str) -> bool:
    """Protobuf without a registry has no mark, but only it gives fields without being JSON."""
    data = record.value or b""
    is_proto = pa.types.is_struct(kind) and not data.decode("utf-8-sig", "replace").lstrip().startswith("{")
    return is_proto or may_name_schema(data, record.headers, is_key=part == "key")


def _readings(
    records: list[Record], kind: pa.DataType, part: str, *, has_error: bool
) -> Iterator[Callable[[], pa.Array]]:
    """Yield a function for each way in which an export may have given the bytes this type."""
    leaves = dict(leaves_of(kind))
    given = ReadAs(kind, frozenset(leaves))

    def decode(decoder: PartDecoder, target: ReadAs) -> pa.Array:
        array, problems = decoder.decode(records, target, stops_early=not has_error)
        if problems and not has_error:
            raise Unfit(problems[min(problems)])
        return array

    def infer(decoder: PartDecoder, iso_order: str, missing: frozenset[str]) -> pa.Array:
        decoder.learn(records)
        decoder.settle()
        inferred = {path: Reading(leaf, iso_order, missing=missing) for path, leaf in leaves.items()}
        return converted(decode(decoder, ReadAs(decoder.type)), given._replace(inferred=inferred), {})

    formats: tuple[Format, ...] = (*SELF_DESCRIBING, "bytes")
    for name in formats:
        decoder = PartDecoder("", part, name, None)
        yield partial(decode, decoder, ReadAs(kind))
        yield partial(decode, decoder, given)
        for iso_order in ("", DAY_FIRST.iso_order, MONTH_FIRST.iso_order) if pa.date32() in leaves.values() else [""]:
            yield partial(infer, decoder, iso_order, frozenset())
            yield partial(infer, decoder, iso_order, EMPTY)
