"""Read Parquet, in bounded memory, into records. A file of `ottla export` also gives keys, headers and tombstones.

The column `_timestamp` may hold timestamps of any unit, dates, or milliseconds since 1970. Times are cut to
milliseconds, and count as UTC if they have no zone.
"""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, BinaryIO, Final

import pyarrow as pa
from pyarrow import parquet

from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.common.inputs.doubts import doubt, only_warning
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.times import IMPLAUSIBLE
from ottla.common.schemas.wire import KEY_HEADER, VALUE_HEADER
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.encoding import SchemaEncoder
from ottla.toolkit.loading.input_record import InputRecord
from ottla.toolkit.loading.record_columns import check_record_columns
from ottla.toolkit.loading.values import Conversion
from ottla.toolkit.tables.errors import Unfit
from ottla.toolkit.tables.names import CHECK_COLUMNS, RAW_COLUMNS, RECORD_COLUMNS, RESERVED
from ottla.toolkit.tables.printing import Spelling, json_texts
from ottla.toolkit.tables.raw_bytes import Verdict, verdicts_on
from ottla.toolkit.tables.sparse import WithoutAbsentNames, ambiguous_fields, options_for
from ottla.toolkit.tables.topic import METADATA_KEY
lazy from ottla.toolkit.tables.spellings import spelling_for

BATCH_ROWS: Final = 1000
BATCH_BYTES: Final = 4 * 1024 * 1024
"""Fewer rows are converted at once if they would be larger than this, by the average of their row group."""
_READ_BYTES: Final = 64 * 1024


class ParquetInput:
    """One file. `common` has the file's name, and the key, headers and partition that the options give."""

    def __init__(
        self, common: InputRecord, conversion: Conversion, dropped: Sequence[str], *, keep_partition: bool
    ) -> None:
        self._common, self._dropped, self._keep_partition = common, dropped, keep_partition
        self._conversion, self._for_values = conversion, replace(conversion, key_fields=())
        self._is_export, self._has_fields, self._was_json = False, True, False
        self._fields: list[str] = []

    def read(self, stream: BinaryIO) -> Iterator[Iterator[InputRecord]]:
        """Yield lazy runs of records. Both raise `Refused`."""
        source, number = self._common.where, 1
        if not stream.seekable():
            raise Refused(f"{source}: Parquet cannot be read from a pipe; name the file")
        try:
            # Spark's timestamps would overflow as nanoseconds outside the years 1678 to 2262.
            file = parquet.ParquetFile(
                stream,
                pre_buffer=False,
                buffer_size=_READ_BYTES,
                coerce_int96_timestamp_unit="us",
                page_checksum_verification=True,
            )
            self._check_columns(file.schema_arrow)
            for batch in _batches(file):
                yield self._records(self._without_stale_bytes(batch, number), number)
                number += len(batch)
        except (pa.ArrowException, ValueError, KeyError) as error:
            raise Refused(f"{source}: cannot be read as Parquet: {' '.join(str(error).split())}") from None

    def _check_columns(self, schema: pa.Schema) -> None:
        about = (schema.metadata or {}).get(METADATA_KEY.encode())
        self._is_export = about is not None and set(RECORD_COLUMNS) <= set(schema.names)
        self._has_fields = not self._is_export or json.loads(about or "")["fields"]
        self._was_json = self._is_export and json.loads(about or "").get("format") == "json"
        checks = [CHECK_COLUMNS[part] for part, name in RAW_COLUMNS.items() if name in schema.names]
        own = (*RESERVED, *checks) if self._is_export else ()
        self._fields = [name for name in schema.names if name not in own]
        problems = [f"{count} columns are named {name!r}" for name, count in Counter(schema.names).items() if count > 1]
        for name in self._dropped:
            if name not in self._fields or not self._has_fields:
                problems.append(f"there is no field {name!r} to drop; the file has {', '.join(self._fields[:50])}")
        if self._keep_partition and not self._is_export:
            problems.append("--keep-partition requires a file of `ottla export`")
        if not self._has_fields and "value" not in self._fields:
            problems.append("the export's column 'value' is missing")
        if problems:
            raise Refused(f"{self._common.where}: {problems[0]}")
        if not self._is_export:
            check_record_columns(self._common.where, self._fields, self._dropped)
        else:
            self._check_extra_columns()
        if self._conversion.value_encoder is None:
            self._check_added_nulls(schema)

    def _check_extra_columns(self) -> None:
        source = self._common.where
        hashes = [name for name in CHECK_COLUMNS.values() if name in self._fields and name not in self._dropped]
        added = ", ".join(repr(name) for name in self._fields if name not in ("value", *hashes))
        if self._has_fields and hashes:  # without their bytes, they cannot be told from fields of these names
            options = " ".join(f"--drop-column {name}" for name in hashes)
            doubt(
                f"{source}: an export's hashes are sent as fields if its raw bytes were removed; add {options}",
                name=Mistake.CHANGED_VALUE,
            )
        if not self._has_fields and added:
            doubt(
                f"{source}: the column 'value' holds the whole values, so these columns are not sent: {added}",
                name=Mistake.LOST_FIELDS,
            )

    def _check_added_nulls(self, schema: pa.Schema) -> None:
        paths = [path for path in ambiguous_fields(pa.struct(schema)) if path[0] not in self._dropped]
        if paths:
            doubt(
                f"{self._common.where}: {'.'.join(paths[0])!r} was null in some records and absent from others, "
                "and is sent as null in both; to keep the difference, export again with "
                f"{options_for({path[:-1] for path in paths})}",
                name=Mistake.CHANGED_VALUE,
            )

    def _without_stale_bytes(self, batch: pa.RecordBatch, first: int) -> pa.RecordBatch:
        """Remove the stored bytes of keys and values whose columns have been edited since the export.

        pandas and Polars drop an export's metadata. Its bytes would then be sent as fields, so they are removed too.
        """
        conversion, source, names = self._conversion, self._common.where, batch.schema.names
        has_fields = self._has_fields if self._is_export else "value" not in names
        if not _comes_from_export(batch.schema):
            return batch
        errors = batch["_error"].to_pylist() if "_error" in names else [None] * len(batch)
        for part, name in RAW_COLUMNS.items():
            verdicts = verdicts_on(batch, part, has_fields=has_fields)
            edited = [at for at, verdict in verdicts.items() if verdict is Verdict.EDITED]
            is_replaced = part in conversion.encoded or (part == "key" and conversion.key_fields)
            if Verdict.UNKNOWN in verdicts.values() and not is_replaced:
                with only_warning():  # most files are not edited
                    doubt(
                        f"{source}: the bytes in {name} are sent, but cannot be compared with the decoded {part}s; "
                        f"if you have edited those, remove the column {name} from the file",
                        name=Mistake.CHANGED_VALUE,
                    )
            if part == "value" and (unfit := [at for at in edited if errors[at]]):
                problem = "has an _error and was edited, so it is sent from its columns, without what did not fit them"
                doubt(f"{source}, row {first + min(unfit)} {problem}", problem, name=Mistake.LOST_FIELDS)
            if edited and not self._is_export and name not in self._dropped:  # it may be another tool's column
                doubt(
                    f"{source}: {name} is sent as null where it differs from the decoded columns, as it does in an "
                    "edited export; to send its bytes, rename the column",
                    name=Mistake.LOST_FIELDS,
                )
            if edited:
                batch = _with_nulls(batch, [name, CHECK_COLUMNS[part], "_error"], edited)
        removed = " and ".join(name for name in RAW_COLUMNS.values() if name not in names)
        if self._is_export and removed and any(errors):
            doubt(
                f"{source} lacks {removed}, so rows with an _error can lose what did not fit their columns",
                name=Mistake.LOST_FIELDS,
            )
            batch = batch.drop_columns("_error")
        return batch

    def _records(self, batch: pa.RecordBatch, first: int) -> Iterator[InputRecord]:
        conversion, source = self._conversion, self._common.where
        kept = [name for name in self._fields if name not in self._dropped]
        # Unless the key's columns are dropped, a model's value has the key as it is stored.
        has_model = conversion.value_encoder is not None and conversion.value_encoder.has_model
        is_key_dropped = any(path.partition(".")[0] in self._dropped for path in conversion.key_fields)
        needs_wholes = conversion.key_fields and (is_key_dropped or not has_model)
        try:
            values = self._parts(self._value(batch, kept), conversion.value_encoder, is_value=True)
            wholes = self._parts(self._value(batch, self._fields), conversion.key_encoder) if needs_wholes else None
            keys = self._parts(batch["_key"], conversion.key_encoder) if self._is_export else [None] * len(batch)
        except (Unfit, pa.ArrowException) as error:
            raise Refused(f"{source}, rows {first} to {first + len(batch) - 1}: {error}") from None
        rewritten = self._rewritten_headers(batch.schema) if self._is_export else []
        for index, row in enumerate(self._own_columns(batch)):
            has_raw_key = row.get("_raw_key") is not None and conversion.key_encoder is None
            key = row["_raw_key"] if has_raw_key else self._common.key if keys[index] is None else keys[index]
            record = replace(self._common, where=f"{source}, row {first + index}", key=key)
            if row:
                record.timestamp_ms = row["_timestamp"]
                record.partition = row["_partition"] if self._keep_partition else record.partition
                kept_headers = [KEY_HEADER] if has_raw_key and not conversion.key_fields else []
                stale = [] if row.get("_error") else [name for name in rewritten if name not in kept_headers]
                record.headers += tuple(
                    (one["key"], one["value"]) for one in row["_headers"] or () if one["key"] not in stale
                )
            if row.get("_error"):
                record.key, record.value = row["_raw_key"], row["_raw"]
                yield record
                continue
            if row and not is_no_receipt(record):
                record.value = b""  # a replay's receipt has no fields, so no schema would take it
                yield record
                continue
            is_tombstone = row.get("_tombstone")
            with only_warning([IMPLAUSIBLE] if self._is_export else ()):  # an export holds the times that were stored
                if wholes is not None:  # the key's columns may be dropped from the value
                    record.value = None if is_tombstone else wholes[index]
                    conversion.apply(record, decoded=["value"])
                if is_tombstone:
                    record.value = None
                elif row.get("_raw") is not None and conversion.value_encoder is None:
                    record.value = row["_raw"]  # a bare value such as 19.90, which its column holds as 19.9
                else:
                    record.value = b"null" if values[index] is None else values[index]
                record = conversion.apply(record) if wholes is None else self._for_values.apply(record, decoded=["key"])
            yield record

    def _rewritten_headers(self, schema: pa.Schema) -> list[str]:
        """Return the headers that name a former schema. Bytes that are sent as they were still need theirs."""
        conversion = self._conversion
        has_key = schema.field("_key").type == pa.binary() and not (conversion.key_encoder or conversion.key_fields)
        has_value = not self._has_fields and schema.field("value").type == pa.binary() and not conversion.value_encoder
        return [name for name, is_kept in ((KEY_HEADER, has_key), (VALUE_HEADER, has_value)) if not is_kept]

    def _value(self, batch: pa.RecordBatch, names: list[str]) -> pa.Array:
        if not names:
            raise Unfit("no column is left for the value")
        return batch.select(names).to_struct_array() if self._has_fields else batch["value"]

    def _own_columns(self, batch: pa.RecordBatch) -> list[dict[str, Any]]:
        if not self._is_export:
            return [{}] * len(batch)
        own = {name: batch[name] for name in batch.schema.names if name not in (*self._fields, "_key")}
        rows: list[dict[str, Any]] = pa.table(own | {"_timestamp": self._milliseconds(own["_timestamp"])}).to_pylist()
        return rows

    def _milliseconds(self, times: pa.Array) -> pa.Array:
        """An edit can change the column's unit: pyarrow stores Python's datetimes as microseconds."""
        try:
            if pa.types.is_timestamp(times.type) or pa.types.is_date(times.type):
                times = times.cast(pa.timestamp("ms", "UTC"), safe=False)
            return times.cast(pa.int64())
        except pa.ArrowException:
            problem = f"the column '_timestamp' must hold timestamps, dates or whole milliseconds, not {times.type}"
            raise Refused(f"{self._common.where}: {problem}") from None

    def _parts(self, array: pa.Array, encoder: SchemaEncoder | None, *, is_value: bool = False) -> list[bytes | None]:
        """Return keys or values as JSON. Without a schema, text and bytes stay as they are."""
        if encoder is not None:
            texts = json_texts(array, spelling_for(*encoder.schema, is_export=self._is_export))
        elif array.type in (pa.string(), pa.large_string(), pa.binary()) and not (is_value and self._was_json):
            return list(array.cast(pa.binary()).to_pylist())
        else:
            texts = json_texts(array, WithoutAbsentNames() if is_value else Spelling())  # --key-field needs its field
        return [None if text == "null" else text.encode() for text in texts]


def _batches(file: parquet.ParquetFile) -> Iterator[pa.RecordBatch]:
    """Read one row group at a time. A reader of several keeps the bytes of all that it has read."""
    for index in range(file.num_row_groups):
        group = file.metadata.row_group(index)
        fitting_rows = BATCH_BYTES * group.num_rows // max(1, group.total_byte_size)
        yield from file.iter_batches(max(1, min(BATCH_ROWS, fitting_rows)), [index], use_threads=False)


def _comes_from_export(schema: pa.Schema) -> bool:
    """Other tools also write a column `_raw`, which is a field like any other."""
    return METADATA_KEY.encode() in (schema.metadata or {}) or len(RESERVED.intersection(schema.names)) > 1


def _with_nulls(batch: pa.RecordBatch, names: Sequence[str], rows: Sequence[int]) -> pa.RecordBatch:
    """Set these rows to null in those of the columns that exist."""
    for index, name in enumerate(batch.schema.names):
        if name in names:
            cells = batch[index].to_pylist()
            for at in rows:
                cells[at] = None
            batch = batch.set_column(index, name, pa.array(cells, batch[index].type))
    return batch
