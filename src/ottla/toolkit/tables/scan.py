"""A range of a topic with its columns.

The columns come from a sample, and every record that is read is checked against them. A read that meets a misfit is
abandoned, and starts again with columns from the whole range. Columns never change during a read.

A key can be missing from a compacted topic. If the key gets a newer record after the end of the range, compaction may
remove the older record before the scan has read it. A later scan finds the key if its range has the newer record.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping
from contextlib import closing
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import compress
from typing import Any, Final, Self

import pyarrow as pa
import pyarrow.compute as pc

from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.common.records.record import Record
from ottla.model import NO_TIMESTAMP_MS
from ottla.toolkit.search.fetching import Ranges, count
from ottla.toolkit.tables.choosing import path_to, with_field, with_type
from ottla.toolkit.tables.columns import (
    MAP,
    ReadAs,
    converted,
    is_open,
    leaves_of,
    mapped,
    objects_in,
    replaced,
    values_at,
)
from ottla.toolkit.tables.errors import Path, RecordMismatch, TableError, UnknownPolicy
from ottla.toolkit.tables.formats.decoding import PartDecoder
from ottla.toolkit.tables.inference import TableInference
from ottla.toolkit.tables.latest import has_history, latest_of
from ottla.toolkit.tables.names import RECORD_COLUMNS, RESERVED
from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.ranges import RecordChunk, TopicSource
from ottla.toolkit.tables.sampling import ScanOptions, decoders_for, learn
from ottla.toolkit.tables.sparse import AbsentNames
from ottla.toolkit.tables.string_types import Rules
from ottla.toolkit.tables.strings import Reading

_TIMESTAMP: Final = pa.timestamp("ms", "UTC")
_HEADERS: Final = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
ERROR_COLUMNS: Final = {"_error": pa.string(), "_raw": pa.binary(), "_raw_key": pa.binary()}
_MAX_LISTED_NAMES: Final = 50


class TypesChanged(Exception):
    """A value has not fitted the type that was inferred from the sample. Call `apply`, and read again."""

    def __init__(self, apply: Callable[[], None]) -> None:
        super().__init__("the inferred types have changed")
        self.apply = apply


class TopicScan:
    """Reads the range again for each use.

    Attributes:
        schema: The columns. A field that has had no value yet is null or a struct without fields.
        has_fields: Whether the values' fields are columns. Otherwise they are the column `value`.
        inferred: How the fields get their inferred types.
        open_paths: The fields whose types further records may change.
        given_paths: The fields whose types the user has set.
        unknown_names: The names in the options that no field has.
        listed_names: The first of the columns that can be chosen, for the message about such a name.
    """

    def __init__(self, source: TopicSource, ranges: Ranges, options: ScanOptions) -> None:
        self.source = source
        self.topic = source.topic
        self.ranges = ranges
        self.options = options
        self.decoders, self._sample = decoders_for(source, ranges, options)
        self._is_sample_whole = all(decoder.has_seen_all for decoder in self.decoders.values())
        self._is_resolved = self._is_sample_whole
        """Whether the open fields have been checked against the whole range."""
        self._added: list[str] = []
        """The fields that have a type in the options, but are in no record."""
        self.inferred: dict[Path, Reading] = {}
        self._kept: dict[tuple[Path, pa.DataType], Reading | None] = {}
        """The fields that a query has taken out of the inference, for as long as they are decoded as this type."""
        self._notations: dict[Path, Notation] = {}
        self._unchecked: TableInference | None = None
        """The inference that has seen only the sample. Each read shows its rows to a copy of it."""
        self._arrange()

    @classmethod
    def sampled(cls, source: TopicSource, ranges: Ranges, options: ScanOptions) -> Self:
        """Read the sample and, with `infer_types`, the whole range. Only the latter raises `RecordMismatch`."""
        if options.latest is None:
            options = replace(options, latest=_is_table(source, ranges))
        if options.keeps_errors:  # or a valid record that differs from the sample would count as an error
            options = replace(options, sample=None)
        scan = cls(source, ranges, options)
        if options.infer_types and scan.unknown_names:
            scan._learn(widens=True)
        scan._infer()
        return scan

    def paths_of(self, kind: pa.DataType) -> list[Path]:
        """Return the fields of the keys and values that have this type without the user having set it."""
        paths = [path for path, leaf in leaves_of(pa.struct(self.schema)) if leaf == kind]
        return [path for path in paths if self._is_learnt(path[0]) and not self._is_given(path)]

    def possible_maps(self) -> list[Path]:
        """Return the fields that may hold JSON objects, and are no maps."""
        paths = [path for path in objects_in(pa.struct(self.schema)) if path and self._is_learnt(path[0])]
        return [path for path in paths if self._decoder_of(path).reads_json]

    def is_declared(self, path: Path) -> bool:
        """Return whether Avro or Protobuf has given a field its type."""
        return self._decoder_of(path).has_declared_types

    def _decoder_of(self, path: Path) -> PartDecoder:
        return self.decoders["key" if path[0] == "_key" else "value"]

    def _is_learnt(self, column: str) -> bool:
        """Return whether a column's type comes from the records."""
        is_value = column not in RESERVED
        return column == "_key" or (is_value and self.options.schema is None)

    def _is_given(self, path: Path) -> bool:
        return any(path[: len(given)] == given for given in self.given_paths)

    def require_names(self) -> None:
        """Find the fields that the options name. One that has a type but no values is added. Raises `TableError`."""
        if self.unknown_names:
            self.look_further(widens=True)
            self.add_fields(self.unknown_names)
        if self.unknown_names:
            raise TableError(f"{self.topic!r} has no field {self.unknown_names[0]!r}; it has {self.listed_names}")

    def add_fields(self, names: Iterable[str]) -> bool:
        """Add the fields that the options give a type, and return whether there were any.

        A name with a leading underscore is not added, since it is probably a misspelled column of the record.
        """
        before = self.schema
        self._added += [name for name in names if name in self.options.types and not name.startswith("_")]
        self._arrange()
        return bool(self.schema != before)

    def resolve(self) -> bool:
        """Give the open fields the types of the whole range, and return whether a column has changed."""
        if self._is_resolved or not self.open_paths:
            return False
        return self.look_further()

    def look_further(self, *, widens: bool = False) -> bool:
        """Take types from the whole range, and return whether a column has changed.

        Only open fields change, unless the argument or the option `widens` allows it for all.
        """
        has_changed = self._learn(widens=widens)
        if has_changed:
            self._infer()
        return has_changed

    def _learn(self, *, widens: bool = False) -> bool:
        widens = widens or self.options.widens
        if not widens and (self._is_resolved or not self.open_paths):
            return False
        before = self._decoded
        behind = [decoder for decoder in self._learners if not decoder.has_seen_all]
        learn(self.source, [self.ranges], behind)
        for decoder in self._learners:
            decoder.has_seen_all = True
            decoder.settle(only_open=not widens)
        self._is_resolved = True
        self._arrange()
        return bool(self._decoded != before)

    def retrying[T](self, read: Callable[[], T]) -> T:
        """Call a function that reads all batches. It is repeated if a record needs a look further."""
        while True:
            try:
                result = read()
            except RecordMismatch:
                if not self.look_further():
                    raise
            except TypesChanged as change:
                change.apply()
            else:
                self._is_resolved = True
                return result

    # ---- the inferred types

    def _infer(self) -> None:
        """Infer the types. If the user has asked for that, they come from all rows, so no later row changes them."""
        if self.options.infer_types and count(self.ranges):
            while True:
                try:
                    self._take_types(self._inference_from([self.ranges], is_strict=True), is_final=True)
                    self._is_resolved = True
                    return
                except RecordMismatch:
                    if not self._learn():
                        raise
        if self.options.infers:
            self._take_types(self._inference_from(self._sample), is_final=self._is_sample_whole)

    def infer_from_all(self) -> bool:
        """Take the inferred types from the whole range, and return whether one has changed."""
        before = self.inferred
        if self._unchecked:
            self._take_types(self._inference_from([self.ranges]), is_final=True)
        return self.inferred != before

    def keep(self, readings: Mapping[Path, Reading | None]) -> None:
        """Stop inferring the types of some fields. Each gets the reading that is given, or stays as it is stored."""
        for path, reading in readings.items():
            self._kept[path, self.inferred.pop(path).source] = reading
            if self._unchecked:
                self._unchecked.drop(path)
        self._arrange()

    def rules_for(self, path: Path) -> Rules:
        return self.options.rules._replace(notation=self._notations.get(path, self.options.notation))

    def use_notations(self, notations: Mapping[Path, Notation]) -> bool:
        """Give single fields their own notations, and return whether a type has changed."""
        before = self.inferred
        if new := notations.keys() - self._notations.keys():
            self._notations |= {path: notations[path] for path in new}
            self._infer()
        return self.inferred != before

    def prefer_doubles(self) -> bool:
        """Infer decimals only where doubles cannot hold the values, and return whether a type has changed."""
        before = self.inferred
        if self.options.prefers_decimals:
            self.options = replace(self.options, prefers_decimals=False)
            self._infer()
        return self.inferred != before

    def _inference_from(self, parts: list[Ranges], *, is_strict: bool = False) -> TableInference:
        fields = [(path, leaf) for path, leaf in leaves_of(self._decoded) if self._is_inferred(path, leaf)]
        inference = TableInference((path, leaf, self.rules_for(path)) for path, leaf in fields)
        if inference or is_strict:
            with closing(self._chunks(parts)) as chunks:
                for chunk in chunks:
                    inference.add(self._batch(chunk, is_strict=is_strict))
        return inference

    def _is_inferred(self, path: Path, leaf: pa.DataType) -> bool:
        """What Avro or Protobuf declares keeps its type, except a string if the user asks for inference."""
        is_requested = self.options.infer_types and leaf == pa.string()
        is_declared = self.is_declared(path) and not is_requested
        return self._is_learnt(path[0]) and not (self._is_given(path) or is_declared or (path, leaf) in self._kept)

    def _take_types(self, inference: TableInference, *, is_final: bool) -> None:
        self.inferred = inference.readings
        self._unchecked = None if is_final else inference
        self._arrange()

    # ---- the columns

    def _arrange(self) -> None:
        """Derive the columns, and what each part is read as, from the decoders' types and the options.

        With the values `{"id": 1, "note": null}` and the type double for `id`, the columns are `id`, `note` and
        `RECORD_COLUMNS`. `id` is given, and `note` is open.
        """
        options = self.options
        value_type = self.decoders["value"].type if options.schema is None else replaced(options.schema, {})
        for name in self._added:
            value_type = with_field(value_type, name.split("."))
        self.has_fields = _fields_can_be_columns(value_type, is_given=options.schema is not None)
        fields = {field.name: field.type for field in value_type} if self.has_fields else {"value": value_type}

        self.unknown_names: list[str] = []
        row = self._apply_given_types(pa.struct(fields | {"_key": self.decoders["key"].type}))
        available = {name: row[name].type for name in fields} | _record_columns(row["_key"].type)
        self.listed_names = ", ".join(list(available)[:_MAX_LISTED_NAMES])
        errors = ERROR_COLUMNS if options.keeps_errors else {}
        columns = self._choose_columns(available, errors)
        self._decoded = pa.struct(columns | errors)
        self._readings = {path: reading for (path, _), reading in self._kept.items() if reading} | self.inferred
        self.schema: pa.Schema = pa.schema(mapped(self._decoded, self._inferred_type))

        self._targets = self._targets_for(columns)
        learnt_parts = [part for part in self._targets if part == "key" or options.schema is None]
        self.open_paths = [path for part in learnt_parts for path in self._open_paths_of(part) if path[0] in columns]
        searched_parts = ["key", "value"] if self.unknown_names else learnt_parts  # a name may turn up in either
        self._learners = [self.decoders[part] for part in searched_parts]

    def _apply_given_types(self, row: pa.DataType) -> pa.DataType:
        """Return the row with the types of the options. Sets `given_paths`, and adds to `unknown_names`."""
        given: set[Path] = set()
        for name, wanted in self.options.types.items():
            path = path_to(row, name)
            if path is None:
                self.unknown_names.append(name)
                continue
            row = with_type(row, path, wanted)
            if wanted != MAP:  # its members still get their type from the records
                given.add(path)
        self.given_paths = frozenset(given)
        return row

    def _choose_columns(self, available: dict[str, pa.DataType], errors: Collection[str]) -> dict[str, pa.DataType]:
        """Return the columns that the options name, in their order. Adds to `unknown_names`."""
        wanted = self.options.columns
        if wanted is None:
            return available
        self.unknown_names += [name for name in wanted if name not in available and name not in errors]
        chosen = {name: available[name] for name in wanted if name in available}
        return chosen or {"_offset": available["_offset"]}  # a table needs a column

    def _inferred_type(self, path: Path, leaf: pa.DataType) -> pa.DataType:
        reading = self._readings.get(path)
        return reading.type if reading is not None and leaf == reading.source else leaf

    def _targets_for(self, columns: Mapping[str, pa.DataType]) -> dict[str, ReadAs]:
        """Return what the "key" and the "value" are read as. A part without a column is not decoded at all."""
        targets = {}
        if "_key" in columns:
            targets["key"] = self._column_target("_key", columns["_key"])
        fields = {name: kind for name, kind in columns.items() if name not in RECORD_COLUMNS}
        if fields and self.has_fields:
            targets["value"] = ReadAs(pa.struct(fields), self.given_paths, is_partial=self.options.columns is not None)
        elif fields:
            targets["value"] = self._column_target("value", columns["value"])
        return {part: target._replace(notation=self.options.notation) for part, target in targets.items()}

    def _column_target(self, column: str, kind: pa.DataType) -> ReadAs:
        """For a part that is a single column. Its decoder's paths do not begin with the column's name."""
        given = frozenset(path[1:] for path in self.given_paths if path[0] == column)
        return ReadAs(kind, given)

    def _open_paths_of(self, part: str) -> list[Path]:
        decoder = self.decoders[part]
        root: Path = ()
        if part == "key":
            root = ("_key",)
        elif not self.has_fields:
            root = ("value",)
        paths = [path for path, leaf in leaves_of(decoder.learnt_type, root) if is_open(leaf) or decoder.may_be_text]
        return [path for path in paths if path and not self._is_given(path)]

    # ---- the rows

    def batches(
        self,
        schema: pa.Schema | None = None,
        raw: Collection[str] = (),
        absent_names: AbsentNames | None = None,
        *,
        keeps_receipts: bool = False,
    ) -> Iterator[pa.RecordBatch]:
        """Yield the rows. Raises `RecordMismatch`, and `TypesChanged` unless the user has chosen `infer_types`.

        Args:
            schema: The columns, if they differ from the scan's: with JSON for fields without values, or with `raw`.
            raw: Those of `_raw` and `_raw_key` that are filled in every row.
            absent_names: Is shown the rows together with their records.
            keeps_receipts: Whether a replay's receipts and marks are rows too, as they are in an export.
        """
        schema = self.schema if schema is None else schema
        inference = deepcopy(self._unchecked) if self._unchecked else None  # DuckDB may read twice at the same time
        with closing(self._chunks([self.ranges], keeps_receipts=keeps_receipts)) as chunks:
            for chunk in chunks:
                found = self._batch(chunk, raw, is_strict=True)
                if inference is not None:
                    self._check_types(inference, found, chunks)
                rows = self._converted(found, schema)
                if absent_names is not None and absent_names.watches_objects:
                    self._find_absent_names(rows, chunk.records, absent_names)
                yield rows

    def sampled_values(self, paths: Collection[Path]) -> Iterator[tuple[Path, pa.Array]]:
        """Yield the values that some fields have in the sample."""
        for chunk in self._chunks(self._sample) if paths else ():
            found = self._batch(chunk, is_strict=False)
            for path in paths:
                values = values_at(found[path[0]], path[1:])
                yield path, self._readings[path].of(values) if path in self._readings else values

    def _chunks(self, parts: list[Ranges], *, keeps_receipts: bool = False) -> Generator[RecordChunk]:
        chunks = (chunk for part in parts for chunk in self.source.read(part, keeps_receipts=keeps_receipts))
        with closing(chunks):
            yield from latest_of(chunks) if self.options.latest else chunks

    def _check_types(self, inference: TableInference, found: dict[str, pa.Array], rest: Iterable[RecordChunk]) -> None:
        """At a misfit, the inference also gets the rest of the rows, so that the read starts again only once."""
        inference.add(found)
        if inference.readings != self.inferred:
            for chunk in rest:
                inference.add(self._batch(chunk, is_strict=True))
            raise TypesChanged(partial(self._take_types, inference, is_final=True))

    def _find_absent_names(self, rows: pa.RecordBatch, records: list[Record], absent_names: AbsentNames) -> None:
        if self.options.keeps_errors and (fits := rows["_error"].is_null()).false_count:  # a misfit is null too
            rows, records = rows.filter(fits), list(compress(records, fits.to_pylist()))
        is_verbatim = self.decoders["value"].format == "json" and not (self.given_paths or self._readings)
        absent_names.add(rows, records, self._stored_in, is_verbatim=is_verbatim)

    def _stored_in(self, records: list[Record], columns: set[str]) -> Iterator[tuple[str, list[Any]]]:
        if "_key" in columns:
            yield "_key", self.decoders["key"].json_documents(records)
        if names := columns - {"_key"}:
            values = self.decoders["value"].json_documents(records)
            for name in names:
                yield name, [value.get(name) for value in values if value] if self.has_fields else values

    def _converted(self, found: dict[str, pa.Array], schema: pa.Schema) -> pa.RecordBatch:
        columns = [
            converted(found[one.name], ReadAs(one.type, inferred=self._readings), {}, (one.name,)) for one in schema
        ]
        return pa.record_batch(columns, schema.names)

    def _batch(self, chunk: RecordChunk, raw: Collection[str] = (), *, is_strict: bool) -> dict[str, pa.Array]:
        """Return the columns of some records by name, before they get their inferred types.

        What does not fit is null, unless the read `is_strict` and keeps no errors. It then raises `RecordMismatch`.
        """
        records = chunk.records
        parts, problems = self._decode(chunk, stops_early=is_strict and not self.options.keeps_errors)
        columns = _metadata_of(chunk)
        if "key" in parts:
            columns["_key"] = parts["key"]
        if "value" in parts:
            values = parts["value"]
            if self.has_fields:
                columns |= zip(values.type.names, values.flatten(), strict=True)
            else:
                columns["value"] = values
        if self.options.keeps_errors:
            columns |= _error_columns(records, problems)
        if "_raw" in raw:
            columns["_raw"] = pa.array([record.value for record in records], pa.binary())
        if "_raw_key" in raw:
            columns["_raw_key"] = pa.array([record.key for record in records], pa.binary())
        return columns

    def _decode(self, chunk: RecordChunk, *, stops_early: bool) -> tuple[dict[str, pa.Array], dict[int, str]]:
        """Return the keys and values by part, and the problems by position. Raises `RecordMismatch`."""
        parts: dict[str, pa.Array] = {}
        problems: dict[int, str] = {}
        has_receipts = not all(map(is_no_receipt, chunk.records))
        for part, target in self._targets.items():
            records = chunk.records
            if has_receipts and not self._is_plain(part):  # their bytes have no format, so they are read as null
                records = [one if is_no_receipt(one) else Record(one.offset, 0, None, None) for one in records]
            parts[part], found = self.decoders[part].decode(records, target, stops_early=stops_early)
            problems |= {at: f"the {part} does not fit: {problem}" for at, problem in found.items()}
        if problems and stops_early:
            first = min(problems)
            raise RecordMismatch(self.topic, chunk.partitions[first], chunk.records[first].offset, problems[first])
        return parts, problems

    def _is_plain(self, part: str) -> bool:
        """Return whether the "key" or "value" is a column of text or bytes, as it is stored."""
        is_text = self.decoders[part].format in ("text", "bytes")
        return is_text and self.schema.field("_key" if part == "key" else "value").type in (pa.string(), pa.binary())


def _is_table(source: TopicSource, ranges: Ranges) -> bool:
    """Return whether a topic is compacted. Its rows then must not depend on whether compaction has run."""
    is_compacted = source.is_compacted()
    if is_compacted is None:
        with closing(source.read(ranges)) as chunks:
            if has_history(chunks):
                raise UnknownPolicy(source.topic, "some keys repeat or are deleted")
    return bool(is_compacted)


def _fields_can_be_columns(value_type: pa.DataType, *, is_given: bool) -> bool:
    """Not if one is named like a column of the record, in any case, because SQL ignores the case of names."""
    if not pa.types.is_struct(value_type):
        return False
    has_clash = any(name.lower() in RESERVED for name in value_type.names)
    return not has_clash and (is_given or value_type.num_fields > 0)


def _record_columns(key_type: pa.DataType) -> dict[str, pa.DataType]:
    """Return the types of `RECORD_COLUMNS`."""
    return {
        "_partition": pa.int32(),
        "_offset": pa.int64(),
        "_timestamp": _TIMESTAMP,
        "_key": key_type,
        "_headers": _HEADERS,
        "_tombstone": pa.bool_(),
    }


def _metadata_of(chunk: RecordChunk) -> dict[str, pa.Array]:
    """Return the columns that need no decoder."""
    records = chunk.records
    timestamps = pa.array([record.timestamp for record in records], pa.int64())
    is_missing = pc.equal(timestamps, NO_TIMESTAMP_MS)
    return {
        "_partition": pa.array(chunk.partitions, pa.int32()),
        "_offset": pa.array([record.offset for record in records], pa.int64()),
        "_timestamp": pc.if_else(is_missing, None, timestamps).cast(_TIMESTAMP),
        "_headers": pa.array([record.headers for record in records], _HEADERS),
        "_tombstone": pa.array([record.value is None for record in records], pa.bool_()),
    }


def _error_columns(records: list[Record], problems: Mapping[int, str]) -> dict[str, pa.Array]:
    """Return `ERROR_COLUMNS`, which are null for the records without a problem."""
    cells: dict[str, list[bytes | None]] = {name: [None] * len(records) for name in ERROR_COLUMNS}
    for at, problem in problems.items():
        cells["_error"][at] = problem.encode(errors="backslashreplace")  # it may quote a lone surrogate
        cells["_raw"][at] = records[at].value
        cells["_raw_key"][at] = records[at].key
    return {name: pa.array(cells[name], kind) for name, kind in ERROR_COLUMNS.items()}
