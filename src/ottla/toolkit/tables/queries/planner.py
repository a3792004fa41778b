"""Let DuckDB plan a query on empty tables, whose fields have whichever types the caller wants to try."""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from typing import Any, Final

import duckdb
import pyarrow as pa

from ottla.toolkit.tables.columns import leaves_of
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.queries.plan import Node, Plan, Seen
from ottla.toolkit.tables.queries.statements import quoted

type Field = tuple[str, Path]
"""A topic, and the path of a field in it."""

_BUDGET: Final = 6000
"""A search may make plans until their tables have had so many fields in all. That takes about half a second."""
_COST_OF_PLAN: Final = 30
"""What a plan costs besides its tables, in fields."""
_PIVOT: Final = re.compile(
    r"(?is)(\bpivot(?:_wider)?\b.*?\bon\b)((?:[^()]|\([^()]*\))*?)(?=\busing\b|\b(group|order)\s+by\b|\)|[;\s]*$)"
)
_END_OF_ITEM: Final = re.compile(r"(?=,(?![^(]*\)))|\Z")


class Planner:
    """Plans one query. DuckDB cannot print a plan that reads from Python or a CSV file, so both get empty tables.

    Args:
        database: A connection of the planner's own.
        text: The query.
        topics: Names that look like those of files, but are topics.

    Attributes:
        tables: The schema and the name of each table that the query names.
        is_exact: Whether the text that is planned is the user's, so that its errors are too.
    """

    def __init__(self, database: Any, text: str, topics: Collection[str]) -> None:
        self.database, self._text = database, text
        self._tables: dict[str, list[tuple[pa.Field, str, Any]]] = {}
        self._size = self._spent = 0
        self._seen: Seen = {}
        self._latest: tuple[Mapping[Field, str], Plan] | None = None
        if not (nodes := self._parsed()):  # a PIVOT cannot be planned until it knows the values that become columns
            self._text = _PIVOT.sub(lambda found: found[1] + _END_OF_ITEM.sub(" IN ('0') ", found[2]), text)
            nodes = self._parsed()
        self.tables = [(node.get("schema_name", ""), node["table_name"]) for node in nodes if "table_name" in node]
        files = [node for node in nodes if _file_name(node) and _file_name(node) not in topics]
        for node in sorted(files, key=lambda node: -node["query_location"]):
            self._replace_file(node)
        self.is_exact = self._text == text
        nodes = self._parsed() if files else nodes
        self._written_casts = {node["query_location"] for node in nodes if node.get("class") == "CAST"}

    def _parsed(self) -> list[Node]:
        ((tree,),) = self.database.execute("SELECT json_serialize_sql(?, skip_empty := true)", [self._text]).fetchall()
        return [] if (root := json.loads(tree))["error"] else list(_nodes_in(root))

    def _replace_file(self, node: Node) -> None:
        text, start = self._text.encode(), node["query_location"]
        end, table = start + node["query_location_length"], f'"file {start}"'
        with suppress(duckdb.Error):  # it is a topic, or running the query will report the error
            self.database.execute(f"CREATE TEMPORARY TABLE {table} AS FROM {text[start:end].decode()} LIMIT 0")
            alias = quoted(node.get("alias") or PurePath(_file_name(node)).name.partition(".")[0])
            self._text = f"{text[:start].decode()} {table} AS {alias} {text[end:].decode()}"

    def add(self, topic: str, columns: pa.StructType, schema: pa.Schema) -> None:
        """Add a topic's columns, whose `schema` has their names and types for DuckDB."""
        table = self.database.from_arrow(pa.RecordBatchReader.from_batches(schema, []))
        self._tables[topic] = list(zip(columns, table.columns, table.types, strict=True))
        self._size += len(list(leaves_of(columns)))
        self._latest, self._seen = None, {}  # the fields get new marks

    @property
    def is_spent(self) -> bool:
        """Whether a search must come to its end."""
        return self._spent > _BUDGET

    def plan(self, types: Mapping[Field, str]) -> Plan:
        """Plan the query as if some fields had other types, which are given in SQL."""
        if self._latest and self._latest[0] == types:
            return self._latest[1]
        self._spent += _COST_OF_PLAN + self._size
        for topic, columns in self._tables.items():
            own = {path: kind for (name, path), kind in types.items() if name == topic}
            self.database.execute(f"CREATE OR REPLACE TEMPORARY TABLE {quoted(topic)} {_members(columns, (), own)}")
        request = "SELECT json_serialize_plan(?, skip_null := true)"
        ((text,),) = self.database.execute(request, [self._text]).fetchall()
        self._latest = types, Plan(text, self._written_casts, self._seen)
        return self._latest[1]

    def marks_of_result(self, types: Mapping[Field, str]) -> dict[str, set[str]]:
        """Return the columns of the result whose type is a mark, if the fields have these types."""
        self.plan(types)
        result = self.database.sql(self._text).select("*")  # which makes repeated column names distinct
        columns = zip(result.columns, result.types, strict=True)
        return {name: set(kind.children[0][1]) for name, kind in columns if kind.id == "enum"}


def _members(members: Any, path: Path, types: Mapping[Path, str]) -> str:
    """Spell columns, or the fields of a struct. Each comes as Arrow's field, and its name and type in DuckDB."""
    spelled = (f"{quoted(name)} {_spelled(one.type, kind, (*path, one.name), types)}" for one, name, kind in members)
    return f"({', '.join(spelled)})"


def _spelled(arrow_type: pa.DataType, kind: Any, path: Path, types: Mapping[Path, str]) -> str:
    if pa.types.is_struct(arrow_type):
        members = ((field, *child) for field, child in zip(arrow_type, kind.children, strict=True))
        return "STRUCT" + _members(members, path, types)
    if pa.types.is_map(arrow_type):
        return f"MAP({kind.children[0][1]}, {_spelled(arrow_type.item_type, kind.children[1][1], path, types)})"
    if pa.types.is_list(arrow_type):
        return _spelled(arrow_type.value_type, kind.children[0][1], path, types) + "[]"
    return types.get(path) or str(kind)


def _nodes_in(root: Node) -> Iterator[Node]:
    values: list[Any] = [root]
    for value in values:
        if isinstance(value, dict):
            yield value
        values += value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()


def _file_name(node: Node) -> str:
    """Return the name in `FROM 'customers.csv'` or `FROM read_csv(...)`, or an empty string for any other node."""
    if node.get("type") == "TABLE_FUNCTION":
        return name if (name := node["function"]["function_name"]).startswith("read_") else ""
    return name if "." in (name := node.get("table_name", "")) else ""
