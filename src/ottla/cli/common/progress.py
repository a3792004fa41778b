"""A progress bar on stderr for long-running commands."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Protocol

lazy from rich.console import Console
lazy from rich.progress import BarColumn, DownloadColumn, MofNCompleteColumn, TimeRemainingColumn, TransferSpeedColumn
lazy from rich.progress import Progress as Bar
lazy from rich.progress import Progress as RichProgress

from ottla.server.storage.byte_progress import Advance, StartProgress


class Progress(Protocol):
    """Receives progress updates."""

    def advance(self, count: int) -> None: ...

    def close(self) -> None: ...


class _Silent:
    def advance(self, count: int) -> None:
        """Ignore the update."""

    def close(self) -> None:
        """Do nothing."""


class _Bar:
    def __init__(self, bar: RichProgress, total: int) -> None:
        self._bar = bar
        self._task = bar.add_task("records", total=total)
        bar.start()

    def advance(self, count: int) -> None:
        self._bar.advance(self._task, count)

    def close(self) -> None:
        self._bar.stop()


def no_progress() -> Progress:
    """Return a progress display that shows nothing."""
    return _Silent()


def progress_bar(total: int) -> Progress:
    """Start a bar that shows the count and the remaining time."""
    columns = (BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    return _Bar(Bar(*columns, console=Console(stderr=True), transient=True), total)


@contextmanager
def transfer_progress() -> Iterator[StartProgress]:
    """Yield a function that takes a total in bytes, starts a bar if stderr is a terminal, and returns its `advance`."""

    def start(total_bytes: int) -> Advance:
        if not sys.stderr.isatty():
            return no_progress().advance
        columns = (BarColumn(), DownloadColumn(), TransferSpeedColumn(), TimeRemainingColumn())
        bar = _Bar(Bar(*columns, console=Console(stderr=True), transient=True), total_bytes)
        return bars.enter_context(closing(bar)).advance

    with ExitStack() as bars:
        yield start
