"""Wait for pipes and terminals without blocking the event loop.

Standard streams are shared with other processes, so they must not be made non-blocking, as registering them with the
event loop would do. Windows cannot wait for them at all, so there a thread makes the blocking call.
"""

import asyncio
import io
import os
import select
import stat
import sys
from collections.abc import Callable
from typing import BinaryIO, Final

from ottla.common.system.system import cancel_io

_INLINE_SECONDS: Final = 0.002
"""A busy peer is ready within this time, which saves the switch to a thread."""

_THREAD_SECONDS: Final = 0.1


def blocking_descriptor(stream: BinaryIO) -> int | None:
    """Return the descriptor of a pipe, socket or device; None for a regular file, /dev/null or a stream in memory."""
    try:
        descriptor = stream.fileno()
    except io.UnsupportedOperation:
        return None
    status = os.fstat(descriptor)
    is_null = sys.platform != "win32" and os.path.samestat(status, os.stat(os.devnull))
    return None if stat.S_ISREG(status.st_mode) or is_null else descriptor


async def wait_ready(descriptor: int, *, for_writing: bool) -> bool:
    """Wait briefly, and return whether a read, or a write of up to `PIPE_BUF` bytes, can proceed without blocking."""
    readers, writers = ([], [descriptor]) if for_writing else ([descriptor], [])
    return any(select.select(readers, writers, [], _INLINE_SECONDS)) or any(
        await asyncio.to_thread(select.select, readers, writers, [], _THREAD_SECONDS)
    )


async def call_on_thread[T](descriptor: int, call: Callable[[], T], on_result: Callable[[T], object]) -> None:
    """Read or write on Windows. Cancellation aborts the call, but `on_result` runs if it has succeeded all the same."""
    future = asyncio.get_running_loop().run_in_executor(None, call)
    try:
        await asyncio.wait([future])
    except asyncio.CancelledError:
        while not future.done():
            cancel_io(descriptor)
            await asyncio.wait([future], timeout=_THREAD_SECONDS)
        if future.exception() is None:
            on_result(future.result())
        raise
    on_result(future.result())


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
