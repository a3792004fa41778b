"""What the text of a query says: whether it only reads, and which names it does more with than select or group by.

Both come from the tokens of `duckdb.tokenize`. DuckDB does not document its plans, which would tell more.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import duckdb

from ottla.tables.errors import Path, TableError

_UNUSUAL_SPACE: Final = re.compile(r"[\xa0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
"""DuckDB's parser takes these for spaces, but its tokenizer does not."""
_TOKEN: Final = re.compile(rb""""(?:[^"]|"")*"|'(?:[^']|'')*'|[\w\x80-\xff]+|::|.""", re.DOTALL)
_INNER_COPY: Final = re.compile(r"\b(as|materialized)( \()+ copy\b")
"""WITH also takes COPY, and the statement still counts as a SELECT."""
_QUERY_START: Final = re.compile(r"select|from|with|(un)?pivot\w*|values|table|desc(ribe)?|summarize|show|\(")
"""A PIVOT makes any statement one of the type MULTI, also COPY. Other queries are of the type SELECT."""

_BEFORE_TABLES: Final = ("from", "join", "with", "union", "except", "intersect")
_CLAUSES: Final = (*_BEFORE_TABLES, "select", "on", "using", "where", "group", "having", "qualify", "order", "limit")
_NAME: Final = r'(?:(?!not )[^\W\d]\w*|"(?:[^"]|"")*")'
_PLAIN_ITEM: Final = re.compile(
    rf"({_NAME} \. )*({_NAME}( (as )?(?P<alias>{_NAME}))?|\*( exclude (\([^()]*\)|{_NAME}))?)"
)
"""A column as it is, such as `t.price as cost` or `* exclude (id)`, with a space between its tokens."""
_ALL: Final = "*"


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


class UsedNames:
    """The names that a query does more with than select or group by.

    In `select a, b as c, max(d) from t where c > 1 group by a, b`, they are `d`, `c` and therefore `b`.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self._used: set[str] = set()
        self._aliases: list[tuple[str, set[str]]] = []
        self._add_query(tokens_of(text), "from")
        for _ in self._aliases:  # an alias may stand for another
            for alias, names in self._aliases:
                if alias in self._used:
                    self._used |= names

    def include(self, path: Path) -> bool:
        """Return whether the query uses a field. `after.price` is no use of `before.price`."""
        is_named = path[-1].lower() in self._used and all(mentions(self._text, name) for name in path[:-1])
        return is_named or (_ALL in self._used and len(path) == 1)

    def _add_query(self, tokens: list[str], first_clause: str) -> None:
        selected: list[set[str]] = []
        is_all_used = tokens[:1] == ["summarize"]
        for clause, item in _items(tokens, first_clause):
            plain = _PLAIN_ITEM.fullmatch(" ".join(item))
            if clause in _BEFORE_TABLES:
                if "(" in item:  # a subquery, or the arguments of a function such as `unnest`
                    self._add_query(item[item.index("(") + 1 :], "where")
            elif clause == "order" and item[0] == "all":
                is_all_used = True
            elif clause == "order" and item[0].isdecimal():
                position = int(item[0])
                is_known = position <= len(selected) and {_ALL} not in selected[:position]
                self._used |= selected[position - 1] if is_known and position else {_ALL}
            elif not (plain and clause in ("select", "group")):
                self._used |= _names(item)
            if clause == "select":
                selected.append({_ALL} if plain and "*" in item else _names(item))
                if plain and plain["alias"]:
                    self._aliases.append((_unquoted(plain["alias"]), selected[-1]))
        if is_all_used:
            self._used.update(*selected or [{_ALL}])


def _items(tokens: list[str], clause: str) -> Iterator[tuple[str, list[str]]]:
    """Split a query at commas and clauses outside brackets, and yield each part with its clause's first word."""
    item: list[str] = []
    depth = 0
    for token in tokens:
        is_end = depth == 0 and token in (",", ";", ")")
        starts_clause = token in _CLAUSES and item[-1:] not in (["distinct"], ["."], ["as"])  # IS DISTINCT FROM
        depth = max(0, depth + (token in ("(", "[", "{")) - (token in (")", "]", "}")))
        if is_end or (starts_clause and depth == 0):
            if item:
                yield clause, item
            clause, item = token if starts_clause else clause, []
        elif item or token not in ("by", "distinct"):
            item.append(token)
    if item:
        yield clause, item


def _names(item: list[str]) -> set[str]:
    """Return the tokens that may name a column, which are not those of functions, types and aliases."""
    names = set()
    for before, token, after in zip(["", *item], item, [*item[1:], ""], strict=False):
        if (token, after) == ("columns", "("):
            names.add(_ALL)
        elif before == "[" and token.startswith("'"):  # a field, as in `lines[1]['price']`
            names.add(token[1:-1])
        elif re.fullmatch(_NAME, token) and before not in ("as", "::", ")") and not after.startswith(("(", "'")):
            names.add(_unquoted(token))
    return names


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name
