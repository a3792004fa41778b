"""Ask DuckDB whether a query would round decimals without having been told to.

A sum has all of a decimal's 38 digits. So where sums with different decimal places meet, as in a `union` or a `case`,
DuckDB has no room for the longer fraction, and rounds it. The query's plan shows that as a cast.
"""

import json
from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from ottla.toolkit.tables.columns import DECIMAL_DIGITS


def rounds_decimals(database: Any, text: str, tables: Mapping[str, pa.Schema]) -> bool:
    """Plan a query on empty tables, because DuckDB cannot print a plan that reads from Python.

    A query whose plan cannot be printed counts as exact.
    """
    with database.cursor() as planner:  # which has temporary tables of its own
        for name, schema in tables.items():
            planner.register("no rows", pa.RecordBatchReader.from_batches(schema, []))
            planner.execute(f'CREATE TEMPORARY TABLE "{name}" AS FROM "no rows"')  # a topic's name has no quotes
        ((plan,),) = planner.execute("SELECT json_serialize_plan(?)", [text]).fetchall()
    found: list[bool] = []

    def visit(node: dict[str, Any]) -> dict[str, Any]:
        if node.get("type") == "OPERATOR_CAST":
            found.append(_drops_places(node["arguments"][0], node["return_type"]))
        return node

    json.loads(plan, object_hook=visit)
    return any(found)


def _drops_places(source: Any, target: Any) -> bool:
    if not source["id"] == target["id"] == "DECIMAL":
        return False
    before, after = source["type_info"], target["type_info"]
    return bool(after["width"] == DECIMAL_DIGITS and after["scale"] < before["scale"])
