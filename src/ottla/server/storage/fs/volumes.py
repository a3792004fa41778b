"""Syncs whole volumes, which is faster than syncing hundreds of files one by one."""

from collections.abc import Iterable
from contextlib import suppress

from ottla.server.storage.fs.files import FileSystem


def sync_crowded_volumes(filesystem: FileSystem, paths: Iterable[str], many: int) -> set[str]:
    """Sync each volume that holds more than `many` of the paths. Returns those paths; the caller syncs the others.

    Links and mount points can put any partition on another volume than its log directory.
    """
    by_volume: dict[int, list[str]] = {}
    for path in paths:
        with suppress(OSError):  # syncing it separately reports the error
            by_volume.setdefault(filesystem.volume_id(path), []).append(path)
    synced: set[str] = set()
    for crowd in by_volume.values():
        if len(crowd) > many and filesystem.sync_volume(crowd[0]):
            synced.update(crowd)
    return synced
