"""A range of a topic with its columns, which come from a sample and change only when `look_further` is called.

A key can be missing from a compacted topic. If the key gets a newer record after the end of the range, compaction may
remove the older record before the scan has read it. A later scan finds the key if its range has the newer record.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from itertools import compress
from typing import Any, Final, Self

import pyarrow as pa
import pyarrow.compute as pc

from ottla.inputs.doubts import doubt, only_warning
from ottla.model import NO_TIMESTAMP_MS
from ottla.records.record import Record
from ottla.search.fetching import Ranges, count
from ottla.tables.choosing import path_to, with_type
from ottla.tables.columns import MAP, ReadAs, converted, is_open, leaves_of, mapped, objects_in, replaced
from ottla.tables.errors import Path, RecordMismatch, TableError
from ottla.tables.formats.decoding import PartDecoder
from ottla.tables.latest import latest_of
from ottla.tables.names import RECORD_COLUMNS, RESERVED
from ottla.tables.ranges import RecordChunk, TopicSource
from ottla.tables.sampling import SAMPLE_OFFSETS, ScanOptions, decoders_for, learn
from ottla.tables.sparse import AbsentNames
from ottla.tables.string_types import StringInference
from ottla.tables.strings import Reading

_TIMESTAMP: Final = pa.timestamp("ms", "UTC")
_HEADERS: Final = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
ERROR_COLUMNS: Final = {"_error": pa.string(), "_raw": pa.binary(), "_raw_key": pa.binary()}
_MAX_LISTED_NAMES: Final = 50


class TopicScan:
    """Reads the range again for each use.

    Attributes:
        schema: The columns. A field that has had no value yet is null or a struct without fields.
        has_fields: Whether the values' fields are columns. Otherwise they are the column `value`.
        open_paths: The fields whose types further records may change.
        given_paths: The fields whose types the user has set.
        unknown_names: The names in the options that no field has.
        listed_names: The first of the columns that can be chosen, for the message about such a name.
    """

    def __init__(
        self, source: TopicSource, ranges: Ranges, decoders: Mapping[str, PartDecoder], options: ScanOptions
    ) -> None:
        self.source = source
        self.topic = source.topic
        self.ranges = ranges
        self.decoders = decoders
        self.options = options
        self._is_resolved = all(decoder.has_seen_all for decoder in decoders.values())
        """Whether the open fields have been checked against the whole range."""
        self._added: dict[str, pa.DataType] = {}
        """The fields that have a type in the options, but are in no record."""
        self._arrange()

    @classmethod
    def sampled(cls, source: TopicSource, ranges: Ranges, options: ScanOptions) -> Self:
        """Read the sample and, with `infer_types`, the whole range. Only the latter raises `RecordMismatch`."""
        if options.latest is None:
            options = replace(options, latest=_is_table(source))
        if options.keeps_errors:  # or a valid record that differs from the sample would count as an error
            options = replace(options, sample=None)
        scan = cls(source, ranges, decoders_for(source, ranges, options), options)
        if options.infer_types:
            scan._infer_types()
        return scan

    def paths_of(self, kind: pa.DataType) -> list[Path]:
        """Return the fields of the keys and values that have this type without the user having set it."""
        paths = [path for path, leaf in leaves_of(pa.struct(self.schema)) if leaf == kind]
        return [path for path in paths if self._is_learnt(path[0]) and not self._is_given(path)]

    def possible_maps(self) -> list[Path]:
        """Return the fields that may hold JSON objects, and are no maps."""
        paths = [path for path in objects_in(pa.struct(self.schema)) if path and self._is_learnt(path[0])]
        decoders = {path: self.decoders["key" if path[0] == "_key" else "value"] for path in paths}
        return [path for path in paths if decoders[path].reads_json]

    def _is_learnt(self, column: str) -> bool:
        """Return whether a column's type comes from the records."""
        is_value = column not in RESERVED
        return column == "_key" or (is_value and self.options.schema is None)

    def _is_given(self, path: Path) -> bool:
        return any(path[: len(given)] == given for given in self.given_paths)

    def _infer_types(self) -> None:
        """Read all rows before any is used, since the last one may turn a column back into text."""
        if self.unknown_names:
            self.look_further(widens=True)
        scan = self if count(self.ranges) else self._scan_of_last_records()
        inferred = scan.retrying(scan._string_types)
        self.options = replace(self.options, inferred=inferred)
        self._arrange()

    def _scan_of_last_records(self) -> TopicScan:
        """A query over an empty range still needs its types, or a comparison of a column with a number would fail."""
        logs = self.source.resolve(None, None, None, waits=False)
        ends = {key: offsets[-SAMPLE_OFFSETS:] for key, offsets in logs.items()}
        return TopicScan(self.source, ends, self.decoders, replace(self.options, keeps_errors=True))

    def _string_types(self) -> dict[Path, Reading]:
        inferences = [StringInference(path, self.options.notation) for path in self.paths_of(pa.string())]
        for batch in self.batches():
            for inference in inferences:
                inference.add(batch)
        return {inference.path: inference.reading for inference in inferences}

    def require_names(self) -> None:
        """Find the fields that the options name. One that has a type but no values is added. Raises `TableError`."""
        if self.unknown_names:
            self.look_further(widens=True)
        if self.has_fields:
            types = self.options.types
            self._added = {name: types[name] for name in self.unknown_names if name in types and _may_be_added(name)}
            self._arrange()
        if self.unknown_names:
            raise TableError(f"{self.topic!r} has no field {self.unknown_names[0]!r}; it has {self.listed_names}")

    def resolve(self) -> bool:
        """Give the open fields the types of the whole range, and return whether a column has changed."""
        if self._is_resolved or not self.open_paths:
            return False
        return self.look_further()

    def look_further(self, *, widens: bool = False) -> bool:
        """Take types from the whole range, and return whether a column has changed.

        Only open fields change, unless the argument or the option `widens` allows it for all.
        """
        widens = widens or self.options.widens
        if not widens and (self._is_resolved or not self.open_paths):
            return False
        before = self.schema
        behind = [decoder for decoder in self._learners if not decoder.has_seen_all]
        learn(self.source, [self.ranges], behind)
        for decoder in self._learners:
            decoder.has_seen_all = True
            decoder.settle(only_open=not widens)
        self._is_resolved = True
        self._arrange()
        return bool(self.schema != before)

    def retrying[T](self, read: Callable[[], T]) -> T:
        """Call a function that reads all batches. It is repeated if a record needs a look further."""
        while True:
            try:
                result = read()
            except RecordMismatch:
                if not self.look_further():
                    raise
            else:
                self._is_resolved = True
                return result

    # ---- the columns

    def _arrange(self) -> None:
        """Derive the columns, and what each part is read as, from the decoders' types and the options.

        With the values `{"id": 1, "note": null}` and the type double for `id`, the columns are `id`, `note` and
        `RECORD_COLUMNS`. `id` is given, and `note` is open.
        """
        options = self.options
        value_type = self.decoders["value"].type if options.schema is None else replaced(options.schema, {})
        self.has_fields = _fields_can_be_columns(value_type, is_given=options.schema is not None)
        if self.has_fields:
            fields = {field.name: field.type for field in value_type} | self._added
        else:
            fields = {"value": value_type}

        self.unknown_names: list[str] = []
        row = self._apply_given_types(pa.struct(fields | {"_key": self.decoders["key"].type}))
        available = {name: row[name].type for name in fields} | _record_columns(row["_key"].type)
        self.listed_names = ", ".join(list(available)[:_MAX_LISTED_NAMES])
        errors = ERROR_COLUMNS if options.keeps_errors else {}
        columns = self._choose_columns(available, errors)
        self.schema: pa.Schema = pa.schema(mapped(pa.struct(columns | errors), self._inferred_type))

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
        reading = self.options.inferred.get(path)
        return reading.type if reading is not None and leaf == pa.string() else leaf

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
        return [path for path in paths if not self._is_given(path)]

    # ---- the rows

    def batches(
        self,
        schema: pa.Schema | None = None,
        raw: Collection[str] = (),
        absent_names: AbsentNames | None = None,
    ) -> Iterator[pa.RecordBatch]:
        """Yield the rows. Raises `RecordMismatch`.

        Args:
            schema: The columns, if they differ from the scan's: with JSON for fields without values, or with `raw`.
            raw: Those of `_raw` and `_raw_key` that are filled in every row.
            absent_names: Is shown the rows together with their records.
        """
        schema = self.schema if schema is None else schema
        with closing(self.source.read(self.ranges)) as chunks:
            for chunk in latest_of(chunks) if self.options.latest else chunks:
                found = self._batch(chunk, raw)
                columns = [self._converted(found[field.name], field) for field in schema]
                rows = pa.record_batch(columns, schema.names)
                if absent_names is not None and absent_names.watches_objects:
                    self._find_absent_names(rows, chunk.records, absent_names)
                yield rows

    def _find_absent_names(self, rows: pa.RecordBatch, records: list[Record], absent_names: AbsentNames) -> None:
        if self.options.keeps_errors and (fits := rows["_error"].is_null()).false_count:  # a misfit is null too
            rows, records = rows.filter(fits), list(compress(records, fits.to_pylist()))
        is_verbatim = self.decoders["value"].format == "json" and not (self.given_paths or self.options.inferred)
        absent_names.add(rows, records, self._stored_in, is_verbatim=is_verbatim)

    def _stored_in(self, records: list[Record], columns: set[str]) -> Iterator[tuple[str, list[Any]]]:
        if "_key" in columns:
            yield "_key", self.decoders["key"].json_documents(records)
        if names := columns - {"_key"}:
            values = self.decoders["value"].json_documents(records)
            for name in names:
                yield name, [value.get(name) for value in values if value] if self.has_fields else values

    def _converted(self, column: pa.Array, field: pa.Field) -> pa.Array:
        target = ReadAs(field.type, inferred=self.options.inferred)
        return converted(column, target, {}, (field.name,))

    def _batch(self, chunk: RecordChunk, raw: Collection[str]) -> dict[str, pa.Array]:
        """Return the columns of some records by name, before the strings get their inferred types."""
        records = chunk.records
        parts, problems = self._decode(chunk)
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

    def _decode(self, chunk: RecordChunk) -> tuple[dict[str, pa.Array], dict[int, str]]:
        """Return the keys and values by part, and the problems by position. Raises `RecordMismatch`."""
        stops_early = not self.options.keeps_errors
        parts: dict[str, pa.Array] = {}
        problems: dict[int, str] = {}
        for part, target in self._targets.items():
            parts[part], found = self.decoders[part].decode(chunk.records, target, stops_early=stops_early)
            problems |= {at: f"the {part} does not fit: {problem}" for at, problem in found.items()}
        if problems and stops_early:
            first = min(problems)
            raise RecordMismatch(self.topic, chunk.partitions[first], chunk.records[first].offset, problems[first])
        return parts, problems


def _is_table(source: TopicSource) -> bool:
    """Return whether a topic is compacted. Its rows then must not depend on whether compaction has run."""
    is_compacted = source.is_compacted()
    if is_compacted is None:
        with only_warning():
            doubt(
                f"cannot see whether {source.topic!r} is compacted, which needs the permission DescribeConfigs, so its "
                "whole history is read; choose with --latest or --history (latest= in Python)"
            )
    return bool(is_compacted)


def _may_be_added(name: str) -> bool:
    """A name with a dot may be a path, and one with a leading underscore a misspelled column of the record."""
    return "." not in name and not name.startswith("_")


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
