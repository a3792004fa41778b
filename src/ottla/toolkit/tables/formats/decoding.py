"""Turn the keys or the values of many records into one array, and find the records that do not fit."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache, reduce
from operator import attrgetter
from typing import Any, Literal

import pyarrow as pa

from ottla.client.registry.client import RegistryClient
from ottla.common.records.record import Headers, Record
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.wrappers import split_envelope
from ottla.toolkit.tables.columns import NO_FIELDS, ReadAs, filled, mapped, merged, with_room
from ottla.toolkit.tables.errors import TableError, Unfit
from ottla.toolkit.tables.formats.connect import ConnectReader
from ottla.toolkit.tables.formats.json_schemas import completed, declared_type
from ottla.toolkit.tables.formats.json_values import JsonReader, outlines_of
from ottla.toolkit.tables.formats.readers import FormatReader, PlainReader
from ottla.toolkit.tables.formats.registered import RegisteredReaders

type Format = Literal["auto", "json", "connect", "registry", "text", "bytes"]

type _Group = tuple[Sequence[int], list[bytes]]
"""Payloads, and the positions of their records."""


class PartDecoder:
    """Decodes a topic's keys or its values.

    Args:
        source: A format, or the reader for all records.
        is_guess: Whether the sample chose "text", or "json" for scalars. Other records turn them to bytes and to text.
        maps: The names of the JSON objects that are read as maps.

    Attributes:
        learnt_type: The type that `settle` has last taken over, with its open leaves.
        has_seen_all: Whether `learn` has had all records of the table.
        may_be_text: Whether the records are read as JSON scalars only because no other text has been seen.
    """

    def __init__(
        self,
        topic: str,
        part: str,
        source: Format | FormatReader,
        registry: RegistryClient | None,
        *,
        is_guess: bool = False,
        maps: frozenset[str] = frozenset(),
    ) -> None:
        self._data_of = attrgetter(part)
        self.format = source if isinstance(source, str) else "proto"
        self._reader: FormatReader | None = None if isinstance(source, str) else source
        if source == "json":
            self._reader = JsonReader(maps)
        elif source in ("text", "bytes"):
            kind = pa.string() if source == "text" else pa.binary()
            self._reader = PlainReader(kind, is_guess=is_guess)
        self.may_be_text = self._was_guess = is_guess and source == "json"
        self._find = self._find_envelope
        self._envelope: tuple[bytes, FormatReader] | None = None
        self._connect_reader, self._blank_reader = cache(ConnectReader), JsonReader()
        self._types: dict[FormatReader | None, pa.DataType] = {}
        if self._reader is not None:
            self._types[self._reader] = self._reader.learn([])
        self._registered: RegisteredReaders | None = None
        self._declared = pa.null()
        """What JSON Schemas say of the fields."""
        if source == "registry":
            if registry is None:
                raise TableError(f"the {part}s of {topic!r} name schemas; give a registry, or choose the format bytes")
            self._registered = RegisteredReaders(registry, topic, part, JsonReader(maps))
            self._find, self._types[None] = self._registered.find, self._registered.latest_type
        self.learnt_type, self.has_seen_all = pa.null(), False

    @property
    def type(self) -> pa.DataType:
        """The type to read the records as. Decimals get room for more digits than were seen."""
        return mapped(completed(self.learnt_type, self._declared, takes_types=True), lambda _, leaf: with_room(leaf))

    @property
    def reads_json(self) -> bool:
        """Whether any of the records are JSON whose type is inferred, also under a JSON Schema."""
        return any(isinstance(reader, JsonReader) for reader in self._types)

    @property
    def has_declared_types(self) -> bool:
        """Whether the records are Avro or Protobuf."""
        return self.format in ("registry", "proto") and not self.reads_json

    def learn(self, records: list[Record]) -> None:
        """Find a type for these records too."""
        for reader, (_, payloads) in self._grouped(records, {}).items():
            self._types[reader] = reader.learn(payloads)
        if self.may_be_text and isinstance(self._reader, JsonReader) and self._reader.has_seen_text:
            self.format, self._types, self.may_be_text = "text", {}, False
            self._reader = PlainReader(pa.string(), is_guess=True)
            self.learn(records)

    def take_revision(self) -> bool:
        """Return whether records that were skipped since the last call must be seen again."""
        return any([reader.take_revision() for reader in self._types if reader is not None])

    def settle(self, *, only_open: bool = False) -> None:
        """Apply the inferred types. With `only_open`, change only undecided fields, such as those that were null."""
        if self._registered is not None:
            self._declared = declared_type(self._registered.json_schemas)
            self._types[None] = self._registered.latest_type
        kind = reduce(merged, self._types.values(), pa.null())
        if pa.types.is_null(kind) and pa.types.is_struct(self._declared):
            kind = NO_FIELDS
        kind = completed(kind, self._declared, takes_types=False)  # the added fields are open, since values may follow
        self.learnt_type = filled(self.learnt_type, kind) if only_open and not self._was_guess else kind

    def decode(self, records: list[Record], target: ReadAs, *, stops_early: bool) -> tuple[pa.Array, dict[int, str]]:
        """Return a value for each record, and the problems by position.

        With `stops_early`, not all problems may be found. Otherwise a record with one keeps the fields that do fit.
        """
        problems: dict[int, str] = {}
        positions: list[int] = []
        arrays = []
        for reader, group in self._grouped(records, problems).items():
            for found, result in self._read(reader, group, target, is_screened=False):
                if isinstance(result, str):
                    problems[found[0]] = result
                    if stops_early:
                        break
                elif len(found) == len(records):
                    return result, problems
                else:
                    positions += found
                    arrays.append(result)
            if problems and not stops_early and pa.types.is_struct(target.type):
                unfit = {at: payload for at, payload in zip(*group, strict=True) if at in problems}
                again = list(unfit), list(unfit.values())
                lenient = target._replace(is_partial=True, is_lenient=True)
                for found, result in self._read(reader, again, lenient, is_screened=False):
                    if not isinstance(result, str):
                        positions += found
                        arrays.append(result)
        order: list[int | None] = [None] * len(records)
        for index, position in enumerate(positions):
            order[position] = index
        return pa.concat_arrays(arrays or [pa.nulls(0, target.type)]).take(pa.array(order, pa.int32())), problems

    def json_documents(self, records: list[Record]) -> list[Any]:
        """Parse those records that are JSON, to see their names."""
        groups = [group for reader, group in self._grouped(records, {}).items() if isinstance(reader, JsonReader)]
        return [document for _, payloads in groups for document in outlines_of(payloads)]

    def _read(
        self, reader: FormatReader, group: _Group, target: ReadAs, *, is_screened: bool
    ) -> Iterator[tuple[Sequence[int], pa.Array | str]]:
        """Yield arrays, and the problem of each record that is left out. A group that fails is read in halves."""
        positions, payloads = group
        if not payloads:
            return
        try:
            result = reader.read(payloads, target)
        except Unfit as error:
            result = str(error)
        if not isinstance(result, str) or len(payloads) == 1:
            yield positions, result
        elif is_screened:
            for half in (slice(len(payloads) // 2), slice(len(payloads) // 2, None)):
                yield from self._read(reader, (positions[half], payloads[half]), target, is_screened=True)
        else:
            rest = {}
            for position, payload in zip(positions, payloads, strict=True):
                if problem := reader.problem_of(payload, target):
                    yield [position], problem
                else:
                    rest[position] = payload
            yield from self._read(reader, (list(rest), list(rest.values())), target, is_screened=True)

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
        if not data.strip():
            return self._blank_reader, data
        if (envelope := split_envelope(data, is_bounded=False)) is None:
            raise Unfit("it is not an envelope of Kafka Connect, with a schema and a payload")
        reader, payload = self._connect_reader(envelope[0]), envelope[1].encode()
        if data.endswith(b'"payload":' + payload + b"}"):
            self._envelope = data[: -len(payload) - 1], reader
        return reader, payload
