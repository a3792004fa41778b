"""Run a query on topics with DuckDB."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import accumulate, count, pairwise
from tempfile import SpooledTemporaryFile
from typing import Any, Final

import duckdb
import pyarrow as pa
from pyarrow import types

from ottla.doubts import doubt
from ottla.tables.columns import JSON, NO_FIELDS, ReadAs, converted, leaves_of, replaced
from ottla.tables.comparisons import Checks, json_problem
from ottla.tables.errors import RecordMismatch, TableError
from ottla.tables.plans import FieldOrigin, ValueUse, uses_in
from ottla.tables.scan import TopicScan

BATCH_ROWS: Final = 10_000
RESULT_BYTES: Final = 8 * 1024 * 1024
"""A larger result waits in a file until it is complete."""

_SETTINGS: Final = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,  # or a table's name could mean one of our variables
}
_UNUSUAL_SPACE: Final = re.compile(r"[\xa0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
"""DuckDB's parser takes these for spaces, but its tokenizer does not."""
_INNER_COPY: Final = re.compile(rb"\b(as|materialized)( \()+ copy\b")
"""WITH also takes COPY, and the statement still counts as a SELECT."""
_QUERY_START: Final = re.compile(rb"select|from|with|(un)?pivot\w*|values|table|desc(ribe)?|summarize|show|\(")
"""A PIVOT makes any statement one of the type MULTI, also COPY. Other queries are of the type SELECT."""
_MISSING_TABLE: Final = re.compile(r"Table with name ([\w.-]+) does not exist!")
"""DuckDB's list of a query's tables fails on `JOIN ... USING`, so its errors say which ones to add."""
_TABLE_IN_TREE: Final = re.compile(r'(?:"schema_name":"([^"]+)",)?"table_name":"([^"]+)"')
_HINTS: Final = {
    "does not exist because schema": "Put a topic's name in double quotes",
    "No files found that match": "If that is a topic, also name it with --topic",
}
_FILE_FUNCTION: Final = re.compile(rb"read_\w+|parquet_scan|glob")
_PROBE: Final = "SELECT max(x) FROM probe WHERE y > 9"
_PROBE_USES: Final = {
    (ValueUse.AS_SCALAR, FieldOrigin("probe", ("x",))),
    (ValueUse.AS_INTEGER, FieldOrigin("probe", ("y",))),
}
"""DuckDB does not document its plans, so a query with known uses shows whether we still understand them."""
_AS_TEXT: Final = ("uhugeint", "bignum", "bit", "time with time zone", "variant")
"""DuckDB's types that lose their value in Arrow."""


class _Stream:
    """A scan as DuckDB reads it. It keeps the errors, of which DuckDB reports only the text."""

    def __init__(self, scan: TopicScan, errors: list[Exception]) -> None:
        self._scan, self._errors = scan, errors
        self._kinds = [replaced(kind, {NO_FIELDS: JSON}) for kind in scan.schema.types]
        self.renamed: dict[str, str] = {}
        self.schema = pa.schema(_for_duckdb(pa.struct(zip(scan.schema.names, self._kinds, strict=True)), self.renamed))
        self.checks = Checks(scan.topic, self.schema, ())
        self.was_read = False

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self.schema, self._batches()).__arrow_c_stream__()

    def check_for(self, uses: Iterable[tuple[ValueUse, FieldOrigin]]) -> None:
        self.checks = Checks(self._scan.topic, self.schema, uses)
        if self.was_read and self.checks:  # DuckDB runs a PIVOT as soon as it is bound
            for _ in self._batches():
                pass

    def _batches(self) -> Iterator[pa.RecordBatch]:
        try:
            self.was_read = True
            for read in self._scan.batches():
                columns = zip(read.columns, self._kinds, self.schema.types, strict=True)
                arrays = [converted(one, ReadAs(kind), {}).view(shown) for one, kind, shown in columns]
                batch = pa.RecordBatch.from_arrays(arrays, schema=self.schema)
                self.checks.check(batch)
                yield batch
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
    text: str, open_topic: Callable[[str], TopicScan], topics: Iterable[str], scratch: str
) -> Iterator[tuple[list[str], Iterator[list[pa.Array]]]]:
    """Run a query to its end, and provide the column names and batches. Raises `TableError`, or the errors of a scan.

    Args:
        text: One query.
        open_topic: Returns the scan for a name in the query.
        topics: Names that DuckDB would take for something else, such as `events.json`.
        scratch: A directory for what does not fit into memory.
    """
    scans: dict[str, TopicScan] = {}

    def scan_of(name: str) -> TopicScan:
        if name not in scans:
            scans[name] = open_topic(name)
            if scans[name].options.keeps_errors or any(_mentions(text, path[-1]) for path in scans[name].open_paths):
                scans[name].resolve()
        return scans[name]

    while True:
        with SpooledTemporaryFile(RESULT_BYTES, dir=scratch) as result:
            try:
                names, kinds = _Attempt(text, scan_of, scratch).run(topics, result)
            except RecordMismatch as error:
                if not scans[error.topic].look_further():
                    raise
            except _Outdated:
                continue
            except _NotBound as error:
                if not any([scan.look_further() for scan in scans.values()]):
                    raise TableError(str(error)) from None
            else:
                result.seek(0)
                batches = (zip(batch.columns, kinds, strict=True) for batch in pa.ipc.open_stream(result))
                yield names, ([one.view(kind) for one, kind in columns] for columns in batches)
                return


class _Outdated(Exception):
    """The columns have changed since the query was bound."""


class _NotBound(Exception):
    """The query does not fit the columns, which may be because the sample lacks a field."""


class _Attempt:
    """One run of a query, with the columns that the scans have now."""

    def __init__(self, text: str, scan_of: Callable[[str], TopicScan], scratch: str) -> None:
        self._text, self._scan_of, self._scratch = text, scan_of, scratch
        self._streams: dict[str, _Stream] = {}
        self._errors: list[Exception] = []

    def run(self, topics: Iterable[str], result: Any) -> tuple[list[str], list[pa.DataType]]:
        """Write the rows to a file, and return the names and types of their columns."""
        try:
            with self._connect() as database:
                is_explained = _check_is_query(database, self._text)
                relation = _without_lossy_types(self._bind(database, topics))
                names, kinds = relation.columns, relation.types
                self._check_options()
                if not is_explained:
                    self._add_checks()
                options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
                with relation.to_arrow_reader(BATCH_ROWS) as reader:
                    with pa.ipc.new_stream(result, reader.schema, options=options) as writer:
                        for batch in reader:
                            writer.write_batch(batch)
                    exported = reader.schema.types
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports a stream's error as the last two
            raise self._errors[0] if self._errors else self._translated(error) from None
        # DuckDB may answer without a read if it takes a field for always null, under whichever name the query uses.
        is_about_rows = not (is_explained or re.search(r"\b(describe|show)\b|^\s*desc\b", self._text, re.IGNORECASE))
        unread = [self._scan_of(topic) for topic, stream in self._streams.items() if not stream.was_read]
        if is_about_rows and any([scan.resolve() for scan in unread]):
            raise _Outdated
        for topic, stream in self._streams.items():
            for name, new in stream.renamed.items():
                if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", self._text):
                    doubt(f"{topic!r} has fields whose names differ only in case, so {name!r} is {new!r} in SQL")
            for problem in stream.checks.doubts.values():
                doubt(problem)
        return names, list(map(_with_json, exported, kinds))

    def _connect(self) -> Any:
        database = duckdb.connect(config={**_SETTINGS, "temp_directory": self._scratch})
        database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET lock_configuration = true")
        return database

    def _translated(self, error: Exception) -> Exception:
        problem = " ".join(str(error).partition("\n\nLINE ")[0].split())
        hints = [hint for sign, hint in _HINTS.items() if sign in problem]
        if "JSON" in problem or "Failed to cast value" in problem:
            hints += self._named_json_fields()[:1]
        kind = _NotBound if isinstance(error, duckdb.BinderException) else TableError
        return kind(" ".join([problem, *map("({})".format, hints)]))

    def _named_json_fields(self) -> list[str]:
        return [
            json_problem(topic, path)
            for topic, stream in self._streams.items()
            for path, leaf in leaves_of(pa.struct(stream.schema))
            if leaf == JSON and _mentions(self._text, path[-1])
        ]

    def _bind(self, database: Any, topics: Iterable[str]) -> Any:
        def register(name: str) -> None:
            self._streams[name] = _Stream(self._scan_of(name), self._errors)
            database.register(name, self._streams[name])

        for name in set(topics):
            register(name)
        while True:
            try:
                relation = database.sql(self._text).select("*")  # which makes repeated column names distinct
                break
            except duckdb.CatalogException as error:
                if (found := _MISSING_TABLE.search(str(error))) is None or found[1] in self._streams:
                    raise
            register(found[1])
        _check_names(_tables_in(database, self._text), set(self._streams))
        return relation

    def _check_options(self) -> None:
        scans = list(map(self._scan_of, self._streams))
        for name in scans[0].unknown_names if scans else ():
            if all(name in scan.unknown_names for scan in scans):
                raise _NotBound(f"no topic of the query has a field {name!r}; the first has {scans[0].listed_names}")

    def _add_checks(self) -> None:
        if (uses := self._uses()) is None:
            for problem in self._named_json_fields():
                doubt(f"this query cannot be checked for comparisons of JSON: {problem}")
            return
        for topic, stream in self._streams.items():
            stream.check_for([use for use in uses if use[1].table == topic])
        for use, (table, path, is_inside, _) in uses:
            if table not in self._streams and use in (ValueUse.AS_SCALAR, ValueUse.AS_INTEGER):
                doubt(json_problem(table, path, is_inside=is_inside).partition(", or set --type")[0])

    def _uses(self) -> set[tuple[ValueUse, FieldOrigin]] | None:
        """Plan the query on empty tables with the same columns, since DuckDB gives no plan that scans anything else."""
        with closing(self._connect()) as twin, suppress(duckdb.Error):
            twin.execute("CREATE TEMP TABLE probe (x JSON, y JSON)")
            if _planned_uses(twin, _PROBE) != _PROBE_USES:
                return None
            twin.execute("DROP TABLE probe")
            files = [name for _, name in _tables_in(twin, self._text) if "." in name and not _is_special_file(name)]
            for name in {*self._streams, *files}:
                source = quoted = _quoted(name)
                if name in self._streams:
                    twin.register(source := "(empty)", pa.Table.from_batches([], self._streams[name].schema))
                    source = _quoted(source)
                with suppress(duckdb.CatalogException):  # the name of a subquery
                    twin.execute(f"CREATE TEMP TABLE {quoted} AS FROM {source} LIMIT 0")
            text = self._text
            for call in _file_calls(text):
                twin.execute(f"CREATE TEMP TABLE {_quoted(call)} AS FROM {call} LIMIT 0")
                text = text.replace(call, _quoted(call))
            for spelling in _with_fixed_pivot(text):
                if (uses := _planned_uses(twin, spelling)) is not None:
                    return uses
        return None


def _planned_uses(database: Any, text: str) -> set[tuple[ValueUse, FieldOrigin]] | None:
    """Return None if DuckDB gives no plan, or one in an unknown form."""
    ((answer,),) = database.execute("SELECT json_serialize_plan(?)", [text]).fetchall()
    try:
        return uses_in(json.loads(answer)["plans"][0], text)
    except (LookupError, TypeError, AttributeError, ValueError, RecursionError):
        return None


def _with_fixed_pivot(text: str) -> Iterator[str]:
    """Yield a query, and then with a list of values before each USING, without which a PIVOT has no plan."""
    yield text
    data = text.encode()
    yield from (f"{data[:at].decode()} IN (NULL) {data[at:].decode()}" for word, at in _words(text) if word == b"using")


def _file_calls(text: str) -> set[str]:
    """Return the calls such as `read_csv('a.csv')` in a query, except those that name a pipe."""
    words, calls = _words(text), set()
    for at, ((name, start), (following, _)) in enumerate(pairwise(words)):
        if _FILE_FUNCTION.fullmatch(name) and following == b"(":
            depths = accumulate((word == b"(") - (word == b")") for word, _ in words[at + 1 :])
            _, end = words[at + 1 + list(depths).index(0)]
            calls.add(text.encode()[start : end + 1].decode())
    return {call for call in calls if not any(map(_is_special_file, re.findall(r"'([^']*)'", call)))}


def _is_special_file(name: str) -> bool:
    """A pipe can be read only once."""
    return os.path.exists(name) and not (os.path.isfile(name) or os.path.isdir(name))


def _mentions(text: str, name: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text.replace('""', '"'), re.IGNORECASE) is not None


def _quoted(name: str) -> str:
    return '"{}"'.format(name.replace('"', '""'))


def _check_is_query(database: Any, text: str) -> bool:
    """Refuse other statements, among which is INSTALL, and return whether it is explained. EXPLAIN ANALYZE runs it."""
    try:
        kinds = [statement.type.name for statement in database.extract_statements(text)]
    except ValueError:  # DuckDB's Python package has no name for some
        kinds = []
    words = b" ".join(word for word, _ in _words(text))
    if kinds == ["EXPLAIN"]:
        _check_is_query(database, _explained(text))
    elif not (kinds == ["SELECT"] or (kinds == ["MULTI"] and _QUERY_START.match(words))) or _INNER_COPY.search(words):
        raise TableError("expected one query, such as SELECT, DESCRIBE, SUMMARIZE or PIVOT; topics are only read")
    return kinds == ["EXPLAIN"]


def _words(text: str) -> list[tuple[bytes, int]]:
    """Return the first word or character of each token, and where it starts in UTF-8."""
    text = _UNUSUAL_SPACE.sub(lambda found: " " * len(found[0].encode()), text)
    data, word = text.encode(), re.compile(rb"\w+|.", re.DOTALL)
    starts = [start for start, kind in duckdb.tokenize(text) if kind != duckdb.token_type.comment]
    return [(found[0].lower(), start) for start in starts if (found := word.match(data, start))]


def _explained(text: str) -> str:
    """Return the statement after EXPLAIN, ANALYZE and a list of options."""
    words, starts = zip(*_words(text), strict=True)
    at = words.index(b"explain") + 1
    at += words[at] in (b"analyze", b"analyse")
    if words[at] == b"(" and words[at + 1] in (b"analyze", b"analyse", b"format"):
        at = words.index(b")", at) + 1
    return text.encode()[starts[at] :].decode()


def _tables_in(database: Any, text: str) -> list[tuple[str, str]]:
    """Return the schema and name of each table in a query, as it spells them."""
    ((tree,),) = database.execute("SELECT json_serialize_sql(?, skip_empty := true)", [text]).fetchall()
    return _TABLE_IN_TREE.findall(tree)


def _check_names(tables: list[tuple[str, str]], topics: set[str]) -> None:
    """Refuse names for which DuckDB would read another topic: `Orders` or `main.orders`, and `orders`."""
    for schema, name in tables:
        if schema and name in topics:
            raise TableError(f'put the name of a topic in double quotes: "{schema}.{name}"')
        for topic in topics - {name}:
            if topic.lower() == name.lower():
                raise TableError(f"SQL cannot tell {name!r} from the topic {topic!r}; use one spelling in a query")


def _without_lossy_types(relation: Any) -> Any:
    columns = [
        f"#{number}{'::VARCHAR' * (kind.id in _AS_TEXT)} AS {_quoted(name)}"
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
