"""A range of a topic with its columns, which come from a sample and change only when `look_further` is called."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Final, Self, TypeVar

import pyarrow as pa
import pyarrow.compute as pc

from ottla.model import NO_TIMESTAMP_MS
from ottla.search.fetching import Ranges, count
from ottla.tables.choosing import path_to, with_type
from ottla.tables.columns import ReadAs, converted, is_open, leaves_of, mapped, replaced
from ottla.tables.decoding import PartDecoder
from ottla.tables.errors import Path, RecordMismatch, TableError
from ottla.tables.ranges import RecordChunk, TopicSource, latest_of
from ottla.tables.sampling import SAMPLE_OFFSETS, ScanOptions, decoders_for, learn
from ottla.tables.string_types import StringInference
from ottla.tables.strings import Reading

_TIMESTAMP: Final = pa.timestamp("ms", "UTC")
_HEADERS: Final = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
RECORD_COLUMNS: Final = ("_partition", "_offset", "_timestamp", "_key", "_headers", "_tombstone")
ERROR_COLUMNS: Final = {"_error": pa.string(), "_raw": pa.binary(), "_raw_key": pa.binary()}
_RESERVED: Final = frozenset({*RECORD_COLUMNS, *ERROR_COLUMNS})

T = TypeVar("T")


class TopicScan:
    """Reads the range again for each use.

    Attributes:
        schema: The columns. A field that has had no value yet is null or a struct without fields.
        has_fields: Whether the values' fields are columns. Otherwise they are the column `value`.
        open_paths: The fields whose types further records may change.
        given_paths: The fields whose types the user has set.
        unknown_names: The names in the options that no field has.
    """

    def __init__(
        self, source: TopicSource, ranges: Ranges, decoders: Mapping[str, PartDecoder], options: ScanOptions
    ) -> None:
        self.source, self.ranges, self.decoders, self.options = source, ranges, decoders, options
        self.topic = source.topic
        self._is_resolved = all(decoder.has_seen_all for decoder in decoders.values())
        self._added: dict[str, pa.DataType] = {}
        self._arrange()

    @classmethod
    def sampled(cls, source: TopicSource, ranges: Ranges, options: ScanOptions) -> Self:
        """Read the sample and, with `infer_types`, the whole range. Only the latter raises `RecordMismatch`."""
        scan = cls(source, ranges, decoders_for(source, ranges, options), options)
        if options.infer_types:
            scan._infer_types()
        return scan

    def paths_of(self, kind: pa.DataType) -> list[Path]:
        """Return the fields of the keys and values that have this type without the user having set it."""
        return [
            path
            for path, leaf in leaves_of(pa.struct(self.schema))
            if leaf == kind
            and (path[0] == "_key" or (path[0] not in _RESERVED and self.options.schema is None))
            and not self._is_given(path)
        ]

    def _is_given(self, path: Path) -> bool:
        return any(path[: len(given)] == given for given in self.given_paths)

    def _infer_types(self) -> None:
        """Read all rows before any is used, since the last one may turn a column back into text."""
        if self.unknown_names:
            self.look_further(widens=True)
        scan = self
        if not count(self.ranges):  # a query must still find its types when no records are new
            last = {key: offsets[-SAMPLE_OFFSETS:] for key, offsets in self.source.resolve(None, None, None).items()}
            scan = TopicScan(self.source, last, self.decoders, replace(self.options, keeps_errors=True))
        self.options = replace(self.options, inferred=scan.retrying(scan._string_types))
        self._arrange()

    def _string_types(self) -> dict[Path, Reading]:
        inferences = list(map(StringInference, self.paths_of(pa.string())))
        for batch in self.batches():
            for inference in inferences:
                inference.add(batch)
        return {inference.path: inference.reading for inference in inferences}

    def require_names(self) -> None:
        """Find the fields that the options name. One that has a type but no values is added. Raises `TableError`."""
        if self.unknown_names:
            self.look_further(widens=True)
        if self.has_fields:
            self._added = {name: self.options.types[name] for name in self.unknown_names if name in self.options.types}
            self._added = {name: kind for name, kind in self._added.items() if "." not in name and name[:1] != "_"}
            self._arrange()
        if self.unknown_names:
            raise TableError(f"{self.topic!r} has no field {self.unknown_names[0]!r}; it has {self.listed_names}")

    def resolve(self) -> bool:
        """Give the open fields the types of the whole range, and return whether a column has changed."""
        return bool(self.open_paths) and not self._is_resolved and self.look_further()

    def look_further(self, *, widens: bool = False) -> bool:
        """Take types from the whole range, and return whether a column has changed."""
        widens = widens or (self.options.widens and not self.options.keeps_errors)
        if not widens and (self._is_resolved or not self.open_paths):
            return False
        before = self.schema
        learn(self.source, [self.ranges], [decoder for decoder in self._in_use if not decoder.has_seen_all])
        for decoder in self._in_use:
            decoder.has_seen_all = True
            decoder.settle(only_open=not widens)
        self._is_resolved = True
        self._arrange()
        return bool(self.schema != before)

    def retrying(self, read: Callable[[], T]) -> T:
        """Call a function that reads all batches. It is repeated if a record needs a look further."""
        if self.options.keeps_errors:  # a mismatch then becomes an `_error`, and would never cause a look further
            self.resolve()
        while True:
            try:
                result = read()
            except RecordMismatch:
                if not self.look_further():
                    raise
            else:
                self._is_resolved = True
                return result

    def _arrange(self) -> None:
        """Derive the columns, and what each part is read as, from the decoders' types and the options.

        With the values `{"id": 1, "note": null}` and the type double for `id`, the columns are `id`, `note` and
        `RECORD_COLUMNS`. `id` is given, and `note` is open.
        """
        options, key, value = self.options, self.decoders["key"], self.decoders["value"]
        kind = value.type if options.schema is None else replaced(options.schema, {})
        self.has_fields = (
            pa.types.is_struct(kind)
            and (kind.num_fields > 0 or options.schema is not None)
            and _RESERVED.isdisjoint(map(str.lower, kind.names))
        )
        fields = {one.name: one.type for one in kind} | self._added if self.has_fields else {"value": kind}
        row, given, self.unknown_names = pa.struct(fields | {"_key": key.type}), set[Path](), []
        for name, wanted in options.types.items():
            if (path := path_to(row, name)) is None:
                self.unknown_names.append(name)
            else:
                row = with_type(row, path, wanted)
                given.add(path)
        kinds = (pa.int32(), pa.int64(), _TIMESTAMP, row["_key"].type, _HEADERS, pa.bool_())
        columns = {name: row[name].type for name in fields} | dict(zip(RECORD_COLUMNS, kinds, strict=True))
        errors = ERROR_COLUMNS if options.keeps_errors else {}
        self.listed_names = ", ".join(list(columns)[:50])
        if options.columns is not None:
            self.unknown_names += [name for name in options.columns if name not in columns | errors]
            names = [name for name in options.columns if name in columns]
            columns = {name: columns[name] for name in names or ["_offset"]}  # a table needs a column
        self.schema: pa.Schema = pa.schema(mapped(pa.struct(columns | errors), self._inferred_type))
        self.given_paths = frozenset(given)

        def target(name: str) -> ReadAs:
            return ReadAs(columns[name], frozenset(path[1:] for path in given if path[0] == name))

        self._targets = {"key": target("_key")} if "_key" in columns else {}
        if chosen := {name: kind for name, kind in columns.items() if name in fields}:
            whole = ReadAs(pa.struct(chosen), self.given_paths, is_partial=options.columns is not None)
            self._targets["value"] = whole if self.has_fields else target("value")
        learning = [part for part in self._targets if part == "key" or options.schema is None]
        self._in_use = [self.decoders[part] for part in ("key", "value") if part in learning or self.unknown_names]
        starts: dict[str, Path] = {"key": ("_key",), "value": () if self.has_fields else ("value",)}
        self.open_paths = [
            path
            for part in learning
            for path, leaf in leaves_of(self.decoders[part].learnt_type, starts[part])
            if (is_open(leaf) or self.decoders[part].may_be_text) and path[0] in columns and not self._is_given(path)
        ]

    def _inferred_type(self, path: Path, leaf: pa.DataType) -> pa.DataType:
        return self.options.inferred.get(path, Reading(leaf)).type if leaf == pa.string() else leaf

    def batches(self, schema: pa.Schema | None = None, raw: Collection[str] = ()) -> Iterator[pa.RecordBatch]:
        """Yield the rows. Raises `RecordMismatch`.

        Args:
            schema: The columns, if they differ from the scan's: with JSON for fields without values, or with `raw`.
            raw: Those of `_raw` and `_raw_key` that are filled in every row.
        """
        schema = self.schema if schema is None else schema
        inferred = self.options.inferred
        with closing(self.source.read(self.ranges)) as chunks:
            for chunk in latest_of(chunks) if self.options.latest else chunks:
                found = self._batch(chunk, raw)
                columns = [
                    converted(found[one.name], ReadAs(one.type, inferred=inferred), {}, (one.name,)) for one in schema
                ]
                yield pa.record_batch(columns, schema.names)

    def _batch(self, chunk: RecordChunk, raw: Collection[str]) -> dict[str, pa.Array]:
        records, stops_early = chunk.records, not self.options.keeps_errors
        parts, problems = {}, dict[int, str]()
        for part, target in self._targets.items():
            parts[part], found = self.decoders[part].decode(records, target, stops_early=stops_early)
            problems |= {at: f"the {part} does not fit: {problem}" for at, problem in found.items()}
        if problems and stops_early:
            first = min(problems)
            raise RecordMismatch(self.topic, chunk.partitions[first], records[first].offset, problems[first])
        timestamps = pa.array([record.timestamp for record in records], pa.int64())
        columns = {
            "value": (values := parts.get("value")),
            "_partition": pa.array(chunk.partitions, pa.int32()),
            "_offset": pa.array([record.offset for record in records], pa.int64()),
            "_timestamp": pc.if_else(pc.equal(timestamps, NO_TIMESTAMP_MS), None, timestamps).cast(_TIMESTAMP),
            "_key": parts.get("key"),
            "_headers": pa.array([record.headers for record in records], _HEADERS),
            "_tombstone": pa.array([record.value is None for record in records], pa.bool_()),
        }
        if self.has_fields and values is not None:
            columns |= zip(values.type.names, values.flatten(), strict=True)
        if not stops_early:
            errors: list[list[Any]] = [[None] * len(records) for _ in ERROR_COLUMNS]
            for at, problem in problems.items():
                text = problem.encode(errors="backslashreplace")
                errors[0][at], errors[1][at], errors[2][at] = text, records[at].value, records[at].key
            columns |= zip(ERROR_COLUMNS, map(pa.array, errors, ERROR_COLUMNS.values()), strict=True)
        for name in raw:
            columns[name] = pa.array([one.key if name == "_raw_key" else one.value for one in records], pa.binary())
        return columns
