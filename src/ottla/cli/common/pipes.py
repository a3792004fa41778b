"""Wait for pipes and terminals without blocking the event loop.

Standard streams are shared with other processes, so they must not be made non-blocking, as registering them with the
event loop would do.
"""

from __future__ import annotations

import asyncio
import io
import os
import select
import stat
from typing import BinaryIO, Final

from ottla.system import IS_WINDOWS

_INLINE_SECONDS: Final = 0.002
"""A busy peer is ready within this time, which saves the switch to a thread."""

_THREAD_SECONDS: Final = 0.1


def blocking_descriptor(stream: BinaryIO) -> int | None:
    """Return the descriptor of a pipe, socket or device; None for a regular file or an in-memory stream."""
    if IS_WINDOWS:  # its `select` supports only sockets
        return None
    try:
        descriptor = stream.fileno()
    except io.UnsupportedOperation:
        return None
    return None if stat.S_ISREG(os.fstat(descriptor).st_mode) else descriptor


async def wait_ready(descriptor: int, *, for_writing: bool) -> bool:
    """Wait briefly, and return whether a read, or a write of up to `PIPE_BUF` bytes, can proceed without blocking."""
    readers, writers = ([], [descriptor]) if for_writing else ([descriptor], [])
    return any(select.select(readers, writers, [], _INLINE_SECONDS)) or any(
        await asyncio.to_thread(select.select, readers, writers, [], _THREAD_SECONDS)
    )


def read_fully(stream: BinaryIO, size: int) -> bytes:
    """Block until `size` bytes are read or the input ends, even if the parent process made it non-blocking."""
    parts = []
    while size > 0:
        part: bytes | None = stream.read(size)
        if part is None:
            select.select([stream], [], [])
        elif part:
            parts.append(part)
            size -= len(part)
        else:
            break
    return b"".join(parts)
