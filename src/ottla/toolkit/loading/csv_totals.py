"""Recognize a row of totals in a CSV file.

A word is no proof, since a company may be called Total, and 5 may follow 2 and 3 by chance. So the weaker a row's label
is, the more sums the row needs:

* If a cell is just a word such as `Total`, one number must be the sum of at least two rows.
* If a cell begins with such a word, as `Total sales` does, every number must be a sum.
* If the first cell begins with `all`, as `All shops` does, or is the only empty cell in a column of text, every number
  must be the sum of at least three rows.
* Without any label, the row needs at least two numbers. Each must be a sum, and one the sum of at least three rows.

Below subtotals, a total is half of the sum. That counts only with a word such as `Total`, because small numbers often
add up so.
"""

import math
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.common.schemas.numerals import DECIMAL_MARKS, plain_numeral

_LABEL: Final = re.compile(
    r"(?i)(grand |sub-?)?(all|total(s|e|es|t)?|totaal|sum(a|me|ma)?|som(a|me)?|(ins)?gesamt(summe)?|celkem|razem"
    r"|toplam|yhteensä|összesen|итого|всего|合计|总计|合計|총계|합계):?"
)
_START_OF_LABEL: Final = re.compile(rf"(?i)(?!all){_LABEL.pattern.removeprefix('(?i)')}\b")
_ALL: Final = re.compile(r"(?i)all\b")
_AMOUNT: Final = re.compile(r"([-−(]?)\+?[€$£¥]?\s?(-?[.,]?\d[\d.,'\s]*?)\s?([€$£¥%]|[A-Z]{3})?\)?")
"""Such as `5 EUR`, or `($5)`, which is how accountants write -5."""
_MAX_WORDS: Final = 50


class _Sum(NamedTuple):
    total: float = 0.0
    first: float | None = None
    last: float = 0.0
    addends: int = 0  # without zeros

    def plus(self, numbers: list[float]) -> _Sum:
        addends = self.addends + len(numbers) - numbers.count(0.0)
        first = numbers[0] if numbers and self.first is None else self.first
        return _Sum(self.total + sum(numbers), first, numbers[-1], addends) if numbers else self


class Totals:
    """The sums of the rows so far. A column has one for each decimal mark that can read its numbers."""

    def __init__(self, width: int) -> None:
        self._sums = [dict.fromkeys(DECIMAL_MARKS, _Sum()) for _ in range(width)]
        self._count = 0
        self._has_empty_first_cell = False
        self._latest: list[Sequence[str]] = []  # not in the sums yet, because adding one wide row at a time is slow

    def add(self, columns: Sequence[Sequence[str]]) -> None:
        """Add rows, which are given as columns."""
        self._sums = [self._sums_with(index, cells) for index, cells in enumerate(columns)]
        self._count += len(columns[0])
        self._has_empty_first_cell |= not all(map(str.strip, columns[0]))
        self._latest = []

    def add_row(self, row: Sequence[str]) -> int:
        """Return 1 for the totals of the earlier rows, 2 for totals below subtotals, and 0 for a record."""
        times = self._times_counted(list(map(str.strip, row)))
        self._latest.append(row)
        self._count += 1
        self._has_empty_first_cell |= not row[0].strip()
        return times

    def _sums_with(self, index: int, cells: Sequence[str] = ()) -> dict[str, _Sum]:
        sums, cells = self._sums[index], [*(row[index] for row in self._latest), *cells]
        return {mark: sums[mark].plus(numbers) for mark, numbers in _numbers(cells, sums).items()} if sums else {}

    def _times_counted(self, row: Sequence[str]) -> int:
        has_label = any(map(_LABEL.fullmatch, row))
        if has_label or any(map(_START_OF_LABEL.match, row)):
            for times in (1, 2):
                counts = list(self._addends(row, times, has_label=True))
                if max(counts, default=0) > times and (has_label or all(counts)):
                    return times
            return 0
        counts = list(self._addends(row, 1, has_label=False)) if self._count >= 3 else []
        if min(counts, default=0) >= 3 and self._is_weak_label(row[0]):
            return 1
        return int(len(counts) >= 2 and all(counts) and max(counts) >= 3)

    def _is_weak_label(self, first_cell: str) -> bool:
        if first_cell:
            return _ALL.match(first_cell) is not None
        is_mostly_text = all(2 * one.addends < self._count for one in self._sums_with(0).values())
        return is_mostly_text and not self._has_empty_first_cell

    def _addends(self, row: Sequence[str], times: int, *, has_label: bool) -> Iterator[int]:
        """For each number, yield how many add up to it, or 0. Leave out 0 below zeros, and the row's own number."""
        for index, cell in enumerate(row):
            sums, counts = self._sums_with(index), []
            for mark, numbers in _numbers([cell], sums).items():
                total, first, last, addends = sums[mark]
                # Rows may also be numbered in tens. But 30 below 10 and 20 is their sum if its label says so.
                step = 1 if has_label else (last - (first or 0)) / (self._count - 1)
                has_counted_up = 2 * total == self._count * (2 * last - step * (self._count - 1))
                is_next = numbers == [last + step] or (index == 0 and step == 1 and first in (0, 1))
                # Beside a label, only the first column numbers the rows. So `Total,3` below 1 and 2 is their sum.
                is_row_number = has_counted_up and is_next and (index == 0 or not has_label)
                if numbers and (numbers[0] or abs(total) > 1e-9) and not is_row_number:
                    is_sum = math.isclose(numbers[0], total / times) or numbers[0] == round(total / times, 2) != 0
                    counts.append(addends if is_sum else 0)
            if counts:
                yield max(counts)


def _numbers(cells: Sequence[str], marks: Collection[str]) -> dict[str, list[float]]:
    """Return the numbers for each mark that can read them. Words such as `no data` are skipped."""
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
