"""Find what would make a result wrong without an error from DuckDB. Only the rows and the query's words decide.

* Text that looks like numbers or times is compared as text.
* A field of JSON text is compared as text, and so is what `->>` returns.
* A struct has the names of all its objects, so a question about one object's names gets a wrong answer.
"""

import re
from collections.abc import Collection, Iterator

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.columns import JSON, leaves_of, values_at
from ottla.toolkit.tables.doubtful_text import DoubtfulText
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.printing import matching
from ottla.toolkit.tables.queries.words import Words
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.sparse import AbsentNames, options_for


class Stops:
    """Watches the rows of one topic while the query reads them."""

    def __init__(self, scan: TopicScan, words: Words) -> None:
        self._scan, self._words = scan, words
        self._checks_text = scan.options.infer_types is not False
        texts = scan.paths_of(pa.string()) if self._checks_text else []
        self._ordered = {path for path in texts if words.may_order(path[-1])}
        self._equalities = {path: _Equality(found) for path in texts if (found := words.equated_with(path[-1]))}
        self._joined = {path for path in texts if words.joined_with(path[-1])}
        self.joined_codes: set[Path] = set()
        """The joined fields of text that have a cell such as `007`, which DuckDB would take for the number 7."""
        watched = [path for path in texts if path in self._ordered or path in self._equalities]
        self._texts = {path: DoubtfulText(path, scan.options.rules) for path in watched}
        objects = scan.possible_maps() if words.asks_for_names else ()
        self.absent_names = AbsentNames(path for path in objects if words.converts_rows or any(map(words.has, path)))

    def add(self, rows: pa.RecordBatch) -> None:
        for path in self._texts:
            self._add(path, values_at(rows[path[0]], path[1:]))
        for path in self._joined - self.joined_codes:
            if matching(values_at(rows[path[0]], path[1:]), r"^[+0]\d+$|^\d+[eE]\d+$").true_count:
                self.joined_codes.add(path)

    def _add(self, path: Path, texts: pa.Array) -> None:
        self._texts[path].add(texts)
        if path in self._equalities:
            self._equalities[path].add(texts)

    def problems(self) -> Iterator[str]:
        topic = self._scan.topic
        doubtful = [path for path, text in self._texts.items() if text.is_doubtful or text.are_codes]
        for path, values in self._scan.sampled_values(doubtful):  # a limit may have ended the read before the cause
            self._add(path, values)
        for path, text in self._texts.items():
            if text.is_doubtful and (path in self._ordered or self._equalities[path].may_miss):
                yield (
                    f"the query may compare {listed([path])} of {topic!r}, which is text because {text.explanation()} "
                    f"(to compare it as text, add {type_option(path, 'string')})"
                )
        if self._checks_text:
            if paths := [path for path in self._scan.paths_of(JSON) if self._words.may_order(path[-1])]:
                yield advice_on_json(paths, topic)
            if paths := self._printed_values():
                yield f"->> turns {listed(paths)} of {topic!r} into text; write a dot instead, as in after.price"
        if sparse := self.absent_names.sparse_objects:
            yield (
                "the query asks for the names in objects, where each has the names of all others as nulls; "
                f"to keep only its own, add {options_for(sparse)}"
            )

    def _printed_values(self) -> list[Path]:
        """Return the nested numbers and times that `->>` may turn into text for a comparison."""
        words = self._words
        return [
            path
            for path, leaf in leaves_of(pa.struct(self._scan.schema))
            if words.extracts_text and len(path) > 1 and words.has_in_string(path[-1])
            if _is_fraction_or_time(leaf) or types.is_integer(leaf)
            if words.orders or (_is_fraction_or_time(leaf) and words.equated_with(path[-1]))
        ]


class _Equality:
    """Whether a test for equality on a field of text may differ from one on numbers or times.

    `version = '1.10'` is safe if the field has that very string, and not also `1.1`. Any other operand is safe unless
    the field has fractions, because DuckDB rounds `'9.50'` to compare it with 10.
    """

    def __init__(self, operands: Collection[str]) -> None:
        strings = [operand[1:-1] for operand in operands if operand.startswith("'")]
        self._spellings: dict[str, set[str]] = {text: set() for text in strings if re.match(r"[-+]?\.?\d", text)}
        """For each number or time in the query, the cells that differ from it at most in zeros at the end."""
        self._has_other_operand = len(strings) < len(operands)
        self._has_fraction = False

    def add(self, texts: pa.Array) -> None:
        self._has_fraction |= self._has_other_operand and matching(texts, r"\d\.\d").true_count > 0
        for text, found in self._spellings.items():
            whole, _, fraction = map(re.escape, text.partition("."))
            pattern = rf"(?i)^{whole}\.{fraction.rstrip('0')}0*$" if fraction.rstrip("0") else rf"(?i)^{whole}(\.0*)?$"
            found.update(pc.ascii_lower(pc.unique(texts.filter(matching(texts, pattern)))).to_pylist())

    @property
    def may_miss(self) -> bool:
        return self._has_fraction or any(found != {text} for text, found in self._spellings.items())


def _is_fraction_or_time(kind: pa.DataType) -> bool:
    return bool(types.is_floating(kind) or types.is_decimal(kind) or types.is_temporal(kind))


def advice_on_json(paths: list[Path], topic: str) -> str:
    return (
        f"no single type holds the values in {listed(paths)} of {topic!r}, so they are JSON, which SQL compares as "
        f"text; write try_cast(NAME as double) for a number, or choose a type, as with {type_option(paths[0], 'json')}"
    )


def listed(paths: list[Path]) -> str:
    """Return the names of fields for a message."""
    return ", ".join(repr(".".join(path)) for path in paths)
