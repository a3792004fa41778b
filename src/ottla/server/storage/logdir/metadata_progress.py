"""How far the metadata had come, checkpointed outside its directory so that a restored older copy is recognized.

The file has the format of an offset checkpoint, with one row for each field. Kafka ignores it.

The checkpoint can itself be out of date. It lacks the changes of about the last minute before a crash, and those that
Kafka or an earlier release of Ottla has made. A copy that lacks only such changes is not recognized, so an operator who
restores a copy also creates the file `CUT_MARKER`.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.model import TopicPartition
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint, read_offsets
from ottla.server.storage.logdir.checkpointer import Checkpoint
from ottla.server.storage.logdir.directory import LocalLogDirectory

FILE_NAME: Final = ".ottla-metadata-checkpoint"
_END_OFFSET: Final = TopicPartition("end-offset", 0)
_NEXT_PRODUCER_ID: Final = TopicPartition("next-producer-id", 0)


class MetadataProgress(NamedTuple):
    end_offset: int
    next_producer_id: int

    def is_behind(self, other: MetadataProgress) -> bool:
        return self.end_offset < other.end_offset or self.next_producer_id < other.next_producer_id

    def checkpoint(self, directory: LocalLogDirectory) -> Checkpoint:
        rows = {_END_OFFSET: self.end_offset, _NEXT_PRODUCER_ID: self.next_producer_id}
        return Checkpoint(directory, FILE_NAME, rows, directory.removals)


def read_progress(filesystem: FileSystem, directories: Iterable[str]) -> MetadataProgress:
    """Return the highest values in any of the log directories, or zeros. Raises `OSError`."""
    end_offset = next_producer_id = 0
    for directory in directories:
        with suppress(CorruptCheckpoint):
            rows = read_offsets(filesystem, f"{directory}/{FILE_NAME}")
            end_offset = max(end_offset, rows.get(_END_OFFSET, 0))
            next_producer_id = max(next_producer_id, rows.get(_NEXT_PRODUCER_ID, 0))
    return MetadataProgress(end_offset, next_producer_id)


def forget_progress(filesystem: FileSystem, directories: Iterable[str]) -> None:
    """Remove what an earlier cluster has left. Raises `OSError`."""
    for directory in directories:
        filesystem.remove(f"{directory}/{FILE_NAME}")
