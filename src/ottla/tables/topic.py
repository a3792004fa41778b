"""`read_topic`, and the table that it returns."""

from __future__ import annotations

import json
import os
import secrets
import shutil
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal, get_args

import pyarrow as pa
import pyarrow.compute as pc

from ottla.client.cluster import ClusterSettings
from ottla.client.registry.client import RegistryClient
from ottla.client.validation import conform, wrong_type
from ottla.model import NO_TIMESTAMP_MS
from ottla.search.fetching import Ranges
from ottla.tables.columns import replaced
from ottla.tables.decoding import Format, PartDecoder
from ottla.tables.errors import RecordMismatch
from ottla.tables.ranges import Bound, RecordChunk, TopicSource, latest_of
from ottla.tables.sampling import decoders_for

METADATA_KEY: Final = "ottla"
"""The entry of a Parquet file's metadata that holds the topic and the offsets."""

_TIMESTAMP: Final = pa.timestamp("ms", "UTC")
_HEADERS: Final = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
RECORD_COLUMNS: Final = ("_partition", "_offset", "_timestamp", "_key", "_headers", "_tombstone")
ERROR_COLUMNS: Final = {"_error": pa.string(), "_raw": pa.binary(), "_raw_key": pa.binary()}


class TopicTable:
    """A fixed range of a topic, made by `read_topic`. It holds no records and no connections: each use reads again.

    pandas, Polars, DuckDB and pyarrow accept it as an Arrow stream, and report its errors as their own. Its methods
    raise `RecordMismatch`, `KafkaError` or `RegistryError`. `OffsetOutOfRange` means that retention has deleted records
    before they were read. The constructor is internal.

    Attributes:
        topic: The topic's name.
        offsets: The range of each partition.
        schema: The columns, as a `pyarrow.Schema`.
    """

    def __init__(
        self,
        source: TopicSource,
        ranges: Ranges,
        decoders: Mapping[str, PartDecoder],
        *,
        latest: bool,
        keeps_errors: bool,
    ) -> None:
        self._source, self._ranges, self._decoders = source, ranges, decoders
        self._latest, self._keeps_errors = latest, keeps_errors
        self.topic = source.topic
        self.offsets = {key.partition: offsets for key, offsets in ranges.items()}
        value = decoders["value"].type
        reserved = {*RECORD_COLUMNS, *ERROR_COLUMNS}
        self._has_fields = pa.types.is_struct(value) and reserved.isdisjoint(map(str.lower, value.names))
        kinds = (pa.int32(), pa.int64(), _TIMESTAMP, decoders["key"].type, _HEADERS, pa.bool_())
        columns = {field.name: field.type for field in value} if self._has_fields else {"value": value}
        columns |= dict(zip(RECORD_COLUMNS, kinds, strict=True)) | (ERROR_COLUMNS if keeps_errors else {})
        self.schema: pa.Schema = pa.schema(columns)

    def __repr__(self) -> str:
        return f"TopicTable({self.topic!r}, {sum(map(len, self.offsets.values())):,} offsets)\n{self.schema}"

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Return a new stream, which connects only when it is first read."""
        return pa.RecordBatchReader.from_batches(self.schema, self.batches()).__arrow_c_stream__(requested_schema)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield the rows in batches of about 20,000, in each partition's order."""
        with closing(self._source.read(self._ranges)) as chunks:
            yield from map(self._batch, latest_of(chunks) if self._latest else chunks)

    def to_arrow(self) -> pa.Table:
        """Read all rows into a `pyarrow.Table`."""
        return pa.Table.from_batches(self.batches(), self.schema)

    def to_pandas(self) -> Any:
        """Read all rows into a `pandas.DataFrame` with Arrow's types, in which integers stay exact beside nulls."""
        import pandas

        return self.to_arrow().to_pandas(types_mapper=pandas.ArrowDtype)

    def to_parquet(self, path: str | os.PathLike[str]) -> int:
        """Write a Parquet file, with the topic and its offsets as JSON in the metadata entry `ottla`.

        Args:
            path: The file. It appears, or is replaced, only once it is complete.

        Returns:
            The number of rows.
        """
        from pyarrow import parquet

        starts = {partition: offsets.start for partition, offsets in self.offsets.items()}
        ends = {partition: offsets.stop for partition, offsets in self.offsets.items()}
        about = {"topic": self.topic, "start": starts, "end": ends, "latest": self._latest, "fields": self._has_fields}
        schema = self.schema.with_metadata({METADATA_KEY: json.dumps(about)})
        target, rows = Path(os.path.realpath(path)), 0
        temporary = target.with_name(f".{target.name[:100]}.{secrets.token_hex(4)}.tmp")
        try:
            with open(temporary, "xb") as file:
                if target.exists():  # a private file must stay private
                    shutil.copymode(target, temporary)
                with parquet.ParquetWriter(file, schema, compression="zstd") as writer:
                    for batch in self.batches():
                        writer.write_batch(batch)
                        rows += len(batch)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(target)
        finally:
            temporary.unlink(missing_ok=True)
        return rows

    def _batch(self, chunk: RecordChunk) -> pa.RecordBatch:
        records, stops_early = chunk.records, not self._keeps_errors
        keys, key_problems = self._decoders["key"].decode(records, stops_early=stops_early)
        values, value_problems = self._decoders["value"].decode(records, stops_early=stops_early)
        problems = {at: f"the key does not fit: {problem}" for at, problem in key_problems.items()}
        problems |= {at: f"the value does not fit: {problem}" for at, problem in value_problems.items()}
        if problems and stops_early:
            first = min(problems)
            raise RecordMismatch(self.topic, chunk.partitions[first], records[first].offset, problems[first])
        timestamps = pa.array([record.timestamp for record in records], pa.int64())
        columns = [
            *(values.flatten() if self._has_fields else [values]),
            pa.array(chunk.partitions, pa.int32()),
            pa.array([record.offset for record in records], pa.int64()),
            pc.if_else(pc.equal(timestamps, NO_TIMESTAMP_MS), None, timestamps).cast(_TIMESTAMP),
            keys,
            pa.array([record.headers for record in records], _HEADERS),
            pa.array([record.value is None for record in records], pa.bool_()),
        ]
        if self._keeps_errors:
            errors: list[list[Any]] = [[None] * len(records) for _ in ERROR_COLUMNS]
            for at, problem in problems.items():
                text = problem.encode(errors="backslashreplace")
                errors[0][at], errors[1][at], errors[2][at] = text, records[at].value, records[at].key
            columns += map(pa.array, errors, ERROR_COLUMNS.values())
        return pa.RecordBatch.from_arrays(columns, schema=self.schema)


def read_topic(
    bootstrap: str | Iterable[str],
    topic: str,
    *,
    start: int | str | datetime | Mapping[int, int] | None = None,
    end: int | str | datetime | Mapping[int, int] | None = None,
    partitions: Collection[int] | None = None,
    latest: bool = False,
    format: Format = "auto",
    key_format: Format = "auto",
    registry: str | RegistryClient | None = None,
    schema: Any = None,
    sample: int | None = 1000,
    on_error: Literal["raise", "column"] = "raise",
    progress: bool = True,
    cluster: ClusterSettings | None = None,
) -> TopicTable:
    """Fix a range of a topic's committed records and its columns. It needs no group, and works inside an event loop.

    Args:
        bootstrap: HOST:PORT addresses of any Kafka-compatible cluster, as a list or separated by commas.
        topic: The topic.
        start: An offset, a negative count from the end of each partition, an offset for each partition, or a time: a
            `datetime` with a zone, or text such as "2026-05-04T12:00" (UTC) or "-2h". By default, the first record.
        end: The same, for the first record that is left out. It is at most the current last stable offset.
        partitions: Read only these.
        latest: Keep only each key's last record in its partition, and no deleted keys. These are held in memory.
        format: How values are written. "registry" is Avro, Protobuf or JSON with a schema id, and "connect" is the
            JSON envelope of Kafka Connect and Debezium. "auto" chooses by the sample.
        key_format: The same for keys.
        registry: The schema registry or its URL. Needs the `schemas` extra.
        schema: The values' fields as a `pyarrow.Schema`, or their `pyarrow.DataType`, instead of the inferred ones.
        sample: How many offsets at each end of the range decide the formats and columns. None reads all for that.
        on_error: Whether a record that does not fit raises, or fills the columns `_error`, `_raw` and `_raw_key`.
        progress: Show the progress of long reads, if standard error is a terminal.
        cluster: Connection, security and retry settings.

    Returns:
        The table. Only the sample has been read.

    Raises:
        KafkaError: For example `ClusterUnreachable` or `UnknownTopicOrPartition`.
        RegistryError: The registry cannot be reached, or refuses.
        TableError: The values need a registry.
        ValueError: An argument is invalid.
    """
    for name, given in (("format", format), ("key_format", key_format)):
        _check_choice(name, given, get_args(Format))
    _check_choice("on_error", on_error, ("raise", "column"))
    start, end = conform("start", start, Bound), conform("end", end, Bound)
    partitions = conform("partitions", partitions, Collection[int] | None)
    if (sample := conform("sample", sample, int | None)) is not None and sample < 1:
        raise ValueError(f"sample must be at least 1 or None, not {sample}")
    if not isinstance(schema, pa.Schema | pa.DataType | None):
        raise wrong_type("schema", schema, "a pyarrow.Schema or a pyarrow.DataType")
    client = RegistryClient(registry) if isinstance(registry, str) else registry
    source = TopicSource(
        bootstrap, conform("topic", topic, str), conform("cluster", cluster, ClusterSettings | None), progress
    )
    ranges = source.resolve(partitions, start, end)
    decoders = decoders_for(source, ranges, sample, {"key": key_format, "value": format}, client)
    if schema is not None:
        decoders["value"].type = replaced(pa.struct(schema) if isinstance(schema, pa.Schema) else schema, {})
    return TopicTable(source, ranges, decoders, latest=latest, keeps_errors=on_error == "column")


def _check_choice(name: str, given: str, choices: tuple[str, ...]) -> None:
    if given not in choices:
        raise ValueError(f"{name} is {given!r}; expected one of {', '.join(choices)}")
