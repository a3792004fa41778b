"""Recognize a column of text that looks like numbers or times, and say why it is text and which option converts it.

Such a column is a trap, because `9` sorts after `100` in it. Codes such as `01067` and `+49123` are simply text.

The cells that look like a number or a time are *values*, and the others, such as `-` or `<0.5`, are *strays*.
The option that makes the strays null does the same to each value that it cannot read, so the values get advice first.
"""

import re
from bisect import bisect_left
from copy import deepcopy
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.notation_search import NotationSearch
from ottla.toolkit.tables.printing import matching
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.string_types import StringInference, are_numbers, distinct_values, look_like_timestamps

_NUMERAL: Final = r"[+-]?(\d*[.,]?\d+([eE][+-]?\d+)?|\d{1,3}((,\d{3})+(\.\d+)?|(\.\d{3})+,\d+))"
"""With either decimal mark, such as `+3`, `9,9`, `1e-3` or `1,234.50`."""
_WITH_UNIT: Final = r"[+-]?(\p{Sc} ?-?\d[\d.,]*|[A-Z]{3} -?\d[\d.,]*[.,]\d\d|\d[\d.,]*( ?%| ?\p{Sc}| \pL{1,3}))"
"""Such as `$9.50`, `CHF 9.50`, `12 %` or `3 kg`. Without its cents, `INV 950` is taken for a code."""
_DATE: Final = r"(\d{4}[-/]\d\d?[-/]\d\d?|\d\d?[-/.]\d\d?[-/.]\d{4}|\pL{3,9} \d\d?,? \d{4}|\d\d?[- ]\pL{3,9}[- ]\d{4})"
_SHORT_DATE: Final = r"(\d\d?/\d\d?/\d\d|\d\d?/\d{4}|(\d\d?-)?\pL{3}-\d\d)"
"""Such as `3/21/22`, `10/2019`, `Sep-19` or `1-Jan-20`.

Codes have these forms too, so such cells count as dates only if one format reads them all.
"""
_TIME: Final = rf"({_DATE}[T ])?\d?\d:\d\d[\d:.,+\- APMZUTC]*|{_DATE}"
_VALUE: Final = f"^({_NUMERAL}|{_WITH_UNIT}|{_TIME}|{_SHORT_DATE})$"
_BOUND: Final = f"^[<>≤≥]=? ?{_NUMERAL}$"
"""As in `<0.5`. A laboratory may report most of its measurements so."""
_SHOWN_CHARACTERS: Final = 40
_SHOWN_STRAYS: Final = 3


class DoubtfulText:
    """Watches the strings of one field."""

    def __init__(self, scan: TopicScan, path: Path) -> None:
        self._path, self._is_declared, rules = path, scan.is_declared(path), scan.rules_for(path)
        self._notation = rules.notation
        self._inference = StringInference(rules)
        self._notations_of_all, self._notations_of_values = NotationSearch(), NotationSearch()
        self._values = self._distinct_values = 0
        """How many more cells are values or bounds than are not, and the same for distinct cells."""
        self._example = ""
        """One of the values."""
        self._culprit: str | None = None
        """The value at which the values lost their last type other than text."""
        self._strays: list[str] = []
        self._lengths: set[int] = set()
        self._are_digits = self._are_unsigned_whole = self._are_iso_timestamps = self._are_short_dates = True
        self._has_code = False

    def add(self, texts: pa.Array) -> None:
        if len(cells := distinct_values(texts)) == 0:
            return
        is_value = matching(cells, _VALUE)
        values, strays = cells.filter(is_value), cells.filter(pc.invert(is_value))
        counted = pa.concat_arrays([values, strays.filter(matching(strays, _BOUND))])
        self._distinct_values += 2 * len(counted) - len(cells)
        self._values += 2 * pc.is_in(texts, counted).true_count - pc.is_in(texts, cells).true_count
        for search, searched in ((self._notations_of_all, cells), (self._notations_of_values, values)):
            if not search.is_over:
                search.add(searched)
        if self._culprit is None:
            self._culprit = self._find_culprit(values)
        self._keep_some(strays)
        self._example = max([self._example, *values[:100].to_pylist()], key=len)
        self._has_code |= matching(values, r"^[+0]\d+$").true_count > 0
        self._are_unsigned_whole &= matching(counted, r"^\+?\d+$").false_count == 0
        self._are_iso_timestamps &= look_like_timestamps(values)
        self._are_short_dates &= matching(values, f"^{_SHORT_DATE}$").false_count == 0
        self._are_digits &= pc.ascii_is_decimal(cells).false_count == 0
        self._lengths.update(pc.unique(pc.binary_length(values)).to_pylist())

    def _keep_some(self, strays: pa.Array) -> None:
        """Those with a digit come first, because one such as `(40.00)` may be an amount that must not become null."""
        with_digit = strays.filter(matching(strays, r"\d"))
        known = [*self._strays, *with_digit[:_SHOWN_STRAYS].to_pylist(), *strays[:_SHOWN_STRAYS].to_pylist()]
        self._strays = sorted(dict.fromkeys(known), key=lambda cell: not re.search(r"\d", cell))[:_SHOWN_STRAYS]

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
        if self._example and self._are_short_dates and not self._notations_of_values.found:
            return False
        are_mostly_values = self._values > 0 or self._distinct_values > 0
        return not self.are_codes and (are_mostly_values or self.has_notation)

    @property
    def has_notation(self) -> bool:
        """Whether some notation reads all cells."""
        return bool(self._notations_of_all.found)

    @property
    def certain_notation(self) -> Notation | None:
        """The only notation that reads all cells. A year of two digits is a guess, and `10/2019` may be a serial."""
        found = self._notations_of_all.found
        if len(found) != 1 or any("%y" in one or one == "%m/%Y" for one in found[0].time_formats):
            return None
        return found[0]

    def explanation(self) -> str:
        """Return why the field is text and how to convert it, to follow "it is text because"."""
        cell, as_double = self._culprit or self._example, type_option(self._path, "double")
        reading = self._inference.reading
        if reading.type != pa.string() and not self._strays:
            if self._is_declared:
                return f"a schema declares {_shown(cell)} as a string; cast it, or add --infer-types"
            return "the query also treats it as text; where you need its value, convert it with a cast or strptime"
        if self._culprit and self._inference.version:
            return f"{_shown(self._inference.version)} may be a version; for numbers, add {as_double}"
        if self._culprit and are_numbers(self._notation.all_usual(pa.array([cell]), pa.float64())):
            return f"{_shown(cell)} may be a code; for numbers, add {as_double}"
        if notations := self._notations_of_all.found:
            return _advice_on_notation(self._culprit or next(iter(self._strays), cell), notations)
        are_readable = not cell or (reading.type != pa.string() and not reading.iso_order)
        if not are_readable:
            if notations := self._notations_of_values.found:
                return _advice_on_notation(cell, notations)
            if _is(cell, _WITH_UNIT):
                return (
                    f"{_shown(cell)} has a unit; remove it and any separator of thousands in a cast, "
                    "as in replace(price, '$', '')::decimal(18,2)"
                )
            if _is(cell, _NUMERAL):
                return f"of the spelling of {_shown(cell)}; for numbers, add {self._conversion()}"
        causes = ", ".join(map(_shown, self._strays if are_readable else [cell, *self._strays]))
        if self._are_iso_timestamps or (are_readable and not pa.types.is_time(reading.type)):
            conversion = f"--on-error column {self._conversion()}"
            return f"of {causes}; to read all cells that are no plain numbers or times as null, add {conversion}"
        return f"of {causes}; no option reads its other cells, so convert them in the query, as with strptime"

    def _conversion(self) -> str:
        if _is(self._example, _TIME) or pa.types.is_temporal(self._inference.reading.type):
            has_zone = re.search(r":\d\d.*[-+ZU]", self._example)
            return type_option(self._path, "timestamptz" if has_zone else "timestamp")
        needs_mark = "," in self._example and self._notation.decimal_mark is None
        return type_option(self._path, "double") + (" and --decimal-mark" if needs_mark else "")


def _shown(cell: str) -> str:
    return repr(cell[:_SHOWN_CHARACTERS])


def _advice_on_notation(cell: str, notations: list[Notation]) -> str:
    options = " or ".join(map(_options_for, notations))
    century = ", where %y is a year from 1969 to 2068" if "%y" in options else ""
    return f"{_shown(cell)} is {'ambiguous' if len(notations) > 1 else 'in another notation'}; add {options}{century}"


def _is(cell: str, pattern: str) -> bool:
    return bool(matching(pa.array([cell]), f"^({pattern})$").true_count)


def _options_for(notation: Notation) -> str:
    if notation.decimal_mark:
        return f"--decimal-mark '{notation.decimal_mark}'"
    return " ".join(f"--time-format '{one}'" for one in notation.time_formats)  # a found format has no quotes
