"""Tell the user which option gives a type to the strings that a query treats as values.

The advice does not recognize numbers with a unit, a plus sign or leading zeros, or dates and booleans among other
words. It is also silent if the query casts the string, or compares it with a word.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.tables.columns import values_at
from ottla.tables.errors import Path
from ottla.tables.notation import Notation
from ottla.tables.queries.notation_search import NotationSearch
from ottla.tables.queries.treatments import Treatment
from ottla.tables.queries.used_names import UsedNames
from ottla.tables.scan import TopicScan
from ottla.tables.string_types import StringInference, distinct_values
from ottla.tables.strings import MISSING_OR_NAN, nulled

_NUMERAL: Final = r"^[+-]?(\d*[.,]?\d+([eE][+-]?\d+)?|\d{1,3}((,\d{3})+(\.\d+)?|(\.\d{3})+,\d+))$"
"""With either decimal mark, such as `+3`, `9,9`, `1e-3` or `1,234.50`."""
_SHOWN_CHARACTERS: Final = 30
_KEPT_AS_TEXT: Final = r"^(\+|-?0\d)"
_NO_CODE: Final = r"[-.,]"
"""A minus sign or a fraction, which postal codes and telephone numbers lack."""


class TextAdvice:
    """Watches the fields of strings that a query compares or tests for null, while its rows are read."""

    def __init__(self, scan: TopicScan, used: UsedNames) -> None:
        self._scan, self._used = scan, used
        paths = [path for path in scan.paths_of(pa.string()) if used.of(path) & (Treatment.VALUE | Treatment.NULL)]
        self._inferences = {path: StringInference(path, scan.options.notation) for path in paths}
        self._searches = {path: NotationSearch() for path in paths if Treatment.VALUE in used.of(path)}
        self._numerals = {path: _Numerals() for path in self._searches}

    @property
    def watches_fields(self) -> bool:
        return bool(self._inferences)

    def add(self, batch: pa.RecordBatch) -> None:
        for inference in self._inferences.values():
            inference.add(batch)
        for path, search in self._searches.items():
            numerals = self._numerals[path]
            if not search.is_over:
                search.add(distinct_values(batch, path))
            if numerals.first_other is None or Treatment.ORDER in self._used.of(path):
                numerals.add(nulled(values_at(batch[path[0]], path[1:]), MISSING_OR_NAN).drop_null())

    def problems(self) -> Iterator[str]:
        """Name the fields that hold other values than text, with the remedy."""
        topic = self._scan.topic
        changed = [path for path in self._inferences if self._is_changed_by_inference(path)]
        if changed:
            yield (
                f"the query uses {listed(changed)} of {topic!r} as text; add --infer-types to read strings "
                "as numbers, booleans and times, and empty ones as null"
            )
        by_notations, quantities, mostly_numbers = defaultdict(list), [], []
        for path, search in self._searches.items():
            if self._inferences[path].reading.type != pa.string():
                continue
            if found := search.found:
                by_notations[tuple(found)].append(path)
            elif self._numerals[path].are_quantities:
                quantities.append(path)
            elif self._numerals[path].are_most and Treatment.ORDER in self._used.of(path):
                mostly_numbers.append(path)
        for notations, paths in by_notations.items():
            yield self._advice(paths, notations)
        if quantities:
            yield (
                f"the query uses the numbers in {listed(quantities)} of {topic!r} as text, because some have a plus "
                f"sign or a leading zero; add {self._options_for_doubles(quantities)}"
            )
        if mostly_numbers:
            example = self._numerals[mostly_numbers[0]].first_other
            yield (
                f"the query uses the numbers in {listed(mostly_numbers)} of {topic!r} as text, because of other "
                f"values such as {example!r}; to read those as null, add --on-error column --sample all "
                f"{self._options_for_doubles(mostly_numbers)}"
            )

    def _options_for_doubles(self, paths: list[Path]) -> str:
        options = " ".join(f"--type {shlex.quote('.'.join(path) + '=double')}" for path in paths)
        has_comma = any(self._numerals[path].has_comma for path in paths)
        needs_mark = has_comma and not self._scan.options.notation.decimal_mark
        return f"{options} and --decimal-mark" if needs_mark else options

    def _is_changed_by_inference(self, path: Path) -> bool:
        inference, treatment = self._inferences[path], self._used.of(path)
        if Treatment.VALUE in treatment and inference.reading.type != pa.string():
            return True
        return Treatment.NULL in treatment and inference.makes_nulls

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
        self._numbers = self._others = 0

    def add(self, values: pa.Array) -> None:
        is_number = pc.match_substring_regex(values, _NUMERAL)
        self._numbers += is_number.true_count
        self._others += is_number.false_count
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
