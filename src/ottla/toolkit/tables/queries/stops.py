"""Find what would make a result wrong without an error from DuckDB. The query's plan and the rows decide.

* Text that looks like numbers or times is ordered as text.
* Text is cast to be compared with numbers, which rounds `9.5` and turns `007` into 7.
* A field of JSON text is ordered as text, and so is what `->>` returns.
* A struct has the names of all its objects, so a question about one object's names gets a wrong answer.
* Each row has its own `_offset`, so no two rows are duplicates.
"""

import re
from collections.abc import Iterator
from typing import Final

import pyarrow as pa
from pyarrow import types

from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.columns import JSON, leaves_of, values_at
from ottla.toolkit.tables.doubtful_text import DoubtfulText
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.names import RECORD_COLUMNS
from ottla.toolkit.tables.printing import matching
from ottla.toolkit.tables.queries.conversions import Conversions
from ottla.toolkit.tables.queries.plan import Use
from ottla.toolkit.tables.queries.words import Words
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.sparse import AbsentNames, options_for

_COMPARES: Final = Use.ORDER | Use.EQUALS_TEXT | Use.EQUALS_NUMBER | Use.CAST
"""The uses for which it matters whether text spells numbers or times."""


class Stops:
    """Watches the rows of one topic while the query reads them."""

    def __init__(self, topic: str, scan: TopicScan, words: Words, conversions: Conversions) -> None:
        self._topic, self._scan, self._conversions = topic, scan, conversions
        self._checks_text = scan.options.infer_types is not False
        texts = scan.paths_of(pa.string()) if self._checks_text else []
        watched = [path for path in texts if self._uses(path) & _COMPARES]
        self._texts = {path: DoubtfulText(scan, path) for path in watched}
        self._changed_by_cast: dict[Path, str] = {}
        objects = scan.possible_maps() if words.asks_for_names else ()
        self.absent_names = AbsentNames(path for path in objects if words.converts_rows or any(map(words.has, path)))

    def _uses(self, path: Path) -> Use:
        return self._conversions.uses[self._topic, path]

    def add(self, rows: pa.RecordBatch) -> None:
        for path, text in self._texts.items():
            text.add(cells := values_at(rows[path[0]], path[1:]))
            if Use.EQUALS_NUMBER in self._uses(path) and path not in self._changed_by_cast:
                is_joined = Use.EQUALS_FIELD in self._uses(path) and self._conversions.converts_numerals
                pattern = r"^[-+]?\d*\.\d*[1-9]0*$" + (r"|^[+0]\d+$|^\d+[eE]\d+$" if is_joined else "")
                if len(changed := cells.filter(matching(cells, pattern))):
                    self._changed_by_cast[path] = changed[0].as_py()

    def use_notations(self) -> bool:
        """Convert the fields that only one notation can read, and return whether there were any."""
        doubtful = [path for path, text in self._texts.items() if text.is_doubtful or text.are_codes]
        for path, values in self._scan.sampled_values(doubtful):  # a limit may have ended the read before the cause
            self._texts[path].add(values)
        return use_notations(self._scan, self._texts)

    def problems(self) -> Iterator[str]:
        for path, text in self._texts.items():
            if text.is_doubtful and Use.ORDER in self._uses(path):
                yield (
                    f"the query orders {listed([path])} of {self._topic!r}, which is text because {text.explanation()} "
                    f"(to compare it as text, add {type_option(path, 'string')})"
                )
        for path, cell in self._changed_by_cast.items():
            yield (
                f"DuckDB would change {cell!r} in {listed([path])} of {self._topic!r} to compare it with a number; "
                "cast both sides to double or to varchar"
            )
        if self._checks_text:
            if paths := [path for path in self._scan.paths_of(JSON) if Use.ORDER in self._uses(path)]:
                yield advice_on_json(paths, self._topic)
            if paths := self._printed_values():
                yield f"->> turns {listed(paths)} of {self._topic!r} into text; write a dot instead, as in after.price"
        if sparse := self.absent_names.sparse_objects:
            yield (
                "the query asks for the names in objects, where each has the names of all others as nulls; "
                f"to keep only its own, add {options_for(sparse)}"
            )
        if self._topic in self._conversions.topics_kept_apart():
            yield (
                f"* includes _offset, so no two rows of {self._topic!r} count as equal; name the columns, "
                f"or write * exclude ({', '.join(RECORD_COLUMNS)})"
            )

    def _printed_values(self) -> list[Path]:
        """Return the nested numbers and times that `->>` may turn into text for a comparison."""
        plan = self._conversions.plan
        return [
            path
            for path, leaf in leaves_of(pa.struct(self._scan.schema))
            for extracted, is_equated in plan.extracted.items()
            if len(path) > 1 and path[-1] in (extracted, *re.split(r"[./\[]", extracted))
            if _is_fraction_or_time(leaf) or types.is_integer(leaf)
            if plan.ordered_texts or (_is_fraction_or_time(leaf) and is_equated)
        ]


def use_notations(scan: TopicScan, texts: dict[Path, DoubtfulText]) -> bool:
    """Give each of these fields the only notation that reads it, and return whether a type has changed."""
    return scan.use_notations({path: found for path, text in texts.items() if (found := text.certain_notation)})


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
