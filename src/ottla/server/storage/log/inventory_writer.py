"""Keeps an open log's inventory up to date, by the rules in `inventory.py`.

Flushes add segments to the file, and retention and compaction take them off, each on a thread of its own. So each
update describes the whole log at one moment on the event loop, and gets a number. An update is dropped if a later one
has been written. Otherwise a slow flush could list a segment again that retention has deleted meanwhile.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.gaps import Gaps
from ottla.server.storage.log.inventory import Inventory, ListedSegment, remove_inventory, write_inventory
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.logdir.directory import FUTURE_SUFFIX


class ListedLog(Protocol):
    """A `PartitionLog` as its inventory sees it."""

    directory: str
    flushed_offset: int
    gaps: Gaps | None
    swapped: range | None

    @property
    def segments(self) -> Sequence[Segment]: ...


class InventoryWriter:
    """The methods run on the event loop. They return work for a thread, which must hold the log's `rename_lock`."""

    def __init__(self, filesystem: FileSystem, at_opening: Inventory) -> None:
        self._filesystem = filesystem
        self._at_opening = at_opening
        self._last_number = 0
        self._written_number = 0
        self._written: tuple[str, Inventory] | None = None
        """The directory and the content, if they are known to be durable."""

    def describe(self, log: ListedLog, synced_offset: int) -> Inventory:
        """Return the inventory of a log whose records below `synced_offset` are on disk."""
        listed = self._listed_despite_losses(log)
        listed_end = listed[-1].next_offset if listed else 0
        swapped = log.swapped or ()  # a crash may leave either version of these segments, so neither is listed
        listed += [
            ListedSegment(one.base_offset, one.next_offset, one.size_bytes)
            for one in log.segments[:-1]
            if one.size_bytes
            and listed_end <= one.base_offset
            and one.next_offset <= synced_offset
            and one.base_offset not in swapped
        ]
        if log.gaps is None:
            return Inventory(synced_offset, tuple(listed))
        return Inventory(synced_offset, tuple(listed), tuple(log.gaps.losses), tuple(log.gaps.damage))

    def _listed_despite_losses(self, log: ListedLog) -> list[ListedSegment]:
        """A log with a loss keeps its earlier list. To list its files as they are now would accept the loss."""
        if log.gaps is None or not log.gaps.losses:
            return []
        present, losses = {segment.base_offset for segment in log.segments}, log.gaps.losses
        return [
            one
            for one in self._at_opening.segments
            if one.base_offset in present
            or any(loss.start < one.next_offset and one.base_offset < loss.stop for loss in losses)
        ]

    def after_sync(self, log: ListedLog, synced_offset: int) -> Callable[[], None]:
        """Return work that lists the segments below `synced_offset`. If it fails, they are listed some other time."""
        return self._prepare(log, synced_offset, self._try_write)

    def before_removal(self, log: ListedLog) -> Callable[[], None]:
        """Return work that must succeed before segments are removed. The work raises `OSError`."""
        return self._prepare(log, log.flushed_offset, self._write_or_remove)

    def _prepare(
        self, log: ListedLog, synced_offset: int, write: Callable[[int, str, Inventory], None]
    ) -> Callable[[], None]:
        if log.directory.endswith(FUTURE_SUFFIX):
            return lambda: None  # the log's offsets tell what was synced in the old directory, not in this copy
        self._last_number += 1
        return partial(write, self._last_number, log.directory, self.describe(log, synced_offset))

    def _try_write(self, number: int, directory: str, inventory: Inventory) -> None:
        with suppress(OSError):
            self._write(number, directory, inventory)

    def _write_or_remove(self, number: int, directory: str, inventory: Inventory) -> None:
        try:
            self._write(number, directory, inventory)
        except OSError:  # retention must be able to free a full disk
            remove_inventory(self._filesystem, directory)
            self._written_number = number

    def _write(self, number: int, directory: str, inventory: Inventory) -> None:
        if number <= self._written_number:
            return
        if self._written != (directory, inventory):
            self._written = None
            write_inventory(self._filesystem, directory, inventory)
            self._written = (directory, inventory)
        self._written_number = number
