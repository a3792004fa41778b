"""Recognize a row of totals at the end of a CSV file.

No single sign is proof: a company may be called Total, and 3 may follow 1 and 2 by chance. So a row counts as totals
only if it has two of three signs: a label such as `Total`, a number that is the sum of its column, and a shape that the
other rows do not have. A row with an id or a date of its own, such as `3,Total Recall`, needs more than such a word.
"""

import math
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

from ottla.cli.commands.produce.csv_header import MISSING, kind_of
from ottla.schemas.numerals import DECIMAL_MARKS, plain_numeral

_LABEL: Final = re.compile(
    r"\b((sub)?total(s|e|es|t)?|totaal|sum(s|a|e|me|ma)?|som[am]?|somme|(ins)?gesamt\w*|endsumme|celkem|razem|toplam"
    r"|yhteensä|összesen|итого|всего)\b|合计|总计|合計|총계|합계",
    re.IGNORECASE,
)
_WHOLE_LABEL: Final = re.compile(
    rf"((grand|closing|ending|final) )?({_LABEL.pattern}|overall|balance|(end|schluss)?saldo|kontostand):?",
    re.IGNORECASE,
)
_CURRENCY_CODE: Final = re.compile(r"\s[A-Z]{3}$")
_AROUND_AMOUNTS: Final = " \t\xa0€$£¥%"
_ROUNDING: Final = 0.0051


class Totals:
    """The sums of the rows so far."""

    def __init__(self, width: int) -> None:
        self._sums = [dict.fromkeys(DECIMAL_MARKS, 0.0) for _ in range(width)]
        """For each column, its sum with each decimal mark that can read all its cells."""
        self._is_filled = [True] * width
        self._previous: list[str] = []
        self._count = 0

    def add(self, columns: Sequence[Sequence[str]]) -> None:
        """Add rows, which are given as columns."""
        if not columns[0]:
            return
        self._count += len(columns[0])
        self._previous = [cells[-1].strip() for cells in columns]
        for index, cells in enumerate(columns):
            self._is_filled[index] = self._is_filled[index] and all(cells)
            sums = self._sums[index]
            if sums:
                self._sums[index] = {mark: sums[mark] + total for mark, total in _sums(cells, sums).items()}

    def is_total(self, row: Sequence[str]) -> bool:
        """Return whether a row, which has not been added, looks like the totals of those that have."""
        if not self._count:
            return False
        cells = [cell.strip() for cell in row]
        gaps = [index for index, cell in enumerate(cells) if not cell and self._is_filled[index]]
        texts = [index for index, cell in enumerate(cells) if cell and kind_of(cell) not in ("number", "year")]
        whole_labels = [index for index in texts if _WHOLE_LABEL.fullmatch(cells[index])]
        summed = {index for index, sums in enumerate(self._sums) if _is_sum(cells[index], sums)}
        if (self._previous[0], cells[0]) == ("2", "3"):  # the ids 1 and 2 add up to the next one
            summed.discard(0)
        starts_like_a_record = kind_of(cells[0]) is not None and 0 not in summed
        labels = whole_labels or [index for index in texts if _LABEL.search(cells[index]) and not starts_like_a_record]
        adds_up = bool(summed)
        if not labels:
            return adds_up and self._count > 1 and 0 in gaps and not texts
        replaces_value = any(kind_of(self._previous[index]) for index in labels)
        has_only_label = texts == whole_labels and not starts_like_a_record
        return adds_up or replaces_value or (has_only_label and bool(gaps))


def _is_sum(cell: str, sums: dict[str, float]) -> bool:
    numbers = _sums([cell], sums)
    return any(sums[mark] and math.isclose(numbers[mark], sums[mark], abs_tol=_ROUNDING) for mark in numbers)


def _sums(cells: Sequence[str], marks: Collection[str]) -> dict[str, float]:
    """Return the sum for each decimal mark with which all cells are numbers. Cells without a value count as zero."""
    if "," not in marks or "." not in "".join(cells):
        with suppress(ValueError):
            return dict.fromkeys(marks, sum(map(float, filter(None, cells))))
    sums = {}
    for mark in marks:
        amounts = filter(None, map(_amount, cells))
        with suppress(ValueError):
            sums[mark] = sum(float(plain_numeral(amount, mark) or "") for amount in amounts)
    return sums


def _amount(cell: str) -> str:
    """Return the numeral in a cell such as `5 EUR`, or `($5)`, which is how accountants write -5."""
    text = cell.strip()
    if text.casefold() in MISSING:
        return ""
    if text.startswith("(") and text.endswith(")"):
        return "-" + text[1:-1].strip(_AROUND_AMOUNTS)
    return _CURRENCY_CODE.sub("", text).strip(_AROUND_AMOUNTS)
