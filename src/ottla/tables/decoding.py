"""Turn the keys or the values of many records into one array, and find the records that do not fit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Final, Literal, TypeAlias

import pyarrow as pa

from ottla.client.registry.client import RegistryClient
from ottla.records.record import Headers, Record
from ottla.search.errors import Unexaminable
from ottla.search.wrappers import split_envelope
from ottla.tables.columns import JSON, merged, replaced
from ottla.tables.connect import ConnectReader
from ottla.tables.errors import TableError, Unfit
from ottla.tables.json_values import JsonReader
from ottla.tables.readers import FormatReader, PlainReader
from ottla.tables.registered import RegisteredReaders

Format: TypeAlias = Literal["auto", "json", "connect", "registry", "text", "bytes"]

_READERS: Final = {"json": JsonReader(), "text": PlainReader(pa.string()), "bytes": PlainReader(pa.binary())}
_connect_reader: Final = lru_cache(maxsize=64)(ConnectReader)

_Group: TypeAlias = tuple[Sequence[int], list[bytes]]
"""Payloads, and the positions of their records."""


class PartDecoder:
    """Decodes a topic's keys or its values.

    Attributes:
        type: The type of the arrays. It grows with `learn`, until `settle` is called.
    """

    def __init__(self, topic: str, part: str, format: Format, registry: RegistryClient | None) -> None:
        self._data_of = attrgetter(part)
        self._reader = _READERS.get(format)
        self._find = self._find_envelope
        self._envelope: tuple[bytes, FormatReader] | None = None
        self.type = pa.null() if self._reader is None else self._reader.type_of([])
        if format == "registry":
            if registry is None:
                raise TableError(f"the {part}s of {topic!r} name schemas; give a registry, or choose the format bytes")
            readers = RegisteredReaders(registry, topic, part)
            self._find, self.type = readers.find, readers.latest_type

    def learn(self, records: list[Record]) -> None:
        """Widen the type for these records."""
        for reader, (_, payloads) in self._grouped(records, {}).items():
            self.type = merged(self.type, reader.type_of(payloads))

    def settle(self) -> None:
        """Let the fields of which nothing is known hold any value."""
        self.type = replaced(self.type, {pa.null(): JSON, pa.struct([]): JSON})

    def decode(self, records: list[Record], *, stops_early: bool) -> tuple[pa.Array, dict[int, str]]:
        """Return a value for each record, and the problems by position. With `stops_early`, not all may be found."""
        problems: dict[int, str] = {}
        positions: list[int] = []
        arrays = []
        for reader, group in self._grouped(records, problems).items():
            for found, result in self._read(reader, group, is_screened=False):
                if isinstance(result, str):
                    problems[found[0]] = result
                    if stops_early:
                        break
                elif len(found) == len(records):
                    return result, problems
                else:
                    positions += found
                    arrays.append(result)
        order: list[int | None] = [None] * len(records)
        for index, position in enumerate(positions):
            order[position] = index
        return pa.concat_arrays(arrays or [pa.nulls(0, self.type)]).take(pa.array(order, pa.int32())), problems

    def _read(
        self, reader: FormatReader, group: _Group, *, is_screened: bool
    ) -> Iterator[tuple[Sequence[int], pa.Array | str]]:
        """Yield arrays, and the problem of each record that is left out. A group that fails is read in halves."""
        positions, payloads = group
        if not payloads:
            return
        try:
            result = reader.read(payloads, self.type)
        except Unfit as error:
            result = str(error)
        if not isinstance(result, str) or len(payloads) == 1:
            yield positions, result
        elif is_screened:
            for half in (slice(len(payloads) // 2), slice(len(payloads) // 2, None)):
                yield from self._read(reader, (positions[half], payloads[half]), is_screened=True)
        else:
            rest = {}
            for position, payload in zip(positions, payloads, strict=True):
                if problem := reader.problem_of(payload, self.type):
                    yield [position], problem
                else:
                    rest[position] = payload
            yield from self._read(reader, (list(rest), list(rest.values())), is_screened=True)

    def _grouped(self, records: list[Record], problems: dict[int, str]) -> dict[FormatReader, _Group]:
        parts = list(map(self._data_of, records))
        if self._reader is not None:
            present = [position for position, data in enumerate(parts) if data is not None]
            return {self._reader: (present, parts if len(present) == len(parts) else [parts[at] for at in present])}
        groups: dict[FormatReader, tuple[list[int], list[bytes]]] = defaultdict(lambda: ([], []))
        for position, data in enumerate(parts):
            if data is not None:
                try:
                    reader, payload = self._find(data, records[position].headers)
                except (ValueError, Unexaminable) as error:
                    problems[position] = str(error)
                    continue
                positions, payloads = groups[reader]
                positions.append(position)
                payloads.append(payload)
        return dict(groups)

    def _find_envelope(self, data: bytes, headers: Headers) -> tuple[FormatReader, bytes]:
        known = self._envelope  # most records repeat the previous schema, which is most of their size
        if known is not None and data.startswith(known[0]) and data.endswith(b"}"):
            return known[1], data[len(known[0]) : -1]
        if (envelope := split_envelope(data, is_bounded=False)) is None:
            raise Unfit("it is not an envelope of Kafka Connect, with a schema and a payload")
        reader, payload = _connect_reader(envelope[0]), envelope[1].encode()
        if data.endswith(b'"payload":' + payload + b"}"):
            self._envelope = data[: -len(payload) - 1], reader
        return reader, payload
