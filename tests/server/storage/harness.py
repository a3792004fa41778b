"""Reference data, logs and managers on any file system, and threads that run when a test says so."""

import gzip
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import RecordBatch, split_batches
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.flush.flusher import Flusher
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentSpan
from ottla.server.storage.fs.files import FileSystem, LocalFileSystem
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.crash import LastRun, Shutdown
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.recovery import load_log
from ottla.server.storage.manager import LogManager
from ottla.server.storage_interface import Pending, ReadLimit, ReadResult, Sync
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.support.batches import writable_batch

GOLDEN = Path(__file__).parents[2] / "golden"
TP = TopicPartition("t", 0)
TOPIC_ID = TopicId(bytes(15) + b"\x07")
CLEAN = LoadPoint(LastRun(Shutdown.CLEAN))
UNCLEAN = LoadPoint(LastRun(Shutdown.UNKNOWN))
A_DAY_MS = 86_400_000


def golden_lines(name: str) -> Iterator[dict[str, Any]]:
    """Yield the cases of one reference file of `tests/golden/records`."""
    with gzip.open(GOLDEN / "records" / f"{name}.jsonl.gz", "rt") as file:
        for line in file:
            yield json.loads(line)


class ManualOffload:
    """An `Offload` whose loop and threads move when the test says so."""

    def __init__(self) -> None:
        self.callbacks: deque[Callable[[], None]] = deque()
        self.work: deque[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = deque()

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        self.work.append((work, done))

    def sync(self, syncs: Sequence[Sync]) -> None:
        for file, done in syncs:
            self.submit(file.sync, done)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.callbacks.append(callback)

    def call_later(self, _seconds: float, callback: Callable[[], None]) -> None:
        self.submit(lambda: None, lambda _: callback())

    def run_loop(self) -> None:
        while self.callbacks:
            self.callbacks.popleft()()

    def run_work(self) -> None:
        """Run one piece of work to its end."""
        work, done = self.work.popleft()
        try:
            work()
        except Exception as error:
            done(error)
        else:
            done(None)

    def run_all(self) -> None:
        while self.callbacks or self.work:
            self.run_loop()
            if self.work:
                self.run_work()


def make_host(
    *,
    fsync: bool = False,
    filesystem: FileSystem | None = None,
    clock: ManualClock | None = None,
    pause: Callable[[], None] = lambda: None,
) -> tuple[LogContext, ManualOffload]:
    offload = ManualOffload()
    filesystem = LocalFileSystem() if filesystem is None else filesystem
    open_files = OpenFiles(filesystem)
    host = LogContext(
        clock=ManualClock(START_WALL_MS) if clock is None else clock,
        filesystem=filesystem,
        offload=offload,
        open_files=open_files,
        schedule_flush=Flusher(offload, pause, open_files=open_files).schedule,
        syncs_appends=fsync,
    )
    return host, offload


def open_log(
    directory: Path, config: LogConfig | None = None, *, host: LogContext | None = None, point: LoadPoint = CLEAN
) -> PartitionLog:
    """Open, or make, the log of `TP` in a directory of its own."""
    host = make_host()[0] if host is None else host
    host.filesystem.make_directory(str(directory))
    return load_log(host, TP, str(directory), LogConfig() if config is None else config, point, A_DAY_MS)


def make_manager(
    directory: Path,
    *,
    fsync: bool = False,
    filesystem: FileSystem | None = None,
    offload: ManualOffload | None = None,
    clock: ManualClock | None = None,
    properties: Mapping[str, str] | None = None,
) -> LogManager:
    settings = {"log.dirs": str(directory), "ottla.flush.policy": "fsync" if fsync else "os", **(properties or {})}
    return LogManager(
        BrokerConfig.from_properties(settings),
        ManualClock(START_WALL_MS) if clock is None else clock,
        ManualOffload() if offload is None else offload,
        LocalFileSystem() if filesystem is None else filesystem,
    )


def start_manager(directory: Path, config: LogConfig | None = None, **settings: Any) -> LogManager:
    manager = make_manager(directory, **settings)
    manager.open()
    manager.load(config and (lambda _: config))
    return manager


class LogHarness:
    """A manager with its maintenance, on a clock and threads that the test moves. `settings` go to `make_manager`."""

    def __init__(
        self, directory: Path, config: LogConfig | None = None, *, clock: ManualClock | None = None, **settings: Any
    ) -> None:
        self.clock = ManualClock(START_WALL_MS) if clock is None else clock
        self.timers = Timers()
        self.offload = ManualOffload()
        self.manager = make_manager(directory, clock=self.clock, offload=self.offload, **settings)
        self.manager.open()
        self._load(config)
        self.settings = BrokerConfig.from_properties({"log.dirs": str(directory), **settings.get("properties", {})})
        self.manager.start_maintenance(self.timers, self.settings)

    def _load(self, config: LogConfig | None) -> None:
        self.manager.load(config and (lambda _: config))

    def advance(self, seconds: float) -> None:
        """Move the clock, and finish all work that falls due."""
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())
        self.offload.run_all()

    def stop(self) -> None:
        self.manager.prepare_close()
        self.offload.run_all()
        self.manager.close()


def trim(manager: LogManager, before_offset: int, partition: TopicPartition = TP) -> None:
    """Delete records without waiting until that is stored."""
    with suppress(Pending):
        manager.delete_records(partition, before_offset)


def make_batch(count: int = 1, *, value: bytes = b"value", **options) -> bytearray:
    """Return a batch of `count` records with distinct keys."""
    return writable_batch(*[value] * count, keys=[b"k%d" % index for index in range(count)], **options)


def take_bytes(result: ReadResult) -> bytes:
    """Return the bytes of a read and give its leases back."""
    data = b""
    for part in result.spans:
        if isinstance(part, SegmentSpan):
            data += part.read()
            part.release()
        else:
            assert isinstance(part, bytes)
            data += part
    return data


def read_all(manager: LogManager, partition: TopicPartition, end_offset: int | None = None) -> list[RecordBatch]:
    """Read as a consumer does, by default up to the log end."""
    offsets = manager.offsets(partition)
    offset = offsets.log_start_offset
    end_offset = offsets.log_end_offset if end_offset is None else end_offset
    found: list[RecordBatch] = []
    while offset < end_offset:
        limit = ReadLimit(100_000, end_offset, at_least_one_batch=True)
        batches = list(split_batches(take_bytes(manager.read(partition, offset, limit))))
        if not batches:
            break  # compaction left nothing after this offset
        found += batches
        offset = batches[-1].next_offset
    return found
