"""`ottla sql`: run a query on topics."""

import codecs
import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from contextvars import copy_context
from typing import NoReturn
lazy from concurrent.futures import ThreadPoolExecutor, wait
lazy from tempfile import TemporaryDirectory

import click
lazy import pyarrow as pa

from ottla.cli.common.options import examples
from ottla.cli.common.output import DONE, count_text, print_json, run_blocking, say
from ottla.cli.common.signals import INTERRUPTED, StopSignals
from ottla.cli.common.table_files import checked_format, overwrite_option, until_stopped, write_table
from ottla.cli.common.tables import Topics, require_tables, table_errors, table_options
lazy from ottla.cli.common.rows import print_csv, print_json_lines, print_rows, report_guarded
lazy from ottla.toolkit.search.spreadsheets import FormulaGuard
lazy from ottla.toolkit.tables.queries import sql as engine
lazy from ottla.toolkit.tables.queries.statements import tokens_of
lazy from ottla.toolkit.tables.ranges import show_progress

type _Result = tuple[pa.Schema, Iterable[pa.RecordBatch]]


@click.command(
    epilog=examples(
        "ottla sql 'describe orders'",
        "ottla sql 'select _partition, count(*) from orders group by 1' --from @-1h",
        "ottla sql 'select * from orders' --history --csv",
        "ottla sql 'summarize orders' --output summary.xlsx",
    )
)
@click.argument("query")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@click.option("--spreadsheet", is_flag=True, help="Print CSV with the byte order mark that Excel needs.")
@click.option("--output", type=click.Path(dir_okay=False), metavar="FILE", help="Write a .parquet, .csv or .xlsx file.")
@overwrite_option
@click.option("--compacted", multiple=True, metavar="TOPIC", help="Treat this topic as compacted, whatever its policy.")
@click.option("--not-compacted", multiple=True, metavar="TOPIC", help="Treat this topic as not compacted.")
@click.option("--topic", "named", multiple=True, metavar="NAME", help="A topic whose name looks like a file's.")
@table_options
def sql(
    query: str,
    as_json: bool,
    as_csv: bool,
    spreadsheet: bool,
    output: str | None,
    overwrite: bool,
    compacted: tuple[str, ...],
    not_compacted: tuple[str, ...],
    named: tuple[str, ...],
    topics: Topics,
    exact: bool,
    quiet: bool,
) -> None:
    """Run a QUERY in DuckDB's SQL, in which each topic is a table of its committed records.

    The fields of the values are columns, followed by _partition, _offset, _timestamp, _key, _headers and _tombstone.
    A field that the query only prints, groups by or treats as text stays as it is stored. Otherwise its values
    decide its type. A compacted topic has only the latest row of each key, unless you pass --history.
    Put a name with a dot or a hyphen in double quotes. Limit the read with --from and --until, because WHERE reads the
    whole range. The options apply to all topics in the query, but a compacted topic that is joined with another kind
    of topic is read from its start. SHOW TABLES lists the topics. Needs the `tables` extra.
    """
    if (as_csv or spreadsheet) and (as_json or output):
        first, second = "--json" if as_json else "--output", "--csv" if as_csv else "--spreadsheet"
        raise click.UsageError(f"{first} and {second} are mutually exclusive")
    if both := set(compacted) & set(not_compacted):
        raise click.UsageError(f"--compacted and --not-compacted both name {min(both)!r}")
    require_tables("duckdb")
    query_topics = topics.for_query(dict.fromkeys(compacted, True) | dict.fromkeys(not_compacted, False))

    def answer(scratch: str, resources: ExitStack, kind: str = "") -> _Result:
        # DuckDB knows only the topics that a query names.
        if [token for token in tokens_of(query) if token not in ("all", ";")] == ["show", "tables"]:
            names = pa.record_batch({"name": pa.array(topics.names(), pa.string())})
            return names.schema, [names]
        result = resources.enter_context(
            engine.query(query, query_topics, named, scratch, is_for_workbook=kind == "xlsx")
        )
        show_progress("")  # of a read that LIMIT has cut short
        return result

    def show(schema: pa.Schema, rows: Iterable[pa.RecordBatch]) -> int:
        guard, batches = None if exact else FormulaGuard(), (batch.columns for batch in rows)
        if as_json:
            print_json_lines(schema.names, batches)
        elif as_csv or spreadsheet:  # without a byte order mark, Excel assumes the system's code page
            print_csv(schema.names, batches, guard, start=codecs.BOM_UTF8 if spreadsheet else b"")
        else:
            print_rows(schema.names, batches, guard)
        report_guarded(guard)
        return DONE

    def save(file: str, kind: str, result: _Result) -> int:
        rows = write_table(file, kind, *result, is_exact=exact)
        if as_json:
            print_json({"file": file, "rows": rows})
        elif not quiet:
            say(f"wrote {count_text(rows, 'row')} to {file}")
        return DONE

    def run() -> int:
        with TemporaryDirectory(prefix="ottla-") as scratch, ExitStack() as resources, table_errors():
            if output is None:
                return _on_own_thread(lambda: show(*answer(scratch, resources)), scratch)
            kind = checked_format(output, "--output", overwrite=overwrite)
            result = _on_own_thread(lambda: answer(scratch, resources, kind), scratch)
            return until_stopped(lambda: save(output, kind, result))

    run_blocking(run)


def _on_own_thread[T](work: Callable[[], T], scratch: str) -> T:
    """Let a stop signal end a query. Python handles signals only while its main thread is outside DuckDB."""

    def stop() -> NoReturn:
        shutil.rmtree(scratch, ignore_errors=True)
        os._exit(signals.exit_code or INTERRUPTED)  # DuckDB would first wait for its threads, and they for a broker

    with StopSignals(stop) as signals, ThreadPoolExecutor(1) as thread:
        result = thread.submit(copy_context().run, work)
        while not wait([result], timeout=0.1).done:  # a signal may be delivered to another thread
            pass
    return result.result()
