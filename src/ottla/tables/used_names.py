"""What a query does with each name, as far as its tokens tell. It only decides about warnings and hints."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from enum import Flag, auto
from itertools import pairwise
from typing import Final

from ottla.tables.errors import Path
from ottla.tables.statements import mentions, tokens_of

_BEFORE_TABLES: Final = ("from", "join", "with", "union", "except", "intersect")
_CLAUSES: Final = (*_BEFORE_TABLES, "select", "on", "using", "where", "group", "having", "qualify", "order", "limit")
_NAME: Final = r'(?:(?!not )[^\W\d]\w*|"(?:[^"]|"")*")'
_PLAIN_ITEM: Final = re.compile(
    rf"({_NAME} \. )*({_NAME}( (as )?(?P<alias>{_NAME}))?|\*( exclude (\([^()]*\)|{_NAME}))?)"
)
"""A column as it is, such as `t.price as cost` or `* exclude (id)`, with a space between its tokens."""
_ALL: Final = "*"
_LAST_ALIAS: Final = re.compile(rf"(?:\) |\b(?:as|end) |:: \w+ )({_NAME})$")
"""As in `x :: double as y` or `f ( x ) y`."""

_WORDS_OF_SQL: Final = ("as", "case", "when", "then", "else", "end", "null")
_OPENING: Final = ("(", "[", "{", "case")
_CLOSING: Final = (")", "]", "}", "end")
_EQUALITIES: Final = ("=", "==", "!=", "<>")
_COMPARISONS: Final = (*_EQUALITIES, "<", "<=", ">", ">=", "between", "in")
_TEXT_OPERATORS: Final = ("like", "ilike", "similar", "glob", "~", "||", "->")
_CASTS: Final = ("cast", "try_cast", "date")
_TEXT_FUNCTIONS: Final = re.compile(
    r"(try_)?strptime|replace|translate|regexp_\w+|split(_part)?|str(ing)?_(split\w*|to_array)|substr(ing)?|left|right"
    r"|(char_|str)?len(gth)?|contains|(starts|ends)_with|prefix|suffix|instr|strpos|position|concat(_ws)?|[lr]pad"
    r"|format|printf|json\w*|from_json\w*|typeof|list_transform|map_(keys|contains)|cardinality"
)
"""They parse or search text, or look at a map's keys. Any other function may compare its arguments, as `max` does."""
_NULL_FUNCTIONS: Final = ("count", "coalesce", "ifnull")
_PASSING_FUNCTIONS: Final = re.compile(r"[lr]?trim|lower|upper|nullif|coalesce|ifnull|if|unnest")
"""They give their argument back, more or less, so what happens to their result counts."""
_BEFORE_BRACKETS: Final = re.compile(r"\W*|select|where|on|by|and|or|not|when|then|else|distinct")
"""After these, a bracket only groups."""


class Treatment(Flag):
    """What a query does with a field, other than select it or group by it."""

    NONE = 0
    CAST = auto()
    TEXT = auto()
    """It parses or searches it, or compares it with a word."""
    NULL = auto()
    """It asks whether it is null."""
    PASSED = auto()
    """It is a result, as in `select trim(x)`, so the uses of that result count."""
    VALUE = auto()
    """It orders, compares or aggregates it, or does something unknown."""


class UsedNames:
    """What a query does with each name.

    In `select a, b as c, max(d), e::date from t where c > 1 group by all`, the values are `d`, `c` and therefore `b`.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self._used: dict[str, Treatment] = defaultdict(lambda: Treatment.NONE)
        self._aliases: list[tuple[str, set[str]]] = []
        self._computed: set[str] = set()
        """The names of results so far. After `x::double as x` in a subquery, `x` is no longer the field."""
        tokens = tokens_of(text)
        self._containers = set(_containers(tokens))
        self._add_query(tokens, "from")
        for _ in self._aliases:  # an alias may stand for another
            for alias, names in self._aliases:
                self._add(names, self._used[alias])
                if alias in self._containers:
                    self._containers |= names

    def of(self, path: Path) -> Treatment:
        """Return what the query does with a field. `after.price` is no use of `before.price`."""
        is_inside_named = all(mentions(self._text, name) for name in path[:-1])
        by_name = self._used[path[-1].lower()] if is_inside_named else Treatment.NONE
        return by_name | self._used[_ALL] if len(path) == 1 else by_name

    def takes_member_of(self, path: Path) -> bool:
        """Return whether the query looks inside a field, as `tags.a` and `tags['a']` do."""
        return path[-1].lower() in self._containers

    def _add(self, names: set[str], treatment: Treatment) -> None:
        for name in names:
            self._used[name] |= treatment

    def _add_query(self, tokens: list[str], first_clause: str) -> None:
        items = list(_items(tokens, first_clause))
        for clause, item in items:
            if clause in _BEFORE_TABLES and "(" in item:  # a subquery, or the arguments of a function such as `unnest`
                self._add_query(item[item.index("(") + 1 :], "where")
        selected: list[set[str]] = []
        """For each result, the fields that it passes on unchanged."""
        results: set[str] = set()
        for clause, item in items:
            if clause == "select":
                selected.append(self._add_result(item, results))
            elif clause == "order" and (item[0] == "all" or item[0].isdecimal()):
                self._add(_ordered_by(item[0], selected) - self._computed, Treatment.VALUE)
            elif clause == "order":
                self._add_expression(item, Treatment.VALUE, self._computed | results)
            elif clause not in _BEFORE_TABLES:
                self._add_expression(item, Treatment.PASSED if clause == "group" else Treatment.VALUE, self._computed)
        if tokens[:1] == ["summarize"]:
            self._add(_ordered_by("all", selected) - self._computed, Treatment.VALUE | Treatment.NULL)
        self._computed |= results

    def _add_result(self, item: list[str], results: set[str]) -> set[str]:
        """Return the fields that an item of SELECT passes on. If it computes a value, add its name to `results`."""
        plain = _PLAIN_ITEM.fullmatch(" ".join(item))
        if plain and "*" in item:
            return {_ALL}
        if plain:
            passed = {name for name, _ in _names(item)} - self._computed
            aliases = {_unquoted(plain["alias"])} if plain["alias"] else set()
        else:
            outermost = Treatment.VALUE if "select" in item else Treatment.PASSED
            passed, aliases = self._add_expression(item, outermost, self._computed), _result_names(item)
        self._aliases += [(alias, passed) for alias in aliases]
        if not passed:
            results |= aliases
        return {_ALL} if item[0] == "*" else passed

    def _add_expression(self, item: list[str], outermost: Treatment, ignored: set[str]) -> set[str]:
        """Note what an expression does with its names, and return those that it passes on."""
        passed = set()
        for name, at in _names(item):
            treatment = Treatment.NONE if name in ignored else _treatment(item, at, outermost)
            if Treatment.PASSED in treatment:
                passed.add(name)
            self._used[name] |= treatment & ~Treatment.PASSED
        return passed


def _containers(tokens: list[str]) -> Iterator[str]:
    """Yield the names that a dot or a subscript follows, such as `a` and `b` in `a['b'].c`."""
    for token, after in pairwise(token for token in tokens if token != "]"):
        if after in (".", "["):
            yield token[1:-1] if token.startswith("'") else _unquoted(token)


def _ordered_by(position: str, selected: list[set[str]]) -> set[str]:
    """Return the fields that `order by all` or `order by 2` orders."""
    if position == "all":
        return set[str]().union(*selected or [{_ALL}])
    number = int(position)
    is_known = 0 < number <= len(selected) and {_ALL} not in selected[:number]
    return selected[number - 1] if is_known else {_ALL}


def _result_names(item: list[str]) -> set[str]:
    """Return the alias of an expression, or those in `* replace (... as x)`."""
    if item[0] == "*":
        triples = zip(item, item[1:], item[2:], strict=False)
        return {_unquoted(name) for word, name, after in triples if word == "as" and after in (",", ")")}
    found = _LAST_ALIAS.search(" ".join(item))
    return {_unquoted(found[1])} if found else set()


def _reference_at(item: list[str], at: int) -> tuple[int, int]:
    """Return where the reference around a name starts and stops, as `t.lines[1]['price']` does around the last."""
    start, stop = (at - 1, at + 2) if item[at].startswith("'") else (at, at + 1)
    while start > 0 and (item[start] in (".", "[") or item[start - 1] == "."):
        start = max(0, _bracket_around(item, start - 1)[0]) if item[start - 1] == "]" else start - 1
    while stop < len(item) and item[stop] in (".", "["):
        stop = stop + 2 if item[stop] == "." else _bracket_around(item, stop + 1)[1]
    return start, stop


def _bracket_around(item: list[str], at: int) -> tuple[int, int]:
    """Return where the innermost bracket or CASE around a token starts and stops. Without one, the start is -1."""
    start, depth = at - 1, 0
    while start >= 0 and (depth or item[start] not in _OPENING):
        depth += (item[start] in _CLOSING) - (item[start] in _OPENING)
        start -= 1
    stop, depth = start + 1, 0
    while stop < len(item) and (depth or item[stop] not in _CLOSING):
        depth += (item[stop] in _OPENING) - (item[stop] in _CLOSING)
        stop += 1
    return start, stop + 1


def _treatment(item: list[str], at: int, outermost: Treatment) -> Treatment:
    """Return what an expression does with one of its names. `outermost` is what happens to the expression's result."""
    start, stop = _reference_at(item, at)
    nulls = Treatment.NONE
    while (found := _by_operator(item[:start], item[stop:], is_sliced=":" in item[start:stop])) is None:
        start, stop = _bracket_around(item, start)
        if start < 0:
            return outermost | nulls
        function = item[start - 1] if start and item[start] == "(" else ""
        if function in _CASTS:
            return Treatment.CAST
        if _TEXT_FUNCTIONS.fullmatch(function):
            return Treatment.TEXT
        if function == "count" and item[start + 1] != "distinct":
            return Treatment.NULL
        if function in _NULL_FUNCTIONS:
            nulls = Treatment.NULL
        if _PASSING_FUNCTIONS.fullmatch(function):
            start -= 1
        elif not _BEFORE_BRACKETS.fullmatch(function):
            return Treatment.VALUE | nulls
    return found if found is Treatment.CAST else found | nulls


def _by_operator(before: list[str], after: list[str], *, is_sliced: bool) -> Treatment | None:
    """Return what the operator beside an operand does with it, if there is one."""
    *_, operand_before, previous = ["", "", *before]
    padded = [*after, "", "", ""]
    following, *rest = padded[1:] if padded[0] == "not" else padded
    if following in ("::", "->>"):
        return Treatment.CAST
    if is_sliced or following in _TEXT_OPERATORS or previous == "||":
        return Treatment.TEXT
    if following in ("isnull", "notnull") or (following == "is" and "null" in rest[:2]):
        return Treatment.NULL
    if following in _EQUALITIES:
        return Treatment.TEXT if _is_word(rest[0]) else Treatment.VALUE
    if previous in _EQUALITIES:
        return Treatment.TEXT if _is_word(operand_before) else Treatment.VALUE
    if following == "in" and ")" in rest and all(map(_is_word, rest[1 : rest.index(")") : 2])):
        return Treatment.TEXT
    if following in (*_COMPARISONS, "is") or previous in (*_COMPARISONS, "by"):
        return Treatment.VALUE
    return None


def _is_word(token: str) -> bool:
    """Return whether a token is a string that cannot be meant as a number or a time, such as 'ann' or ''."""
    return token.startswith("'") and not any(map(str.isdecimal, token))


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


def _names(item: list[str]) -> Iterator[tuple[str, int]]:
    """Yield the tokens that may name a column, with their positions. Functions, types and aliases are none."""
    for at, (before, token, after) in enumerate(zip(["", *item], item, [*item[1:], ""], strict=False)):
        if (token, after) == ("columns", "("):
            yield _ALL, at
        elif before == "[" and token.startswith("'"):  # a field, as in `lines[1]['price']`
            yield token[1:-1], at
        elif re.fullmatch(_NAME, token) and token not in _WORDS_OF_SQL:
            is_alias_or_type = before in ("as", "::", ")", "end") or (
                at > 1 and item[at - 2] == "::" and before.isalnum()
            )
            if not (is_alias_or_type or after.startswith(("(", "'"))):
                yield _unquoted(token), at


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name
