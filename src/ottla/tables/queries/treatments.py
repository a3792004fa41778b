"""What SQL's functions and operators do with their operands, as far as warnings depend on it."""

from __future__ import annotations

from enum import Flag, auto
from typing import Final, NamedTuple

from ottla.tables.queries.statements import Node


class Treatment(Flag):
    """What a query does with a field, other than select it or group by it."""

    NONE = 0
    CAST = auto()
    TEXT = auto()
    """It parses or searches it, or compares it with a word."""
    NULL = auto()
    """It asks whether it is null."""
    VALUE = auto()
    """It orders, compares or aggregates it, or does something unknown."""
    ORDER = auto()
    """Beside `VALUE`: it does more than test it for equality."""
    JSON = auto()
    """It converts it to JSON."""


ORDERED: Final = Treatment.VALUE | Treatment.ORDER


class Effect(NamedTuple):
    """`passes_on` means that the result may be an operand, more or less, so the uses of the result count too."""

    treatment: Treatment
    passes_on: bool = False


_TEXT_FUNCTIONS: Final = frozenset(
    {"~~", "!~~", "~~*", "!~~*", "~~~", "^@", "||", "like_escape", "ilike_escape", "not_like_escape"}
    | {"not_ilike_escape", "contains", "starts_with", "ends_with", "prefix", "suffix", "instr", "strpos", "position"}
    | {"strptime", "try_strptime", "replace", "translate", "substr", "substring", "left", "right", "string_to_array"}
    | {"len", "length", "strlen", "char_length", "concat", "concat_ws", "lpad", "rpad", "format", "printf"}
    | {"typeof", "map_keys", "map_contains", "cardinality"}
)
"""They parse or search text, or look at a map's keys. The parser turns LIKE and GLOB into `~~` and `~~~`."""
_TEXT_FAMILIES: Final = ("regexp_", "split", "str_split", "string_split")
_PASSING_FUNCTIONS: Final = frozenset(
    {"trim", "ltrim", "rtrim", "lower", "upper", "nullif", "if", "unnest", "list_value", "struct_pack", "row"}
)
_UNORDERED_FUNCTIONS: Final = frozenset(
    {"first", "last", "any_value", "arbitrary", "lag", "lead", "first_value", "last_value", "nth_value", "mode"}
    | {"list", "array_agg", "string_agg", "group_concat", "histogram", "approx_count_distinct"}
    | {"list_contains", "list_distinct", "hash", "md5", "sha1", "sha256"}
)
"""They pick, collect or hash values, and at most test them for equality."""
_EQUALITIES: Final = ("COMPARE_EQUAL", "COMPARE_NOTEQUAL", "COMPARE_DISTINCT_FROM", "COMPARE_NOT_DISTINCT_FROM")


def effect_of_function(name: str, *, is_distinct: bool) -> Effect:
    """An unknown function may compare its arguments and return one of them, as `max` does."""
    if "json" in name:  # DuckDB converts a struct for these without a cast
        return Effect(Treatment.TEXT | Treatment.JSON)
    if name in _TEXT_FUNCTIONS or name.startswith(_TEXT_FAMILIES):
        return Effect(Treatment.TEXT)
    if name == "count":
        return Effect(Treatment.NULL | Treatment.VALUE if is_distinct else Treatment.NULL)
    if name == "date":
        return Effect(Treatment.CAST)
    if name in _UNORDERED_FUNCTIONS:
        return Effect(Treatment.VALUE, passes_on=True)
    return Effect(Treatment.NONE if name in _PASSING_FUNCTIONS else ORDERED, passes_on=True)


def effect_of_operator(node: Node) -> Effect:
    """For an expression that is no call of a function."""
    match node["type"]:
        case "OPERATOR_CAST":
            return Effect(Treatment.CAST | Treatment.JSON if _has_json(node.get("type_expr", {})) else Treatment.CAST)
        case "LAMBDA":  # the parser cannot tell JSON's operator `->` from a function's arrow
            return Effect(Treatment.TEXT | Treatment.JSON)
        case "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL":
            return Effect(Treatment.NULL)
        case "OPERATOR_COALESCE":
            return Effect(Treatment.NULL, passes_on=True)
        case "CASE_EXPR" | "COLLATE" | "OPERATOR_TRY" | "ARRAY_CONSTRUCTOR" | "GROUPING_FUNCTION":
            return Effect(Treatment.NONE, passes_on=True)
        case "COMPARE_IN" | "COMPARE_NOT_IN":
            return Effect(Treatment.TEXT if all(map(_is_word, node["children"][1:])) else Treatment.VALUE)
        case kind if kind in _EQUALITIES:
            return Effect(Treatment.TEXT if _is_word(node["left"]) or _is_word(node["right"]) else Treatment.VALUE)
    return Effect(ORDERED)


def literal_of(node: Node, kind: str) -> str | None:
    """Return the text of a constant, if it is of this kind, such as "STRING" or "INTEGER"."""
    literal = node.get("literal", {})
    return str(literal.get("text", "")) if literal.get("kind") == kind else None


def _is_word(node: Node) -> bool:
    """Return whether an expression is a string that cannot be meant as a number or a time, such as 'ann' or ''."""
    text = literal_of(node, "STRING")
    return text is not None and not any(map(str.isdecimal, text))


def _has_json(kind: Node) -> bool:
    """Return whether the target of a cast is JSON or contains it, as `json[]` does."""
    return kind.get("type_name", "").lower() == "json" or any(map(_has_json, kind.get("children", ())))
