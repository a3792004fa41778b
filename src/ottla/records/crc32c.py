"""CRC-32C (Castagnoli), the checksum of v2 batches and producer snapshots.

The `crc32c` package uses the CPU instruction and accepts any buffer without copying. Older formats use `zlib.crc32`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from ottla.extensions import load_extension

Checksum: TypeAlias = Callable[[bytes | bytearray | memoryview, int], int]


def _load() -> Checksum:
    try:
        checksum: Checksum = load_extension("crc32c", "_crc32c").crc32c
    except ImportError:  # the package has a different layout
        import crc32c as package

        checksum = package.crc32c
    return checksum


_crc32c: Final = _load()


def crc32c(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """Return the unsigned checksum of `data`; `value` is the checksum of any preceding data."""
    return _crc32c(data, value)
