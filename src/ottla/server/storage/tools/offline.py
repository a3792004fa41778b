"""Runs the broker's own storage code in a tool, without an event loop."""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ottla.common.clock import SystemClock
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.fs.read_only import OverlayFileSystem
from ottla.server.storage.log.context import LogContext
from ottla.server.storage_interface import Sync

NEVER_MS: Final = 2**61
"""A tool lets no producer expire."""


class InlineOffload:
    """An `Offload` for offline tools, which runs all work immediately."""

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        done(None)

    def sync(self, syncs: Sequence[Sync]) -> None:
        for file, done in syncs:
            self.submit(file.sync, done)

    def call_soon(self, callback: Callable[[], None]) -> None:
        callback()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        callback()


def offline_context(filesystem: FileSystem, *, syncs_appends: bool = False) -> LogContext:
    return LogContext(
        clock=SystemClock(),
        filesystem=filesystem,
        offload=InlineOffload(),
        open_files=OpenFiles(filesystem),
        schedule_flush=lambda log: None,
        syncs_appends=syncs_appends,
    )


def scratch_copy(filesystem: FileSystem) -> FileSystem:
    """Return a view of the same files whose changes stay in memory. The original must not change while it is used."""
    return OverlayFileSystem(filesystem, SystemClock())


@contextmanager
def without_logging() -> Iterator[None]:
    """Silence what runs on a scratch copy, because a line such as "truncated 300 bytes" would not be true."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        yield
    finally:
        logging.disable(level)
