"""Give each field the type that its values have, where the format could not: a date in a string, or an amount in JSON.

Each field starts with all candidate types, and a value can only rule some out. So the result does not depend on the
order of the rows, and a type that came from a sample is checked by showing further rows to the same inference.
"""

from collections.abc import Iterable
from typing import Final, Protocol

import pyarrow as pa
import pyarrow.compute as pc

from ottla.toolkit.tables.columns import JSON, values_at
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.string_types import Rules, StringInference
from ottla.toolkit.tables.strings import AMOUNT_DIGITS, AMOUNT_SCALE, AMOUNT_WHOLE_DIGITS, Reading, cents_of, unquoted

_AMOUNTS: Final = Reading(pa.decimal128(AMOUNT_DIGITS, AMOUNT_SCALE), source=pa.float64())


class _FieldInference(Protocol):
    def add(self, values: pa.Array) -> None: ...

    @property
    def reading(self) -> Reading | None:
        """How the values so far are converted, or None if they stay as they are."""


class TableInference:
    """What the values of each field have been so far."""

    def __init__(self, fields: Iterable[tuple[Path, pa.DataType, Rules]]) -> None:
        self._fields: dict[Path, _FieldInference] = {}
        for path, kind, rules in fields:
            if kind == pa.string():
                self._fields[path] = StringInference(rules)
            elif kind == JSON and rules.is_for_analysis:
                self._fields[path] = _MixedInference(rules)
            elif kind == pa.float64() and rules.is_for_analysis and rules.prefers_decimals:
                self._fields[path] = _AmountInference()

    def __bool__(self) -> bool:
        return bool(self._fields)

    def drop(self, path: Path) -> None:
        del self._fields[path]

    def add(self, columns: dict[str, pa.Array]) -> None:
        for path, field in self._fields.items():
            field.add(values_at(columns[path[0]], path[1:]))

    @property
    def readings(self) -> dict[Path, Reading]:
        return {path: reading for path, field in self._fields.items() if (reading := field.reading) is not None}


class _AmountInference:
    """JSON's numbers are decimals if none has more than two decimal places, because a sum of doubles is not exact."""

    def __init__(self) -> None:
        self.reading: Reading | None = _AMOUNTS

    def add(self, values: pa.Array) -> None:
        if self.reading is not None:
            has_whole_cents = pc.equal(pc.divide(cents_of(values), 10.0**AMOUNT_SCALE), values)
            is_small = pc.less(pc.abs(values), 10.0**AMOUNT_WHOLE_DIGITS)
            if has_whole_cents.false_count or is_small.false_count:
                self.reading = None


class _MixedInference:
    """A field with both strings and numbers, such as "Stardust" and 1941, is read as if all its values were strings."""

    def __init__(self, rules: Rules) -> None:
        self._strings = StringInference(rules)
        self._has_structures = False

    def add(self, values: pa.Array) -> None:
        self._has_structures = self._has_structures or pc.match_substring_regex(values, r"^[\[{]").true_count > 0
        if not self._has_structures:
            self._strings.add(unquoted(values))

    @property
    def reading(self) -> Reading | None:
        return None if self._has_structures else self._strings.reading._replace(source=JSON)
