"""The start offset of each leader epoch in a log, stored in `leader-epoch-checkpoint` (KIP-101, KIP-279).

Epochs and offsets both increase; a new entry replaces conflicting ones. After a crash the file can be ahead of the log,
so recovery calls `truncate_from_end`.
"""

from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from ottla.model import NO_LEADER_EPOCH, NO_OFFSET
from ottla.server.storage.fs.file_names import LEADER_EPOCHS
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint, format_checkpoint, parse_leader_epochs
from ottla.server.storage_interface import EpochEndOffset


class EpochEntry(NamedTuple):
    """One epoch and the first offset that was appended in it."""

    epoch: int
    start_offset: int


class LeaderEpochs:
    """The epochs of one log, oldest first."""

    __slots__ = ("_entries", "_filesystem", "latest_epoch", "path")

    def __init__(self, filesystem: FileSystem, path: str) -> None:
        self.path = path
        self._filesystem = filesystem
        self._entries: list[EpochEntry] = []
        self.latest_epoch = NO_LEADER_EPOCH
        """Epoch of the last entry, -1 without entries; the append path compares with it."""

    @property
    def entries(self) -> list[EpochEntry]:
        return list(self._entries)

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that `epoch` begins at `start_offset`. Raises `ValueError` for negative values."""
        if epoch < 0 or start_offset < 0:
            raise ValueError(f"epoch {epoch} from offset {start_offset} is negative")
        if self.replay(epoch, start_offset):
            self.store()

    def replay(self, epoch: int, start_offset: int) -> bool:
        """Assign without writing the file; True when that changed something."""
        if self._entries and self.latest_epoch == epoch and start_offset >= self._entries[-1].start_offset:
            return False
        while self._entries and (self._entries[-1].epoch >= epoch or self._entries[-1].start_offset >= start_offset):
            self._entries.pop()
        self._entries.append(EpochEntry(epoch, start_offset))
        self.latest_epoch = epoch
        return True

    def end_offset_for(self, epoch: int, log_end_offset: int) -> EpochEndOffset:
        """Return the largest known epoch not above `epoch` and where it ends; (-1, -1) when that is unknown."""
        if epoch == NO_LEADER_EPOCH or not self._entries or epoch > self.latest_epoch:
            return EpochEndOffset(NO_LEADER_EPOCH, NO_OFFSET)
        if epoch == self.latest_epoch:
            return EpochEndOffset(epoch, log_end_offset)
        found = epoch
        for entry in self._entries:
            if entry.epoch > epoch:
                return EpochEndOffset(found, entry.start_offset)
            found = entry.epoch
        return EpochEndOffset(NO_LEADER_EPOCH, NO_OFFSET)

    def truncate_from_end(self, end_offset: int) -> None:
        """Remove epochs that begin at or above the new log end offset."""
        kept = [entry for entry in self._entries if entry.start_offset < end_offset]
        if kept != self._entries:
            self._entries = kept
            self.latest_epoch = kept[-1].epoch if kept else NO_LEADER_EPOCH
            self.store()

    def truncate_from_start(self, start_offset: int) -> bool:
        """Truncate the entries to a new log start offset, in memory. Returns True if `store` is needed."""
        below = [entry for entry in self._entries if entry.start_offset <= start_offset]
        if not below or below == [(below[-1].epoch, start_offset)]:
            return False
        self._entries[: len(below)] = [EpochEntry(below[-1].epoch, start_offset)]
        return True

    def load(self) -> None:
        """Read the file, if there is one. Raises `CorruptCheckpoint`."""
        self._entries.clear()
        self.latest_epoch = NO_LEADER_EPOCH
        if self._filesystem.exists(self.path):
            text = self._filesystem.read(self.path).decode("utf-8", "replace")
            for epoch, start_offset in parse_leader_epochs(text, self.path):
                self.replay(epoch, start_offset)

    def encode(self) -> bytes:
        """Return the bytes of the file."""
        return format_checkpoint(self._entries).encode()

    def store(self, *, durable: bool = True) -> None:
        self._filesystem.replace(self.path, self.encode(), durable=durable)


def read_epochs(filesystem: FileSystem, directory: str) -> list[EpochEntry]:
    """Return no entries if the file is missing or corrupt. Raises `OSError`."""
    epochs = LeaderEpochs(filesystem, f"{directory}/{LEADER_EPOCHS}")
    with suppress(CorruptCheckpoint):
        epochs.load()
    return epochs.entries


def epoch_at(epochs: Sequence[EpochEntry], offset: int) -> int:
    count = bisect_right(epochs, offset, key=lambda entry: entry.start_offset)
    return epochs[count - 1].epoch if count else NO_LEADER_EPOCH
