"""Disk space that is set aside so that a broker can start on a full disk, and store the trims that free more.

The file is empty, with preallocated blocks, so it costs neither writes nor space in a backup.
"""

from contextlib import closing, suppress
from typing import Final

from ottla.server.storage.fs.files import FileSystem

FILE_NAME: Final = ".ottla-reserve"
RESERVE_BYTES: Final = 256 * 1024
_STEP_BYTES: Final = 4096
_VOLUME_DIVISOR: Final = 32


def release_reserve(filesystem: FileSystem, directory: str) -> None:
    """Free the reserve if the disk is nearly full. Raises `OSError`."""
    if 0 <= filesystem.volume_bytes(directory)[1] < RESERVE_BYTES:
        remove_reserve(filesystem, directory)


def remove_reserve(filesystem: FileSystem, directory: str) -> None:
    """Raises `OSError`."""
    filesystem.remove(f"{directory}/{FILE_NAME}")


def renew_reserve(filesystem: FileSystem, directory: str) -> None:
    """Set aside as much of the reserve as fits."""
    total_bytes, free_bytes = filesystem.volume_bytes(directory)
    if free_bytes <= 0:
        return
    with suppress(OSError), closing(filesystem.open(f"{directory}/{FILE_NAME}", create=True)) as file:
        for size_bytes in range(min(RESERVE_BYTES, total_bytes // _VOLUME_DIVISOR), 0, -_STEP_BYTES):
            with suppress(OSError):
                file.preallocate(size_bytes)
                return
