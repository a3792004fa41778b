"""Shorten an error of DuckDB, and add the option that gives a field the type which the query needs."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import pyarrow as pa
from pyarrow import types

from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.columns import JSON, values_at
from ottla.toolkit.tables.doubtful_text import DoubtfulText
from ottla.toolkit.tables.errors import Path, RecordMismatch
from ottla.toolkit.tables.queries.stops import advice_on_json, listed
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
_NAMES_OF_TYPES: Final = (
    (types.is_integer, "BIGINT|INT64"),
    (types.is_decimal, "DECIMAL"),
    (types.is_floating, "DOUBLE"),
    (types.is_boolean, "BOOL"),
    (types.is_temporal, "DATE|TIME|(date|time|timestamp) field"),
)


def explained(error: str, scans: Iterable[TopicScan], words: Words) -> str:
    """Return one line. DuckDB does not say which field is at fault, so the hints name each that may be."""
    problem = " ".join(_DETAILS.split(error)[0].split())
    needs_map = _NEEDS_MAP.search(error.partition("\n\nLINE ")[0]) is not None
    hints = [hint for sign, hint in _HINTS.items() if sign in problem]
    hints += [hint for scan in scans for hint in _hints_for(problem, scan, words, needs_map=needs_map)]
    return " ".join([problem, *(f"({hint})" for hint in dict.fromkeys(hints))])


def _hints_for(problem: str, scan: TopicScan, words: Words, *, needs_map: bool) -> Iterator[str]:
    def named(paths: Iterable[Path]) -> list[Path]:
        return [path for path in paths if words.has(path[-1])]

    texts, json_texts = named(scan.paths_of(pa.string())), named(scan.paths_of(JSON))
    inferred = {path: scan.inferred[path] for path in named(scan.inferred) if path not in texts}
    if needs_map and (paths := named(scan.possible_maps())):
        innermost = [path for path in paths if not any(other[:-1] == path for other in paths)]
        yield f"To read an object as a map, in which each row has its own keys, add {_options(innermost, 'map')}"
    elif json_texts and ("JSON" in problem or "Failed to cast value" in problem):
        yield advice_on_json(json_texts, scan.topic)
    elif texts and "JSON" in problem:
        yield f"{listed(texts[:1])} holds strings; {_options(texts[:1], 'json')} reads it as JSON"
    elif _OVERFLOW.search(problem):
        if paths := [path for path, one in inferred.items() if types.is_decimal(one.type) or one.type == pa.int64()]:
            yield f"To calculate with rounded numbers, add {_options(paths, 'double')}"
    else:
        needs_text = "VARCHAR" in problem or "convert string" in problem
        doubts = list(_doubts_about(texts, scan)) if needs_text else []
        paths = [path for path, one in inferred.items() if _is_named_in(problem, one.type)]
        if not paths and needs_text and not doubts:
            paths = list(inferred)
        yield from doubts
        if paths:
            options = " or ".join(type_option(path, "string") for path in paths)
            yield f"The values gave {listed(paths)} a type; for text, add {options}"


def _is_named_in(problem: str, kind: pa.DataType) -> bool:
    return any(is_kind(kind) and re.search(names, problem) for is_kind, names in _NAMES_OF_TYPES)


def _doubts_about(paths: list[Path], scan: TopicScan) -> Iterator[str]:
    """DuckDB refuses `sum(rate)` before it reads a row, so read them to see why the field is text."""
    texts = {path: DoubtfulText(path, scan.options.rules) for path in paths if scan.options.infers}
    with suppress(RecordMismatch):  # the query's own error comes first
        for rows in scan.batches() if texts else ():
            for path, text in texts.items():
                text.add(values_at(rows[path[0]], path[1:]))
    for path, text in texts.items():
        if text.is_doubtful:
            yield f"{listed([path])} is text because {text.explanation()}"
        elif text.are_codes:
            yield f"{listed([path])} is text because it may hold codes; for numbers, add {_options([path], 'bigint')}"


def _options(paths: list[Path], kind: str) -> str:
    return " ".join(type_option(path, kind) for path in paths)
