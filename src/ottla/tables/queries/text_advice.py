"""Find the numbers and times among the strings that a query treats as values, and say which option gives them a type.

Codes such as `007` and `+49123` count as text, and so do dates among other words.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.tables.choosing import type_option
from ottla.tables.columns import values_at
from ottla.tables.errors import Path
from ottla.tables.notation import Notation
from ottla.tables.queries.notation_search import NotationSearch
from ottla.tables.queries.text_order import TextOrder
from ottla.tables.queries.treatments import Treatment
from ottla.tables.queries.used_names import UsedNames
from ottla.tables.scan import TopicScan
from ottla.tables.string_types import StringInference, distinct_values
from ottla.tables.strings import MISSING_OR_NAN, nulled

_NUMERAL: Final = r"^[+-]?(\d*[.,]?\d+([eE][+-]?\d+)?|\d{1,3}((,\d{3})+(\.\d+)?|(\.\d{3})+,\d+))$"
"""With either decimal mark, such as `+3`, `9,9`, `1e-3` or `1,234.50`."""
_WITH_UNIT: Final = r"^[+-]?(\p{Sc} ?-?\d[\d.,]*|[A-Z]{3} -?\d[\d.,]*[.,]\d\d|\d[\d.,]*( ?%| ?\p{Sc}| \pL{1,3}))$"
"""Such as `$9.50`, `CHF 9.50`, `12 %` or `3 kg`. Without its cents, `INV 950` is taken for a code."""
_SHOWN_CHARACTERS: Final = 30
_KEPT_AS_TEXT: Final = r"^(\+|-?0\d)"
_NO_CODE: Final = r"[-.,]"
"""A minus sign or a fraction, which postal codes and telephone numbers lack."""


class TextAdvice:
    """Watches some fields of strings while their rows are read."""

    def __init__(self, scan: TopicScan, paths: Collection[Path]) -> None:
        self._scan = scan
        self._inferences = {path: StringInference(path, scan.options.notation) for path in paths}
        self._searches = {path: NotationSearch() for path in paths}
        self._numerals = {path: _Numerals() for path in paths}
        self._orders = {path: TextOrder() for path in paths}

    def add(self, batch: pa.RecordBatch) -> None:
        for path, search in self._searches.items():
            texts = values_at(batch[path[0]], path[1:])
            self._inferences[path].add(batch)
            self._orders[path].add(texts)
            self._numerals[path].add(nulled(texts, MISSING_OR_NAN).drop_null())
            if not search.is_over:
                search.add(distinct_values(batch, path))

    def miscompared(self, used: UsedNames) -> Iterator[Path]:
        """Yield the fields that the query compares wrongly, if they hold numbers or times."""
        for path, order in self._orders.items():
            is_misordered = Treatment.ORDER in used.of(path) and not order.is_right(used.partners_of(path))
            is_rounded = Treatment.ROUNDED in used.of(path) and order.has_fractions
            if (is_misordered or is_rounded) and self._inferences[path].reading.type != pa.bool_():
                yield path

    def problems(self, fields: Iterable[Path]) -> Iterator[str]:
        """Name those of the fields that hold other values than text, with the remedy."""
        topic = self._scan.topic
        inferable, by_notations, quantities, with_units, mostly_numbers = [], defaultdict(list), [], [], []
        for path in fields:
            if self._inferences[path].reading.type != pa.string():
                inferable.append(path)
            elif found := self._searches[path].found:
                by_notations[tuple(found)].append(path)
            elif self._numerals[path].are_quantities:
                quantities.append(path)
            elif self._numerals[path].have_units:
                with_units.append(path)
            elif self._numerals[path].are_most:
                mostly_numbers.append(path)
        if inferable:
            yield (
                f"the query uses {listed(inferable)} of {topic!r} as text; add --infer-types to read strings "
                "as numbers, booleans and times, and empty ones as null"
            )
        for notations, paths in by_notations.items():
            yield self._advice(paths, notations)
        if quantities:
            yield (
                f"the query uses the numbers in {listed(quantities)} of {topic!r} as text, because some have a plus "
                f"sign or a leading zero; add {self._options_for_doubles(quantities)}"
            )
        if with_units:
            yield (
                f"the query uses the amounts in {listed(with_units)} of {topic!r} as text, because they have a unit; "
                "remove it and cast them, as in replace(price, '$', '')::decimal(18,2)"
            )
        if mostly_numbers:
            example = self._numerals[mostly_numbers[0]].first_other
            yield (
                f"the query uses the numbers in {listed(mostly_numbers)} of {topic!r} as text, because of other "
                f"values such as {example!r}; to read those as null, add --on-error column "
                f"{self._options_for_doubles(mostly_numbers)}"
            )

    def _options_for_doubles(self, paths: list[Path]) -> str:
        options = " ".join(type_option(path, "double") for path in paths)
        has_comma = any(self._numerals[path].has_comma for path in paths)
        needs_mark = has_comma and not self._scan.options.notation.decimal_mark
        return f"{options} and --decimal-mark" if needs_mark else options

    def _advice(self, paths: list[Path], notations: tuple[Notation, ...]) -> str:
        what = "numbers" if notations[0].decimal_mark else "dates" if _has_date(notations[0]) else "times"
        first = "" if self._scan.options.infer_types else "--infer-types "
        choices = " or ".join(first + _options_for(notation) for notation in notations)
        remedy = f"add {choices}" if len(notations) == 1 else f"they are ambiguous, so add either {choices}"
        return f"the query uses the {what} in {listed(paths)} of {self._scan.topic!r} as text; {remedy}"


class _Numerals:
    """Whether a field holds numbers that inference leaves as text.

    Attributes:
        first_other: The beginning of the first value that is no number.
    """

    def __init__(self) -> None:
        self.first_other: str | None = None
        self.has_comma = self._is_kept_as_text = self._is_no_code = False
        self._numbers = self._others = self._with_units = 0

    def add(self, values: pa.Array) -> None:
        is_number = pc.match_substring_regex(values, _NUMERAL)
        self._numbers += is_number.true_count
        self._others += is_number.false_count
        self._with_units += pc.match_substring_regex(values, _WITH_UNIT).true_count
        if self.first_other is None and is_number.false_count:
            self.first_other = values.filter(pc.invert(is_number))[0].as_py()[:_SHOWN_CHARACTERS]
        numbers = pc.unique(values.filter(is_number))
        self._is_kept_as_text |= pc.match_substring_regex(numbers, _KEPT_AS_TEXT).true_count > 0
        self.has_comma |= pc.match_substring(numbers, ",").true_count > 0
        self._is_no_code |= pc.match_substring_regex(numbers, _NO_CODE).true_count > 0

    @property
    def are_quantities(self) -> bool:
        """Whether all values are numbers, and some are written like `+3.2` or `007.50`."""
        return not self._others and self._is_kept_as_text and self._is_no_code

    @property
    def have_units(self) -> bool:
        """Whether all values are numbers, and some are written like `$9.50`."""
        return self._others == self._with_units > 0

    @property
    def are_most(self) -> bool:
        """Whether most values are numbers but not all, as below a row of units."""
        may_be_codes = self._is_kept_as_text and not self._is_no_code
        return 0 < self._others < self._numbers and not may_be_codes


def _has_date(notation: Notation) -> bool:
    return any("%y" in one.lower() for one in notation.time_formats)


def _options_for(notation: Notation) -> str:
    if notation.decimal_mark:
        return f"--decimal-mark '{notation.decimal_mark}'"
    return " ".join(f"--time-format '{one}'" for one in notation.time_formats)  # a found format has no quotes


def listed(paths: list[Path]) -> str:
    """Return the names of fields for a message."""
    return ", ".join(repr(".".join(path)) for path in paths)
