"""Shorten an error of DuckDB, and add the option that gives a field the type which the query needs."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.columns import JSON, values_at
from ottla.toolkit.tables.doubtful_text import DoubtfulText
from ottla.toolkit.tables.errors import Path, RecordMismatch
from ottla.toolkit.tables.queries.conversions import Conversions
from ottla.toolkit.tables.queries.plan import Use
from ottla.toolkit.tables.queries.stops import advice_on_json, listed, use_notations
from ottla.toolkit.tables.queries.words import Words
from ottla.toolkit.tables.scan import TopicScan

_DETAILS: Final = re.compile(r"\n\nLINE |You might (need|want) to add|\n\s*Candidate functions")
_HINTS: Final = {
    "does not exist because schema": "Put a topic's name in double quotes",
    "No files found that match": "If that is a topic, also name it with --topic",
    '"NULL"': "A field without any value has no type until you give it one, as with --type NAME=timestamptz",
}
_NEEDS_MAP: Final = re.compile(r"\bMAP|map_|unnamed structs|Could not find key|must be a constant expression")
"""DuckDB's errors for a map's function on a struct, and for a key that a struct lacks or that the query computes."""
_OVERFLOW: Final = re.compile(r"Overflow|Needed scale|Could not cast value .* to DECIMAL|Casting value .* out of range")
_WRONG_TYPE: Final = re.compile(r"convert string|invalid \w+ field|No function matches|Cannot (compare|mix)|VARCHAR")


class Refusal:
    """An error of DuckDB, and the fields of one topic that are at fault."""

    def __init__(self, error: str, topic: str, scan: TopicScan, conversions: Conversions) -> None:
        self._error, self._topic, self._scan, self._conversions = error, topic, scan, conversions
        self._problem = _shortened(error)
        self._texts = self._texts_at_fault() if scan.options.infers and _WRONG_TYPE.search(self._problem) else {}

    def _having(self, use: Use, paths: Iterable[Path]) -> list[Path]:
        """Return those fields that have one of these uses, or that DuckDB has refused as text."""
        conversions, fields = self._conversions, [(self._topic, path) for path in paths]
        return [field[1] for field in fields if conversions.uses[field] & use or conversions.is_refused(field)]

    def _texts_at_fault(self) -> dict[Path, DoubtfulText]:
        """DuckDB refuses `sum(rate)` before it reads a row, so read them. If a cast has failed, it quotes the cell."""
        texts = self._scan.paths_of(pa.string())
        at_fault = set(self._having(Use(0), texts)) if "VARCHAR" in self._problem else set()
        watched = {path: DoubtfulText(self._scan, path) for path in self._having(Use.EQUALS_NUMBER | Use.CAST, texts)}
        quoted = pa.array([cell for _, cell in re.findall(r"""(['"])(.*?)\1""", self._error)], pa.string())
        with suppress(RecordMismatch):  # the query's own error comes first
            for rows in self._scan.batches() if watched else ():
                for path, text in watched.items():
                    text.add(cells := values_at(rows[path[0]], path[1:]))
                    if pc.is_in(cells, quoted).true_count:
                        at_fault.add(path)
        return {path: text for path, text in watched.items() if path in at_fault}

    def use_notations(self) -> bool:
        """Convert the fields at fault that only one notation can read, and return whether there were any."""
        return use_notations(self._scan, self._texts)

    @property
    def is_failed_cast(self) -> bool:
        """Whether DuckDB has failed at a string, other than a number or a time in a notation that an option reads."""
        has_notation = any(text.has_notation for text in self._texts.values())
        return self._problem.startswith("Conversion Error") and not has_notation

    def hints(self, words: Words) -> Iterator[str]:
        scan, problem = self._scan, self._problem
        json_texts, texts = (self._having(Use.OTHER | Use.CAST, scan.paths_of(kind)) for kind in (JSON, pa.string()))
        objects = [path for path in scan.possible_maps() if words.has(path[-1])]
        if objects and _NEEDS_MAP.search(self._error.partition("\n\nLINE ")[0]):
            innermost = [path for path in objects if not any(other[:-1] == path for other in objects)]
            yield f"To read an object as a map, in which each row has its own keys, add {_option(innermost, 'map')}"
        elif json_texts and ("JSON" in problem or "Failed to cast value" in problem):
            yield advice_on_json(json_texts, scan.topic)
        elif texts and "JSON" in problem:
            yield f"To read a field of strings as JSON, add {_option(texts, 'json')}"
        elif _OVERFLOW.search(problem):
            is_at_fault = types.is_decimal if "DECIMAL" in problem else types.is_integer
            exact = [path for path, one in scan.inferred.items() if is_at_fault(one.type)]
            if paths := self._having(Use(0), exact):
                yield f"To calculate with rounded numbers, add {_option(paths, 'double')}"
        elif not self._texts and _WRONG_TYPE.search(problem) and self._having(Use(0), scan.inferred):
            yield "If a field of numbers or times must also be text, cast it there, as in NAME::varchar"
        for path, text in self._texts.items():
            if text.is_doubtful:
                yield f"{listed([path])} is text because {text.explanation()}"
            elif text.are_codes:
                option = type_option(path, "bigint")
                yield f"{listed([path])} is text because it may hold codes; for numbers, add {option}"


def explained(error: str, refusals: Iterable[Refusal], words: Words) -> str:
    """Return one line."""
    hints = [hint for sign, hint in _HINTS.items() if sign in _shortened(error)]
    hints += [hint for refusal in refusals for hint in refusal.hints(words)]
    return " ".join([_shortened(error), *(f"({hint})" for hint in dict.fromkeys(hints))])


def _shortened(error: str) -> str:
    return " ".join(_DETAILS.split(error)[0].split())


def _option(candidates: list[Path], kind: str) -> str:
    """DuckDB does not say which of several fields is at fault, so only a single candidate is named."""
    return type_option(candidates[0] if len(candidates) == 1 else ("NAME",), kind)
