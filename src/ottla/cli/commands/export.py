"""`ottla export`: write a range of a topic to a Parquet or CSV file."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final, NoReturn

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import DONE, Refused, count_text, print_json, run_blocking, say, warn
from ottla.cli.common.rows import csv_lines, rows_of
from ottla.cli.common.signals import StopSignals
from ottla.cli.common.tables import Topics, table_errors, table_options
from ottla.inputs.doubts import doubt
from ottla.system.whole_files import replacing

if TYPE_CHECKING:
    from ottla.tables.scan import TopicScan

_OTHER_FORMATS: Final = (".json", ".jsonl", ".ndjson", ".tsv", ".txt", ".xls", ".xlsx", ".avro", ".arrow", ".csv.gz")


@click.command(
    epilog=examples(
        "ottla export orders orders.parquet",
        "ottla export orders today.parquet --from @-1d --overwrite",
        "ottla export orders report.csv",
    )
)
@click.argument("topic")
@click.argument("file", type=click.Path(dir_okay=False))
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@json_option
@table_options
def export(topic: str, file: str, overwrite: bool, as_json: bool, topics: Topics, quiet: bool) -> None:
    """Write the committed records of TOPIC to FILE, with a column for each field.

    FILE is CSV if its name ends with .csv, and otherwise Parquet. It appears only once it is complete. A Parquet
    file's metadata has the offsets that it covers, and `ottla produce` reads it back. Needs the `tables` extra.
    """
    if file == "-" or (os.path.exists(file) and not os.path.isfile(file)):
        raise click.BadParameter("expected the name of a regular file", param_hint="FILE")
    if not os.path.isdir(directory := os.path.dirname(file) or "."):
        raise click.BadParameter(f"the directory {directory!r} does not exist", param_hint="FILE")

    def write() -> int:
        from ottla.tables.topic import table_of

        if os.path.exists(file) and not overwrite:
            raise Refused(f"{file} exists; add --overwrite to replace it")
        if file.lower().endswith(_OTHER_FORMATS):
            doubt(f"{file} would be a Parquet file; name it .parquet or .csv, or print JSON with `ottla sql --json`")
        with table_errors(), StopSignals(stop) as signals:
            try:
                scan = topics.scan(topic)
                if file.lower().endswith(".csv"):
                    scan.require_names()
                    rows = scan.retrying(lambda: _write_csv(scan, file))
                else:
                    rows = table_of(scan, lambda problem: warn(f"{problem} (see --type)")).to_parquet(file)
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


def _write_csv(scan: TopicScan, path: str) -> int:
    """Return the number of rows."""
    lines = 0
    with replacing(path) as file:
        for line in csv_lines(scan.schema.names, rows_of(batch.columns for batch in scan.batches())):
            file.write(line.encode() + b"\n")
            lines += 1
    return lines - 1  # without the header
