"""The tokens and the parse tree of a query, both from DuckDB, and whether it only reads."""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

import duckdb

from ottla.tables.errors import TableError

type Node = dict[str, Any]
"""A part of a parse tree, without its empty entries."""

_AFTER_PIVOT_ON: Final = ("using", "group", "order", "limit", "union", "except", "intersect", ")", ";")
_UNUSUAL_SPACE: Final = re.compile(r"[\xa0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
"""DuckDB's parser takes these for spaces, but its tokenizer does not."""
_TOKEN: Final = re.compile(rb""""(?:[^"]|"")*"|'(?:[^']|'')*'|[\w\x80-\xff]+|::|<>|[<>=!]=|\|\||->>?|.""", re.DOTALL)
_INNER_COPY: Final = re.compile(r"\b(as|materialized)( \()+ copy\b")
"""WITH also takes COPY, and the statement still counts as a SELECT."""
_QUERY_START: Final = re.compile(r"select|from|with|(un)?pivot\w*|values|table|desc(ribe)?|summarize|show|\(")
"""A PIVOT makes any statement one of the type MULTI, also COPY. Other queries are of the type SELECT."""


def check_is_query(database: Any, text: str) -> None:
    """Refuse other statements, among which is INSTALL. EXPLAIN ANALYZE runs its statement, so that is checked too."""
    try:
        kinds = [statement.type.name for statement in database.extract_statements(text)]
    except ValueError:  # DuckDB's Python package has no name for some
        kinds = []
    if kinds == ["EXPLAIN"]:
        check_is_query(database, _explained(text))
        return
    words = " ".join(token for token in tokens_of(text) if token[0] not in "'\"")
    is_query = kinds == ["SELECT"] or (kinds == ["MULTI"] and _QUERY_START.match(words))
    if not is_query or _INNER_COPY.search(words):
        raise TableError("expected one query, such as SELECT, DESCRIBE, SUMMARIZE or PIVOT; topics are only read")


def parse_tree(database: Any, text: str) -> Node | None:
    """Return the tree of a query that `check_is_query` has accepted, or None if DuckDB or Python cannot provide it."""
    kind = database.extract_statements(text)[0].type.name
    if kind == "EXPLAIN":
        return parse_tree(database, _explained(text))
    select = _with_fixed_pivots(text) if kind == "MULTI" else text
    serialize = "SELECT json_serialize_sql(?, skip_empty := true, skip_null := true)"
    ((tree,),) = database.execute(serialize, [select]).fetchall()
    try:
        statements = json.loads(tree).get("statements")
    except RecursionError:
        return None
    return statements[0]["node"] if statements else None


def _with_fixed_pivots(text: str) -> str:
    """Replace the ON clause of each PIVOT, which only groups. DuckDB gives no tree if the data decides the columns."""
    data = text.encode()
    for number in reversed(range(len(tokens := _located_tokens(text)))):
        if tokens[number][0] in ("pivot", "pivot_wider"):
            rest = [*_located_tokens(data.decode())[number:], (";", len(data))]
            if (clause := _on_clause(rest)) is not None:
                data = data[: clause.start] + b"ON _ IN (0) " + data[clause.stop :]
    return data.decode()


def _on_clause(tokens: list[tuple[str, int]]) -> range | None:
    """Return where the ON clause is in the PIVOT with which the tokens begin."""
    depth, start = 0, None
    for token, position in tokens:
        if depth == 0 and token == "on":  # the last one counts, because a join may come first
            start = position
        elif depth == 0 and start is not None and token in _AFTER_PIVOT_ON:
            return range(start, position)
        depth += (token == "(") - (token == ")")
        if depth < 0:
            break
    return None


def arguments_of(call: Node) -> list[Node]:
    """Return the arguments of a call. The parser takes the `x` of `x.trim()` for a schema, but it is the first."""
    arguments = list(expressions_in([call.get("arguments"), call.get("children")]))
    owner = call.get("qualified_name", {}).get("path", [])[:-1]
    return [{"class": "COLUMN_REF", "column_names": owner}, *arguments] if owner else arguments


def expressions_in(part: Any) -> Iterator[Node]:
    """Yield the outermost expressions in any part of the tree."""
    if isinstance(part, dict) and "class" in part:
        yield part
    elif isinstance(part, dict | list):
        for child in part.values() if isinstance(part, dict) else part:
            yield from expressions_in(child)


def mentions(text: str, name: str) -> bool:
    """Return whether a name occurs anywhere in a query."""
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text.replace('""', '"'), re.IGNORECASE) is not None


def tokens_of(text: str) -> list[str]:
    """Return a query's tokens in lower case, with their quotes."""
    return [token for token, _ in _located_tokens(text)]


def _located_tokens(text: str) -> list[tuple[str, int]]:
    """Return each token, and where it starts in UTF-8."""
    text = _UNUSUAL_SPACE.sub(lambda found: " " * len(found[0].encode()), text)
    data = text.encode()
    starts = [start for start, kind in duckdb.tokenize(text) if kind != duckdb.token_type.comment]
    matches = filter(None, (_TOKEN.match(data, start) for start in starts))
    return [(found[0].decode(errors="replace").lower(), found.start()) for found in matches]


def _explained(text: str) -> str:
    """Return the statement after EXPLAIN, ANALYZE and a list of options."""
    tokens, starts = zip(*_located_tokens(text), strict=True)
    at = tokens.index("explain") + 1
    if tokens[at] in ("analyze", "analyse"):
        at += 1
    if tokens[at] == "(" and tokens[at + 1] in ("analyze", "analyse", "format"):
        at = tokens.index(")", at) + 1
    return text.encode()[starts[at] :].decode()
