"""`ottla export`: write a range of a topic to a Parquet file."""

from __future__ import annotations

import os
from typing import NoReturn

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import DONE, Refused, count_text, print_json, run_blocking, say, warn
from ottla.cli.common.signals import StopSignals
from ottla.cli.common.tables import OpenTopic, table_errors, table_options


@click.command(
    epilog=examples(
        "ottla export orders orders.parquet",
        "ottla export orders today.parquet --from @-1d --overwrite",
    )
)
@click.argument("topic")
@click.argument("file", type=click.Path(dir_okay=False))
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@json_option
@table_options
def export(topic: str, file: str, overwrite: bool, as_json: bool, open_topic: OpenTopic, quiet: bool) -> None:
    """Write the committed records of TOPIC to the Parquet FILE, with a column for each field.

    The file appears only once it is complete, and its metadata has the offsets that it covers. `ottla produce` reads
    it back. Needs the `tables` extra.
    """
    if file == "-" or (os.path.exists(file) and not os.path.isfile(file)):
        raise click.BadParameter("expected the name of a regular file", param_hint="FILE")
    if not os.path.isdir(directory := os.path.dirname(file) or "."):
        raise click.BadParameter(f"the directory {directory!r} does not exist", param_hint="FILE")

    def write() -> int:
        from ottla.tables.topic import table_of

        if os.path.exists(file) and not overwrite:
            raise Refused(f"{file} exists; add --overwrite to replace it")
        with table_errors(), StopSignals(stop) as signals:
            try:
                table = table_of(open_topic(topic), lambda problem: warn(f"{problem} (see --type)"))
                rows = table.to_parquet(file)
            except KeyboardInterrupt:
                assert signals.exit_code is not None
                return signals.exit_code
        if as_json:
            offsets = [{"partition": key, "start": one.start, "end": one.stop} for key, one in table.offsets.items()]
            print_json({"topic": topic, "file": file, "rows": rows, "partitions": offsets})
        elif not quiet:
            say(f"wrote {count_text(rows, 'row')} to {file}")
        return DONE

    def stop() -> NoReturn:
        raise KeyboardInterrupt  # for any stop signal, so that the temporary file is removed

    run_blocking(write)
