"""Flushes the blocking producers that are still open when the process exits.

They are flushed twice. The first flush is an ordinary exit handler, so it comes while logging still works. The
producers stay open, because later handlers may use them: `logging.shutdown` empties a `MemoryHandler`, for example. The
last flush follows all handlers. From then on, `enqueue` waits for each record.
"""

from __future__ import annotations

import asyncio
import atexit
import os
from typing import Final
from weakref import WeakSet

from ottla.client.loop_thread import shared_loop
from ottla.client.producer.producer import report_unclosed_producers
from ottla.client.producer.queueing import QueueingProducer


class ExitFlush:
    """The open producers of this process."""

    def __init__(self) -> None:
        self.producers: WeakSet[QueueingProducer] = WeakSet()
        self.is_over = False
        """Whether the last flush has begun."""

    def flush(self) -> None:
        unflushed = [producer for producer in list(self.producers) if producer.may_need_flush]

        async def flush() -> None:
            await asyncio.gather(*(producer.flush_at_exit() for producer in unflushed))

        if unflushed:
            shared_loop().run(flush())

    def flush_last(self) -> None:
        self.is_over = True
        try:
            self.flush()
        finally:
            report_unclosed_producers()

    def forget_parent(self) -> None:
        """Start afresh in a forked child."""
        self.producers.clear()
        self.is_over = False


class _Handler:
    """The exit handler. Calling it is the first flush, and its finalizer is the last one.

    `atexit` has no way to run a handler after all others. But CPython drops its references to the handlers once all
    have run, while the background loop's daemon thread is still alive. It also drops a handler that was registered too
    late to be called, as when an exit handler imports this module.

    The state of the main thread cannot tell whether the process is exiting. It still counts as alive under gevent from
    Python 3.13 on, and after Ctrl-C in the wait for a thread pool. So a process that drops its own handlers early,
    with `atexit._clear`, also counts as exiting. That makes `enqueue` slow, but loses nothing.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        """The process that has registered or called this handler."""

    def __call__(self) -> None:
        self._pid = os.getpid()  # a child of `os.fork` inherits the handler
        exit_flush.flush()

    def __del__(self) -> None:
        if self._pid == os.getpid():  # a worker of `multiprocessing` drops its parent's handlers when it starts
            exit_flush.flush_last()


exit_flush: Final = ExitFlush()
atexit.register(_Handler())
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=exit_flush.forget_parent)
