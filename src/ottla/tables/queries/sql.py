"""Run a query on topics with DuckDB.

A topic's columns come from a sample. If the query or a record does not fit them, the scan looks at the whole range and
the query runs again. So the result waits in a file until it is complete.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from tempfile import SpooledTemporaryFile
from typing import Any, Final

import duckdb
import pyarrow as pa
from pyarrow import types

from ottla.inputs.doubts import doubt
from ottla.tables.choosing import type_option
from ottla.tables.columns import JSON, NO_FIELDS, mixed_in, replaced
from ottla.tables.errors import Path, TableError
from ottla.tables.queries.query_uses import Uses, uses_in
from ottla.tables.queries.scopes import Column, Reference
from ottla.tables.queries.statements import check_is_query, mentions, parse_tree, tokens_of
from ottla.tables.queries.text_advice import TextAdvice, listed
from ottla.tables.queries.treatments import Treatment
from ottla.tables.queries.used_names import UsedNames, leads_to_integers
from ottla.tables.scan import TopicScan
from ottla.tables.sparse import AbsentNames, options_for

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
_STRING: Final = re.compile(r"(?<!\[)'[^']*'")
"""A constant, unless it names a field, as in `trade['E']`."""
_HINTS: Final = {
    "does not exist because schema": "Put a topic's name in double quotes",
    "No files found that match": "If that is a topic, also name it with --topic",
}
_NEEDS_MAP: Final = re.compile(r"\bMAP|map_|unnamed structs|Could not find key|must be a constant expression")
"""DuckDB's errors for a map's function on a struct, and for a key that a struct lacks or that the query computes."""
_STILL_TEXT: Final = (
    "One value that does not fit leaves a field text; find it with try_cast(NAME as TYPE) is null. "
    "Numbers with a plus sign or a leading zero need --type"
)
_ASKING_FOR_NAMES: Final = frozenset(
    {"json_keys", "json_exists", "json_each", "json_tree", "json_structure", "json_group_structure", "json_type"}
)
_AS_TEXT: Final = ("uhugeint", "bignum", "bit", "time with time zone", "variant")
"""DuckDB's types that lose their value in Arrow."""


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
            scan = scans[name] = open_topic(name)
            if any(mentions(text, path[-1]) for path in scan.open_paths):
                scan.resolve()
        return scans[name]

    while True:
        with SpooledTemporaryFile(RESULT_BYTES, dir=scratch) as result:
            attempt = _Attempt(text, scan_of, scratch)
            try:
                names, kinds = attempt.run(topics, result)
            except TableError:
                if any([scan.look_further() for scan in scans.values()]):
                    continue
                raise
            if not any([scan.resolve() for scan in attempt.unread_scans()]):
                attempt.report_doubts()
                result.seek(0)
                batches = (zip(batch.columns, kinds, strict=True) for batch in pa.ipc.open_stream(result))
                yield names, ([one.view(kind) for one, kind in columns] for columns in batches)
                return


class _Attempt:
    """One run of a query, with the columns that the scans have now."""

    def __init__(self, text: str, scan_of: Callable[[str], TopicScan], scratch: str) -> None:
        self._text, self._scan_of, self._scratch = text, scan_of, scratch
        self._streams: dict[str, _Stream] = {}
        self._errors: list[Exception] = []

    def run(self, topics: Iterable[str], result: Any) -> tuple[list[str], list[pa.DataType]]:
        """Write the rows to a file, and return the names and types of their columns."""
        try:
            with duckdb.connect(config={**_SETTINGS, "temp_directory": self._scratch}) as database:
                database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET lock_configuration = true")
                check_is_query(database, self._text)
                relation = _without_lossy_types(self._bind(database, topics))
                names, kinds = relation.columns, relation.types
                self._check_options()
                exported = _write_rows(relation, result)
        except (duckdb.Error, pa.ArrowException, OSError) as error:  # Arrow reports a stream's error as the last two
            raise self._errors[0] if self._errors else self._translated(error) from None
        return names, list(map(_with_json, exported, kinds, strict=False))

    def _bind(self, database: Any, topics: Iterable[str]) -> Any:
        """Return the query as a relation. Each table that DuckDB does not find is opened as a topic."""
        tree = parse_tree(database, self._text)

        def register(name: str) -> None:
            self._streams[name] = _Stream(self._scan_of(name), self._errors)
            database.register(name, self._streams[name])
            columns = {topic.lower(): stream.columns(topic) for topic, stream in self._streams.items()}
            uses = uses_in(tree, columns, self._is_integer)
            for topic, stream in self._streams.items():
                stream.watch(topic, uses, watches_names=_asks_for_names(self._text))

        for name in set(topics):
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
        self._check_table_names(database)
        return relation

    def _is_integer(self, field: Reference) -> bool:
        scans = [stream.scan for topic, stream in self._streams.items() if topic.lower() == field[0]]
        return any(leads_to_integers(pa.struct(scan.schema), field[1:]) for scan in scans)

    def _check_table_names(self, database: Any) -> None:
        """Refuse names for which DuckDB would read another topic: `Orders` or `main.orders`, and `orders`."""
        ((tree,),) = database.execute("SELECT json_serialize_sql(?, skip_empty := true)", [self._text]).fetchall()
        for schema, name in _TABLE_IN_TREE.findall(tree):
            if schema and name in self._streams:
                raise TableError(f'put the name of a topic in double quotes: "{schema}.{name}"')
            for topic in self._streams.keys() - {name}:
                if topic.lower() == name.lower():
                    raise TableError(f"SQL cannot tell {name!r} from the topic {topic!r}; use one spelling in a query")

    def _check_options(self) -> None:
        """The options apply to all topics of the query, so a field that they name must be in one of them."""
        scans = list(map(self._scan_of, self._streams))
        for name in scans[0].unknown_names if scans else ():
            if all(name in scan.unknown_names for scan in scans):
                raise TableError(f"no topic of the query has a field {name!r}; the first has {scans[0].listed_names}")

    def unread_scans(self) -> list[TopicScan]:
        """DuckDB may answer without a read if it takes a field for always null, under whichever name the query uses."""
        if {"explain", "describe", "show"}.intersection(tokens := tokens_of(self._text)) or tokens[0] == "desc":
            return []
        return [stream.scan for stream in self._streams.values() if not stream.was_read]

    def report_doubts(self) -> None:
        """Report what makes the result wrong, before any of it is printed."""
        without_strings = _STRING.sub("", self._text)
        for topic, stream in self._streams.items():
            for name, new in stream.renamed.items():
                if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", without_strings):
                    doubt(f"{topic!r} has fields whose names differ only in case, so {name!r} is {new!r} in SQL")
        if problems := [problem for stream in self._streams.values() for problem in stream.compared_as_text()]:
            doubt(f"{'; '.join(problems)} (--no-infer-types compares text)")
        if sparse := {path for stream in self._streams.values() for path in stream.absent_names.sparse_objects}:
            doubt(
                "the query asks for the names in objects, where each has the names of all others as nulls; "
                f"to keep only its own, add {options_for(sparse)}"
            )

    def _translated(self, error: Exception) -> TableError:
        problem = " ".join(str(error).partition("\n\nLINE ")[0].split())
        hints = [hint for sign, hint in _HINTS.items() if sign in problem]
        for stream in self._streams.values():
            if _NEEDS_MAP.search(problem) and (paths := self._objects_named(stream.scan)):
                options = " ".join(type_option(path, "map") for path in paths)
                hints.append(f"To read an object as a map, in which each row has its own keys, add {options}")
            elif stream.json_paths and ("JSON" in problem or "Failed to cast value" in problem):
                hints.append(stream.advice_on_json(stream.json_paths))
            elif stream.strings and "JSON" in problem:
                path = stream.strings[0]
                hints.append(f"{listed([path])} holds strings; {type_option(path, 'json')} reads it as JSON")
            elif stream.strings and "VARCHAR" in problem:
                hints += stream.advice_on_strings()
        return TableError(" ".join([problem, *(f"({hint})" for hint in dict.fromkeys(hints))]))

    def _objects_named(self, scan: TopicScan) -> list[Path]:
        """Return the objects that the query names. In `map_keys(after.tags)`, `after` only leads to one."""
        paths = [path for path in scan.possible_maps() if all(mentions(self._text, name) for name in path)]
        whole = {token.strip('"') for token, after in pairwise([*tokens_of(self._text), ""]) if after != "."}
        return [path for path in paths if path[-1].lower() in whole]


class _Stream:
    """A scan as DuckDB reads it. It keeps the errors, of which DuckDB reports only the text.

    Attributes:
        renamed: The fields that have another name in SQL.
        json_paths: The fields of JSON that the query uses, unless the user has set their type.
        strings: The same for strings.
        absent_names: What is absent from the objects whose names the query asks for.
    """

    def __init__(self, scan: TopicScan, errors: list[Exception]) -> None:
        self.scan, self._errors = scan, errors
        self.renamed: dict[str, str] = {}
        self._columns = replaced(pa.struct(scan.schema), {NO_FIELDS: JSON})
        self._schema = pa.schema(_for_duckdb(self._columns, self.renamed))
        self._mixed: set[Path] = set()
        self.was_read = False

    def columns(self, topic: str) -> list[Column]:
        """Return the columns by their names in SQL, for `uses_in`."""
        names = zip(self._schema.names, self._columns.names, strict=True)
        return [Column(in_sql.lower(), frozenset({(topic.lower(), name.lower())})) for in_sql, name in names]

    def watch(self, topic: str, uses: Uses, *, watches_names: bool) -> None:
        """Choose the fields that are watched while the rows are read."""
        scan = self.scan
        used = self._used = UsedNames(uses, topic, pa.struct(scan.schema))
        self.json_paths = list(filter(used.of, scan.paths_of(JSON)))
        self.strings = list(filter(used.of, scan.paths_of(pa.string())))

        checked = Treatment.NONE if scan.options.infer_types is False else Treatment.ORDER | Treatment.ROUNDED
        self._ordered_json = [path for path in self.json_paths if used.of(path) & checked & Treatment.ORDER]
        self._advice = TextAdvice(scan, [path for path in self.strings if used.of(path) & checked])
        self.absent_names = AbsentNames(filter(used.converts_to_json, scan.possible_maps()) if watches_names else ())

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self._schema, self._batches()).__arrow_c_stream__()

    def _batches(self) -> Iterator[pa.RecordBatch]:
        try:
            self.was_read = True
            for batch in self.scan.batches(pa.schema(self._columns), absent_names=self.absent_names):
                self._mixed |= mixed_in(batch, self._ordered_json)
                self._mixed.update(filter(self._used.takes_member_of, self._ordered_json))
                self._advice.add(batch)
                arrays = [one.view(kind) for one, kind in zip(batch.columns, self._schema.types, strict=True)]
                yield pa.RecordBatch.from_arrays(arrays, schema=self._schema)
        except Exception as error:
            self._errors.append(error)
            raise

    def advice_on_strings(self) -> list[str]:
        """Say what would give the strings a type. DuckDB refuses `sum(text)` before it reads a row, so read them."""
        paths = [path for path in self.strings if Treatment.VALUE in self._used.of(path)]
        advice = TextAdvice(self.scan, paths)
        with suppress(TableError):  # the query's own error comes first
            for batch in self.scan.batches() if paths else ():
                advice.add(batch)
        problems = list(advice.problems(paths))
        if self.scan.options.infer_types:
            return [_STILL_TEXT, *problems]
        return problems or ["For other types, add --infer-types"]

    def compared_as_text(self) -> Iterator[str]:
        """Name the fields that the query has compared as text although they hold other values, with the remedy."""
        yield from self._advice.problems(self._advice.miscompared(self._used))
        if self._mixed:
            yield self.advice_on_json(sorted(self._mixed))
        if self._used.printed_numbers and self.scan.options.infer_types is not False:
            yield (
                f"->> turns the numbers in {listed(sorted(self._used.printed_numbers))} of {self.scan.topic!r} into "
                "text; write a dot instead, as in after.price"
            )

    def advice_on_json(self, paths: list[Path]) -> str:
        """`--type` converts a whole field, so a member of one needs a cast."""
        if any(map(self._used.takes_member_of, paths)):
            remedy = "write try_cast(MEMBER as double) for a number, and (MEMBER->>'$') for a string"
        else:
            remedy = f"set {type_option(paths[0], 'double')}, or the type string or json"
        return (
            f"no single type holds the values in {listed(paths)} of {self.scan.topic!r}, so they are JSON, which SQL "
            f"compares as text; {remedy}"
        )


def _asks_for_names(text: str) -> bool:
    """Return whether a query can tell an absent name in JSON from one that is null, as `m->'a' is null` can."""
    tokens = set(tokens_of(text))
    return bool(tokens & _ASKING_FOR_NAMES or ("->" in tokens and tokens & {"null", "count"}))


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
