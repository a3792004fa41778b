"""DescribeLogDirs and AlterReplicaLogDirs for local log directories."""

import os
from collections.abc import Callable, Sequence

from ottla.errors import KafkaStorageError
from ottla.model import (
    TopicPartition,
)
from ottla.server.storage.formats import check_movable
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.partitions.moves import LogMoves
from ottla.server.storage_interface import (
    LogDirectoryInfo,
    Space,
)


class DirectoryAdmin:
    """The local `LogDirectories`."""

    __slots__ = ("_filesystem", "_loader", "_moves", "_registry", "space")

    def __init__(self, loader: LogLoader, moves: LogMoves, filesystem: FileSystem, space: Space) -> None:
        self.space = space
        self._loader = loader
        self._registry = loader.registry
        self._moves = moves
        self._filesystem = filesystem

    def describe_directories(self) -> Sequence[LogDirectoryInfo]:
        found: dict[str, list[TopicPartition]] = {directory.path: [] for directory in self._registry.directories}
        for partition, location in self._registry.by_partition.items():
            found[location.directory.path].append(partition)
        return [
            LogDirectoryInfo(
                directory.path,
                *self._filesystem.volume_bytes(directory.path),
                found[directory.path],
                self._moves.futures_in(directory),
                directory.is_cordoned,
            )
            for directory in self._registry.directories
        ]

    def on_moved(self, callback: Callable[[TopicPartition, bytes], None]) -> None:
        self._moves.on_moved(callback)

    def move_to_directory(self, partition: TopicPartition, path: str) -> None:
        directory = self._registry.directory_at(path)
        if partition not in self._registry.by_partition:
            self._registry.prefer(partition, directory)
            return
        if self._moves.destination_of(partition) is None:
            check_movable(partition, self._registry.location(partition).config, self._file_names(partition))
            source = self._registry.location(partition).directory
            if source is not directory and os.path.ismount(source.partition_path(partition)):
                raise KafkaStorageError(f"{partition} cannot be moved: its directory is a mount point")
        self._moves.begin(partition, directory)

    def _file_names(self, partition: TopicPartition) -> list[str]:
        self._loader.ensure_created(partition)
        try:
            return self._filesystem.list(self._registry.location(partition).directory.partition_path(partition))
        except OSError as error:
            raise KafkaStorageError(f"{partition} cannot be moved: {error}") from error
