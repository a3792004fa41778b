"""Finds out whether a log that could not be written would accept an append again, without a producer's help."""

from __future__ import annotations

from typing import Final

from ottla.storage.fs.files import FileSystem

PROBE_NAME: Final = "probe.tmp"
MAX_PROBE_BYTES: Final = 1024 * 1024


def probe_write(filesystem: FileSystem, directory: str, size_bytes: int) -> None:
    """Write and delete a file as large as the failed append. Raises `OSError`."""
    path = f"{directory}/{PROBE_NAME}"
    file = filesystem.open(path, create=True)
    try:
        file.append(bytes(min(size_bytes, MAX_PROBE_BYTES)))
    finally:
        file.close()
        filesystem.remove(path)
