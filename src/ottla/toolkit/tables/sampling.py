"""Choose a table's formats and columns from the user's options and the records at both ends of its range."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, Literal

import pyarrow as pa

from ottla.client.registry.client import RegistryClient
from ottla.common.records.record import Record
from ottla.toolkit.search.decoding import may_name_schema
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fetching import Ranges, count
from ottla.toolkit.search.wrappers import split_envelope
from ottla.toolkit.tables.columns import MAP, ReadAs
from ottla.toolkit.tables.formats.decoding import Format, PartDecoder
from ottla.toolkit.tables.formats.json_types import names_inside
from ottla.toolkit.tables.formats.json_values import parse
from ottla.toolkit.tables.formats.readers import FormatReader
from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.ranges import TopicSource
from ottla.toolkit.tables.string_types import Rules

SAMPLE_OFFSETS: Final = 1000
MIN_OFFSETS: Final = 10
"""At each end of a partition, however many partitions share the sample."""
TRIED_RECORDS: Final = 20
"""How many decide whether binary data names schemas. Each may cost a request to the registry."""

_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1a]")

type _Look = Format | Literal["scalar", "blank"]
"""What a key or value looks like."""


@dataclass(frozen=True)
class ScanOptions:
    """The arguments of `read_topic` that decide the rows and columns, and those that only the commands have.

    Attributes:
        latest: None leaves the choice to the topic's policy.
        readers: Readers for "key" and "value" that replace their formats.
        widens: Whether the records alone decide the types: looking further may change any.
        infer_types: None if the user has not chosen.
        is_for_analysis: Whether the table is for a query or a workbook, which infer types unless the user forbids it.
        is_for_query: Whether it is for a query, which decides for itself what to do with possible versions.
        prefers_decimals: Whether inferred amounts are decimals instead of doubles.
        notation: How strings spell numbers and times, for `types` and `infer_types`.
    """

    latest: bool | None = False
    format: Format = "auto"
    key_format: Format = "auto"
    registry: RegistryClient | None = None
    schema: pa.DataType | None = None
    columns: Sequence[str] | None = None
    types: Mapping[str, pa.DataType] = field(default_factory=dict)
    sample: int | None = SAMPLE_OFFSETS
    keeps_errors: bool = False
    readers: Mapping[str, FormatReader] = field(default_factory=dict)
    widens: bool = False
    infer_types: bool | None = None
    is_for_analysis: bool = False
    is_for_query: bool = False
    prefers_decimals: bool = True
    notation: Notation = field(default_factory=Notation)

    @property
    def infers(self) -> bool:
        return self.is_for_analysis if self.infer_types is None else self.infer_types

    @property
    def rules(self) -> Rules:
        is_careful = self.infer_types is None
        return Rules(self.notation, is_careful, self.is_for_analysis, self.prefers_decimals, not self.is_for_query)


def decoders_for(
    source: TopicSource, ranges: Ranges, options: ScanOptions
) -> tuple[dict[str, PartDecoder], list[Ranges]]:
    """Return the decoders for "key" and "value", and the sample. It is read again, so it need not fit into memory.

    Java's Long 16,777,216 starts like a record of schema 1. So keys get the registry's format only if they decode, and
    so do values that the user has declared to be numbers.
    """
    formats, registry = {"key": options.key_format, "value": options.format}, options.registry
    counts: dict[str, Counter[_Look]] = {part: Counter() for part in formats}
    ends = _sampled(source, ranges, options.sample, counts)
    is_whole = sum(map(count, ends)) == count(ranges)
    if not counts["value"]:  # a query or a program must still find its columns when no records are new
        ends += _sampled(
            source, source.resolve(None, None, None, waits=False), options.sample or SAMPLE_OFFSETS, counts
        )
    if not counts["value"] and registry is not None:
        counts["value"]["registry"] = 1  # the subject may have them
    elif not counts["value"] and options.types.keys() - {"value", "_key"}:
        counts["value"]["json"] = 1  # the user has named them
    is_value_number = options.types.get("value") in (pa.int64(), pa.float64())
    decoders = {}
    for part, name in formats.items():
        chosen = _chosen(counts[part]) if name == "auto" else name
        is_doubtful = (name, chosen) == ("auto", "registry") and (part == "key" or is_value_number)
        if is_doubtful and (registry is None or not _decodes(source, ends, part, registry)):
            chosen = "bytes"
        is_guess = name == "auto" and chosen in ("scalar", "text") and part not in options.readers
        reader = options.readers.get(part) or ("json" if chosen == "scalar" else chosen)
        maps = _maps_in(part, options)
        decoders[part] = PartDecoder(source.topic, part, reader, registry, is_guess=is_guess, maps=maps)
    learn(source, ends, list(decoders.values()))
    for decoder in decoders.values():
        decoder.settle()
        decoder.has_seen_all = is_whole
    return decoders, ends


def _maps_in(part: str, options: ScanOptions) -> frozenset[str]:
    """Return the names of the chosen maps. A value's fields may turn out to be columns, or to be inside `value`."""
    names = frozenset(name for name, kind in options.types.items() if kind == MAP)
    if part == "key":
        return names_inside("_key", names)
    return (names | names_inside("value", names)) - {""}


def learn(source: TopicSource, parts: Sequence[Ranges], decoders: Sequence[PartDecoder]) -> None:
    """Show records to the decoders, and again to those that skipped some before their type changed."""
    while decoders:
        for chunk in (chunk for part in parts for chunk in source.read(part)):
            for decoder in decoders:
                decoder.learn(chunk.records)
        decoders = [decoder for decoder in decoders if decoder.take_revision()]


def _sampled(source: TopicSource, ranges: Ranges, size: int | None, counts: dict[str, Counter[_Look]]) -> list[Ranges]:
    """Return both ends of the ranges, and add the formats of their records to `counts`."""
    each = count(ranges) if size is None else max(MIN_OFFSETS, size // max(1, len(ranges)))
    while True:
        heads = {key: offsets[:each] for key, offsets in ranges.items()}
        ends: list[Ranges] = [heads, {key: offsets[each:][-each:] for key, offsets in ranges.items()}]
        found: dict[str, Counter[_Look]] = {part: Counter() for part in counts}
        for chunk in (chunk for end in ends for chunk in source.read(end)):
            for part, formats in found.items():
                formats.update(filter(None, (_format_of(record, part) for record in chunk.records)))
        if found["value"].total() >= MIN_OFFSETS or sum(map(count, ends)) == count(ranges):
            for part, formats in found.items():
                counts[part] += formats
            return ends
        each *= 16  # the ends have mostly tombstones, aborted records or the gaps of compaction


def _decodes(source: TopicSource, ends: list[Ranges], part: str, registry: RegistryClient) -> bool:
    """Return whether at least half of the first keys or values that seem to name a schema can be read with it."""
    records = (record for end in ends for chunk in source.read(end) for record in chunk.records)
    tried = list(islice((record for record in records if _format_of(record, part) == "registry"), TRIED_RECORDS))
    decoder = PartDecoder(source.topic, part, "registry", registry)
    decoder.learn(tried)
    decoder.settle()
    _, problems = decoder.decode(tried, ReadAs(decoder.type), stops_early=False)
    return 2 * len(problems) <= len(tried)


def _format_of(record: Record, part: str) -> _Look | None:
    if (data := getattr(record, part)) is None:
        return None
    if may_name_schema(data, record.headers, is_key=part == "key"):
        return "registry"
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return "bytes"
    if not text.strip(" \t\r\n"):
        return "blank"
    with suppress(ValueError, Unexaminable):
        if text.lstrip().startswith(("{", "[")) and parse(data) is not None:
            return "json" if split_envelope(data, is_bounded=False) is None else "connect"
        if part == "value" or text.startswith('"'):  # a key such as 42 is usually a string, and is joined as one
            parse(data)
            return "scalar"
    return "bytes" if _CONTROL.search(data) else "text"


def _chosen(counts: Counter[_Look]) -> Format | Literal["scalar"]:
    """Choose the format of at least half of the records, so that the others are reported. Text must fit them all."""
    del counts["blank"]
    if counts.keys() == {"scalar"}:
        return "scalar"
    for name, number in counts.most_common(2):
        if name in ("json", "connect", "registry") and 2 * number >= counts.total():
            return name
    return "bytes" if counts["bytes"] or counts["registry"] else "text"
