"""Finds lost segments in the logs that no client has used since startup.

A log is compared with its inventory when it is opened, and most logs are never opened. So a thread looks at their
files, and has each log opened that seems incomplete. A log that still needs its first inventory is opened too.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.boundaries import indexed_end
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.inventory import Inventory, measure_segments, read_inventory
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.partitions.location import Ownership

_LOGS_PER_STEP: Final = 50


class _UnopenedLog(NamedTuple):
    partition: TopicPartition
    directory: str
    recovery_point: int


class Stocktaking:
    """One pass over all logs. The methods run on the event loop."""

    def __init__(self, logs: LogLoader, context: LogContext, background: BackgroundTasks) -> None:
        self._logs = logs
        self._context = context
        self._background = background
        self._remaining = self._unopened_logs()
        self._to_open: list[TopicPartition] = []

    def run(self) -> None:
        """Take the next step, and schedule the one after it."""
        if self._background.is_stopping:
            return
        if self._to_open:
            self._open_step()
        elif step := list(islice(self._remaining, _LOGS_PER_STEP)):
            self._background.submit(partial(self._examine, step), lambda _: self.run())

    def _unopened_logs(self) -> Iterator[_UnopenedLog]:
        locations = self._logs.registry.by_partition
        for partition in list(locations):
            location = locations.get(partition)
            if location is None or partition in self._logs.opened:
                continue
            is_served = location.ownership is Ownership.TOPIC and location.is_created and location.is_clean
            if is_served and location.has_kafka_format:
                yield _UnopenedLog(partition, location.directory.partition_path(partition), location.recovery_point)

    def _examine(self, logs: Sequence[_UnopenedLog]) -> None:
        """Runs on a thread."""
        for log in logs:
            with suppress(OSError):  # retention reports this, unless the log was deleted or has moved
                if _needs_opening(self._context.filesystem, log):
                    self._to_open.append(log.partition)

    def _open_step(self) -> None:
        started_at, partition = self._context.clock.monotonic(), self._to_open.pop()
        with suppress(KafkaError):  # the loader reports it, unless the topic was deleted
            if partition not in self._logs.opened and self._logs.open_step(partition) is None:
                self._to_open.append(partition)
        self._context.continue_paced("stocktaking", self.run, started_at)


def _needs_opening(filesystem: FileSystem, log: _UnopenedLog) -> bool:
    """Raises `OSError`."""
    sizes = measure_segments(filesystem, log.directory)
    if not sizes:
        return log.recovery_point > 0
    *inactive, active = sizes
    inventory = read_inventory(filesystem, log.directory) or Inventory()
    listed = {one.base_offset: one.size_bytes for one in inventory.segments}
    found = {base_offset: sizes[base_offset] for base_offset in inactive if sizes[base_offset]}
    if inventory.damage or listed != found:
        return True
    if log.recovery_point <= active:
        return False
    return (indexed_end(filesystem, f"{log.directory}/{format_offset(active)}") or 0) < log.recovery_point
