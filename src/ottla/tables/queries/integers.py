"""Which expressions of a query certainly give integers.

DuckDB rounds text that is compared with an integer, so that '9.50' equals 10. It cannot be asked for the type of an
inner expression, because it does not export the plan of a query that reads a stream or a file. So the common
expressions are listed here. Any other counts as no integer, which never stops a correct query.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from ottla.tables.queries.statements import Node, arguments_of
from ottla.tables.queries.treatments import literal_of

_COUNTING: Final = frozenset({"count", "count_star", "len", "length", "row_number", "rank", "dense_rank"})
_PARTS_OF_TIMES: Final = frozenset({"year", "quarter", "month", "week", "day", "hour", "minute", "second"})
_LIKE_ALL_ARGUMENTS: Final = frozenset({"+", "-", "*", "//", "%", "greatest", "least", "range", "generate_series"})
"""`cents * 2` is an integer, but `cents * 0.01` is not."""
_LIKE_FIRST_ARGUMENT: Final = frozenset(
    {"abs", "round", "nullif", "sum", "min", "max", "mode", "arg_min", "arg_max", "min_by", "max_by"}
    | {"any_value", "first", "last", "first_value", "last_value", "lag", "lead"}
)
_INTEGER_TYPE: Final = re.compile(r"u?(tiny|small|big|huge)?int(eger|\d*)", re.IGNORECASE)


def gives_integers(node: Node, refers_to_integers: Callable[[Node], bool]) -> bool:
    """`refers_to_integers` answers for the parts that compute nothing, such as a column's name."""

    def are_integers(*parts: Node) -> bool:
        values = [part for part in parts if literal_of(part, "NULL_LITERAL") is None]
        return bool(values) and all(gives_integers(part, refers_to_integers) for part in values)

    match node:
        case _ if is_reference(node):
            return refers_to_integers(node)
        case {"class": "CAST", "type_expr": {"type_name": name}}:
            return bool(_INTEGER_TYPE.fullmatch(name))
        case {"class": "CASE", "case_checks": checks, "else_expr": otherwise}:
            return are_integers(*(check["then_expr"] for check in checks), otherwise)
        case {"type": "OPERATOR_COALESCE", "children": choices}:
            return are_integers(*choices)
        case {"function_name": name} if name.lower() in _LIKE_ALL_ARGUMENTS:
            return are_integers(*arguments_of(node))
        case {"function_name": name} if name.lower() in _LIKE_FIRST_ARGUMENT:
            return are_integers(*arguments_of(node)[:1])
        case {"function_name": name}:
            return name.lower() in _COUNTING | _PARTS_OF_TIMES
    return literal_of(node, "INTEGER") is not None


def is_reference(node: Node) -> bool:
    """Return whether an expression gives a column, a member of one, or the result of a subquery, unchanged."""
    return (
        node["class"] in ("COLUMN_REF", "POSITIONAL_REFERENCE", "SUBQUERY")
        or node["type"] in ("ARRAY_EXTRACT", "STRUCT_EXTRACT")
        or node.get("function_name") == "unnest"
    )
