"""Read from DuckDB's plan of a query how the query uses each field.

The plan does not say which field an expression stands for, but it has each expression's type. So the planner gives a
field a type of its own, its *mark*, such as `ENUM('field 3')`. DuckDB treats an enum like text, and carries its type
through subqueries, windows and structs. Whatever has an operand of that type uses the field. A function such as
`substr` returns plain text, which rightly no longer counts as the field.

The lists below name the uses that need no conversion. A use that nobody has thought of is `Use.OTHER`.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Sequence
from enum import Flag, auto
from itertools import permutations, product
from typing import Any, Final

type Node = dict[str, Any]
type Seen = dict[tuple[int, int], set[str]]

MARK: Final = re.compile(r"ENUM\('(field \d+)")
"""Finds a mark in the text of an error or of a constant."""
NUMBER_MARK: Final = "DECIMAL(29,7)"
"""The mark for fields that the query needs as numbers. They all share it."""

_CARRIES: Final = re.compile(
    r"LOGICAL_(PROJECTION|AGGREGATE_AND_GROUP_BY|WINDOW|UNNEST)|BOUND_UNNEST|struct_(extract|pack|insert)(_at)?|row"
    r"|(array|list)_extract|map_extract_value|first|last|any_value|list|array_agg|WINDOW_(LAG|LEAD|\w+_VALUE)"
    r"|(array|list)_value|json_(array|object)"
)
_EQUALS: Final = re.compile(r"COMPARE_(EQUAL|NOTEQUAL|(NOT_)?(IN|DISTINCT_FROM))|(list_)?contains")
_ORDERS: Final = re.compile(
    r"(A|DE)SCENDING|COMPARE_(GREATER|LESS|.*BETWEEN).*|greatest|least|min|max|median|quantile.*|\w+_(sort|grade_up)"
)
_PICKS: Final = re.compile(r"arg_?m(in|ax).*|m(in|ax)_by")
"""These return their first argument, and order by the second."""
_CONCATENATES: Final = re.compile(r"\|\||concat(_ws)?|string_agg|group_concat|listagg")
_COUNTS: Final = re.compile(r"count|approx_count_distinct|mode|histogram|OPERATOR_IS_(NOT_)?NULL")
_MEASURES: Final = re.compile(r"len|(array_)?length|cardinality")
_SCALAR: Final = re.compile(r"\w*INT|DECIMAL|DOUBLE|BOOLEAN|DATE|TIME")
_EXTRACTS_TEXT: Final = re.compile(r"->>|json_extract_(string|path_text)")


class Use(Flag):
    """What a query does with a field, other than printing it."""

    GROUP = auto()
    TEXT = auto()
    """It concatenates the field, or casts it to text."""
    EQUALS_TEXT = auto()
    EQUALS_CODE = auto()
    """The text is a constant such as `'007'`, which DuckDB would take for the number 7."""
    EQUALS_FIELD = auto()
    EQUALS_NUMBER = auto()
    """DuckDB casts the field to compare it with something that is no text."""
    COUNT = auto()
    """It needs to know which values are missing."""
    CAST = auto()
    ORDER = auto()
    MEDIAN = auto()
    OTHER = auto()


class Plan:
    """Reads the result of `json_serialize_plan`.

    Args:
        text: That result.
        written_casts: The position of each cast in the query's text.
        seen: The marks that the query's plans have had at each position, as the operand with a certain number.

    Attributes:
        nodes: The operators and expressions.
        uses: The uses of each mark.
        equalities: The marks that are tested for equality with each other.
        unions: The marks that DuckDB drops where they meet in a `union` or in a list, and whether it is a list.
        groupings: For each operator, the reads that give it rows, and the marks of the values by which it groups them.
        joins: The tables that meet in a join.
        ordered_texts: The names of the strings and JSON values without a mark that the query orders. That of a column
            which is not also selected is "BOUND_REF".
        extracted: For each path that `->>` reads without a cast, whether the result is tested for equality.
        cast_constants: The strings that DuckDB casts to a number, a boolean or a time, each with that type.
        error: Why there is no plan.
        refusal: That error as DuckDB would raise it, if the query is at fault.
    """

    def __init__(self, text: str, written_casts: Container[int], seen: Seen) -> None:
        self._written_casts, self._seen = written_casts, seen
        self.nodes: list[Node] = []
        self.uses: dict[str, Use] = defaultdict(lambda: Use(0))
        self.equalities: list[set[str]] = []
        self.unions: list[tuple[set[str], bool]] = []
        self.groupings: list[tuple[Counter[str], list[set[str]]]] = []
        self._compared: list[set[str]] = []
        self.joins: list[tuple[str, str]] = []
        self.ordered_texts: set[str] = set()
        self.extracted: dict[str, bool] = {}
        self.cast_constants: list[tuple[str, Node]] = []
        result = json.loads(text, object_hook=self._collect)
        self.error: str = result.get("error_message", "")
        self.refusal = f"Binder Error: {self.error}" if result.get("error_type") == "binder" else ""
        self._ctes = {node["table_index"]: node["children"][0] for node in self.nodes if "ctename" in node}
        orders = [node for node in self.nodes if _ORDERS.fullmatch(name_of(node))]
        ordered = [self._uncast(operand) for node in orders for _, operand in _operands_of(node)]
        self._orders_computed_text = any(_is_text(one) and _constant_text(one) is None for one in ordered)
        for node in self.nodes:
            if node.get("type") in ("LOGICAL_UNION", "LOGICAL_EXCEPT", "LOGICAL_INTERSECT"):
                for column in zip(*(child.get("expressions", ()) for child in node["children"]), strict=False):
                    self._read_meeting(column, is_list=False)
            elif name_of(node) in ("list_value", "array_value"):
                self._read_meeting(node.get("children", ()), is_list=True)
        for node in self.nodes:
            if not self.is_implicit_cast(node):  # what uses its result uses the field
                self._read(node)
            elif _SCALAR.match(node["return_type"]["id"]) and (cast := _constant_text(node["children"][0])) is not None:
                self.cast_constants.append((cast, node["return_type"]))

    def _collect(self, node: Node) -> Node:
        if node.get("ctename", "").startswith("__duckdb_delim_dedup"):  # how DuckDB runs a correlated subquery
            node["children"][0].pop("groups", None)
        if node.get("type") != "BOUND_REF" and node.keys().isdisjoint(("id", "index_type")):  # these have no operands
            self.nodes.append(node)
        return node

    def is_implicit_cast(self, node: Node) -> bool:
        """A cast that DuckDB adds has the position of its operand, which may be a cast that the query has."""
        if node.get("type") != "OPERATOR_CAST" or node.get("is_meant"):
            return False
        position, (operand,) = node.get("query_location", -1), node["children"]
        return position not in self._written_casts or position == operand.get("query_location")

    def _uncast(self, node: Node) -> Node:
        return self._uncast(node["children"][0]) if self.is_implicit_cast(node) else node

    def _read_meeting(self, values: Sequence[Node], *, is_list: bool) -> None:
        casts = list(filter(self.is_implicit_cast, values))
        # A list that includes text loses its fields' marks, so the plan does not show what uses the list.
        # If the query orders any text without a mark, that may be this list, as in `list_max([price, '5'])`.
        may_be_ordered = is_list and self._orders_computed_text
        if not may_be_ordered and any(_is_text(self._uncast(one)) for one in values):
            for cast in casts:  # beside text such as `'total'`, a field becomes text whatever its type
                cast["is_meant"] = True
        else:
            self.unions.append(({mark for cast in casts for mark in _marks_of(self._uncast(cast))}, is_list))

    def _read(self, node: Node) -> None:
        name = name_of(node)
        operands = _operands_of(node)
        for mark in MARK.findall(_constant_text(node) or ""):  # the result of `typeof`
            self.uses[mark] |= Use.OTHER
        for position, (key, operand) in enumerate(operands):
            inner = self._uncast(operand)
            marks = self._own_marks(_marks_of(inner), node, position)
            if not marks and inner.get("return_type", {}).get("id") != "VARCHAR":
                continue
            if marks and _EQUALS.fullmatch(name):
                use = self._equality(node, marks, [self._uncast(one) for _, one in operands if one is not operand])
            else:
                use = _use_by(node, key, position, is_cast=inner is not operand)
            for mark in marks:
                self.uses[mark] |= use
            if Use.GROUP in use:
                self._compared.append(marks)
            if Use.ORDER in use and not marks and _is_text(operand):
                self.ordered_texts.add(operand.get("alias") or name_of(operand))
            if _EXTRACTS_TEXT.fullmatch(name_of(inner)) and Use.CAST not in use:
                path = _constant_text(inner["children"][1]) or ""
                self.extracted[path] = self.extracted.get(path) or bool(_EQUALS.fullmatch(name))
        if str(node.get("type")).startswith("LOGICAL_"):
            self._read_operator(node)

    def _read_operator(self, node: Node) -> None:
        """Operators come in `nodes` after their own expressions, and after the operators from which they get rows."""
        name, inputs = node["type"], node.get("children", [])
        if name in ("LOGICAL_EXCEPT", "LOGICAL_INTERSECT"):  # with `all`, no `distinct` follows them
            self._compared += map(_marks_of, inputs[0].get("expressions", ()))
        if name.endswith(("_JOIN", "CROSS_PRODUCT")):  # also how DuckDB runs a subquery, but two counts are not joined
            self.joins += [pair for one, other in permutations(inputs) for pair in product(one["rows"], other["reads"])]
        elif name in ("LOGICAL_CTE_REF", "LOGICAL_MATERIALIZED_CTE"):  # a CTE counts only where it is used
            inputs = inputs[1:] or [self._ctes[node["cte_index"]]]
        is_source = not inputs or name in ("LOGICAL_GET", "LOGICAL_UNNEST")
        own = Counter([node.get("function_data", {}).get("table", "")] if is_source else [])
        # "reads" counts the tables below. "rows" omits those that cannot repeat a row: they filter, or give one value.
        node["reads"] = sum((one["reads"] for one in inputs), own)
        repeating = inputs[:1] if node.get("join_type") in ("MARK", "SEMI", "ANTI", "SINGLE") else inputs
        rows = sum((one["rows"] for one in repeating), own)
        node["rows"] = Counter() if node.get("groups") == [] else rows
        self.groupings.append((rows, self._compared))
        self._compared = []

    def _own_marks(self, marks: set[str], node: Node, position: int) -> set[str]:
        """Fields that meet in a `union` share their marks. But a use before the union is only that of one field."""
        if not (marks and node.get("query_location_length")):
            return marks
        seen = self._seen.setdefault((node["query_location"], position), set())
        if len(marks) == 1:
            seen |= marks
        return marks & seen or marks

    def _equality(self, node: Node, marks: set[str], others: list[Node]) -> Use:
        use = Use.GROUP if "comparison" in node else Use(0)  # a join, like a group, gathers equal values
        for other in others:
            if (other_marks := _marks_of(other)) == marks:
                if node.get("comparison") == "COMPARE_NOT_DISTINCT_FROM":
                    return Use(0)  # how DuckDB joins a correlated subquery with its outer row
                use |= Use.COUNT  # a field spells equal values alike, but a missing value must equal nothing
            elif other_marks:
                self.equalities.append(marks | other_marks)
                use |= Use.EQUALS_FIELD
            elif not _is_text(other):
                use |= Use.EQUALS_NUMBER if "value" in other else Use.EQUALS_NUMBER | Use.EQUALS_FIELD
            else:
                use |= Use.EQUALS_CODE if re.match(r"[+0]\d", _constant_text(other) or "") else Use.EQUALS_TEXT
        return use


def _use_by(node: Node, key: str, position: int, *, is_cast: bool) -> Use:
    """Return what a node does with one operand, which `is_cast` if DuckDB has had to change its type."""
    name = name_of(node)
    if key in ("groups", "distinct_targets", "partitions"):
        return Use.GROUP
    if name == "OPERATOR_CAST":
        is_text = _is_text(node) and not node["return_type"].get("type_info")  # JSON is text with an alias
        return Use.TEXT if is_text else Use.CAST
    if _CONCATENATES.fullmatch(name) or (name == "list_aggr" and is_cast):  # the latter is `array_to_string`
        return Use.TEXT
    if _MEASURES.fullmatch(name):  # the length of a string, or else of a list or a map
        return Use.TEXT if is_cast else Use(0)
    is_distinct = node.get("aggregate_type") == "DISTINCT" or node.get("distinct")  # the latter in a window
    grouping = Use.GROUP if is_distinct or name in ("mode", "histogram") else Use(0)
    if _COUNTS.fullmatch(name):
        return Use.COUNT | grouping
    if _ORDERS.fullmatch(name) or (_PICKS.fullmatch(name) and position == 1):
        return Use.ORDER | Use.MEDIAN if name == "median" else Use.ORDER
    is_carried = _CARRIES.fullmatch(name) or _PICKS.fullmatch(name) or key in ("then_expr", "else_expr")
    return grouping if is_carried and not is_cast else Use.OTHER | grouping


def name_of(node: Node) -> str:
    """Return the name of a function, or else the kind of the node."""
    kind = node.get("comparison", node.get("type"))
    if "qname" in node and not str(kind).startswith(("COMPARE_", "OPERATOR_")):
        return str(node["qname"]["path"][-1])
    return kind if isinstance(kind, str) else ""


def _operands_of(node: Node) -> list[tuple[str, Node]]:
    """Return a node's expressions, each with the key under which the node has it."""
    members = [(key, one) for key, value in node.items() for one in (value if type(value) is list else [value])]
    return [(key, one) for key, one in members if type(one) is dict and "expression_class" in one]


def _constant_text(node: Node) -> str | None:
    """Return the value of a string constant."""
    value = node["value"].get("value") if node.get("type") == "VALUE_CONSTANT" else None
    return value if isinstance(value, str) else None


def _leaves_of(expression: Node) -> Iterator[Node]:
    """Yield an expression's type or, if that is a list, a map or a struct, the types inside it."""
    kinds = [expression.get("value", {}).get("type") or expression.get("return_type", {})]
    for kind in kinds:
        details = kind.get("type_info", {})
        if "child_type" in details:
            kinds.append(details["child_type"])
        elif "child_types" in details:
            kinds += [member["second"] for member in details["child_types"]]
        else:
            yield details | {"id": kind.get("id")}


def _is_text(expression: Node) -> bool:
    return all(kind["id"] == "VARCHAR" for kind in _leaves_of(expression))


def _marks_of(expression: Node) -> set[str]:
    marks: set[str] = set()
    for kind in _leaves_of(expression):
        is_marked_number = f"DECIMAL({kind.get('width')},{kind.get('scale')})" == NUMBER_MARK
        marks.update([NUMBER_MARK] if is_marked_number else kind.get("values", ()))
    return marks
