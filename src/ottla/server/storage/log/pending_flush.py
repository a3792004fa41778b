"""What a log's next flush must sync besides the active segment.

That is rolled segments, new files and directory entries, leader epochs, finished indexes and the inventory.
"""

from collections.abc import Sequence

from ottla.server.storage.flush.flusher import FlushWork
from ottla.server.storage.fs.rename_lock import RenameLock
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.segment import Segment


class NewFiles:
    """Files and directory entries that a log has created since its last flush. Both formats use it."""

    __slots__ = ("_directories", "_files", "is_directory_dirty")

    def __init__(self) -> None:
        self.is_directory_dirty = False
        """True if the log's own directory has new entries."""
        self._files: list[str] = []
        self._directories: list[str] = []

    def add_created(self, files: Sequence[str], directories: Sequence[str]) -> None:
        """Add new files, and directories with new entries."""
        self._files += [path for path in files if path not in self._files]
        self._directories += [path for path in directories if path not in self._directories]

    def note_directory_change(self) -> None:
        self.is_directory_dirty = True

    def drain_created(self, work: FlushWork, directory: str) -> None:
        """Have `work` sync them. `directory` is the log's own."""
        if self.is_directory_dirty:
            work.add_paths((), [directory])
            self.is_directory_dirty = False
        if self._files or self._directories:
            work.add_paths(self._files, self._directories)
            self._files, self._directories = [], []


class PendingFlush(NewFiles):
    """Adds what only Kafka's format has."""

    __slots__ = ("_has_written_epoch", "_indexes", "has_epoch", "has_inventory", "rolled")

    def __init__(self) -> None:
        super().__init__()
        self.rolled: list[Segment] = []
        """Rolled segments, oldest first."""
        self.has_epoch = False
        """True if the leader epoch checkpoint is out of date."""
        self.has_inventory = False
        """True if the inventory is out of date."""
        self._has_written_epoch = False
        self._indexes: list[str] = []

    def __bool__(self) -> bool:
        has_side_files = self.has_epoch or self._has_written_epoch or self.has_inventory or bool(self._indexes)
        return self.is_directory_dirty or has_side_files

    def add_rolled(self, segment: Segment) -> None:
        self.rolled.append(segment)
        self.is_directory_dirty = True

    def forget(self, segment: Segment) -> None:
        """Drop a deleted segment."""
        if segment in self.rolled:
            self.rolled.remove(segment)

    def add_indexes(self, paths: Sequence[str]) -> None:
        self._indexes += paths

    def note_written_epoch(self) -> None:
        """Record that the leader epoch checkpoint was written but not synced."""
        self._has_written_epoch = True

    def move(self, old: str, new: str) -> None:
        """Update the paths after the log's directory moved or was renamed."""
        self._indexes = [_moved(path, old, new) for path in self._indexes]
        self._files = [_moved(path, old, new) for path in self._files]
        self._directories = [_moved(path, old, new) for path in self._directories]

    def drain_into(self, work: FlushWork, directory: str, lock: RenameLock, epochs: LeaderEpochs) -> None:
        """Move everything pending into `work`, which has already leased the rolled segments."""
        if self.is_directory_dirty:
            work.add_side_files([path for segment in self.rolled for path in segment.take_side_paths()])
        self.rolled.clear()
        self.drain_created(work, directory)
        if self.has_epoch or self._has_written_epoch:
            work.add_replacement(lock, epochs.path, epochs.encode())
            self.has_epoch = self._has_written_epoch = False
        work.add_side_files(self._indexes)
        self._indexes = []


def _moved(path: str, old: str, new: str) -> str:
    """Rebase a path from `old` to `new`. Other paths are unchanged."""
    return new + path[len(old) :] if path == old or path.startswith(f"{old}/") else path
