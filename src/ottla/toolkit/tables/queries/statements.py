"""The tokens of a query, which come from DuckDB, and whether it only reads."""

import re
from typing import Any, Final

import duckdb

from ottla.toolkit.tables.errors import TableError

_UNUSUAL_SPACE: Final = re.compile(r"[\xa0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
"""DuckDB's parser takes these for spaces, but its tokenizer does not."""
_TOKEN: Final = re.compile(rb""""(?:[^"]|"")*"|'(?:[^']|'')*'|[\w\x80-\xff]+|::|<>|[<>=!]=|\|\||->>?|.""", re.DOTALL)
_INNER_COPY: Final = re.compile(r"\b(as|materialized)( \()+ copy\b")
"""WITH also takes COPY, and the statement still counts as a SELECT."""
_QUERY_START: Final = re.compile(r"select|from|with|(un)?pivot\w*|values|table|desc(ribe)?|summarize|show|\(")
"""A PIVOT makes any statement one of the type MULTI, also COPY. Other queries are of the type SELECT."""


def checked_query(database: Any, text: str) -> str:
    """Return a query without its EXPLAIN, which may run it. Refuse other statements, among which is INSTALL."""
    try:
        kinds = [statement.type.name for statement in database.extract_statements(text)]
    except ValueError:  # DuckDB's Python package has no name for some
        kinds = []
    if kinds == ["EXPLAIN"]:
        return checked_query(database, _explained(text))
    words = " ".join(token for token in tokens_of(text) if token[0] not in "'\"")
    is_query = kinds == ["SELECT"] or (kinds == ["MULTI"] and _QUERY_START.match(words))
    if not is_query or _INNER_COPY.search(words):
        raise TableError("expected one query, such as SELECT, DESCRIBE, SUMMARIZE or PIVOT; topics are only read")
    return text


def quoted(name: str) -> str:
    """Return a name as SQL spells it."""
    return '"' + name.replace('"', '""') + '"'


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
