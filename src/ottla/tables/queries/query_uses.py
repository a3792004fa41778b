"""Walk DuckDB's parse tree, and follow each field through aliases and subqueries to what the query does with it.

DuckDB does not say how it has bound the names, so the walk binds them again. Where it cannot, as for the column numbers
of a local file, it counts a use of every field that could be meant. It loses a field in the `on` clause of a `pivot`,
and in text that the query computes.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ottla.tables.queries.integers import gives_integers
from ottla.tables.queries.scopes import (
    COMPUTED,
    INTEGER,
    ITEM,
    NESTED,
    PRINTED,
    Column,
    Origins,
    Reference,
    Scope,
    all_of,
    at_position,
    inside,
    named,
    renamed,
    united,
)
from ottla.tables.queries.statements import Node, arguments_of, expressions_in
from ottla.tables.queries.treatments import (
    MEMBER_FUNCTIONS,
    ORDERED,
    Effect,
    Treatment,
    effect_of_function,
    effect_of_operator,
    literal_of,
    treatment_in_comparison,
)

_PICKING_FUNCTIONS: Final = ("arg_max", "arg_min", "argmax", "argmin", "max_by", "min_by")
"""The beginnings of their names. They order by their second argument, and return the first."""
_STRING_EXTRACTIONS: Final = ("->>", "json_extract_string", "json_extract_path_text")
_UNKNOWN: Final = Column(None, COMPUTED)
"""Any number of columns that are no topic's fields."""


class Uses(NamedTuple):
    """What a query does with each field.

    Attributes:
        treatments: `select max(y) from (select x as y from t)` orders `("t", "x")`.
        partners: The strings that a field is compared or mixed with, such as the '10' of `x > '10'`. None stands for
            anything but a constant, such as the other side of a UNION.
    """

    treatments: dict[Reference, Treatment]
    partners: dict[Reference, set[str | None]]


def uses_in(tree: Node | None, topics: Mapping[str, Sequence[Column]], is_integer: Callable[[Reference], bool]) -> Uses:
    """Take the columns of each topic by its name in lower case, and a test for fields of integers."""
    walk = _Walk(topics, is_integer)
    if tree is not None:
        with suppress(RecursionError):  # DuckDB allows deeper expressions than Python, and such a query must still run
            walk.query(tree, Scope())
    return walk.uses


class _Walk:
    """Each method notes the uses in one kind of node, and returns what the node passes on."""

    def __init__(self, topics: Mapping[str, Sequence[Column]], is_integer: Callable[[Reference], bool]) -> None:
        self.uses = Uses(defaultdict(lambda: Treatment.NONE), defaultdict(set))
        self._topics = topics
        self._is_integer = is_integer
        self._subqueries: dict[int, Origins] = {}

    def _note(self, origins: Origins, treatment: Treatment) -> None:
        for origin in origins:
            self.uses.treatments[origin] |= treatment

    def _note_partner(self, origins: Origins, partner: str | None) -> None:
        for origin in origins:
            self.uses.partners[origin].add(partner)

    def _are_integers(self, origins: Origins) -> bool:
        return origins >= INTEGER or any(map(self._is_integer, origins))

    def _without_integers(self, origins: Origins) -> Origins:
        return frozenset(origin for origin in origins - INTEGER if not self._is_integer(origin))

    def _gives_integers(self, node: Node, scope: Scope) -> bool:
        return gives_integers(node, lambda reference: self._are_integers(self._expression(reference, scope)))

    # ---- queries

    def query(self, node: Node, outer: Scope) -> list[Column]:
        scope = replace(outer, columns=(), fallbacks=[*outer.fallbacks, *outer.columns], overrides={})
        for entry in node.get("cte_map", {}).get("map", ()):
            definition = entry["value"]
            columns = renamed(self.query(definition.get("query_node", {}), scope), definition.get("aliases", ()))
            scope = replace(scope, common_tables={**scope.common_tables, entry["key"].lower(): columns})
        if "select_list" in node:
            results, scope = self._select(node, scope)
        else:
            results = self._union(node, scope)
            scope = replace(scope, columns=results)
        scope = replace(scope, overrides={one.name: named(results, one.name) for one in results if one.name})
        for modifier in node.get("modifiers", ()):
            for clause, treatment in (("orders", ORDERED), ("distinct_on_targets", Treatment.VALUE)):
                for expression in expressions_in(modifier.get(clause)):
                    self._note(self._sort_key(expression, results, scope), treatment)
        return results

    def _select(self, node: Node, scope: Scope) -> tuple[list[Column], Scope]:
        scope = self._from(node["from_table"], scope)
        results = []
        for item in node["select_list"]:
            columns = self._result(item, scope)
            results += columns
            if "alias" in item:
                scope = replace(scope, fallbacks=[*scope.fallbacks, *columns])
        grouped = self._origins_in(node.get("group_expressions"), scope)
        conditions = [node.get(clause) for clause in ("where_clause", "qualify")]
        self._note(self._origins_in(conditions, scope), Treatment.VALUE)
        if "having" in node:
            names = [one.name for one in results if one.name and grouped.isdisjoint(scope.find([one.name]))]
            self._having(node["having"], scope, {name: named(results, name) for name in names})
        return results, scope

    def _having(self, node: Node, scope: Scope, aliases: Mapping[str, Origins]) -> None:
        """In `sum(x::double) as x ... having x > 3`, the name is the alias. In `having max(x) > 3`, it is the field."""
        if node["class"] == "CONJUNCTION":
            for condition in node["children"]:
                self._having(condition, scope, aliases)
            return
        if not _has_call(node):
            scope = replace(scope, overrides=aliases)
        self._note(self._expression(node, scope), Treatment.VALUE)

    def _union(self, node: Node, scope: Scope) -> list[Column]:
        """Also for EXCEPT, INTERSECT and a recursive WITH. The first part names the columns."""
        results: list[Column] = []
        for part in node.get("children") or [node[side] for side in ("left", "right") if side in node]:
            columns = self.query(part, scope)
            has_positions = len(columns) == len(results) and all(one.name is not None for one in results + columns)
            if has_positions and node.get("setop_type") != "UNION_BY_NAME":
                pairs = zip(results, columns, strict=True)
                results = [
                    Column(first.name, self._combined(first.origins, other.origins, node)) for first, other in pairs
                ]
            else:
                results += [one for one in columns if one not in results]
        self._note_partner(all_of(results), None)
        return results

    def _combined(self, first: Origins, other: Origins, union: Node) -> Origins:
        """A UNION's column holds no integers if one part is a field of another type.

        A part of unknown type, such as NULL, changes nothing. In a recursive WITH, the first part decides.
        """
        parts = [first] if union["type"] == "RECURSIVE_CTE_NODE" else [first, other]
        are_integers = all(self._are_integers(part) for part in parts if part != COMPUTED)
        return first | other if are_integers else self._without_integers(first | other)

    def _sort_key(self, node: Node, results: Sequence[Column], scope: Scope) -> Origins:
        if node["class"] == "STAR":  # ORDER BY ALL
            return all_of(results)
        number = literal_of(node, "INTEGER") or str(node.get("index", ""))  # 2 or #2
        return at_position(results, int(number)) if number.isdecimal() else self._expression(node, scope)

    def _result(self, node: Node, scope: Scope) -> list[Column]:
        if node["class"] == "STAR":
            return self._star(node, scope)
        name = node.get("alias") or node.get("column_names", [""])[-1]
        column = Column(name.lower(), self._column_origins(node, scope))
        if node.get("function_name") == "unnest" and "alias" not in node:  # a struct becomes a column for each field
            return [Column("unnest", column.origins), Column(None, column.origins)]
        return [column]

    def _column_origins(self, node: Node, scope: Scope) -> Origins:
        """Return the origins of a selected column. `sqrt(area)` omits the integer `area`, since it is no integer."""
        origins = self._expression(node, scope)
        if self._gives_integers(node, scope):
            return origins | INTEGER
        return self._without_integers(origins)

    def _star(self, node: Node, scope: Scope) -> list[Column]:
        columns = scope.columns
        if owner := node.get("relation_name", "").lower():
            columns = scope.tables.get(owner) or [Column(None, scope.find([owner]))]
        if pattern := literal_of(node.get("expr", {}), "STRING"):  # as in `columns('price.*')`
            with suppress(re.error):
                columns = [one for one in columns if one.name is None or re.search(pattern, one.name, re.IGNORECASE)]
        changes = {
            one["key"].lower(): Column(one["key"].lower(), self._column_origins(one["value"], scope))
            for one in node.get("replace_list", ())
        }
        for one in node.get("rename_list", ()):
            old_name = one["key"]["column"].lower()
            changes[old_name] = Column(one["value"].lower(), named(columns, old_name))
        excluded = {name.lower() for name in node.get("exclude_list", ())}
        hidden = frozenset(excluded | changes.keys())
        kept = [
            changes.get(one.name or "", one._replace(excluded=one.excluded | hidden))
            for one in columns
            if one.name not in excluded
        ]
        return kept + [one for one in changes.values() if one not in kept]

    # ---- tables

    def _from(self, node: Node, scope: Scope) -> Scope:
        """Return the scope with the tables of a FROM clause."""
        if node["type"] == "JOIN":
            return self._join(node, scope)
        columns = renamed(self._table(node, scope), node.get("column_name_alias", ()))
        alias = (node.get("alias") or node.get("table_name", "")).lower()
        return replace(scope, tables={**scope.tables, alias: columns}, columns=[*scope.columns, *columns])

    def _join(self, node: Node, scope: Scope) -> Scope:
        """The columns of a USING or NATURAL join appear once, and a SEMI or ANTI join has only those on its left."""
        left = self._from(node["left"], scope)
        both = self._from(node["right"], left)
        self._note(self._origins_in(node.get("condition"), both), Treatment.VALUE)
        added = both.columns[len(left.columns) :]
        shared = {name.lower() for name in node.get("using_columns", ())}
        if node.get("ref_type") == "NATURAL":
            shared = {one.name for one in left.columns if one.name} & {one.name for one in added}
        elif node.get("ref_type") == "ASOF" and shared:  # its last column is compared by order
            compared = named(both.columns, node["using_columns"][-1].lower())
            self._note(compared, ORDERED)
            self._note_partner(compared, None)
        for name in shared:
            if any(self._are_integers(named(side, name)) for side in (left.columns, added)):
                self._note(named(both.columns, name), Treatment.VALUE | Treatment.ROUNDED)
        if node.get("join_type") in ("SEMI", "ANTI"):
            return replace(both, columns=left.columns)
        columns = [
            one._replace(origins=named(both.columns, one.name)) if one.name and one.name in shared else one
            for one in left.columns
        ]
        merged = shared & {one.name for one in left.columns}
        return replace(both, columns=[*columns, *(one for one in added if one.name not in merged)])

    def _table(self, node: Node, scope: Scope) -> Sequence[Column]:
        match node:
            case {"type": "BASE_TABLE", "table_name": name}:
                return scope.common_tables.get(name.lower()) or self._topics.get(name.lower(), [_UNKNOWN])
            case {"subquery": {"node": query}}:
                return self.query(query, scope)
            case {"type": "TABLE_FUNCTION", "function": function}:
                return [*self._result(function, scope), _UNKNOWN]
            case {"type": "EXPRESSION_LIST", "values": rows}:  # VALUES
                self._note(self._origins_in(rows, scope), Treatment.VALUE)
                are_integers = [
                    all(self._gives_integers(one, scope) for one in cells) for cells in zip(*rows, strict=False)
                ]
                return [Column(f"col{at}", INTEGER if one else COMPUTED) for at, one in enumerate(are_integers)]
            case {"type": "SHOW_REF", "query": query}:
                columns = self.query(query, scope)
                if node.get("show_type") == "SUMMARY":
                    self._note(all_of(columns), ORDERED)
                return []
            case {"type": "PIVOT", "source": source}:
                scope = self._from(source, scope)
                self._origins_in(node.get("aggregates"), scope)
                values = self._origins_in(node.get("pivots"), scope)
                self._note_partner(values, None)
                unpivoted = [Column(name.lower(), values) for name in node.get("unpivot_names", ())]
                return [_UNKNOWN, *scope.columns, *unpivoted]
        self._note(self._origins_in(node, scope), Treatment.VALUE)
        return [_UNKNOWN]

    # ---- expressions

    def _origins_in(self, part: Any, scope: Scope) -> Origins:
        return united([self._expression(node, scope) for node in expressions_in(part)])

    def _expression(self, node: Node, scope: Scope) -> Origins:
        match node:
            case {"class": "COLUMN_REF", "column_names": names}:
                return scope.find(names)
            case {"class": "POSITIONAL_REFERENCE", "index": number}:
                return at_position(scope.columns, number)
            case {"class": "STAR"}:
                return all_of(self._star(node, scope))
            case {"type": "ARRAY_EXTRACT" | "STRUCT_EXTRACT", "children": [owner, key]}:
                return self._member(owner, key, scope)
            case {"type": "ARRAY_SLICE", "children": operands}:  # it parses a string, but passes a list's items on
                origins = self._origins_in(operands, scope)
                self._note(origins, Treatment.TEXT)
                return inside(origins, NESTED)
            case {"subquery": {"node": query}, "child": operand}:  # as in `x in (select ...)`
                compared = all_of(self.query(query, scope)) | self._expression(operand, scope)
                self._note(compared, treatment := treatment_in_comparison(node.get("comparison_type", "")))
                if treatment == ORDERED:
                    self._note_partner(compared, None)
                return COMPUTED
            case {"subquery": {"node": query}}:
                if id(node) not in self._subqueries:  # `_gives_integers` asks again, at each level of nesting
                    self._subqueries[id(node)] = all_of(self.query(query, scope))
                return self._subqueries[id(node)] if node.get("subquery_type") == "SCALAR" else COMPUTED
            case {"function_name": name}:
                return self._call(name.lower(), node, scope)
        return self._apply(effect_of_operator(node), list(expressions_in(list(node.values()))), scope)

    def _apply(self, effect: Effect, operands: list[Node], scope: Scope) -> Origins:
        origins = self._origins_in(operands, scope)
        self._note(origins, effect.treatment)
        if effect.is_equality and origins and any(self._gives_integers(one, scope) for one in operands):
            self._note(origins, Treatment.ROUNDED)
        if effect.passes_on or effect.treatment == ORDERED:
            if sum(one["class"] != "CONSTANT" for one in operands) > 1:
                self._note_partner(origins, None)
            for constant in filter(None, (literal_of(one, "STRING") for one in operands)):
                self._note_partner(origins, constant)
        return origins if effect.passes_on else COMPUTED

    def _member(self, owner: Node, key: Node, scope: Scope) -> Origins:
        self._expression(key, scope)
        return inside(self._expression(owner, scope), literal_of(key, "STRING") or ITEM)

    def _call(self, name: str, node: Node, scope: Scope) -> Origins:
        self._note(self._origins_in([node.get(key) for key in ("order_bys", "orders", "arg_orders")], scope), ORDERED)
        conditions = [node.get(key) for key in ("filter", "filter_expr", "partitions")]
        self._note(self._origins_in(conditions, scope), Treatment.VALUE)
        arguments = arguments_of(node)
        match arguments:
            case [owner, key] if name in MEMBER_FUNCTIONS:
                return self._member(owner, key, scope)
            case [value, key, *_] if name.startswith(_PICKING_FUNCTIONS):
                self._note(self._expression(key, scope), ORDERED)
                return self._apply(Effect(Treatment.VALUE, passes_on=True), [value], scope)
            case [owner, key] if name in _STRING_EXTRACTIONS:
                # These give NULL for both a null and an absent name, so only the extracted member counts as JSON.
                origins = self._expression(owner, scope)
                steps = (literal_of(key, "STRING") or "").removeprefix("$").split(".")
                member = inside(origins, *filter(None, steps))
                self._note(member, Treatment.JSON)
                self._note(origins, Treatment.TEXT)
                return inside(member, PRINTED)
            case [owner, {"syntax_type": "LAMBDA_KEYWORD", "lhs": parameters, "expr": body}, *_]:
                origins = self._expression(owner, scope)
                first = (arguments_of(parameters) or [parameters])[0]
                bound = {one.lower(): inside(origins, ITEM) for one in first.get("column_names", ())}
                results = self._expression(body, replace(scope, overrides={**scope.overrides, **bound}))
                return origins if name.endswith("filter") else results
        results = self._apply(effect_of_function(name), arguments, scope)
        return inside(results, ITEM) if name == "unnest" else results


def _has_call(node: Node) -> bool:
    """Return whether an expression has a function or a subquery, either of which may aggregate."""
    return "function_name" in node or "subquery" in node or any(map(_has_call, expressions_in(list(node.values()))))
