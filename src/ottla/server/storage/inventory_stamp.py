"""Tells whether a log directory's inventories are current, or another broker may have changed the logs since.

Kafka and every release of Ottla raise the metadata log's epoch at startup, before they modify a partition. A broker
that keeps inventories then copies the new epoch into the *stamp* of each log directory. If the two epochs differ later,
another broker has run, or the metadata is a copy from another time. The logs are then taken as they are.

The stamp also has the relative path of the directory with the metadata, because `ottla storage` may not be given it.
"""

import logging
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.model import METADATA_PARTITION
from ottla.server.storage.fs.file_names import INVENTORY
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.journal.file import read_quorum_epoch
from ottla.server.storage.log.inventory import remove_inventory
from ottla.server.storage.logdir.directory import LocalLogDirectory

FILE_NAME: Final = ".ottla-inventory-stamp"

_log = logging.getLogger(__name__)


class Stamp(NamedTuple):
    quorum_epoch: int
    metadata_directory: str

    def encode(self) -> bytes:
        return os.fsencode(f"quorum.epoch={self.quorum_epoch}\nmetadata.directory={self.metadata_directory}\n")


def read_stamp(filesystem: FileSystem, path: str) -> Stamp | None:
    """Return None if a log directory has no valid stamp. Raises `OSError`."""
    with suppress(FileNotFoundError):
        data = filesystem.read(f"{path}/{FILE_NAME}")
        if match := re.fullmatch(rb"quorum\.epoch=(\d{1,18})\nmetadata\.directory=([^\0\n]+)\n", data):
            return Stamp(int(match[1]), match[2].decode("utf-8", "replace"))
    return None


def has_current_inventories(filesystem: FileSystem, path: str, all_paths: Sequence[str] = ()) -> bool:
    """`all_paths` are the broker's directories, if the caller knows them. Raises `OSError`."""
    stamp = read_stamp(filesystem, path)
    if stamp is None:
        return False
    paths = all_paths or (path, os.path.normpath(os.path.join(os.path.realpath(path), stamp.metadata_directory)))
    return stamp.quorum_epoch == read_quorum_epoch(filesystem, [LocalLogDirectory(filesystem, one) for one in paths])


def remove_outdated_inventories(filesystem: FileSystem, directories: Sequence[LocalLogDirectory]) -> None:
    """Call this at startup, before the epoch is raised. Raises `OSError`, `DirectoryError`."""
    has_metadata = any(filesystem.exists(one.partition_path(METADATA_PARTITION)) for one in directories)
    paths = [directory.path for directory in directories] if has_metadata else []  # a tool may be given only some
    for directory in directories:
        if has_current_inventories(filesystem, directory.path, paths):
            continue
        logs = [*map(directory.partition_path, directory.partitions()), *(path for _, path in directory.futures())]
        for log in logs:
            with suppress(PermissionError):  # that partition cannot be opened, which must not stop the others
                if filesystem.exists(f"{log}/{INVENTORY}"):
                    remove_inventory(filesystem, log)


def write_stamps(filesystem: FileSystem, directories: Sequence[LocalLogDirectory], home: LocalLogDirectory) -> None:
    """Call this once the epoch is raised. `home` has the metadata log. Raises `OSError`."""
    quorum_epoch = read_quorum_epoch(filesystem, [home])
    for directory in directories:
        stamp = Stamp(quorum_epoch, _relative_path(home.path, directory.path))
        try:
            filesystem.replace(f"{directory.path}/{FILE_NAME}", stamp.encode())
        except OSError as error:  # a full disk must not prevent startup
            _log.warning("%s: the next start will not notice lost segments: %s", directory.path, error)


def _relative_path(path: str, start: str) -> str:
    try:
        return os.path.relpath(os.path.realpath(path), os.path.realpath(start))
    except ValueError:  # on another drive of Windows
        return os.path.realpath(path)
