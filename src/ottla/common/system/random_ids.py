"""Unpredictable numbers and ids from `os.urandom`. Importing `uuid` or `random` would slow startup."""

import os


def random_uuid() -> bytes:
    """Return 16 random bytes with the version and the variant of a random UUID in them (RFC 9562, version 4)."""
    uuid = bytearray(os.urandom(16))
    uuid[6] = uuid[6] & 0x0F | 0x40
    uuid[8] = uuid[8] & 0x3F | 0x80
    return bytes(uuid)


def random_below(limit: int) -> int:
    """Return a random number from 0 to `limit` - 1. The bias is negligible for 32-bit limits."""
    return int.from_bytes(os.urandom(8), "big") % limit
