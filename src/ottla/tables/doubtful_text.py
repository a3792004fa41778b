"""Recognize a column of text that looks like numbers or times, and say why it is text and which option converts it.

Such a column is a trap, because `9` sorts after `100` in it. Codes such as `01067` and `+49123` are simply text.
"""

import re
from bisect import bisect_left
from copy import deepcopy
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.tables.choosing import type_option
from ottla.tables.errors import Path
from ottla.tables.notation import Notation
from ottla.tables.notation_search import NotationSearch
from ottla.tables.printing import matching
from ottla.tables.string_types import Rules, StringInference, are_numbers, distinct_values

_NUMERAL: Final = r"[+-]?(\d*[.,]?\d+([eE][+-]?\d+)?|\d{1,3}((,\d{3})+(\.\d+)?|(\.\d{3})+,\d+))"
"""With either decimal mark, such as `+3`, `9,9`, `1e-3` or `1,234.50`."""
_WITH_UNIT: Final = r"[+-]?(\p{Sc} ?-?\d[\d.,]*|[A-Z]{3} -?\d[\d.,]*[.,]\d\d|\d[\d.,]*( ?%| ?\p{Sc}| \pL{1,3}))"
"""Such as `$9.50`, `CHF 9.50`, `12 %` or `3 kg`. Without its cents, `INV 950` is taken for a code."""
_DATE: Final = r"(\d{4}[-/]\d\d?[-/]\d\d?|\d\d?[-/.]\d\d?[-/.]\d{4}|\pL{3,9} \d\d?,? \d{4}|\d\d?[- ]\pL{3,9}[- ]\d{4})"
_TIME: Final = rf"({_DATE}[T ])?\d?\d:\d\d[\d:.,+\- APMZUTC]*|{_DATE}"
_BOUND: Final = "([<>≤≥]=? ?)?"
"""As in `<0.5`. A laboratory may report most of its measurements so."""
_VALUE: Final = f"^({_BOUND}{_NUMERAL}|{_WITH_UNIT}|{_TIME})$"
_SHOWN_CHARACTERS: Final = 40


class DoubtfulText:
    """Watches the strings of one field."""

    def __init__(self, path: Path, rules: Rules) -> None:
        self._path = path
        self._knows_mark = rules.notation.decimal_mark is not None
        self._inference = StringInference(rules)
        self._notations = NotationSearch()
        self._values = self._distinct_values = 0
        """How many more cells look like a number or a time than do not, and the same for distinct cells."""
        self._example = ""
        """A cell that looks like a number or a time."""
        self._culprit: str | None = None
        """The cell at which the field lost its last type other than text."""
        self._lengths: set[int] = set()
        self._are_digits = self._are_unsigned_whole = True
        self._has_code = False

    def add(self, texts: pa.Array) -> None:
        if len(cells := distinct_values(texts)) == 0:
            return
        values = cells.filter(matching(cells, _VALUE))
        self._distinct_values += 2 * len(values) - len(cells)
        self._values += 2 * pc.is_in(texts, values).true_count - pc.is_in(texts, cells).true_count
        if not self._notations.is_over:
            self._notations.add(cells)
        if self._culprit is None:
            self._culprit = self._find_culprit(cells)
        self._example = max([self._example, *values[:100].to_pylist()], key=len)
        self._has_code |= matching(values, r"^[+0]\d+$").true_count > 0
        self._are_unsigned_whole &= matching(values, r"^\+?\d+$").false_count == 0
        self._are_digits &= pc.ascii_is_decimal(cells).false_count == 0
        self._lengths.update(pc.unique(pc.binary_length(values)).to_pylist())

    def _find_culprit(self, cells: pa.Array) -> str | None:
        before = deepcopy(self._inference)
        self._inference.add(cells)
        if not self._inference.is_text:
            return None

        def is_text_up_to(last: int) -> bool:
            trial = deepcopy(before)
            trial.add(cells[: last + 1])
            return trial.is_text

        return str(cells[bisect_left(range(len(cells)), True, key=is_text_up_to)])

    @property
    def are_codes(self) -> bool:
        """Whether the numbers are whole, and some have a leading zero or all have the same length."""
        return (self._are_unsigned_whole and self._has_code) or (self._are_digits and len(self._lengths) == 1)

    @property
    def is_doubtful(self) -> bool:
        return not self.are_codes and (self._values > 0 or self._distinct_values > 0 or bool(self._notations.found))

    def explanation(self) -> str:
        """Return why the field is text and how to convert it, to follow "it is text because"."""
        cell = self._inference.version or self._culprit or self._example
        shown, as_double = repr(cell[:_SHOWN_CHARACTERS]), type_option(self._path, "double")
        if self._inference.reading.type != pa.string():
            return f"a schema or a join with a key needs {shown} as a string; cast it, or add --infer-types"
        if self._inference.version:
            return f"{shown} may be a version; for numbers, add {as_double}"
        if self._culprit and are_numbers(pa.array([cell])):
            return f"{shown} may be a code; for numbers, add {as_double}"
        if notations := self._notations.found:
            options = " or ".join(map(_options_for, notations))
            return f"{shown} is {'ambiguous' if len(notations) > 1 else 'in another notation'}; add {options}"
        if _is(cell, _WITH_UNIT):
            return f"{shown} has a unit; remove it in a cast, as in replace(price, '$', '')::decimal(18,2)"
        if _is(self._example, _TIME):
            kind = "timestamptz" if re.search(r":\d\d.*[-+ZU]", self._example) else "timestamp"
            conversion = type_option(self._path, kind)
        else:
            conversion = as_double + (" and --decimal-mark" if "," in self._example and not self._knows_mark else "")
        if _is(cell, _NUMERAL):
            return f"of the spelling of {shown}; for numbers, add {conversion}"
        return f"of the value {shown}; to read such values as null, add --on-error column {conversion}"


def _is(cell: str, pattern: str) -> bool:
    return bool(matching(pa.array([cell]), f"^({pattern})$").true_count)


def _options_for(notation: Notation) -> str:
    if notation.decimal_mark:
        return f"--decimal-mark '{notation.decimal_mark}'"
    return " ".join(f"--time-format '{one}'" for one in notation.time_formats)  # a found format has no quotes
