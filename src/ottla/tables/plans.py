"""Find where a query would compare values by their text, from the plan to which DuckDB binds it.

DuckDB has no exact type for values of mixed types. It orders JSON as text, and rounds it to compare it with an integer.
VARIANT orders 25 before 9.4, takes any string for greater than 9, and rounds long numbers.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from ottla.tables.errors import Path


class ValueUse(enum.Enum):
    """What a query does with a value."""

    AS_SCALAR = enum.auto()
    """It orders JSON, or converts it to a type that the query does not name."""
    AS_INTEGER = enum.auto()
    """It converts JSON to an integer without saying so, which rounds."""
    AS_STRING = enum.auto()
    """It passes JSON to a function for strings, which sees the quotes."""
    AS_GROUP = enum.auto()
    """It tests JSON for equality with other JSON."""
    TEXT_ORDER = enum.auto()
    """It orders strings."""
    STRUCT_ORDER = enum.auto()
    """It orders structs, which goes field by field."""


class FieldOrigin(NamedTuple):
    """The field that a value comes from.

    Attributes:
        is_inside: Whether the value was taken out of that field's JSON.
        member: Its name in there, if that is known.
    """

    table: str
    path: Path
    is_inside: bool = False
    member: str = ""


_Origins = frozenset[FieldOrigin]
_Node = dict[str, Any]

_ORDERING: Final = re.compile(
    r"[<>]=?|__between|min|max|greatest|least|median|quantile.*|approx_quantile|(list|array)_(reverse_sort|sort|grade_up)"
)
_ORDERING_BY_SECOND: Final = re.compile(r"arg_?(min|max).*|(min|max)_by")
_EQUALITIES: Final = ("COMPARE_EQUAL", "COMPARE_NOTEQUAL", "COMPARE_IN", "COMPARE_NOT_IN")
_GROUPING: Final = re.compile(r"mode|histogram|entropy|approx_count_distinct|(list|array)_(distinct|unique)")
_SEARCHING: Final = re.compile(r"(list|array)_(contains|has|position|indexof)|contains")
_PASSING: Final = re.compile(r"(struct|list|array|map)_extract.*|first|last|any_value|min|max|list|list_value")
_TAKING_APART: Final = re.compile(r"(from_json|json_transform).*")
_PASSING_NODES: Final = ("BOUND_UNNEST", "OPERATOR_COALESCE", "CASE_EXPR")
_ORDER_KEYS: Final = ("orders", "order_bys", "order_by", "arg_orders")
_GROUP_KEYS: Final = ("groups", "partitions", "distinct_targets")
_INTEGERS: Final = re.compile(r"U?(INTEGER|(TINY|SMALL|BIG|HUGE)INT)")
_MEMBER: Final = re.compile(r'(?:\$.*\.)?("?)([a-zA-Z_]\w*)\1', re.ASCII)
"""A JSON path that ends with a plain name."""
_NO_INDEX: Final = 2**64 - 1
_CAST: Final = re.compile(rb"(::|(try_)?cast\b)(?!.*\bjson\W*$)", re.IGNORECASE | re.DOTALL)
"""A needless cast to JSON leaves its position to the one that DuckDB adds."""


def uses_in(plan: _Node, text: str) -> set[tuple[ValueUse, FieldOrigin]]:
    """Return the uses in a plan of `json_serialize_plan` for the query `text`."""
    walker = _Walker(text)
    walker.columns_of(plan)
    return walker.uses


class _Walker:
    def __init__(self, text: str) -> None:
        self.uses: set[tuple[ValueUse, FieldOrigin]] = set()
        self._text = text.encode()
        self._subqueries: dict[int, list[_Origins]] = {}
        self._tables: dict[int | None, list[_Origins]] = {}

    def columns_of(self, operator: _Node) -> list[_Origins]:
        """Record an operator's uses, and return the origins of its columns. Expressions refer to them by position."""
        columns = self._tables[operator.get("table_index")] = self._columns_of(operator)
        return _selected(columns, operator.get("projection_map") or operator.get("projections"))

    def _columns_of(self, operator: _Node) -> list[_Origins]:
        kind, sides = operator["type"].removeprefix("LOGICAL_"), []
        for child in operator["children"]:
            sides.append(self.columns_of(child))
            if kind.endswith("_CTE"):
                self._subqueries.setdefault(operator["table_index"], sides[0])
        given = [column for side in sides for column in side]
        if kind == "GET" and (table := (operator.get("function_data") or {}).get("table")):
            names = dict(enumerate(operator["names"]))
            return [
                frozenset({FieldOrigin(table, (names.get(one["index"], ""),))}) for one in operator["column_indexes"]
            ]
        if kind == "GET":  # a function such as `unnest` or `json_each`, whose columns precede those that it passes on
            found = _joined(given) if _name(operator) == "unnest" else _inside(_joined(given))
            passed = [_joined(given[index : index + 1]) for index in operator["projected_input"]]
            return [found] * len(operator["column_indexes"]) + passed
        if kind == "CTE_REF":
            return self._subqueries.get(operator["cte_index"], [])
        if kind in ("UNION", "INTERSECT", "EXCEPT", "RECURSIVE_CTE"):
            return [_joined(columns) for columns in zip(*sides, strict=False)]
        if kind == "MATERIALIZED_CTE":
            return sides[-1]
        for condition in operator.get("conditions", ()):
            if condition.get("right") is None:
                self._origins(condition["left"], given)
            elif not _joins_subquery_back(condition):
                pairs = zip((condition["left"], condition["right"]), sides, strict=True)
                self._compare(condition["comparison"], [(one, self._origins(one, side)) for one, side in pairs])
        if operator.get("groupings_index") != _NO_INDEX:  # or DuckDB has added it for a subquery
            self._clauses(operator, given)
        made = [
            self._origins(one, given) for one in _expressions([operator.get("expressions"), operator.get("condition")])
        ]
        if kind == "AGGREGATE_AND_GROUP_BY":
            return [self._origins(one, given) for one in operator["groups"]] + made
        if join := operator.get("join_type"):
            left, right = map(_selected, sides, map(operator.get, ("left_projection_map", "right_projection_map")))
            return left + ([frozenset()] if join == "MARK" else [] if join in ("SEMI", "ANTI") else right)
        return made if kind == "PROJECTION" else given + made if kind in ("WINDOW", "UNNEST") else given

    def _clauses(self, node: _Node, columns: Sequence[_Origins]) -> None:
        for one in _expressions([node.get(key) for key in _ORDER_KEYS]):
            self._order(one, self._origins(one, columns))
        for one in _expressions([node.get(key) for key in _GROUP_KEYS]):
            self._record(ValueUse.AS_GROUP, one, self._origins(one, columns))

    def _origins(self, node: _Node, columns: Sequence[_Origins], caller: str = "") -> _Origins:
        """Record an expression's uses, and return the fields whose values it may give."""
        if node["type"] == "BOUND_COLUMN_REF":
            columns = self._tables.get(node["binding"]["table_index"], [_joined(columns)])
        if node["type"] in ("BOUND_REF", "BOUND_COLUMN_REF"):
            index = node["binding"]["column_index"] if "binding" in node else node["index"]
            return columns[index] if index < len(columns) else _joined(columns)
        self._clauses(node, columns)
        name, operands = _name(node), list[tuple[_Node, _Origins]]()
        for one in _expressions([part for key, part in node.items() if key not in (*_ORDER_KEYS, *_GROUP_KEYS)]):
            is_lambda = one["type"] == "LAMBDA" or one is (node.get("function_data") or {}).get("lambda_expr")
            inputs = [_joined(found for _, found in operands)] if is_lambda else columns
            operands.append((one, self._origins(one, inputs, name)))
        found = _joined(origins for _, origins in operands)
        if node["type"] == "OPERATOR_CAST":
            return self._cast(node, operands[0][0], found, caller)
        if _ORDERING.fullmatch(name) or _ORDERING_BY_SECOND.fullmatch(name):
            for operand in operands[1:2] if _ORDERING_BY_SECOND.fullmatch(name) else operands:
                self._order(*operand)
        elif _is_equality(node["type"]) or _SEARCHING.fullmatch(name):
            self._compare("COMPARE_EQUAL", operands)
        elif name == "concat_ws":  # the other functions for strings cast their arguments
            for operand in operands:
                self._record(ValueUse.AS_STRING, *operand)
        elif node.get("aggregate_type") == "DISTINCT" or node.get("distinct") or _GROUPING.fullmatch(name):
            for operand in operands:
                self._record(ValueUse.AS_GROUP, *operand)
        if name == "struct_extract" and isinstance(field := _constant(operands[1][0]), str):
            return frozenset(one._replace(path=(*one.path, field)) for one in found)
        if _has_json(node) and "json_extract" in name:
            return _inside(found, _constant(operands[-1][0]))
        if _has_json(node):
            return _inside(found) if _TAKING_APART.fullmatch(name) else found
        return found if _PASSING.fullmatch(name) or node["type"] in _PASSING_NODES else frozenset()

    def _cast(self, node: _Node, operand: _Node, found: _Origins, caller: str) -> _Origins:
        """A cast in the query's text is the user's decision. One to a double is right, or fails."""
        start, target = node["query_location"], node["return_type"]["id"]
        source = self._text[start : start + node["query_location_length"]]
        is_written = start != operand["query_location"] and _CAST.match(source) is not None
        if _has_json(node) and _has_json(operand) and target != operand["return_type"]["id"]:  # as to a list of JSON
            return _inside(found)
        if _has_json(node) or not _has_json(operand):
            return found if _has_json(node) or not is_written else frozenset()
        if not (is_written or "json" in caller or target == "DOUBLE"):
            use = ValueUse.AS_INTEGER if _INTEGERS.fullmatch(target) else ValueUse.AS_SCALAR
            self._record(ValueUse.AS_STRING if target == "VARCHAR" else use, operand, found)
        return frozenset()

    def _compare(self, comparison: str, operands: Sequence[tuple[_Node, _Origins]]) -> None:
        is_with_scalar = any(_is_scalar_as_json(one) for one, _ in operands)
        for operand in operands:
            if _is_equality(comparison):
                self._record(ValueUse.AS_SCALAR if is_with_scalar else ValueUse.AS_GROUP, *operand)
            else:
                self._order(*operand)

    def _order(self, node: _Node, origins: _Origins) -> None:
        self._record(ValueUse.AS_SCALAR, node, origins)
        use = {"VARCHAR": ValueUse.TEXT_ORDER, "STRUCT": ValueUse.STRUCT_ORDER}.get(
            node.get("return_type", {}).get("id")
        )
        if use is not None and not _has_json(node):
            self.uses.update((use, origin) for origin in origins)

    def _record(self, use: ValueUse, node: _Node, origins: _Origins) -> None:
        if _has_json(node):
            self.uses.update((use, origin) for origin in origins)


def _expressions(part: Any) -> Iterator[_Node]:
    """Yield the outermost expressions in a part of a plan."""
    if isinstance(part, dict) and "expression_class" in part:
        yield part
    elif isinstance(part, dict | list):
        for each in part.values() if isinstance(part, dict) else part:
            yield from _expressions(each)


def _selected(columns: list[_Origins], indexes: list[int] | None) -> list[_Origins]:
    return [_joined(columns[index : index + 1]) for index in indexes] if indexes else columns


def _joined(columns: Iterable[_Origins]) -> _Origins:
    return frozenset[FieldOrigin]().union(*columns)


def _inside(origins: _Origins, json_path: object = None) -> _Origins:
    member = _MEMBER.fullmatch(json_path) if isinstance(json_path, str) else None
    return frozenset(one._replace(is_inside=True, member=member[2] if member else "") for one in origins)


def _joins_subquery_back(condition: _Node) -> bool:
    """DuckDB joins a correlated subquery to its rows by comparing columns with their own copies."""
    has_cast = "OPERATOR_CAST" in (condition["left"]["type"], condition["right"]["type"])
    return condition["comparison"] == "COMPARE_NOT_DISTINCT_FROM" and not has_cast


def _name(node: _Node) -> str:
    return str(node["qname"]["path"][-1]) if node.get("qname") and node["qname"]["path"] else ""


def _has_json(node: _Node) -> bool:
    return "'alias': 'JSON'" in repr(node.get("return_type"))


def _is_equality(comparison: str) -> bool:
    return comparison in _EQUALITIES or comparison.endswith("DISTINCT_FROM")


def _constant(node: _Node) -> Any:
    return node["value"].get("value") if node["type"] == "VALUE_CONSTANT" else None


def _is_scalar_as_json(node: _Node) -> bool:
    """Return whether DuckDB turns a plain value into JSON. A constant with its quotes or brackets is meant as that."""
    if node["type"] != "OPERATOR_CAST" or not _has_json(node):
        return False
    operand = node["children"][0]
    if _has_json(operand):
        return _is_scalar_as_json(operand)
    return not re.match(r'["\[{]|(true|false)$', str(_constant(operand)))
