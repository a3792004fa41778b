"""CRC-32C (Castagnoli), the checksum of v2 batches and producer snapshots.

The `fastcrc` package uses CPU instructions and accepts any buffer without copying. Older formats use `zlib.crc32`.
"""

from collections.abc import Callable
from typing import Final

from ottla.common.system.extensions import load_extension

type Checksum = Callable[[bytes | bytearray | memoryview, int], int]


def _load() -> Checksum:
    try:
        checksum: Checksum = load_extension("fastcrc", "fastcrc").crc32.iscsi
    except ImportError, AttributeError:  # the package has a different layout
        from fastcrc import crc32

        checksum = crc32.iscsi
    return checksum


_crc32c: Final = _load()


def crc32c(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """Return the unsigned checksum of `data`; `value` is the checksum of any preceding data."""
    return _crc32c(data, value)
