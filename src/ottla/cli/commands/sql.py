"""`ottla sql`: run a query on topics."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Sequence
from contextvars import copy_context
from itertools import chain, islice
from typing import NoReturn

import click

from ottla.cli.common.options import examples
from ottla.cli.common.output import DONE, run_blocking
from ottla.cli.common.rows import Row, print_csv, print_fitted, print_json_lines, rows_of
from ottla.cli.common.signals import INTERRUPTED, StopSignals
from ottla.cli.common.tables import Topics, require_tables, table_errors, table_options


@click.command(
    epilog=examples(
        "ottla sql 'describe orders'",
        "ottla sql 'select _partition, count(*) from orders group by 1' --from @-1h",
        "ottla sql 'select * from orders' --latest --csv",
        "ottla sql 'summarize orders' --infer-types",
    )
)
@click.argument("query")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@click.option("--spreadsheet", is_flag=True, help="CSV for Excel: with a byte order mark, and without formulas.")
@click.option("--topic", "named", multiple=True, metavar="NAME", help="A topic whose name looks like a file's.")
@table_options
def sql(
    query: str,
    as_json: bool,
    as_csv: bool,
    spreadsheet: bool,
    named: tuple[str, ...],
    topics: Topics,
    quiet: bool,
) -> None:
    """Run a QUERY in DuckDB's SQL, in which each topic is a table of its committed records.

    The fields of the values are columns, followed by _partition, _offset, _timestamp, _key, _headers and _tombstone.
    Put a name with a dot or a hyphen in double quotes. The options apply to all topics in the query. Limit the read
    with --from and --until, because WHERE reads the whole range. SHOW TABLES lists the topics. Needs the `tables`
    extra.
    """
    from concurrent.futures import ThreadPoolExecutor, wait
    from tempfile import TemporaryDirectory

    if as_json and (as_csv or spreadsheet):
        raise click.UsageError(f"--json and {'--csv' if as_csv else '--spreadsheet'} are mutually exclusive")
    require_tables("duckdb")

    def answer() -> int:
        from ottla.tables.queries import sql as engine
        from ottla.tables.queries.statements import tokens_of
        from ottla.tables.ranges import show_progress

        # DuckDB knows only the topics that a query names.
        if [token for token in tokens_of(query) if token not in ("all", ";")] == ["show", "tables"]:
            show(["name"], ([json.dumps(name)] for name in topics.names()))
            return DONE
        with table_errors(), engine.query(query, topics.scan, named, scratch) as (names, batches):
            show_progress("")  # of a read that LIMIT has cut short
            show(names, rows_of(batches))
        return DONE

    def show(names: Sequence[str], rows: Iterator[Row]) -> None:
        rows = chain(list(islice(rows, 1)), rows)  # a first row that cannot be printed leaves no header
        if as_json:
            print_json_lines(names, rows)
        elif as_csv or spreadsheet:
            print_csv(names, rows, is_for_spreadsheet=spreadsheet)
        else:
            print_fitted(names, rows)

    def stop() -> NoReturn:
        shutil.rmtree(scratch, ignore_errors=True)
        os._exit(signals.exit_code or INTERRUPTED)  # DuckDB would first wait for its threads, and they for a broker

    # The query has its own thread, since Python handles signals only while the main thread is outside DuckDB.
    with TemporaryDirectory(prefix="ottla-") as scratch, StopSignals(stop) as signals, ThreadPoolExecutor(1) as thread:
        result = thread.submit(copy_context().run, answer)
        while not wait([result], timeout=0.1).done:  # a signal may be delivered to another thread
            pass
    run_blocking(result.result)
