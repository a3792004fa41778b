"""`ottla export`: write a range of a topic to a Parquet file, a CSV file or a workbook."""

import os
from typing import Final, NoReturn

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import DONE, Refused, count_text, print_json, run_blocking, say, warn
from ottla.cli.common.signals import StopSignals
from ottla.cli.common.tables import Topics, require_tables, table_errors, table_options
from ottla.system.whole_files import replacing
lazy from ottla.cli.common.rows import report_guarded
lazy from ottla.search.spreadsheets import FormulaGuard
lazy from ottla.tables.csv_text import csv_bytes, csv_header, csv_lines
lazy from ottla.tables.scan import TopicScan
lazy from ottla.tables.topic import TopicTable
lazy from ottla.tables.workbook import write_workbook

_FORMATS: Final = ("parquet", "csv", "xlsx")
_OTHER_FORMATS: Final = frozenset(
    {"json", "jsonl", "ndjson", "geojson", "xml", "yaml", "yml", "toml", "avro", "arrow", "feather", "ipc", "orc"}
    | {"tsv", "tab", "psv", "txt", "text", "md", "html", "htm", "pdf", "rtf", "doc", "docx", "sql", "pkl", "pickle"}
    | {"xls", "xlsb", "xlsm", "xltx", "ods", "numbers", "db", "sqlite", "sqlite3", "duckdb", "dbf", "h5", "hdf5"}
    | {"gz", "gzip", "bz2", "xz", "zst", "lz4", "zip", "7z", "tar", "tgz"}
)


@click.command(
    epilog=examples(
        "ottla export orders orders.parquet",
        "ottla export orders today.parquet --from @-1d --overwrite",
        "ottla export orders report.csv",
        "ottla export orders report.xlsx --latest",
    )
)
@click.argument("topic")
@click.argument("file", type=click.Path(dir_okay=False))
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@json_option
@table_options
def export(topic: str, file: str, overwrite: bool, as_json: bool, topics: Topics, exact: bool, quiet: bool) -> None:
    """Write the committed records of TOPIC to FILE, with a column for each field.

    The name of FILE chooses the format: .parquet, .csv or .xlsx. The file appears only once it is complete, and has
    all records unless you pass --latest. A Parquet file's metadata has the offsets that it covers, and `ottla produce`
    reads it back. Needs the `tables` extra.
    """
    if file == "-" or (os.path.exists(file) and not os.path.isfile(file)):
        raise click.BadParameter("expected the name of a regular file", param_hint="FILE")
    if not os.path.isdir(directory := os.path.dirname(file) or "."):
        raise click.BadParameter(f"the directory {directory!r} does not exist", param_hint="FILE")

    def write() -> int:
        kind = _format_of(file)
        if os.path.exists(file) and not overwrite:
            raise Refused(f"{file} exists; add --overwrite to replace it")
        with table_errors(), StopSignals(stop) as signals:
            try:
                scan = topics.copy(topic)
                scan.require_names()
                rows = _write(scan, file, kind, is_exact=exact)
            except KeyboardInterrupt:
                assert signals.exit_code is not None
                return signals.exit_code
        if as_json:
            offsets = [
                {"partition": key.partition, "start": one.start, "end": one.stop} for key, one in scan.ranges.items()
            ]
            print_json({"topic": topic, "file": file, "rows": rows, "partitions": offsets})
        elif not quiet:
            say(f"wrote {count_text(rows, 'row')} to {file}")
        return DONE

    def stop() -> NoReturn:
        raise KeyboardInterrupt  # for any stop signal, so that the temporary file is removed

    run_blocking(write)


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


def _write(scan: TopicScan, path: str, kind: str, *, is_exact: bool) -> int:
    """Return the number of rows."""
    if kind == "csv":
        return scan.retrying(lambda: _write_csv(scan, path, is_exact=is_exact))
    if kind == "xlsx":
        return scan.retrying(lambda: _write_workbook(scan, path))
    return TopicTable(scan, lambda problem: warn(f"{problem} (see --type)")).to_parquet(path)


def _write_csv(scan: TopicScan, path: str, *, is_exact: bool) -> int:
    guard, rows = None if is_exact else FormulaGuard(), 0
    with replacing(path) as file:
        file.write(csv_bytes(csv_header(scan.schema.names, guard)))
        for batch in scan.batches():
            file.write(csv_bytes(csv_lines(batch.columns, guard)))
            rows += len(batch)
    report_guarded(guard)
    return rows


def _write_workbook(scan: TopicScan, path: str) -> int:
    require_tables("xlsxwriter")
    with replacing(path) as file:
        return write_workbook(file, scan.schema, scan.batches())
