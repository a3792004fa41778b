"""Run a query on topics with DuckDB.

A topic's columns come from a sample. If the query or a record does not fit them, the scan looks at the whole range and
the query runs again. So the result waits in a file until it is complete, and no row is ever taken back.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import Any, Final

import duckdb
import pyarrow as pa
from pyarrow import types

from ottla.common.inputs.doubts import doubt
from ottla.toolkit.tables.columns import JSON, NO_FIELDS, replaced
from ottla.toolkit.tables.errors import Path, RecordMismatch, TableError
from ottla.toolkit.tables.queries.refusals import explained
from ottla.toolkit.tables.queries.rounding import rounds_decimals
from ottla.toolkit.tables.queries.statements import check_is_query, mentions
from ottla.toolkit.tables.queries.stops import Stops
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
_TABLE_IN_TREE: Final = re.compile(r'(?:"schema_name":"([^"]+)",)?"table_name":"([^"]+)"')
_NEEDS_TEXT: Final = re.compile(r"when casting from source column|Cannot compare values of type")
_STRING: Final = re.compile(r"(?<!\[)'[^']*'")
"""A constant, unless it names a field, as in `trade['E']`."""
_AS_TEXT: Final = ("uhugeint", "bignum", "bit", "time with time zone", "variant")
"""DuckDB's types that lose their value in Arrow."""


class _Refusal(Exception):
    """DuckDB's error, or that of an option which names no field. Other columns may avoid it."""


@contextmanager
def query(
    text: str, topics: QueryTopics, named: Iterable[str], scratch: str
) -> Iterator[tuple[pa.Schema, Iterator[pa.RecordBatch]]]:
    """Run a query to its end, and provide its columns and rows. Raises `TableError`, or the errors of a scan.

    Args:
        text: One query.
        topics: Opens the topics that it names.
        named: Topics that DuckDB would take for something else, such as `events.json`.
        scratch: A directory for what does not fit into memory.
    """
    words = Words(text)
    if words.interpolates:  # DuckDB cuts the median of the decimals 1.5 and 2.0 to 1.7
        topics.options = replace(topics.options, prefers_decimals=False)
    while True:
        with SpooledTemporaryFile(RESULT_BYTES, dir=scratch) as result:
            attempt = _Attempt(text, words, topics, scratch)
            if (schema := attempt.run(named, result)) is not None:
                attempt.report_doubts()
                result.seek(0)
                yield schema, (_viewed_as(batch, schema) for batch in pa.ipc.open_stream(result))
                return


class _Attempt:
    """One run of a query, with the columns that the scans have now."""

    def __init__(self, text: str, words: Words, topics: QueryTopics, scratch: str) -> None:
        self._text, self._words, self._topics, self._scratch = text, words, topics, scratch
        self._streams: dict[str, _Stream] = {}
        self._errors: list[Exception] = []

    @property
    def _scans(self) -> list[TopicScan]:
        """In the order in which the query names them."""
        names = sorted(self._streams, key=lambda name: self._words.position_of(name) or len(self._text))
        return [self._streams[name].scan for name in names]

    def run(self, named: Iterable[str], result: Any) -> pa.Schema | None:
        """Write the rows to a file and return their columns, or None if the query must run again."""
        try:
            schema = self._execute(named, result)
        except TypesChanged as change:
            change.apply()
            return None
        except RecordMismatch as error:
            if error.topic in self._streams and self._streams[error.topic].scan.look_further():
                return None
            raise
        except _Refusal as refusal:
            texts = [path for scan in self._scans for path in scan.paths_of(pa.string())]
            if self._change_columns(self._scans) or (_NEEDS_TEXT.search(str(refusal)) and self._join_as_text(texts)):
                return None
            raise TableError(explained(str(refusal), self._scans, self._words)) from None
        if self._join_as_text(path for stream in self._streams.values() for path in stream.stops.joined_codes):
            return None
        # DuckDB answers without a read if a type rules out every row, as it does for a field that is always null.
        unread = [stream.scan for stream in self._streams.values() if not stream.was_read]
        return None if schema is None or (self._words.reads_rows and self._change_columns(unread)) else schema

    def _change_columns(self, scans: list[TopicScan]) -> bool:
        """Try the ways to better columns in turn, and return whether one has changed any."""
        return bool(scans) and (
            any([scan.look_further() for scan in scans])
            or self._scans[0].add_fields(self._unknown_names())
            or any([scan.infer_from_all() for scan in scans])
        )

    def _join_as_text(self, texts: Iterable[Path]) -> bool:
        """Keep as text the fields that the query joins with these fields of text, and return whether there are any.

        Ids may all be numbers while a key is `guest` or `007`. DuckDB would fail at `guest`, and join 7 with `007`.
        """
        names = {name for path in texts for name in self._words.joined_with(path[-1])}
        return any([scan.keep_as_text(names) for scan in self._scans])

    def _prefer_doubles(self, database: Any) -> bool:
        """Give up the inferred decimals if DuckDB would round them, and return whether that has changed a column."""
        scans = [scan for scan in self._scans if any(types.is_decimal(one.type) for one in scan.inferred.values())]
        if not scans or not self._words.reads_rows:
            return False
        tables = {name: stream.schema for name, stream in self._streams.items()}
        return rounds_decimals(database, self._text, tables) and any([scan.prefer_doubles() for scan in scans])

    def _unknown_names(self) -> list[str]:
        """The options apply to all topics of the query, so a field that they name need be in only one of them."""
        scans = self._scans
        return [
            name for scan in scans[:1] for name in scan.unknown_names if all(name in s.unknown_names for s in scans)
        ]

    def _execute(self, named: Iterable[str], result: Any) -> pa.Schema | None:
        try:
            with duckdb.connect(config={**_SETTINGS, "temp_directory": self._scratch}) as database:
                database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET lock_configuration = true")
                check_is_query(database, self._text)
                relation = _without_lossy_types(self._bind(database, named))
                if self._topics.settle(self._streams) or self._prefer_doubles(database):
                    return None
                if unknown := self._unknown_names():
                    listed = self._scans[0].listed_names
                    raise _Refusal(f"no topic of the query has a field {unknown[0]!r}; the first has {listed}")
                names, kinds = relation.columns, relation.types
                exported = _write_rows(relation, result)
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports a stream's error as the last two
            raise self._errors[0] if self._errors else _Refusal(str(error)) from None
        return pa.schema(zip(names, map(_with_json, exported, kinds, strict=False), strict=True))

    def _bind(self, database: Any, named: Iterable[str]) -> Any:
        """Return the query as a relation. Each table that DuckDB does not find is opened as a topic."""
        ((tree,),) = database.execute("SELECT json_serialize_sql(?, skip_empty := true)", [self._text]).fetchall()
        tables = _TABLE_IN_TREE.findall(tree)
        self._topics.expect(has_log=len(set(tables)) != 1)

        def register(name: str) -> None:
            scan = self._topics.scan(name)
            if any(mentions(self._text, path[-1]) for path in scan.open_paths):
                scan.resolve()
            self._streams[name] = _Stream(scan, self._words, self._errors)
            database.register(name, self._streams[name])

        for name in set(named):
            register(name)
        while True:
            try:
                relation = database.sql(self._text).select("*")  # which makes repeated column names distinct
                break
            except (duckdb.CatalogException, duckdb.BinderException) as error:
                found = _MISSING_TABLE.search(str(error)) or _CIRCULAR_CTE.search(str(error))
                if found is None or found[1] in self._streams:
                    raise
            register(found[1])
        self._check_table_names(tables)
        return relation

    def _check_table_names(self, tables: list[tuple[str, str]]) -> None:
        """Refuse names for which DuckDB would read another topic: `Orders` or `main.orders`, and `orders`."""
        for schema, name in tables:
            if schema and name in self._streams:
                raise TableError(f'put the name of a topic in double quotes: "{schema}.{name}"')
            for topic in self._streams.keys() - {name}:
                if topic.lower() == name.lower():
                    raise TableError(f"SQL cannot tell {name!r} from the topic {topic!r}; use one spelling in a query")

    def report_doubts(self) -> None:
        """Report what makes the result wrong, before any of it is printed."""
        without_strings = _STRING.sub("", self._text)
        for topic, stream in self._streams.items():
            for name, new in stream.renamed.items():
                if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", without_strings):
                    doubt(f"{topic!r} has fields whose names differ only in case, so {name!r} is {new!r} in SQL")
        streams = self._streams.values() if self._words.reads_rows else ()
        if problems := [problem for stream in streams for problem in stream.stops.problems()]:
            doubt("; ".join(problems))


class _Stream:
    """A scan as DuckDB reads it. It keeps the errors, of which DuckDB reports only the text.

    Attributes:
        renamed: The fields that have another name in SQL.
        schema: The columns that DuckDB gets.
    """

    def __init__(self, scan: TopicScan, words: Words, errors: list[Exception]) -> None:
        self.scan, self._errors = scan, errors
        self.renamed: dict[str, str] = {}
        self.stops = Stops(scan, words)
        self._stops_lock = Lock()  # DuckDB may read a topic twice at the same time
        self._columns = replaced(pa.struct(scan.schema), {NO_FIELDS: JSON})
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
        escaped = name.replace('"', '""')
        columns.append(f'#{number}{cast} AS "{escaped}"')
    return relation.select(", ".join(columns))


def _write_rows(relation: Any, file: Any) -> list[pa.DataType]:
    """Run a query into a file, and return the types that its columns have there."""
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    with relation.to_arrow_reader(BATCH_ROWS) as rows, pa.ipc.new_stream(file, rows.schema, options=options) as writer:
        for batch in rows:
            writer.write_batch(batch)
        return list(rows.schema.types)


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
