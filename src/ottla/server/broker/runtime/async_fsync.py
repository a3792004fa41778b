"""`AsyncFsync`: fsync through Linux asynchronous I/O (`io_submit`), with completions delivered to the event loop.

Waking a thread, handing over the GIL and waking the loop cost more CPU than the fsync itself. Here one system call
submits all files of an event-loop iteration. The caller falls back to threads for anything that the kernel rejects (an
old kernel, a sandbox, a full queue). io_uring would take a quarter more CPU, for its worker threads.
"""

import asyncio
import errno
import os
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any, Final

from ottla.common.system.system import HAS_KERNEL_AIO, has_free_descriptor
from ottla.server.storage_interface import Sync

QUEUE_DEPTH: Final = 256
"""The maximum number of fsyncs in flight."""
_MODULE: Final = "caio.linux_aio"
_ERROR_NUMBERS: Final = 4096
"""Linux's error numbers are below this."""
type Done = Callable[[BaseException | None], None]


class AsyncFsync:
    """The kernel's queue of files to sync. All methods but `load` run on the loop."""

    __slots__ = ("_completed", "_context", "_is_unavailable", "_load", "_loop", "_new_sync", "_running")

    def __init__(self, loop: asyncio.AbstractEventLoop, load: Callable[[str], Any] = import_module) -> None:
        """`load` imports a module by its name."""
        self._loop = loop
        self._load = load
        self._context: Any = None
        self._new_sync: Any = None
        self._is_unavailable = not HAS_KERNEL_AIO
        self._running = 0
        self._completed: deque[tuple[Done, OSError | None]] = deque()

    @property
    def is_open(self) -> bool:
        return self._context is not None

    @property
    def is_unavailable(self) -> bool:
        return self._is_unavailable

    def load(self) -> None:
        """Import the library, so that `open` need not. That takes about 100 ms, so call this method on a thread."""
        self._load(_MODULE)

    def open(self) -> bool:
        """Create the queue; return False if asynchronous I/O is unavailable."""
        if self._context is None and not self._is_unavailable and has_free_descriptor():  # a shortage is temporary
            try:
                module = self._load(_MODULE)
                context = module.Context(QUEUE_DEPTH)
                self._loop.add_reader(context.fileno, self._drain_completions)
            except ImportError, SystemError, OSError, NotImplementedError:
                self._is_unavailable = True  # unsupported by the package, kernel or loop: use threads
            else:
                self._context = context
                self._new_sync = module.Operation.fdsync
        return self._context is not None

    def begin(self, syncs: Sequence[Sync]) -> int:
        """Submit a prefix of `syncs` and return its length.

        Each callback runs on the loop, with an `OSError` if its fsync failed.
        """
        operations = []
        for file, done in syncs[: QUEUE_DEPTH - self._running]:
            descriptor = file.sync_descriptor
            if descriptor < 0:
                break
            operation = self._new_sync(descriptor)
            operation.set_callback(partial(self._on_completion, done))
            operations.append(operation)
        if not operations:
            return 0
        try:
            begun: int = self._context.submit(*operations)
        except OverflowError, ValueError, SystemError, RuntimeError:  # nothing was submitted
            return 0
        self._running += begun
        return begun

    def close(self) -> None:
        """Wait for the fsyncs in flight; their callbacks still run on the loop."""
        if self._context is None:
            return
        while self._running:
            self._process_completions(1, -1)
        self._loop.remove_reader(self._context.fileno)
        self._context = None
        if self._completed:
            self._loop.call_soon(self._call_back)

    def _drain_completions(self) -> None:
        try:
            self._context.poll()
        except BlockingIOError:  # nothing has completed since the last call
            return
        while self._running and self._process_completions(0, 0):
            pass
        self._call_back()

    def _call_back(self) -> None:
        completed = self._completed
        try:
            while completed:
                done, error = completed.popleft()
                done(error)
        finally:  # a callback that raises must not strand the others
            if completed:
                self._loop.call_soon(self._call_back)

    def _process_completions(self, least: int, timeout_seconds: int) -> int:
        """Process at least `least` completions, retrying after signals, and return their number."""
        while True:
            try:
                ended: int = self._context.process_events(QUEUE_DEPTH, least, timeout_seconds)
            except SystemError as error:  # caio 1.0 retries by itself
                if error.args[:1] != (errno.EINTR,):
                    raise
            else:
                return ended

    def _on_completion(self, done: Done, result: int) -> None:
        """Queue the callback. This runs inside `process_events`, which would swallow its exceptions."""
        self._running -= 1
        error = None
        if result != 0:
            # The kernel returns a negated error number. caio 1.0 keeps the sign, and earlier releases pass the same
            # 64 bits as an unsigned number. Both give the same remainder.
            number = -result % _ERROR_NUMBERS
            error = OSError(number, os.strerror(number))
        self._completed.append((done, error))
