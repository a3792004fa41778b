"""Find in a plan where DuckDB would change a value without having been told to.

* A sum has all of a decimal's 38 digits. So where sums with different decimal places meet, as in a `union` or a `case`,
  DuckDB has no room for the longer fraction, and rounds it.
* A median keeps the places of its decimals, so that of 1.5 and 2.0 is 1.7.
* A quoted constant gets the type of what it is compared with, so `amount > '2.495'` means `amount > 2.50`.
"""

import re
from collections import defaultdict
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from ottla.toolkit.tables.columns import DECIMAL_DIGITS
from ottla.toolkit.tables.queries.plan import Plan, name_of

INTERPOLATES: Final = ("median", "quantile_cont", "mad")
_EXACT_NUMBER: Final = re.compile(r"DECIMAL|\w*INT(EGER)?")


def rounding_in(plan: Plan) -> str | None:
    """Return what DuckDB would round, and how to prevent that."""
    for node in plan.nodes:
        target = node.get("return_type", {})
        target = target.get("type_info", {}).get("child_type", target)  # several quantiles are a list
        if target.get("id") != "DECIMAL":
            continue
        if name_of(node) in INTERPOLATES:
            return f"the result of {name_of(node)} to its decimals; cast them to double, as in median(price::double)"
        before, after = node["arguments"][0] if plan.is_implicit_cast(node) else {}, target["type_info"]
        if after["width"] == DECIMAL_DIGITS and before.get("type_info", {}).get("scale", 0) > after["scale"]:
            return "decimals where they meet others with fewer places; cast both to one type, such as double"
    for text, target in plan.cast_constants:
        with suppress(ArithmeticError):  # it is no number
            places = target.get("type_info", {}).get("scale", 0)
            if _EXACT_NUMBER.fullmatch(target["id"]) and Decimal(text).scaleb(places) % 1:
                return f"{text!r} to the type of the other operand; write the number without quotes"
    return None


def failing_constants(database: Any, plan: Plan) -> set[str]:
    """Return the constants at which the query would fail once it has a row, such as `'guest'` beside numbers."""
    by_type = defaultdict(list)
    for text, target in plan.cast_constants:
        by_type["DOUBLE" if target["id"] == "DECIMAL" else target["id"]].append(text)
    failing: set[str] = set()
    for kind, texts in by_type.items():
        request = f"FROM unnest(?) AS constants(text) WHERE try_cast(text AS {kind}) IS NULL"
        failing.update(text for (text,) in database.execute(request, [texts]).fetchall())
    return failing
