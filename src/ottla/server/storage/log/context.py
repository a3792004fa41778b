"""The services that all logs of a `LogManager` share."""

from collections.abc import Callable, Sequence
from functools import partial

from ottla.common.clock import Clock
from ottla.common.config.size_cap import CapSettings
from ottla.common.health.health import Health
from ottla.common.health.retries import Retries
from ottla.common.system.pacer import Pacer
from ottla.common.system.pauses import Pause
from ottla.model import METADATA_PARTITION, TopicPartition
from ottla.server.storage.flush.flusher import Flushable
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.guard_without_broker import GuardWithoutBroker
from ottla.server.storage.log.hold import Hold
from ottla.server.storage.log.index_cache import IndexCache
from ottla.server.storage_interface import Offload, RetentionGuard, Space


class LogContext:
    """File access, the clock, flush scheduling and the high watermark listener."""

    __slots__ = (
        "cap",
        "clock",
        "defer_flush",
        "filesystem",
        "health",
        "hold",
        "index_cache",
        "offload",
        "on_advance",
        "open_files",
        "pacer",
        "pauses",
        "retention_guard",
        "retries",
        "schedule_flush",
        "space",
        "syncs_appends",
        "syncs_metadata",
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
        defer_flush: Callable[[Flushable], None] | None = None,
        syncs_metadata: bool = False,
    ) -> None:
        self.cap = CapSettings()
        """The size cap, which limits the size of segments. Call `configure` on the open logs after a change."""
        self.clock = clock
        self.health = Health() if health is None else health
        self.retries = Retries(self.health, clock)
        self.filesystem = filesystem
        self.hold = Hold(offload)
        self.index_cache = IndexCache()
        self.offload = offload
        self.open_files = open_files
        self.pacer = Pacer()
        """Replaced by the event loop's when maintenance starts."""
        self.pauses: Sequence[Pause] = ()
        self.retention_guard: Callable[[], RetentionGuard] = GuardWithoutBroker
        """Returns the guard. The first call imports the broker's guard, which may raise `OSError`."""
        self.schedule_flush = schedule_flush
        self.defer_flush = schedule_flush if defer_flush is None else defer_flush
        """Schedules a flush that no request waits for."""
        self.space = Space()
        self.syncs_appends = syncs_appends
        self.syncs_metadata = syncs_metadata
        self.on_advance: Callable[[TopicPartition], None] | None = None

    def syncs(self, partition: TopicPartition) -> bool:
        """True if a log's appends wait for the disk."""
        return self.syncs_appends or (self.syncs_metadata and partition == METADATA_PARTITION)

    def notify_soon(self, partition: TopicPartition) -> None:
        """Report that deletion or truncation changed a log's offsets, once the current operation has finished."""
        if self.on_advance is not None:
            self.offload.call_soon(partial(self.on_advance, partition))

    def continue_paced(self, job: str, step: Callable[[], None], started_at: float) -> None:
        """Schedule the next step of a background job, after one that began at `started_at` and ends now."""
        seconds = self.pacer.pause_after(job, started_at, self.clock.monotonic())
        if seconds:
            self.offload.call_later(seconds, step)
        else:
            self.offload.call_soon(step)
