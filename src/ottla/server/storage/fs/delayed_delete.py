"""Delayed deletion of obsolete files and directories (`file.delete.delay.ms`).

They are renamed first (`.deleted`, `-delete`), so the next startup deletes what this process does not. Open files stay
readable anyway; the delay is for external tools.
"""

import heapq
import os
from collections.abc import Callable, Collection, Sequence
from itertools import count

from ottla.common.clock import Clock
from ottla.server.storage.fs.file_names import is_log_file
from ottla.server.storage.fs.files import FileSystem


class DeletionQueue:
    """Paths to delete, ordered by their deadline on the monotonic clock."""

    __slots__ = ("_clock", "_heap", "_numbers", "on_add")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._heap: list[tuple[float, int, str]] = []
        self._numbers = count()
        self.on_add: Callable[[], None] | None = None
        """Called when paths are added."""

    def add(self, paths: Sequence[str], delay_ms: int) -> None:
        """Schedule files or directories for deletion."""
        deadline = self._clock.monotonic() + delay_ms / 1000
        for path in paths:
            heapq.heappush(self._heap, (deadline, next(self._numbers), path))
        if paths and self.on_add is not None:
            self.on_add()

    def next_deadline(self) -> float | None:
        return self._heap[0][0] if self._heap else None

    def take_due(self) -> list[str]:
        """Dequeue the paths that are due. The caller deletes them."""
        now = self._clock.monotonic()
        due: list[str] = []
        while self._heap and self._heap[0][0] <= now:
            due.append(heapq.heappop(self._heap)[2])
        return due


def remove_all(filesystem: FileSystem, paths: Sequence[str], *, kept: Collection[str] = ()) -> None:
    """Delete files and directories, ignoring missing ones. Those in `kept` are only emptied. Raises `OSError`."""
    errors: list[OSError] = []
    synced: set[str] = set()
    for path in paths:
        try:
            if not filesystem.is_directory(path):
                filesystem.remove(path)
                continue
            # If a power cut undid the rename, a new topic of that name would adopt a log that has lost its topic id.
            if (parent := os.path.dirname(path)) not in synced:
                filesystem.sync_directory(parent)
                synced.add(parent)
            if path in kept and not os.path.islink(path):  # only `remove_tree` checks that a target is unused
                names = sorted(filter(is_log_file, filesystem.list(path)), reverse=True)  # the topic id before segments
                remove_all(filesystem, [f"{path}/{name}" for name in names])
            else:
                filesystem.remove_tree(path)
        except OSError as error:  # one undeletable path must not keep the others
            errors.append(error)
    if errors:
        raise errors[0]
