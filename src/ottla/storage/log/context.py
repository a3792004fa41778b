"""The services that all logs of a `LogManager` share."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ottla.clock import Clock
from ottla.engine import Offload
from ottla.health import Health
from ottla.model import TopicPartition
from ottla.storage.flush.flusher import Flushable
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.files import FileSystem
from ottla.storage.retries import Retries


class LogContext:
    """File access, the clock, flush scheduling and the high watermark listener."""

    __slots__ = (
        "clock",
        "filesystem",
        "health",
        "offload",
        "on_advance",
        "open_files",
        "retries",
        "schedule_flush",
        "syncs_appends",
    )

    def __init__(
        self,
        *,
        clock: Clock,
        filesystem: FileSystem,
        offload: Offload,
        open_files: OpenFiles,
        schedule_flush: Callable[[Flushable], None],
        syncs_appends: bool,
        health: Health | None = None,
    ) -> None:
        self.clock = clock
        self.health = Health() if health is None else health
        self.retries = Retries(self.health, clock)
        self.filesystem = filesystem
        self.offload = offload
        self.open_files = open_files
        self.schedule_flush = schedule_flush
        self.syncs_appends = syncs_appends
        self.on_advance: Callable[[TopicPartition], None] | None = None

    def notify_soon(self, partition: TopicPartition) -> None:
        """Report that deletion or truncation changed a log's offsets, once the current operation has finished."""
        if self.on_advance is not None:
            self.offload.call_soon(partial(self.on_advance, partition))
