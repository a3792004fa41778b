"""`read_topic`, and the table that it returns."""

from __future__ import annotations

import json
import logging
import os
import secrets
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal, get_args

import pyarrow as pa

from ottla.client.cluster import ClusterSettings
from ottla.client.registry.client import RegistryClient
from ottla.client.validation import conform, wrong_type
from ottla.search.fetching import Ranges
from ottla.tables.choosing import parse_type
from ottla.tables.columns import JSON, NO_FIELDS, ReadAs, converted, leaves_of, mapped, values_at
from ottla.tables.comparisons import has_scalars
from ottla.tables.decoding import Format, PartDecoder
from ottla.tables.json_values import python_value
from ottla.tables.ranges import Bound, TopicSource
from ottla.tables.scan import ScanOptions, TopicScan

METADATA_KEY: Final = "ottla"
"""The entry of a Parquet file's metadata that holds the topic and the offsets."""

_log = logging.getLogger("ottla.client.doubts")


class TopicTable:
    """A fixed range of a topic, made by `read_topic`. It holds no records and no connections: each use reads again.

    pandas, Polars, DuckDB and pyarrow accept it as an Arrow stream, and report its errors as their own. Its methods
    raise `RecordMismatch`, `KafkaError` or `RegistryError`. `OffsetOutOfRange` means that retention has deleted records
    before they were read. The constructor is internal.

    Attributes:
        topic: The topic's name.
        offsets: The range of each partition.
    """

    def __init__(
        self,
        source: TopicSource,
        ranges: Ranges,
        decoders: Mapping[str, PartDecoder],
        *,
        latest: bool,
        keeps_errors: bool,
        options: ScanOptions | None = None,
        warn: Callable[[str], None] = _log.warning,
    ) -> None:
        options = replace(options or ScanOptions(), latest=latest, keeps_errors=keeps_errors)
        self._scan, self._warn = TopicScan(source, ranges, decoders, options), warn
        self._scan.require_names()
        self._reported: set[tuple[str, ...]] = set()
        self.topic = source.topic
        self.offsets = {key.partition: offsets for key, offsets in ranges.items()}

    @property
    def schema(self) -> Any:
        """The columns, as a `pyarrow.Schema`. If the sample left a field's type open, the first use reads the range."""
        self._scan.resolve()
        return self._present_schema()

    def __repr__(self) -> str:
        offsets = sum(map(len, self.offsets.values()))
        return f"TopicTable({self.topic!r}, {offsets:,} offsets)\n{self._present_schema()}"

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Return a new stream, which connects only when it is first read."""
        return pa.RecordBatchReader.from_batches(self.schema, self.batches()).__arrow_c_stream__(requested_schema)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield the rows in batches of about 20,000, in each partition's order."""
        self._scan.resolve()
        yield from map(self._announced, self._batches())

    def to_arrow(self) -> pa.Table:
        """Read all rows into a `pyarrow.Table`."""
        return self._announced(self._read_all())

    def to_pandas(self) -> Any:
        """Read all rows into a `pandas.DataFrame` with Arrow's types, in which integers stay exact beside nulls.

        A column that has numbers or strings of mixed types holds them as Python's objects.
        """
        import pandas

        table = self._read_all()
        mixed = [path[0] for path in self._mixed_in(table) if table[path[0]].type == JSON]
        kinds = {field.name: pa.string() if field.type == JSON else field.type for field in table.schema}
        frame = table.cast(pa.schema(kinds)).to_pandas(types_mapper=pandas.ArrowDtype)  # pandas cannot group JSON
        for name in mixed:
            frame[name] = pandas.Series(list(map(python_value, table[name].to_pylist())), dtype=object)
        self._announced(table.drop_columns(mixed))
        return frame

    def to_parquet(self, path: str | os.PathLike[str]) -> int:
        """Write a Parquet file, with the topic and its offsets as JSON in the metadata entry `ottla`.

        Args:
            path: The file. It appears, or is replaced, only once it is complete.

        Returns:
            The number of rows.
        """
        return self._scan.retrying(lambda: self._write(path))

    def _write(self, path: str | os.PathLike[str]) -> int:
        from pyarrow import parquet

        scan, schema = self._scan, self._present_schema()
        about = {
            "topic": self.topic,
            "start": {partition: offsets.start for partition, offsets in self.offsets.items()},
            "end": {partition: offsets.stop for partition, offsets in self.offsets.items()},
            "latest": scan.options.latest,
            "fields": scan.has_fields,
            "format": scan.decoders["value"].format,
        }
        # Partitioning and compaction go by a key's bytes, which its decoded form does not give back.
        is_plain = scan.decoders["key"].format in ("text", "bytes") and ("_key",) not in scan.given_paths
        with_raw_keys = "_key" in schema.names and not is_plain
        if with_raw_keys and "_raw_key" not in schema.names:
            schema = schema.append(pa.field("_raw_key", pa.binary()))
        schema = schema.with_metadata({METADATA_KEY: json.dumps(about)})
        target, rows = Path(os.path.realpath(path)), 0
        temporary = target.with_name(f".{target.name[:100]}.{secrets.token_hex(4)}.tmp")
        try:
            with open(temporary, "xb") as file:
                if target.exists():  # a private file must stay private
                    shutil.copymode(target, temporary)
                with parquet.ParquetWriter(file, schema, compression="zstd") as writer:
                    for batch in self._batches(with_raw_keys=with_raw_keys):
                        writer.write_batch(self._announced(batch))
                        rows += len(batch)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(target)
        finally:
            temporary.unlink(missing_ok=True)
        return rows

    def _read_all(self) -> pa.Table:
        return self._scan.retrying(lambda: pa.Table.from_batches(self._batches(), self._present_schema()))

    def _present_schema(self) -> pa.Schema:
        """A field that never has a value is JSON, which all libraries can store."""
        scan = self._scan

        def leaf_at(path: tuple[str, ...], leaf: pa.DataType) -> pa.DataType:
            return JSON if leaf in (pa.null(), NO_FIELDS) and path in scan.open_paths else leaf

        return pa.schema(mapped(pa.struct(scan.schema), leaf_at))

    def _batches(self, *, with_raw_keys: bool = False) -> Iterator[pa.RecordBatch]:
        kinds = {field.name: field.type for field in self._present_schema()}
        for batch in self._scan.batches(with_raw_keys=with_raw_keys):
            columns = zip(batch.schema.names, batch.columns, strict=True)
            yield pa.record_batch(
                {name: converted(one, ReadAs(kinds.get(name, one.type)), {}) for name, one in columns}
            )

    def _mixed_in(self, rows: pa.Table | pa.RecordBatch) -> Iterator[tuple[str, ...]]:
        """Yield the fields that hold numbers or strings as JSON text, unless the user has asked for that."""
        scan = self._scan
        for path, leaf in leaves_of(pa.struct(rows.schema)):
            is_given = path in scan.given_paths or (scan.options.schema is not None and path[0] != "_key")
            if leaf == JSON and not is_given:
                column = rows[path[0]]
                if any(has_scalars(values_at(chunk, path[1:])) for chunk in getattr(column, "chunks", [column])):
                    yield path

    def _announced(self, rows: Any) -> Any:
        """Warn of such fields, since other libraries compare them as text without an error."""
        for path in sorted(set(self._mixed_in(rows)) - self._reported):
            self._reported.add(path)
            self._warn(
                f"the field {'.'.join(path)!r} of {self.topic!r} is JSON, since no single type holds its values, so "
                "its numbers and strings compare as text; set its type to double or string, or to json to keep it"
            )
        return rows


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
    columns: Sequence[str] | None = None,
    types: Mapping[str, Any] | None = None,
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
        columns: Keep only these columns, in this order. Other fields need not fit.
        types: The types of single fields, such as `{"after.price": "decimal(9,2)"}`, by name or as `pyarrow.DataType`.
        sample: How many offsets at each end of the range decide the formats and columns. None reads all for that.
        on_error: Whether a record that does not fit raises, or fills the columns `_error`, `_raw` and `_raw_key`.
        progress: Show the progress of long reads, if standard error is a terminal.
        cluster: Connection, security and retry settings.

    Returns:
        The table. Only the sample has been read.

    Raises:
        KafkaError: For example `ClusterUnreachable` or `UnknownTopicOrPartition`.
        RegistryError: The registry cannot be reached, or refuses.
        TableError: The values need a registry, or `columns` or `types` names a field that does not exist.
        ValueError: An argument is invalid.
    """
    for name, chosen in (("format", format), ("key_format", key_format)):
        _check_choice(name, chosen, get_args(Format))
    _check_choice("on_error", on_error, ("raise", "column"))
    start, end = conform("start", start, Bound), conform("end", end, Bound)
    partitions = conform("partitions", partitions, Collection[int] | None)
    if (sample := conform("sample", sample, int | None)) is not None and sample < 1:
        raise ValueError(f"sample must be at least 1 or None, not {sample}")
    if not isinstance(schema, pa.Schema | pa.DataType | None):
        raise wrong_type("schema", schema, "a pyarrow.Schema or a pyarrow.DataType")
    if columns is not None and (
        isinstance(columns, str) or not (columns := conform("columns", columns, Sequence[str]))
    ):
        raise ValueError(f"columns must be a list of one or more names, not {columns!r}")
    given = conform("types", types, Mapping[str, Any] | None) or {}
    client = RegistryClient(registry) if isinstance(registry, str) else registry
    source = TopicSource(
        bootstrap, conform("topic", topic, str), conform("cluster", cluster, ClusterSettings | None), progress
    )
    options = ScanOptions(
        latest=latest,
        format=format,
        key_format=key_format,
        registry=client,
        schema=pa.struct(schema) if isinstance(schema, pa.Schema) else schema,
        columns=columns,
        types={name: _checked_type(name, kind) for name, kind in given.items()},
        sample=sample,
        keeps_errors=on_error == "column",
    )
    return table_of(TopicScan.sampled(source, source.resolve(partitions, start, end), options))


def table_of(scan: TopicScan, warn: Callable[[str], None] = _log.warning) -> TopicTable:
    """Return the table for a scan that has only read its sample. Raises `TableError`."""
    options = scan.options
    return TopicTable(
        scan.source,
        scan.ranges,
        scan.decoders,
        latest=options.latest,
        keeps_errors=options.keeps_errors,
        options=options,
        warn=warn,
    )


def _checked_type(name: str, kind: Any) -> pa.DataType:
    if not isinstance(kind, str | pa.DataType):
        raise wrong_type(f"types[{name!r}]", kind, "a type's name or a pyarrow.DataType")
    return parse_type(kind) if isinstance(kind, str) else kind


def _check_choice(name: str, given: str, choices: tuple[str, ...]) -> None:
    if given not in choices:
        raise ValueError(f"{name} is {given!r}; expected one of {', '.join(choices)}")
