"""Write a table to a file in the format that its name promises, for `ottla export` and `ottla sql --output`."""

import os
from collections.abc import Callable, Iterable
from typing import Final, NoReturn

import click
lazy import pyarrow as pa

from ottla.cli.common.output import warn
from ottla.cli.common.signals import StopSignals
from ottla.cli.common.tables import require_tables, table_errors
from ottla.common.system.whole_files import replacing
from ottla.toolkit.errors import Refused
lazy from ottla.cli.common.rows import report_guarded
lazy from ottla.toolkit.search.spreadsheets import FormulaGuard
lazy from ottla.toolkit.tables.csv_text import csv_bytes, csv_header, csv_lines
lazy from ottla.toolkit.tables.topic import parquet_writer
lazy from ottla.toolkit.tables.workbook import write_workbook

_FORMATS: Final = ("parquet", "csv", "xlsx")
_OTHER_FORMATS: Final = frozenset(
    {"json", "jsonl", "ndjson", "geojson", "xml", "yaml", "yml", "toml", "avro", "arrow", "feather", "ipc", "orc"}
    | {"tsv", "tab", "psv", "txt", "text", "md", "html", "htm", "pdf", "rtf", "doc", "docx", "sql", "pkl", "pickle"}
    | {"xls", "xlsb", "xlsm", "xltx", "ods", "numbers", "db", "sqlite", "sqlite3", "duckdb", "dbf", "h5", "hdf5"}
    | {"gz", "gzip", "bz2", "xz", "zst", "lz4", "zip", "7z", "tar", "tgz"}
)

overwrite_option: Final = click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")


def checked_format(file: str, parameter: str, *, overwrite: bool) -> str:
    """Return one of `_FORMATS`, if the file may be written. Raises `click.BadParameter` or `Refused`."""
    if file == "-" or (os.path.exists(file) and not os.path.isfile(file)):
        raise click.BadParameter("expected the name of a regular file", param_hint=parameter)
    if not os.path.isdir(directory := os.path.dirname(file) or "."):
        raise click.BadParameter(f"the directory {directory!r} does not exist", param_hint=parameter)
    kind = _format_of(file)
    if os.path.exists(file) and not overwrite:
        raise Refused(f"{file} exists; add --overwrite to replace it")
    if kind == "xlsx":
        require_tables("xlsxwriter")
    return kind


def _format_of(path: str) -> str:
    """Return one of `_FORMATS`. A name that promises no format, such as `orders.2026-05-04`, gets Parquet."""
    _, *suffixes = os.path.basename(path).lower().split(".")
    if suffixes and suffixes[-1] in _FORMATS:
        return suffixes[-1]
    if _OTHER_FORMATS.union(("csv", "xlsx")).intersection(suffixes):
        raise Refused(
            f"the name {path} promises a format that would not be written; end it with .parquet, .csv or .xlsx, "
            "or print JSON or a tab-separated table with `ottla sql`"
        )
    return "parquet"


def until_stopped(write: Callable[[], int]) -> int:
    """Return the exit code of a function that writes a file, or that of a stop signal, which leaves no file."""

    def stop() -> NoReturn:
        raise KeyboardInterrupt  # for any stop signal, so that the temporary file is removed

    with table_errors(), StopSignals(stop) as signals:
        try:
            return write()
        except KeyboardInterrupt:
            assert signals.exit_code is not None
            return signals.exit_code


def write_table(path: str, kind: str, schema: pa.Schema, batches: Iterable[pa.RecordBatch], *, is_exact: bool) -> int:
    """Return the number of rows. The file appears only once it is complete."""
    if kind == "xlsx":
        with replacing(path) as file:
            return write_workbook(file, schema, batches, warn)
    return _write_csv(path, schema, batches, is_exact) if kind == "csv" else _write_parquet(path, schema, batches)


def _write_csv(path: str, schema: pa.Schema, batches: Iterable[pa.RecordBatch], is_exact: bool) -> int:
    guard, rows = None if is_exact else FormulaGuard(), 0
    with replacing(path) as file:
        file.write(csv_bytes(csv_header(schema.names, guard)))
        for batch in batches:
            file.write(csv_bytes(csv_lines(batch.columns, guard)))
            rows += len(batch)
    report_guarded(guard)
    return rows


def _write_parquet(path: str, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
    rows = 0
    try:
        with parquet_writer(path, schema) as writer:
            for batch in batches:
                writer.write_batch(batch)
                rows += len(batch)
    except pa.ArrowNotImplementedError as error:
        advice = "cast that column in the query, for example to varchar, or an interval to seconds with epoch()"
        raise Refused(f"Parquet cannot store a column ({error}); {advice}") from None
    return rows
