"""Tell the user which option gives a type to the strings that a query treats as values."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.tables.errors import Path
from ottla.tables.notation import Notation
from ottla.tables.notation_search import NotationSearch
from ottla.tables.scan import TopicScan
from ottla.tables.string_types import StringInference, distinct_values
from ottla.tables.used_names import Treatment, UsedNames

_NUMERAL: Final = r"^[+-]?\d+([.,]\d+)?$"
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
            if numerals.are_all or not search.is_over:
                values = distinct_values(batch, path)
                search.add(values)
                numerals.add(values)

    def problems(self) -> Iterator[str]:
        """Name the fields that hold other values than text, with the remedy."""
        topic = self._scan.topic
        changed = [path for path in self._inferences if self._is_changed_by_inference(path)]
        if changed:
            yield (
                f"the query uses {listed(changed)} of {topic!r} as text; add --infer-types to read strings "
                "as numbers, booleans and times, and empty ones as null"
            )
        by_notations, quantities = defaultdict(list), []
        for path, search in self._searches.items():
            if self._inferences[path].reading.type != pa.string():
                continue
            if found := search.found:
                by_notations[tuple(found)].append(path)
            elif self._numerals[path].are_quantities:
                quantities.append(path)
        for notations, paths in by_notations.items():
            yield self._advice(paths, notations)
        if quantities:
            options = " ".join(f"--type {shlex.quote('.'.join(path) + '=double')}" for path in quantities)
            has_comma = any(self._numerals[path].has_comma for path in quantities)
            if has_comma and not self._scan.options.notation.decimal_mark:
                options += " and --decimal-mark"
            yield (
                f"the query uses the numbers in {listed(quantities)} of {topic!r} as text, because some have a plus "
                f"sign or a leading zero; add {options}"
            )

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
    """Whether a field holds numbers such as `+3.2` or `007.50`, which inference leaves as text."""

    def __init__(self) -> None:
        self.are_all = True
        self.has_comma = self._is_kept_as_text = self._is_no_code = False

    def add(self, values: pa.Array) -> None:
        self.are_all = self.are_all and pc.match_substring_regex(values, _NUMERAL).false_count == 0
        if self.are_all:
            self._is_kept_as_text |= pc.match_substring_regex(values, _KEPT_AS_TEXT).true_count > 0
            self.has_comma |= pc.match_substring(values, ",").true_count > 0
            self._is_no_code |= pc.match_substring_regex(values, _NO_CODE).true_count > 0

    @property
    def are_quantities(self) -> bool:
        return self.are_all and self._is_kept_as_text and self._is_no_code


def _has_date(notation: Notation) -> bool:
    return any("%y" in one.lower() for one in notation.time_formats)


def _options_for(notation: Notation) -> str:
    if notation.decimal_mark:
        return f"--decimal-mark '{notation.decimal_mark}'"
    return " ".join(f"--time-format '{one}'" for one in notation.time_formats)  # a found format has no quotes


def listed(paths: list[Path]) -> str:
    """Return the names of fields for a message."""
    return ", ".join(repr(".".join(path)) for path in paths)
