"""Command output and exit codes: data on stdout, messages on stderr, one line per error.

Everything printed through this module has its control characters escaped, including newlines.
"""

import json
import os
import sys
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Final, NoReturn
lazy import asyncio

lazy from click import style
lazy from rich import box
lazy from rich.console import Console
lazy from rich.table import Table

from ottla.cli.common.escaping import escape, escape_bytes, escape_json
from ottla.cli.common.process import drop_output
from ottla.cli.common.signals import INTERRUPTED, StopSignals
from ottla.client.errors import ClusterUnreachable, ConnectionLost
from ottla.common.config.redaction import hide_private_keys
from ottla.common.inputs import wording
from ottla.common.inputs.doubts import Doubt, Refusal
from ottla.common.system.system import new_event_loop
from ottla.errors import KafkaError
from ottla.toolkit.errors import Refused, Unreachable, describe_error
from ottla.toolkit.reporting import Reporter
lazy from ottla.common.config.values import ConfigError
lazy from ottla.common.protocol.primitives import EncodeError

DONE: Final = 0
FAILED: Final = 1
USAGE_ERROR: Final = 2
UNREACHABLE: Final = 3

BLOCKED_SECONDS: Final = 3
"""After a stop signal, the time allowed to a command that is stuck in a blocking call."""

SHUTDOWN_SECONDS: Final = 30
"""After a stop signal, the time allowed for flushing, committing and leaving a group."""

TABLE_PAGE_ROWS: Final = 1000
"""Rows aligned together on a terminal; this bounds a table's memory."""

UNKNOWN: Final = "-"
"""Placeholder for a missing value in a table."""


class InvalidCommandLine(Refused):
    """A usage error of a command that click does not parse, such as a replacement for a script of Kafka's."""


def no_topic(topic: str) -> Refused:
    """Return the error for a topic that does not exist."""
    return Refused(f"topic {topic!r} does not exist; see `ottla topics list`")


def run(work: Coroutine[Any, Any, int]) -> NoReturn:
    """Run a command's coroutine and exit with its code. A stop signal cancels the coroutine."""
    run_blocking(lambda: _run_until_stopped(work))


def run_blocking(work: Callable[[], int]) -> NoReturn:
    """Run a command, report a failure in one line, and exit with its code."""
    code = DONE
    try:
        code = work()
        sys.stdout.flush()
    except BrokenPipeError:
        drop_output(sys.stdout)
    except KeyboardInterrupt:
        code = INTERRUPTED
    except Refused as error:
        code = code_of(error)
        say_error(str(error))
    except (Doubt, Refusal) as error:
        code = FAILED
        say_error(str(error))
    except KafkaError as error:
        code = code_of(error)
        say_error(describe_error(error))
    except OSError as error:
        code = FAILED
        say_error(describe_os_error(error))
    except ValueError as error:
        code = USAGE_ERROR
        say_error(describe_invalid(error))
    sys.exit(code)


def _run_until_stopped(work: Coroutine[Any, Any, int]) -> int:
    def on_stop() -> None:
        signals.exit_after(BLOCKED_SECONDS)
        loop.call_soon_threadsafe(cancel)

    def cancel() -> None:
        if task.cancel():
            signals.exit_after(SHUTDOWN_SECONDS)

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(work)
        with StopSignals(on_stop) as signals:
            try:
                return loop.run_until_complete(task)
            except asyncio.CancelledError:
                sys.stdout.flush()  # may block, so do it while the deadline applies
                return signals.exit_code or INTERRUPTED


def code_of(error: KafkaError | Refused) -> int:
    """Return the exit code for a command that ended with this error."""
    if isinstance(error, InvalidCommandLine):
        return USAGE_ERROR
    return UNREACHABLE if isinstance(error, ClusterUnreachable | ConnectionLost | Unreachable) else FAILED


def describe_invalid(error: ValueError) -> str:
    """Describe an invalid argument or setting. Any other `ValueError` is a bug and is raised again."""
    if isinstance(error, ConfigError):
        return str(error)
    if isinstance(error, UnicodeEncodeError):
        return f"{error.object!r} is not valid UTF-8"
    if isinstance(error, EncodeError):
        return f"an argument exceeds the protocol's limits: {error}"
    raise error


def describe_os_error(error: OSError) -> str:
    """Describe an operating system error in one line, with the file name if known."""
    return f"{error.filename or 'input or output'}: {error.strerror or error}"


def say(text: str) -> None:
    """Print one line on stderr, unless the pipe or terminal is gone."""
    try:
        sys.stderr.write(escape(hide_private_keys(text)) + "\n")
        sys.stderr.flush()
    except OSError:
        drop_output(sys.stderr)


def say_error(text: str) -> None:
    """Print an error on stderr."""
    say(f"ottla: {text}")


def warn(text: str) -> None:
    """Print a warning on stderr."""
    say(f"ottla: warning: {text}")


ON_STDERR: Final = Reporter(say, warn)
"""Prints what a tool reports."""


def say_stopped(count: int, detail: str = "") -> None:
    """Report how many records a command had processed when a signal stopped it."""
    if sys.stderr.isatty():
        say("")  # end the line that shows ^C
    say(f"stopped after {count_text(count, 'record')}" + (f": {detail}" if detail else ""))


def print_json(value: object) -> None:
    """Print one JSON document: indented on a terminal, ASCII-only if stdout is not UTF-8."""
    indent = 2 if sys.stdout.isatty() else None
    document = json.dumps(value, indent=indent, ensure_ascii=sys.stdout.encoding.lower() != "utf-8")
    sys.stdout.write(escape_json(document) + "\n")


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]], title: str | None = None) -> None:
    """Stream a table: aligned on a terminal, tab-separated otherwise. None is shown as `-`."""
    columns = [escape(column) for column in columns]
    cells = ([UNKNOWN if cell is None else escape(str(cell)) for cell in row] for row in rows)
    if not sys.stdout.isatty():
        for row in chain([columns], cells):
            sys.stdout.write("\t".join(row) + "\n")
        return
    _print_aligned(columns, list(islice(cells, TABLE_PAGE_ROWS)), title and escape(title))
    while page := list(islice(cells, TABLE_PAGE_ROWS)):
        _print_aligned(columns, page, None)


def _print_aligned(columns: Sequence[str], cells: Sequence[Sequence[str]], title: str | None) -> None:
    table = Table(title=title, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
    for index, column in enumerate(columns):
        is_number = all(_is_number(row[index]) for row in cells) and bool(cells)
        table.add_column(column, justify="right" if is_number else "left", overflow="fold")
    for row in cells:
        table.add_row(*row)
    Console(markup=False, highlight=False, emoji=False).print(table)


count_text: Final = wording.count_text


def print_line(text: str) -> None:
    """Print one line of data."""
    sys.stdout.write(escape(text) + "\n")


def print_text(text: str, color: str | None = None) -> None:
    """Print a document, such as a schema. Like a record's value, it is escaped on a terminal and UTF-8 otherwise."""
    data = text.encode("utf-8", "backslashreplace") + b"\n"
    if sys.stdout.isatty():
        text = escape_bytes(data[:-1]).decode()
        sys.stdout.write((style(text, fg=color) if color and not os.environ.get("NO_COLOR") else text) + "\n")
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(data)


def _is_number(cell: str) -> bool:
    return cell == UNKNOWN or cell.lstrip("-").replace(",", "").replace(".", "", 1).isdecimal()


def report_changes(results: Mapping[str, KafkaError | None], done: str, *, as_json: bool) -> int:
    """Report each result, successes on stdout and errors on stderr, and return the exit code."""
    if as_json:
        print_json([{"name": name, "error": None if row is None else row.name} for name, row in results.items()])
    else:
        for name, row in results.items():
            if row is None:
                print_line(f"{name} {done}")
    return failed_rows(results.items())


def failed_rows(results: Iterable[tuple[str, object]]) -> int:
    """Print a line for each result that is an error, and return the combined exit code."""
    codes = set()
    for name, result in results:
        if isinstance(result, KafkaError):
            text = describe_error(result)
            say_error(text if name in text else f"{name}: {text}")
            codes.add(code_of(result))
        else:
            codes.add(DONE)
    return codes.pop() if len(codes) == 1 else FAILED if codes else DONE
