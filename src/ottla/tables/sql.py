"""Run a query on topics with DuckDB."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any, Final

import duckdb
import pyarrow as pa
from pyarrow import types

from ottla.doubts import doubt
from ottla.tables.columns import JSON
from ottla.tables.errors import TableError
from ottla.tables.topic import TopicTable

BATCH_ROWS: Final = 10_000

_SETTINGS: Final = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,  # or a table's name could mean one of our variables
}
_QUERIES: Final = ("SELECT", "EXPLAIN", "MULTI")
"""DESCRIBE and SUMMARIZE are of the first type, and PIVOT is of the last."""
_MISSING_TABLE: Final = re.compile(r"Table with name ([\w.-]+) does not exist!")
"""DuckDB's list of a query's tables fails on `JOIN ... USING`, so its errors say which ones to add."""
_TABLE_IN_TREE: Final = re.compile(r'(?:"schema_name":"([^"]+)",)?"table_name":"([^"]+)"')
_HINTS: Final = {
    "does not exist because schema": "Put a topic's name in double quotes",
    "No files found that match": "If that is a topic, also name it with --topic",
}
_AS_TEXT: Final = ("uhugeint", "bignum", "bit", "time with time zone", "variant")
"""DuckDB's types that lose their value in Arrow."""


class _TopicScan:
    """Keeps a table's errors, of which DuckDB reports only the text."""

    def __init__(self, table: TopicTable, text: str, errors: list[Exception]) -> None:
        self._table, self._errors = table, errors
        renamed: dict[str, str] = {}
        self._schema = pa.schema(_for_duckdb(pa.struct(table.schema), renamed))
        for name, new in renamed.items():
            if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text):
                doubt(f"{table.topic!r} has fields whose names differ only in case, so {name!r} is {new!r} in SQL")

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self._schema, self._batches()).__arrow_c_stream__()

    def _batches(self) -> Iterator[pa.RecordBatch]:
        try:
            for batch in self._table.batches():
                columns = [one.view(kind) for one, kind in zip(batch.columns, self._schema.types, strict=True)]
                yield pa.RecordBatch.from_arrays(columns, schema=self._schema)
        except Exception as error:
            self._errors.append(error)
            raise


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


@contextmanager
def query(
    text: str, open_topic: Callable[[str], TopicTable], topics: Iterable[str], scratch: str
) -> Iterator[tuple[list[str], Iterator[list[pa.Array]]]]:
    """Provide the result's column names and its batches. Raises `TableError`, or the errors of a table.

    Args:
        text: One query.
        open_topic: Returns the table for a name in the query.
        topics: Names that DuckDB would take for something else, such as `events.json`.
        scratch: A directory for what does not fit into memory.
    """
    errors: list[Exception] = []

    @contextmanager
    def translated() -> Iterator[None]:
        try:
            yield
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports a stream's error as the last two
            problem = " ".join(str(error).partition("\n\nLINE ")[0].split())
            hints = [hint for sign, hint in _HINTS.items() if sign in problem]
            raise errors[0] if errors else TableError(" ".join([problem, *map("({})".format, hints)])) from None

    def batches(relation: Any) -> Iterator[list[pa.Array]]:
        kinds = relation.types
        with translated(), relation.to_arrow_reader(BATCH_ROWS) as reader:
            for batch in reader:
                yield [one.view(_with_json(one.type, kind)) for one, kind in zip(batch.columns, kinds, strict=True)]

    with duckdb.connect(config={**_SETTINGS, "temp_directory": scratch}) as database:
        with translated():
            database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET lock_configuration = true")
            _check_is_query(database, text)
            relation = _bind(database, text, lambda name: _TopicScan(open_topic(name), text, errors), topics)
            relation = _without_lossy_types(relation)
        yield relation.columns, batches(relation)


def _check_is_query(database: Any, text: str) -> None:
    """Refuse other statements, among which is INSTALL."""
    try:
        kinds = [statement.type.name for statement in database.extract_statements(text)]
    except ValueError:  # DuckDB's Python package has no name for some
        kinds = []
    if len(kinds) != 1 or kinds[0] not in _QUERIES:
        raise TableError("expected one query, such as SELECT, DESCRIBE, SUMMARIZE or PIVOT; topics are only read")


def _bind(database: Any, text: str, scan: Callable[[str], _TopicScan], topics: Iterable[str]) -> Any:
    names = set(topics)
    for name in names:
        database.register(name, scan(name))
    while True:
        try:
            relation = database.sql(text).select("*")  # which makes repeated column names distinct
            break
        except duckdb.CatalogException as error:
            if (found := _MISSING_TABLE.search(str(error))) is None or found[1] in names:
                raise
        names.add(found[1])
        database.register(found[1], scan(found[1]))
    _check_names(database, text, names)
    return relation


def _check_names(database: Any, text: str, topics: set[str]) -> None:
    """Refuse names for which DuckDB would read another topic: `Orders` or `main.orders`, and `orders`."""
    ((tree,),) = database.execute("SELECT json_serialize_sql(?, skip_empty := true)", [text]).fetchall()
    for schema, name in _TABLE_IN_TREE.findall(tree):
        if schema and name in topics:
            raise TableError(f'put the name of a topic in double quotes: "{schema}.{name}"')
        for topic in topics - {name}:
            if topic.lower() == name.lower():
                raise TableError(f"SQL cannot tell {name!r} from the topic {topic!r}; use one spelling in a query")


def _without_lossy_types(relation: Any) -> Any:
    columns = [
        f"#{number}{'::VARCHAR' * (kind.id in _AS_TEXT)} AS " + '"{}"'.format(name.replace('"', '""'))
        for number, (name, kind) in enumerate(zip(relation.columns, relation.types, strict=True), 1)
    ]
    return relation.select(", ".join(columns))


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
