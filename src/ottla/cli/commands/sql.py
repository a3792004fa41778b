"""`ottla sql`: run a query on topics."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextvars import copy_context
from itertools import chain, islice
from typing import NoReturn

import click

from ottla.cli.common.escaping import escape, escape_json
from ottla.cli.common.options import examples
from ottla.cli.common.output import DONE, print_table, run_blocking
from ottla.cli.common.signals import INTERRUPTED, StopSignals
from ottla.cli.common.tables import OpenTopic, require_tables, table_errors, table_options
from ottla.search.spreadsheets import without_formulas


@click.command(
    epilog=examples(
        "ottla sql 'describe orders'",
        "ottla sql 'select _partition, count(*) from orders group by 1' --from @-1h",
        "ottla sql 'select * from orders' --latest --csv",
    )
)
@click.argument("query")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@click.option("--spreadsheet", is_flag=True, help="Like --csv, with an apostrophe before what could be a formula.")
@click.option("--topic", "topics", multiple=True, metavar="NAME", help="A topic whose name looks like a file's.")
@table_options
def sql(
    query: str,
    as_json: bool,
    as_csv: bool,
    spreadsheet: bool,
    topics: tuple[str, ...],
    open_topic: OpenTopic,
    quiet: bool,
) -> None:
    """Run a QUERY in DuckDB's SQL, in which each topic is a table of its committed records.

    The fields of the values are columns, followed by _partition, _offset, _timestamp, _key, _headers and _tombstone.
    Put a name with a dot or a hyphen in double quotes. The options apply to all topics in the query. Limit the read
    with --from and --until, because WHERE reads the whole range. Needs the `tables` extra.
    """
    from concurrent.futures import ThreadPoolExecutor, wait
    from tempfile import TemporaryDirectory

    if as_json and (as_csv or spreadsheet):
        raise click.UsageError(f"--json and {'--csv' if as_csv else '--spreadsheet'} are mutually exclusive")
    require_tables("duckdb")

    def show() -> int:
        from ottla.tables import sql as engine
        from ottla.tables.printing import json_texts
        from ottla.tables.ranges import show_progress

        with table_errors(), engine.query(query, open_topic, topics, scratch) as (names, batches):
            show_progress("")  # of a read that LIMIT has cut short
            rows = chain.from_iterable(zip(*map(json_texts, columns), strict=True) for columns in batches)
            rows = chain(list(islice(rows, 1)), rows)  # a first row that cannot be printed leaves no header
            if as_json:
                _print_json(names, rows)
            elif as_csv or spreadsheet:
                _print_csv(chain([names], map(_cells, rows)), is_for_spreadsheet=spreadsheet)
            else:
                print_table(names, map(_cells, rows))
        return DONE

    def stop() -> NoReturn:
        shutil.rmtree(scratch, ignore_errors=True)
        os._exit(signals.exit_code or INTERRUPTED)  # DuckDB would first wait for its threads, and they for a broker

    # The query has its own thread, since Python handles signals only while the main thread is outside DuckDB.
    with TemporaryDirectory(prefix="ottla-") as scratch, StopSignals(stop) as signals, ThreadPoolExecutor(1) as thread:
        result = thread.submit(copy_context().run, show)
        while not wait([result], timeout=0.1).done:  # a signal may be delivered to another thread
            pass
    run_blocking(result.result)


def _cells(texts: Sequence[str]) -> list[str | None]:
    """Take the JSON texts of a row, and leave numbers and structures as they are."""
    return [None if text == "null" else json.loads(text) if text.startswith('"') else text for text in texts]


def _print_json(names: Sequence[str], rows: Iterator[Sequence[str]]) -> None:
    keys = [json.dumps(name, ensure_ascii=False) + ":" for name in names]
    sys.stdout.flush()
    for row in rows:
        line = re.sub(r"[\r\n\t]", " ", ",".join(map(str.__add__, keys, row)))  # only the layout of JSON values
        sys.stdout.buffer.write(escape_json("{" + line + "}").encode() + b"\n")


def _print_csv(rows: Iterable[Sequence[str | None]], *, is_for_spreadsheet: bool) -> None:
    """A null is an empty cell, and an empty string is quoted. Python 3.11's `csv` cannot tell them apart."""
    is_terminal, guarded = sys.stdout.isatty(), without_formulas if is_for_spreadsheet else str
    for row in rows:
        line = ",".join(["" if cell is None else _quoted(guarded(cell)) for cell in row])
        sys.stdout.buffer.write((escape(line) if is_terminal else line).encode() + b"\n")


def _quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"' if not cell or re.search(r'[",\r\n]', cell) else cell
