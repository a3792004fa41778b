"""`read_topic`, and the table that it returns.

A program may pass a table to its own DuckDB. Unlike `ottla sql`, that cuts durations to microseconds, and confuses
fields whose names differ only in case.
"""

import base64
import json
import logging
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any, Final, Literal, get_args

import pyarrow as pa
lazy import pandas
lazy from pyarrow import parquet

from ottla.client.arguments.validation import conform, wrong_type
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.registry.client import RegistryClient
from ottla.common.schemas.numerals import DECIMAL_MARKS
from ottla.common.system.whole_files import replacing
from ottla.toolkit.tables.choosing import parse_type
from ottla.toolkit.tables.columns import JSON, NO_FIELDS, mapped, mixed_in
from ottla.toolkit.tables.formats.decoding import Format
from ottla.toolkit.tables.formats.json_values import python_value
from ottla.toolkit.tables.names import CHECK_COLUMNS, RAW_COLUMNS
from ottla.toolkit.tables.notation import Notation, checked_formats
from ottla.toolkit.tables.ranges import Bound, TopicSource
from ottla.toolkit.tables.raw_bytes import SELF_DESCRIBING, checks_of
from ottla.toolkit.tables.sampling import ScanOptions
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.sparse import AbsentNames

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

    def __init__(self, scan: TopicScan, warn: Callable[[str], None] = _log.warning) -> None:
        scan.require_names()
        self._scan, self._warn = scan, warn
        self._reported: set[tuple[str, ...]] = set()
        self.topic = scan.topic
        self.offsets = {key.partition: offsets for key, offsets in scan.ranges.items()}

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
        yield from map(self._announced, self._scan.batches(self.schema))

    def to_arrow(self) -> pa.Table:
        """Read all rows into a `pyarrow.Table`."""
        return self._announced(self._read_all())

    def to_pandas(self) -> Any:
        """Read all rows into a `pandas.DataFrame` with Arrow's types, in which integers stay exact beside nulls.

        A column that has numbers or strings of mixed types holds them as Python's objects.
        """
        table = self._read_all()
        mixed = [path[0] for path in mixed_in(table, self._scan.paths_of(JSON)) if table[path[0]].type == JSON]
        kinds = {field.name: pa.string() if field.type == JSON else field.type for field in table.schema}
        frame = table.cast(pa.schema(kinds)).to_pandas(types_mapper=pandas.ArrowDtype)  # pandas cannot group JSON
        for name in mixed:
            frame[name] = pandas.Series(list(map(python_value, table[name].to_pylist())), dtype=object)
        self._announced(table.drop_columns(mixed))
        return frame

    def to_parquet(self, path: str | os.PathLike[str]) -> int:
        """Write a Parquet file, with the topic and its offsets as JSON in the metadata entry `ottla`.

        Unlike the table, the file also has the receipts of a replay, so that a reload makes no dead letter due again.

        Args:
            path: The file. It appears, or is replaced, only once it is complete.

        Returns:
            The number of rows.
        """
        return self._scan.retrying(lambda: self._write(path))

    def _write(self, path: str | os.PathLike[str]) -> int:
        scan, schema = self._scan, self._present_schema()
        about = {
            "topic": self.topic,
            "start": {partition: offsets.start for partition, offsets in self.offsets.items()},
            "end": {partition: offsets.stop for partition, offsets in self.offsets.items()},
            "latest": scan.options.latest,
            "fields": scan.has_fields,
            "format": scan.decoders["value"].format,
        }
        raw = self._raw_columns()
        for name in raw:
            if name not in schema.names:
                schema = schema.append(pa.field(name, pa.binary()))
        checked = self._parts_to_check(schema)
        file_schema = pa.schema(
            [*schema, *(pa.field(CHECK_COLUMNS[part], pa.binary()) for part in checked)],
            {METADATA_KEY: json.dumps(about)},
        )
        absent_names = AbsentNames(path for path in scan.possible_maps() if path[0] != "_key")  # keys keep their bytes
        rows = 0
        with parquet_writer(path, file_schema) as writer:
            for batch in scan.batches(schema, raw, absent_names, keeps_receipts=True):
                checks = [checks_of(batch, part, has_fields=scan.has_fields) for part in checked]
                writer.write_batch(pa.record_batch([*self._announced(batch).columns, *checks], file_schema.names))
                rows += len(batch)
            if absent_names.sparse_objects:  # known only now, so replace the schema that Arrow puts in the footer
                marked = absent_names.marked(file_schema)
                writer.add_key_value_metadata({"ARROW:schema": base64.b64encode(marked.serialize())})
        return rows

    def _raw_columns(self) -> list[str]:
        """Return the columns that a file needs for bytes that their decoded form does not give back.

        Partitioning and compaction go by a key's bytes. A bare value such as 1.10 may be text that looks like a number.
        """
        scan, raw = self._scan, []
        has_schema = scan.decoders["value"].format in ("connect", "registry", "proto")
        is_bare = not (has_schema or pa.types.is_nested(scan.decoders["value"].type) or scan.has_fields)
        for part, name, raw_name in (("value", "value", "_raw"), ("key", "_key", "_raw_key")):
            is_typed = (name,) in scan.given_paths or (name,) in scan.inferred
            is_as_stored = scan.decoders[part].format in ("text", "bytes") and not is_typed
            if name in scan.schema.names and not is_as_stored and (part == "key" or is_bare):
                raw.append(raw_name)
        return raw

    def _parts_to_check(self, schema: pa.Schema) -> list[str]:
        """Return which of "value" and "key" have bytes that `produce` could not decode as this table does."""
        scan = self._scan
        has_options = scan.options.keeps_errors or any(scan.options.notation)
        parts = [part for part, name in RAW_COLUMNS.items() if name in schema.names]
        parts = [part for part in parts if CHECK_COLUMNS[part] not in schema.names]  # a field may have that name
        return [part for part in parts if has_options or scan.decoders[part].format not in SELF_DESCRIBING]

    def _read_all(self) -> pa.Table:
        batches = self._scan.retrying(lambda: list(self._scan.batches(self._present_schema())))
        return pa.Table.from_batches(batches, self._present_schema())

    def _present_schema(self) -> pa.Schema:
        """A field that never has a value is JSON, which all libraries can store."""
        scan = self._scan

        def leaf_at(path: tuple[str, ...], leaf: pa.DataType) -> pa.DataType:
            is_open = any(path[: len(outer)] == outer for outer in scan.open_paths)
            return JSON if leaf in (pa.null(), NO_FIELDS) and is_open else leaf

        return pa.schema(mapped(pa.struct(scan.schema), leaf_at))

    def _announced(self, rows: Any) -> Any:
        """Warn of fields of mixed types, since other libraries compare them as text without an error."""
        for path in sorted(mixed_in(rows, self._scan.paths_of(JSON)) - self._reported):
            self._reported.add(path)
            self._warn(
                f"the field {'.'.join(path)!r} of {self.topic!r} is JSON, since no single type holds its values, so "
                "its numbers and strings compare as text; set its type to double or string, or to json to keep it"
            )
        return rows


@contextmanager
def parquet_writer(path: str | os.PathLike[str], schema: pa.Schema) -> Iterator[Any]:
    """Provide the writer of a file that appears, or is replaced, only once it is complete."""
    with replacing(path) as file, parquet.ParquetWriter(file, schema, compression="zstd") as writer:
        yield writer


def read_topic(
    bootstrap: str | Iterable[str],
    topic: str,
    *,
    start: int | str | datetime | Mapping[int, int] | None = None,
    end: int | str | datetime | Mapping[int, int] | None = None,
    partitions: Collection[int] | None = None,
    latest: bool | None = None,
    format: Format = "auto",
    key_format: Format = "auto",
    registry: str | RegistryClient | None = None,
    schema: Any = None,
    columns: Sequence[str] | None = None,
    types: Mapping[str, Any] | None = None,
    infer_types: bool = False,
    decimal_mark: Literal[".", ","] | None = None,
    time_format: str | Sequence[str] | None = None,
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
        end: The same, for the first record that is left out. By default, the current end. An open transaction
            before it is waited for, except if `start` has an offset for each partition and `end` is not given. The
            range then ends at the transaction.
        partitions: Read only these.
        latest: Whether to keep only each key's latest record, and no deleted keys. By default, that is done for a
            compacted topic, except if `start` has an offset for each partition: such a read gets every change.
            If you may not see whether the topic is compacted, you must choose as soon as a key repeats.
        format: How values are written. "registry" is Avro, Protobuf or JSON with a schema id, and "connect" is the
            JSON envelope of Kafka Connect and Debezium. "auto" chooses by the sample.
        key_format: The same for keys.
        registry: The schema registry or its URL. Needs the `schemas` extra.
        schema: The values' fields as a `pyarrow.Schema`, or their `pyarrow.DataType`, instead of the inferred ones.
        columns: Keep only these columns, in this order. Other fields need not fit.
        types: The types of single fields, such as `{"after.price": "decimal(9,2)"}`, by name or as `pyarrow.DataType`.
        infer_types: Give each field of strings the number, boolean, date or time type that all its values have. In such
            a field, empty strings and words like "NA" are null. This reads the range once in advance.
        decimal_mark: The mark in strings that `types` or `infer_types` reads as numbers. It also allows separators of
            thousands, as in "1.234,50".
        time_format: A format of `datetime.strptime`, or several, for strings that `types` or `infer_types` reads as
            dates and times. ISO 8601 needs none.
        sample: How many offsets at each end of the range decide the formats and columns. None reads all for that.
        on_error: Whether a record that does not fit raises, or fills the columns `_error`, `_raw` and `_raw_key`.
            The latter takes the columns from all records.
        progress: Show the progress of long reads, if standard error is a terminal.
        cluster: Connection, security and retry settings.

    Returns:
        The table. Without `infer_types` or `on_error="column"`, only the sample has been read.

    Raises:
        KafkaError: For example `ClusterUnreachable` or `UnknownTopicOrPartition`.
        RegistryError: The registry cannot be reached, or refuses.
        TableError: The values need a registry, `columns` or `types` names a field that cannot be found, `latest` must
            be chosen, or a transaction has stayed open for the cluster's `api_timeout_ms`. With `infer_types`, also
            `RecordMismatch`.
        ValueError: An argument is invalid.
    """
    for name, chosen in (("format", format), ("key_format", key_format)):
        _check_choice(name, chosen, get_args(Format.__value__))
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
    notation = _checked_notation(decimal_mark, time_format)
    if any(notation) and not (given or infer_types):
        raise ValueError("decimal_mark and time_format require infer_types=True or types")
    client = RegistryClient(registry) if isinstance(registry, str) else registry
    source = TopicSource(
        bootstrap, conform("topic", topic, str), conform("cluster", cluster, ClusterSettings | None), progress
    )
    if latest is None and isinstance(start, Mapping):  # a job that continues its last read must not miss a deletion
        latest = False
    options = ScanOptions(
        latest=conform("latest", latest, bool | None),
        format=format,
        key_format=key_format,
        registry=client,
        schema=pa.struct(schema) if isinstance(schema, pa.Schema) else schema,
        columns=columns,
        types={name: _checked_type(name, kind) for name, kind in given.items()},
        infer_types=conform("infer_types", infer_types, bool),
        notation=notation,
        sample=sample,
        keeps_errors=on_error == "column",
    )
    return TopicTable(TopicScan.sampled(source, source.resolve(partitions, start, end), options))


def _checked_type(name: str, kind: Any) -> pa.DataType:
    if not isinstance(kind, str | pa.DataType):
        raise wrong_type(f"types[{name!r}]", kind, "a type's name or a pyarrow.DataType")
    return parse_type(kind) if isinstance(kind, str) else kind


def _checked_notation(decimal_mark: str | None, time_format: str | Sequence[str] | None) -> Notation:
    if decimal_mark is not None and decimal_mark not in DECIMAL_MARKS:
        raise ValueError(f"decimal_mark is {decimal_mark!r}; expected '.' or ','")
    if isinstance(time_format, str):
        time_format = [time_format]
    formats = conform("time_format", time_format, Sequence[str] | None)
    return Notation(decimal_mark, checked_formats(formats or ()))


def _check_choice(name: str, given: str, choices: tuple[str, ...]) -> None:
    if given not in choices:
        raise ValueError(f"{name} is {given!r}; expected one of {', '.join(choices)}")
