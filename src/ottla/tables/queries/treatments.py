"""What SQL's functions and operators do with their operands, as far as the checks of a query depend on it."""

import re
from enum import Flag, auto
from typing import Final, NamedTuple

from ottla.tables.queries.statements import Node


class Treatment(Flag):
    """What a query does with a field, other than select it or group by it."""

    NONE = 0
    TEXT = auto()
    """It casts, parses, searches or counts it, which works on any text."""
    VALUE = auto()
    """It compares or aggregates it, or does something unknown."""
    ORDER = auto()
    """Beside `VALUE`: the result depends on which value is greater."""
    ROUNDED = auto()
    """Beside `VALUE`: it tests it for equality with a number. DuckDB rounds text for that, so that '9.50' = 10."""
    JSON = auto()
    """It converts it to JSON."""


ORDERED: Final = Treatment.VALUE | Treatment.ORDER


class Effect(NamedTuple):
    """`passes_on` means that the result may be an operand, more or less, so the uses of the result count too."""

    treatment: Treatment
    passes_on: bool = False
    is_equality: bool = False


MEMBER_FUNCTIONS: Final = ("struct_extract", "list_extract", "array_extract", "map_extract_value")
_TEXT_FUNCTIONS: Final = frozenset(
    {"~~", "!~~", "~~*", "!~~*", "~~~", "^@", "||", "like_escape", "ilike_escape", "not_like_escape"}
    | {"not_ilike_escape", "contains", "starts_with", "ends_with", "prefix", "suffix", "instr", "strpos", "position"}
    | {"strptime", "try_strptime", "date", "translate", "substr", "substring", "left", "right", "string_to_array"}
    | {"len", "length", "strlen", "char_length", "concat", "concat_ws", "lpad", "rpad", "format", "printf", "reverse"}
    | {"typeof", "map_keys", "map_contains", "cardinality", "list_contains", "string_agg", "group_concat"}
    | {"count", "approx_count_distinct", "hash", "md5", "sha1", "sha256"}
)
"""Their result is something else than an operand. The parser turns LIKE and GLOB into `~~` and `~~~`."""
_TEXT_FAMILIES: Final = ("regexp_", "split", "str_split", "string_split")
_ARITHMETIC: Final = frozenset({"+", "-", "*", "/", "//", "%", "avg"})
_ORDERING_FUNCTIONS: Final = re.compile(r"(^|_)(min|max|greatest|least|median|quantile|percentile|sort|grade|aggr)")
"""Such as `max`, `list_sort` and `quantile_disc`."""
_EQUALITIES: Final = frozenset(
    f"COMPARE_{name}" for name in ("EQUAL", "NOTEQUAL", "IN", "NOT_IN", "DISTINCT_FROM", "NOT_DISTINCT_FROM")
)
_ORDERING_OPERATORS: Final = re.compile(r"COMPARE_(LESS|GREATER|(NOT_)?BETWEEN)")


def effect_of_function(name: str) -> Effect:
    """An unknown function may return one of its arguments, as `trim` and `first` do."""
    if "json" in name:  # DuckDB converts a struct for these without a cast
        return Effect(Treatment.TEXT | Treatment.JSON)
    if name in _TEXT_FUNCTIONS or name.startswith(_TEXT_FAMILIES):
        return Effect(Treatment.TEXT)
    if name in _ARITHMETIC:
        return Effect(Treatment.VALUE)
    return Effect(ORDERED if _ORDERING_FUNCTIONS.search(name) else Treatment.VALUE, passes_on=True)


def effect_of_operator(node: Node) -> Effect:
    """For an expression that is no call of a function."""
    match node["type"]:
        case "OPERATOR_CAST":
            return Effect(Treatment.TEXT | Treatment.JSON if _has_json(node.get("type_expr", {})) else Treatment.TEXT)
        case "LAMBDA":  # the parser cannot tell JSON's operator `->` from a function's arrow
            return Effect(Treatment.TEXT | Treatment.JSON)
        case "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL":
            return Effect(Treatment.TEXT)
        case "OPERATOR_COALESCE" | "CASE_EXPR" | "COLLATE" | "OPERATOR_TRY" | "OPERATOR_UNPACK" | "ARRAY_CONSTRUCTOR":
            return Effect(Treatment.NONE, passes_on=True)
        case kind if kind in _EQUALITIES and any(map(_is_number, _operands_of(node))):
            return Effect(Treatment.VALUE | Treatment.ROUNDED)
        case kind if kind in _EQUALITIES:
            return Effect(Treatment.VALUE, is_equality=True)
    return Effect(treatment_in_comparison(node["type"]))


def treatment_in_comparison(kind: str) -> Treatment:
    """Take the parser's name for an operator, such as COMPARE_LESSTHAN."""
    return ORDERED if _ORDERING_OPERATORS.match(kind) else Treatment.VALUE


def literal_of(node: Node, kind: str) -> str | None:
    """Return the text of a constant, if it is of this kind, such as "STRING" or "INTEGER"."""
    literal = node.get("literal", {})
    return str(literal.get("text", "")) if literal.get("kind") == kind else None


def _operands_of(comparison: Node) -> list[Node]:
    return comparison.get("children") or [comparison["left"], comparison["right"]]


def _is_number(node: Node) -> bool:
    return bool(literal_of(node, "INTEGER") or literal_of(node, "NUMERIC"))


def _has_json(kind: Node) -> bool:
    """Return whether the target of a cast is JSON or contains it, as `json[]` does."""
    return kind.get("type_name", "").lower() == "json" or any(map(_has_json, kind.get("children", ())))
