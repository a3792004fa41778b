"""`ottla sql`: run a query on topics."""

import codecs
import os
import shutil
from collections.abc import Sequence
from contextvars import copy_context
from typing import NoReturn
lazy from concurrent.futures import ThreadPoolExecutor, wait
lazy from tempfile import TemporaryDirectory

import click
lazy import pyarrow as pa

from ottla.cli.common.options import examples
from ottla.cli.common.output import DONE, run_blocking
from ottla.cli.common.signals import INTERRUPTED, StopSignals
from ottla.cli.common.tables import Topics, require_tables, table_errors, table_options
lazy from ottla.cli.common.rows import Batches, print_csv, print_json_lines, print_rows, report_guarded
lazy from ottla.search.spreadsheets import FormulaGuard
lazy from ottla.tables.queries import sql as engine
lazy from ottla.tables.queries.statements import tokens_of
lazy from ottla.tables.ranges import show_progress


@click.command(
    epilog=examples(
        "ottla sql 'describe orders'",
        "ottla sql 'select _partition, count(*) from orders group by 1' --from @-1h",
        "ottla sql 'select * from orders' --history --csv",
        "ottla sql 'summarize orders' --infer-types",
    )
)
@click.argument("query")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@click.option("--spreadsheet", is_flag=True, help="Print CSV with the byte order mark that Excel needs.")
@click.option("--topic", "named", multiple=True, metavar="NAME", help="A topic whose name looks like a file's.")
@table_options
def sql(
    query: str,
    as_json: bool,
    as_csv: bool,
    spreadsheet: bool,
    named: tuple[str, ...],
    topics: Topics,
    exact: bool,
    quiet: bool,
) -> None:
    """Run a QUERY in DuckDB's SQL, in which each topic is a table of its committed records.

    The fields of the values are columns, followed by _partition, _offset, _timestamp, _key, _headers and _tombstone.
    A compacted topic has only the latest row of each key, unless you pass --history. Put a name with a dot or a hyphen
    in double quotes. The options apply to all topics in the query. Limit the read with --from and --until, because
    WHERE reads the whole range. SHOW TABLES lists the topics. Needs the `tables` extra.
    """
    if as_json and (as_csv or spreadsheet):
        raise click.UsageError(f"--json and {'--csv' if as_csv else '--spreadsheet'} are mutually exclusive")
    require_tables("duckdb")

    def answer() -> int:
        # DuckDB knows only the topics that a query names.
        if [token for token in tokens_of(query) if token not in ("all", ";")] == ["show", "tables"]:
            show(["name"], [[pa.array(topics.names(), pa.string())]])
            return DONE
        with table_errors(), engine.query(query, topics.scan, named, scratch) as (names, batches):
            show_progress("")  # of a read that LIMIT has cut short
            show(names, batches)
        return DONE

    def show(names: Sequence[str], batches: Batches) -> None:
        guard = None if exact else FormulaGuard()
        if as_json:
            print_json_lines(names, batches)
        elif as_csv or spreadsheet:  # without a byte order mark, Excel assumes the system's code page
            print_csv(names, batches, guard, start=codecs.BOM_UTF8 if spreadsheet else b"")
        else:
            print_rows(names, batches, guard)
        report_guarded(guard)

    def stop() -> NoReturn:
        shutil.rmtree(scratch, ignore_errors=True)
        os._exit(signals.exit_code or INTERRUPTED)  # DuckDB would first wait for its threads, and they for a broker

    # The query has its own thread, since Python handles signals only while the main thread is outside DuckDB.
    with TemporaryDirectory(prefix="ottla-") as scratch, StopSignals(stop) as signals, ThreadPoolExecutor(1) as thread:
        result = thread.submit(copy_context().run, answer)
        while not wait([result], timeout=0.1).done:  # a signal may be delivered to another thread
            pass
    run_blocking(result.result)
