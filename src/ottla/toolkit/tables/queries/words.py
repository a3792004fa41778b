"""What the words of a query show: which names it has, and whether it compares anything.

This is coarse on purpose. Only DuckDB knows what a name stands for, and a second analysis of the query would never
agree with it. So `select rate from t order by region` counts as a query that may sort `rate`.
"""

import re
from itertools import pairwise, takewhile
from typing import Final

from ottla.toolkit.tables.queries.statements import tokens_of

_ORDERING: Final = frozenset({"<", ">", "<=", ">=", "between", "order", "asof", "summarize"})
_ORDERING_FUNCTION: Final = re.compile(r"(^|_|^arg)(min|max|greatest|least|median|quantile|sort|grade|aggr)")
"""Such as `max`, `list_sort` and `quantile_disc`."""
_INTERPOLATING_FUNCTION: Final = re.compile(r"(median|_cont|\bmad|_mad)$")
_EQUALITY: Final = frozenset({"=", "==", "<>", "!=", "in"})
_CASTS: Final = frozenset({"cast", "try_cast", "strptime", "try_strptime"})
_EXTRACTING_TEXT: Final = frozenset({"->>", "json_extract_string", "json_extract_path_text"})
_ASKING_FOR_NAMES: Final = frozenset(
    {"json_keys", "json_exists", "json_each", "json_tree", "json_structure", "json_group_structure", "json_type"}
)


class Words:
    """The tokens of a query. Names are compared in lower case.

    Attributes:
        orders: Whether it sorts, compares by size, or takes a minimum or a maximum.
        interpolates: Whether it takes a value between two others, as a median does.
        extracts_text: Whether it has `->>`.
        asks_for_names: Whether it can tell an absent name in JSON from one that is null, as `m->'a' is null` can.
        converts_rows: Whether it may turn a whole row into JSON, as `to_json(orders)` does.
        reads_rows: Whether it is more than a request for a description or a plan.
    """

    def __init__(self, text: str) -> None:
        tokens = self._tokens = _with_inner_queries(tokens_of(text))
        self._uncast = _without_casts(tokens)
        present = set(tokens)
        self.orders = _has_order(tokens)
        self.interpolates = any(map(_INTERPOLATING_FUNCTION.search, _functions_in(tokens)))
        self.extracts_text = bool(present & _EXTRACTING_TEXT)
        self.asks_for_names = bool(present & _ASKING_FOR_NAMES or ("->" in present and present & {"null", "count"}))
        self.converts_rows = bool(present & {"to_json", "row_to_json"})
        self.reads_rows = not present & {"explain", "describe", "show"} and tokens[:1] != ["desc"]

    def position_of(self, name: str) -> int | None:
        """Return where the query first has a name."""
        return next(iter(_positions(self._tokens, name)), None)

    def has(self, name: str) -> bool:
        return self.position_of(name) is not None

    def may_order(self, name: str) -> bool:
        """Return whether the query orders anything, and may mean this field outside a cast or a test for equality."""
        is_named = not all(map(self._operands_opposite, _positions(self._uncast, name)))
        return self.orders and (is_named or _orders_unnamed_columns(self._uncast))

    def has_in_string(self, name: str) -> bool:
        """Return whether a string outside a cast has the name, as in `after->>'price'`."""
        return any(self._uncast[at].startswith("'") for at in _positions(self._uncast, name))

    def equated_with(self, name: str) -> set[str]:
        """Return the tokens that stand opposite a name, as in `price = '9.5'` or `price in (7, 8)`."""
        return {operand for at in _positions(self._uncast, name) for operand in self._operands_opposite(at)} - {","}

    def _operands_opposite(self, at: int) -> list[str]:
        after = [token for token in self._uncast[at + 1 :] if token not in ("]", "not")]
        if after[1:] and after[0] in _EQUALITY:
            return list(takewhile(")".__ne__, after[2:])) if after[1] == "(" else after[1:2]
        before = self._uncast[: _start_of_reference(self._uncast[: at + 1])]
        if before[-2:] == ["using", "("] and "asof" not in before:
            return [self._uncast[at]]
        return before[-2:-1] if before[1:] and before[-1] in _EQUALITY else []

    def joined_with(self, name: str) -> set[str]:
        """Return the tokens opposite a name, as in `o.id = c._key`, `id in (select _key ...)` or `using (_key)`."""
        tokens = [token.strip('"') for token, after in pairwise([*self._uncast, ""]) if "." not in (token, after)]
        tokens = [token for token in tokens if token not in ("(", "not", "select", "distinct")]
        triples = zip(tokens, tokens[1:], tokens[2:], strict=False)
        pairs = [(left, right) for left, middle, right in triples if middle in _EQUALITY]
        pairs += [(token, token) for before, token in pairwise(tokens) if before == "using"]
        return {other for pair in pairs for one, other in (pair, pair[::-1]) if one == name.lower()}


def _with_inner_queries(tokens: list[str]) -> list[str]:
    """Replace the string in `query('select ...')` with its tokens."""
    result: list[str] = []
    for token in tokens:
        is_query = result[-2:] == ["query", "("] and token.startswith("'")
        result += tokens_of(token[1:-1].replace("''", "'")) if is_query else [token]
    return result


def _positions(tokens: list[str], name: str) -> list[int]:
    """Return where a name stands, alone or in a path such as `'$.after.price'`, and is no function or type."""
    name = name.lower()
    spellings = {name, '"' + name.replace('"', '""') + '"'}
    padded = ["", *tokens, ""]
    return [
        at
        for at, token in enumerate(tokens)
        if (token in spellings and padded[at] != "::" and padded[at + 2] != "(")
        or (token.startswith("'") and name in (token[1:-1], *re.split(r"[./\[]", token[1:-1])))
    ]


def _functions_in(tokens: list[str]) -> list[str]:
    return [token for token, after in pairwise(tokens) if after == "("]


def _has_order(tokens: list[str]) -> bool:
    return not _ORDERING.isdisjoint(tokens) or any(map(_ORDERING_FUNCTION.search, _functions_in(tokens)))


def _orders_unnamed_columns(tokens: list[str]) -> bool:
    """As `select * from t order by 2`, `summarize t` and `max(columns(*))` do."""
    pairs = list(pairwise(tokens))
    has_star = "select" not in tokens or any((before, "*") in pairs for before in ("select", "distinct", ",", "."))
    has_position = any(before in ("by", ",") and (token.isdecimal() or token == "all") for before, token in pairs)
    return "#" in tokens or ("columns", "(") in pairs or (has_star and (has_position or "summarize" in tokens))


def _without_casts(tokens: list[str]) -> list[str]:
    """Leave out what the query converts itself, such as `t.rate::double` or `try_cast(rate as double)`.

    A cast stays if something is compared inside it, as in `max(rate)::double`.
    """
    kept: list[str] = []
    opened: list[int] = []
    for token, after in pairwise([*tokens, ""]):
        kept.append(token)
        if token == "(":
            opened.append(max(0, len(kept) - 2))  # with the name of the function
        elif token == ")" and opened:
            call = kept[(start := opened.pop()) :]
            compares = _has_order(call[1:] if call[0] in _ORDERING else call) or not _EQUALITY.isdisjoint(call[1:])
            if (call[0] in _CASTS or after == "::") and not compares:
                kept[start + 1 :] = ["(", ")"]
        elif after == "::":
            kept[_start_of_reference(kept) :] = ["?"]
    return kept


def _start_of_reference(tokens: list[str]) -> int:
    """Return where a reference such as `t.after['price']` begins, with which the tokens end."""
    start = len(tokens) - 1
    while start >= 2 and (tokens[start - 1] in (".", "[") or tokens[start] == "]"):
        start -= 1 if tokens[start] == "]" else 2
    return start
