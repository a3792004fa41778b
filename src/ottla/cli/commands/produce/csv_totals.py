"""Recognize a row of totals in a CSV file.

A word is no proof, since a company may be called Total, and 5 may follow 2 and 3 by chance. So all numbers of the row
must be sums of at least three rows. With a label, one sum is enough.
"""

import math
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.schemas.numerals import DECIMAL_MARKS, plain_numeral

_LABEL: Final = re.compile(
    r"(grand |sub-?)?(all|total(s|e|es|t)?|totaal|sum(a|me|ma)?|som(a|me)?|(ins)?gesamt(summe)?|celkem|razem|toplam"
    r"|yhteensä|összesen|итого|всего|合计|总计|合計|총계|합계):?",
    re.IGNORECASE,
)
_AMOUNT: Final = re.compile(r"([-−(]?)\+?[€$£¥]?\s?(-?[.,]?\d[\d.,'\s]*?)\s?([€$£¥%]|[A-Z]{3})?\)?")
"""Such as `5 EUR`, or `($5)`, which is how accountants write -5."""
_MAX_WORDS: Final = 50


class _Sum(NamedTuple):
    total: float = 0.0
    last: float = 0.0
    addends: int = 0  # without zeros

    def plus(self, numbers: list[float]) -> _Sum:
        addends = self.addends + len(numbers) - numbers.count(0.0)
        return _Sum(self.total + sum(numbers), numbers[-1], addends) if numbers else self


class Totals:
    """The sums of the rows so far. A column has one for each decimal mark that can read its numbers."""

    def __init__(self, width: int) -> None:
        self._sums = [dict.fromkeys(DECIMAL_MARKS, _Sum()) for _ in range(width)]
        self._count = 0

    def add(self, columns: Sequence[Sequence[str]]) -> None:
        """Add rows, which are given as columns."""
        self._count += len(columns[0])
        for index, sums in enumerate(self._sums):
            self._sums[index] = {mark: sums[mark].plus(found) for mark, found in _numbers(columns[index], sums).items()}

    def times_counted(self, row: Sequence[str]) -> int:
        """Return 1 for the totals of the added rows, 2 for totals below subtotals, and 0 for a record."""
        has_label = any(_LABEL.fullmatch(cell.strip()) for cell in row)
        for times in (1, 2):
            matches = self._matches(row, times, min_addends=1 if has_label else times + 1)  # not 5 below 0, 5, 0
            if any(matches) if has_label else (self._count >= 3 and next(matches, False) and all(matches)):
                return times
        return 0

    def _matches(self, row: Sequence[str], times: int, min_addends: int) -> Iterator[bool]:
        """Yield whether each number is its column's sum, except for sums of zero and the row's own number."""
        for index, sums in enumerate(self._sums):
            verdicts = []
            for mark, numbers in _numbers([row[index]], sums).items():
                total, last, addends = sums[mark]
                first = last - self._count + 1
                has_counted_up = 2 * total == self._count * (first + last)
                is_row_number = has_counted_up and (numbers == [last + 1] or (index == 0 and first in (0, 1)))
                if numbers and abs(total) > 1e-9 and not is_row_number:
                    is_sum = math.isclose(numbers[0], total / times) or numbers[0] == round(total / times, 2) != 0
                    verdicts.append(is_sum and addends >= min_addends)
            if verdicts:
                yield any(verdicts)


def _numbers(cells: Sequence[str], marks: Collection[str]) -> dict[str, list[float]]:
    """Return the numbers for each mark that can read them. Words such as `no data` are skipped."""
    if not marks:
        return {}
    with suppress(ValueError):
        numbers = list(map(float, filter(None, cells)))
        if math.isfinite(sum(numbers)):
            return {mark: numbers for mark in marks if mark == "." or "." not in "".join(cells)}
    amounts = list(filter(None, map(_AMOUNT.fullmatch, map(str.strip, cells))))
    if len(cells) - cells.count("") > 2 * len(amounts) + _MAX_WORDS:
        return {}  # a column of text is not read again
    found = {}
    for mark in marks:
        with suppress(ValueError):
            found[mark] = [float(plain_numeral(one[2], mark) or "") * (-1 if one[1] else 1) for one in amounts]
    return found
