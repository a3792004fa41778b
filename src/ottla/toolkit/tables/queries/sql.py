"""Run a query on topics with DuckDB.

A topic's columns come from a sample. If the query or a record does not fit them, the scan looks at the whole range and
the query runs again. So the result waits in a file until it is complete, and no row is ever taken back.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count, permutations
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import Any, Final

import duckdb
import pyarrow as pa
from pyarrow import types

from ottla.common.inputs.doubts import doubt
from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.columns import JSON, NO_FIELDS, replaced
from ottla.toolkit.tables.errors import RecordMismatch, TableError
from ottla.toolkit.tables.queries.conversions import Conversions
from ottla.toolkit.tables.queries.planner import Planner
from ottla.toolkit.tables.queries.refusals import Refusal, explained
from ottla.toolkit.tables.queries.result_types import Printed, typed_result
from ottla.toolkit.tables.queries.rounding import INTERPOLATES, rounding_in
from ottla.toolkit.tables.queries.statements import checked_query, quoted
from ottla.toolkit.tables.queries.stops import Stops, listed
from ottla.toolkit.tables.queries.topics import QueryTopics
from ottla.toolkit.tables.queries.words import Words
from ottla.toolkit.tables.scan import TopicScan, TypesChanged

BATCH_ROWS: Final = 10_000
RESULT_BYTES: Final = 8 * 1024 * 1024
"""A larger result waits in a file until it is complete."""

_SETTINGS: Final = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,  # or a table's name could mean one of our variables
}
_MISSING_TABLE: Final = re.compile(r"Table with name ([\w.-]+) does not exist!")
"""DuckDB's list of a query's tables fails on `JOIN ... USING`, so its errors say which ones to add."""
_CIRCULAR_CTE: Final = re.compile(r'Circular reference to CTE "([\w.-]+)"')
"""The error for a missing table whose name a CTE reuses, as in `WITH orders AS (FROM orders)`."""
_STRING: Final = re.compile(r"(?<!\[)'[^']*'")
"""A constant, unless it names a field, as in `trade['E']`."""
_AS_TEXT: Final = ("uhugeint", "bignum", "bit", "time with time zone", "variant")
"""DuckDB's types that lose their value in Arrow."""


class _Refusal(Exception):
    """DuckDB's error, or that of an option which names no field. Other columns may avoid it."""


@contextmanager
def query(
    text: str, topics: QueryTopics, named: Iterable[str], scratch: str, *, is_for_workbook: bool = False
) -> Iterator[tuple[pa.Schema, Iterator[pa.RecordBatch]]]:
    """Run a query to its end, and provide its columns and rows. Raises `TableError`, or the errors of a scan.

    Args:
        text: One query.
        topics: Opens the topics that it names.
        named: Topics that DuckDB would take for something else, such as `events.json`.
        scratch: A directory for what does not fit into memory.
        is_for_workbook: Whether to convert the fields that are only printed too, so that Excel can add them up.
    """
    while True:
        with SpooledTemporaryFile(RESULT_BYTES, dir=scratch) as result:
            attempt = _Attempt(text, topics, scratch, is_for_workbook)
            if (schema := attempt.run(set(named), result)) is not None:
                attempt.report_doubts()
                read_rows = partial(_read_rows, result, schema)
                yield typed_result(schema, read_rows, attempt.printed) if attempt.printed else (schema, read_rows())
                return


class _Attempt:
    """One run of a query, with the columns that the scans have now.

    Attributes:
        printed: For a workbook, the columns of the result that still need a type.
    """

    def __init__(self, text: str, topics: QueryTopics, scratch: str, is_for_workbook: bool) -> None:
        self._text, self._words, self._topics, self._scratch = text, Words(text), topics, scratch
        self._is_for_workbook = is_for_workbook
        self.printed: Printed = {}
        self._opened: dict[str, TopicScan] = {}
        self._streams: dict[str, _Stream] = {}
        self._errors: list[Exception] = []
        self._conversions: Conversions | None = None
        self._problems: list[str] = []

    @property
    def _scans(self) -> list[TopicScan]:
        """In the order in which the query names them."""
        names = sorted(self._opened, key=lambda name: self._words.position_of(name) or len(self._text))
        return [self._opened[name] for name in names]

    def run(self, named: set[str], result: Any) -> pa.Schema | None:
        """Write the rows to a file and return their columns, or None if the query must run again."""
        try:
            schema = self._execute(named, result)
        except TypesChanged as change:
            change.apply()
            return None
        except RecordMismatch as error:
            if error.topic in self._opened and self._opened[error.topic].look_further():
                return None
            raise
        except _Refusal as error:
            if self._change_columns(self._scans):
                return None
            conversions = self._conversions
            refusals = [Refusal(str(error), *each, conversions) for each in self._opened.items()] if conversions else []
            if any([refusal.use_notations() for refusal in refusals]):
                return None
            if conversions and all(one.is_failed_cast for one in refusals) and conversions.keep_joined_with_text():
                return None
            raise TableError(explained(str(error), refusals, self._words)) from None
        if schema is None or not self._words.reads_rows:
            return schema
        # DuckDB answers without a read if a type rules out every row, as it does for a field that is always null.
        unread = [stream.scan for stream in self._streams.values() if not stream.was_read]
        has_changed = self._change_columns(unread) or any([one.stops.use_notations() for one in self._streams.values()])
        return None if has_changed else schema

    def _change_columns(self, scans: list[TopicScan]) -> bool:
        """Try the ways to better columns in turn, and return whether one has changed any."""
        return bool(scans) and (
            any([scan.look_further() for scan in scans])
            or self._scans[0].add_fields(self._unknown_names())
            or any([scan.infer_from_all() for scan in scans])
        )

    def _unknown_names(self) -> list[str]:
        """The options apply to all topics of the query, so a field that they name need be in only one of them."""
        scans = self._scans
        return [
            name for scan in scans[:1] for name in scan.unknown_names if all(name in s.unknown_names for s in scans)
        ]

    def _execute(self, named: set[str], result: Any) -> pa.Schema | None:
        try:
            with duckdb.connect(config={**_SETTINGS, "temp_directory": self._scratch}) as database:
                database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET lock_configuration = true")
                relation, conversions = self._bind(database, named)
                has_unknown_join = conversions.plan.error and self._words.has("join")
                joins = permutations(self._opened, 2) if has_unknown_join else conversions.plan.joins
                if self._topics.settle(self._opened, joins) or self._check_plan(conversions):
                    return None
                if unknown := self._unknown_names():
                    known = self._scans[0].listed_names
                    raise _Refusal(f"no topic of the query has a field {unknown[0]!r}; the first has {known}")
                names, kinds = relation.columns, relation.types
                exported = _write_rows(relation, result)
                if self._is_for_workbook and self._topics.options.infers and self._words.reads_rows:
                    for name, fields in conversions.printed_fields().items():
                        self.printed[name] = [(self._opened[topic], path) for topic, path in fields]
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports a stream's error as the last two
            raise self._errors[0] if self._errors else _Refusal(str(error)) from None
        return pa.schema(zip(names, map(_with_json, exported, kinds, strict=False), strict=True))

    def _bind(self, database: Any, named: set[str]) -> tuple[Any, Conversions]:
        """Return the query as a relation. Each table that DuckDB does not find is opened as a topic."""
        planner = Planner(database.cursor(), checked_query(database, self._text), named)
        self._topics.expect(has_log=len(set(planner.tables)) != 1)
        missing = named
        while True:
            for name in missing:
                scan = self._opened[name] = self._topics.scan(name)
                if any(self._words.has(path[-1]) for path in scan.open_paths):
                    scan.resolve()
                planner.add(name, columns := _columns_of(scan), pa.schema(_for_duckdb(columns, {})))
            conversions = self._conversions = Conversions(planner, self._opened, self._words)
            if missing := self._missing_in(conversions.plan.error):
                continue
            conversions.choose()
            for name, scan in self._opened.items():
                self._streams[name] = _Stream(scan, Stops(name, scan, self._words, conversions), self._errors)
                database.register(name, self._streams[name])
            try:
                relation = database.sql(self._text).select("*")  # which makes repeated column names distinct
                break
            except (duckdb.CatalogException, duckdb.BinderException) as error:
                if not (missing := self._missing_in(str(error))):
                    # Without a plan, all fields were converted. This error may be about one that would have stayed.
                    raise _Refusal((planner.is_exact and conversions.plan.refusal) or str(error)) from None
        self._check_table_names(planner.tables)
        return _without_lossy_types(relation), conversions

    def _missing_in(self, error: str) -> set[str]:
        found = _MISSING_TABLE.search(error) or _CIRCULAR_CTE.search(error)
        return {found[1]} - self._opened.keys() if found else set()

    def _check_table_names(self, tables: list[tuple[str, str]]) -> None:
        """Refuse names for which DuckDB would read another topic: `Orders` or `main.orders`, and `orders`."""
        for schema, name in tables:
            if schema and name in self._streams:
                raise TableError(f'put the name of a topic in double quotes: "{schema}.{name}"')
            for topic in self._streams.keys() - {name}:
                if topic.lower() == name.lower():
                    raise TableError(f"SQL cannot tell {name!r} from the topic {topic!r}; use one spelling in a query")

    def _check_plan(self, conversions: Conversions) -> bool:
        """Find what DuckDB would round or merge. Return True if inferred decimals have become doubles instead."""
        if not self._words.reads_rows:
            return False
        rounding = rounding_in(conversions.plan)
        may_round = rounding or (conversions.plan.error and any(map(self._words.has, INTERPOLATES)))
        if may_round and any([scan.prefer_doubles() for scan in self._scans]):
            return True
        self._problems = [f"DuckDB would round {rounding}"] if rounding else []
        for (topic, path), version in conversions.doubtful_versions().items():
            self._problems.append(
                f"{listed([path])} of {topic!r} may hold versions, such as {version!r}, but the query would read them "
                f"as numbers; for numbers, add {type_option(path, 'double')} (for versions, "
                f"add {type_option(path, 'string')}, and order or compare them as string_split(NAME, '.')::int[])"
            )
        return False

    def report_doubts(self) -> None:
        """Report what makes the result wrong, before any of it is printed."""
        without_strings = _STRING.sub("", self._text)
        for topic, stream in self._streams.items():
            for name, new in stream.renamed.items():
                if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", without_strings):
                    doubt(f"{topic!r} has fields whose names differ only in case, so {name!r} is {new!r} in SQL")
        streams = self._streams.values() if self._words.reads_rows else ()
        if problems := self._problems + [problem for stream in streams for problem in stream.stops.problems()]:
            doubt("; ".join(problems))


class _Stream:
    """A scan as DuckDB reads it. It keeps the errors, of which DuckDB reports only the text.

    Attributes:
        renamed: The fields that have another name in SQL.
        schema: The columns that DuckDB gets.
    """

    def __init__(self, scan: TopicScan, stops: Stops, errors: list[Exception]) -> None:
        self.scan, self.stops, self._errors = scan, stops, errors
        self.renamed: dict[str, str] = {}
        self._stops_lock = Lock()  # DuckDB may read a topic twice at the same time
        self._columns = _columns_of(scan)
        self.schema = pa.schema(_for_duckdb(self._columns, self.renamed))
        self.was_read = False

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self.schema, self._batches()).__arrow_c_stream__()

    def _batches(self) -> Iterator[pa.RecordBatch]:
        try:
            self.was_read = True
            for batch in self.scan.batches(pa.schema(self._columns), absent_names=self.stops.absent_names):
                with self._stops_lock:
                    self.stops.add(batch)
                yield _viewed_as(batch, self.schema)
        except Exception as error:
            self._errors.append(error)
            raise


def _columns_of(scan: TopicScan) -> pa.DataType:
    return replaced(pa.struct(scan.schema), {NO_FIELDS: JSON})


def _viewed_as(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    arrays = [column.view(kind) for column, kind in zip(batch.columns, schema.types, strict=True)]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _for_duckdb(kind: pa.DataType, renamed: dict[str, str]) -> pa.DataType:
    """Return a type with the same layout, of which DuckDB loses nothing. It reads an exported file in the same way.

    DuckDB ignores the case of names, and its intervals have no nanoseconds.
    """
    if types.is_struct(kind):
        given, fields = set(map(str.lower, kind.names)), dict[str, pa.Field]()
        for field in kind:
            name = field.name
            if name.lower() in fields:
                names = (f"{field.name}_{number}" for number in count(1))
                name = renamed[field.name] = next(one for one in names if one.lower() not in {*given, *fields})
            fields[name.lower()] = pa.field(name, _for_duckdb(field.type, renamed))
        return pa.struct(fields.values())
    if types.is_map(kind):
        return pa.map_(kind.key_type, _for_duckdb(kind.item_type, renamed))
    if types.is_list(kind):
        return pa.list_(_for_duckdb(kind.value_type, renamed))
    return pa.int64() if types.is_duration(kind) else kind


def _without_lossy_types(relation: Any) -> Any:
    columns = []
    for number, (name, kind) in enumerate(zip(relation.columns, relation.types, strict=True), 1):
        cast = "::VARCHAR" if kind.id in _AS_TEXT else ""
        columns.append(f"#{number}{cast} AS {quoted(name)}")
    return relation.select(", ".join(columns))


def _write_rows(relation: Any, file: Any) -> list[pa.DataType]:
    """Run a query into a file, and return the types that its columns have there."""
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    with relation.to_arrow_reader(BATCH_ROWS) as rows, pa.ipc.new_stream(file, rows.schema, options=options) as writer:
        for batch in rows:
            writer.write_batch(batch)
        return list(rows.schema.types)


def _read_rows(file: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    file.seek(0)
    return (_viewed_as(batch, schema) for batch in pa.ipc.open_stream(file))


def _with_json(kind: pa.DataType, original: Any) -> pa.DataType:
    """Restore the type of JSON values, which DuckDB exports as plain text."""
    if original.id == "struct":
        fields = zip(kind, original.children, strict=True)
        return pa.struct([field.with_type(_with_json(field.type, child)) for field, (_, child) in fields])
    if original.id == "list":
        return pa.list_(_with_json(kind.value_type, original.children[0][1]))
    if original.id == "map":
        return pa.map_(kind.key_type, _with_json(kind.item_type, original.children[1][1]))
    return JSON if str(original) == "JSON" else kind
