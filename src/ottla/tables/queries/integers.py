"""Which expressions of a query give integers.

DuckDB rounds text that is compared with an integer, so that '9.50' equals 10. It cannot be asked for the type of an
inner expression, because it does not export the plan of a query that reads a stream or a file. So the common
expressions are listed here. Any other function is taken to give an integer if all its arguments are integers.
"""

import re
from collections.abc import Callable
from typing import Final

from ottla.tables.queries.statements import Node, arguments_of
from ottla.tables.queries.treatments import MEMBER_FUNCTIONS, Treatment, effect_of_function, literal_of

_COUNTING: Final = frozenset({"count", "count_star", "len", "length", "row_number", "rank", "dense_rank"})
_PARTS_OF_TIMES: Final = frozenset(
    {"year", "isoyear", "quarter", "month", "week", "weekofyear", "hour", "minute", "second"}
    | {"day", "dayofmonth", "dayofweek", "dayofyear", "weekday", "isodow"}
    | {"date_diff", "datediff", "date_sub", "datesub"}
)
_FRACTIONAL: Final = frozenset(
    {"/", "**", "^", "sqrt", "cbrt", "pow", "power", "exp", "ln", "log", "log2", "log10", "floor", "ceil", "ceiling"}
    | {"sin", "cos", "tan", "asin", "acos", "atan", "atan2", "degrees", "radians", "product", "entropy", "skewness"}
    | {"avg", "mean", "geomean", "weighted_avg", "median", "mad", "sem", "corr", "quantile_cont", "percentile_cont"}
    | {"fdiv", "fmod", "favg", "fsum", "epoch"}
)
"""These give floating-point numbers even for integers, and their `list_` forms do too."""
_FRACTIONAL_FAMILIES: Final = ("stddev", "var", "covar", "regr_", "kurtosis")
_TYPED_BY_FIRST_ARGUMENT: Final = frozenset(
    {"round", "nullif", "arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by", "lag", "lead"}
    | {"quantile", "quantile_disc", "approx_quantile"}
)
_INTEGER_TYPE: Final = re.compile(r"u?(tiny|small|big|huge)?int(eger|\d*)", re.IGNORECASE)


def gives_integers(node: Node, refers_to_integers: Callable[[Node], bool]) -> bool:
    """Return whether an expression gives integers. `refers_to_integers` answers for each reference in it."""

    def are_integers(*parts: Node) -> bool:
        values = [part for part in parts if literal_of(part, "NULL_LITERAL") is None]
        return bool(values) and all(gives_integers(part, refers_to_integers) for part in values)

    match node:
        case {"function_name": "unnest"} if are_integers(*arguments_of(node)):  # as in `unnest([10, 11])`
            return True
        case _ if _is_reference(node):
            return refers_to_integers(node)
        case {"class": "CAST", "type_expr": {"type_name": name}}:
            return bool(_INTEGER_TYPE.fullmatch(name))
        case {"class": "CASE", "case_checks": checks, "else_expr": otherwise}:
            return are_integers(*(check["then_expr"] for check in checks), otherwise)
        case {"type": "OPERATOR_COALESCE" | "OPERATOR_TRY", "children": choices}:
            return are_integers(*choices)
        case {"function_name": name}:
            name, arguments = name.lower(), arguments_of(node)
            if name in _COUNTING | _PARTS_OF_TIMES:
                return True
            if name in ("date_part", "datepart"):  # also `extract(day from ...)`
                return all((literal_of(one, "STRING") or "").lower() not in ("epoch", "julian") for one in arguments)
            if name in _TYPED_BY_FIRST_ARGUMENT:
                return are_integers(*arguments[:1])
            return _keeps_integers(name) and are_integers(*(arguments[1:] if name == "if" else arguments))
    return literal_of(node, "INTEGER") is not None


def _is_reference(node: Node) -> bool:
    """Return whether an expression gives a column, a member of one, or the result of a subquery, unchanged."""
    return (
        node["class"] in ("COLUMN_REF", "POSITIONAL_REFERENCE", "STAR", "SUBQUERY")
        or node["type"] in ("ARRAY_EXTRACT", "STRUCT_EXTRACT")
        or node.get("function_name", "").lower() in ("unnest", *MEMBER_FUNCTIONS)
    )


def _keeps_integers(function: str) -> bool:
    """Return whether a function gives an integer when all its arguments are integers."""
    name = function.removeprefix("list_")
    is_fractional = name in _FRACTIONAL or name.startswith(_FRACTIONAL_FAMILIES)
    return not is_fractional and Treatment.TEXT not in effect_of_function(function).treatment
