"""The end of a process: flush the producers that are still open, then report what is lost and why.

| When | What happens |
|---|---|
| An exit handler, from the import of the blocking clients | The first flush |
| A later exit handler, from the import of any producer | The first report, while logging still works |
| After all exit handlers, or at the end of a worker that runs none | The last flush and the last report |

The producers stay open throughout, because later handlers may use them: `logging.shutdown` empties a `MemoryHandler`,
for example. After the last flush, `enqueue` waits for each record. Only blocking producers can be flushed, since an
application's own event loop has ended by then.

Two cases are not covered. A log file that was opened in mode "w" misses the last report, because logging does not
reopen such a file after its shutdown. And a process may lose its buffered records if uWSGI shuts down while it is
replacing that process.

If a quota slows a producer down, its flush can take up to `delivery_timeout_ms`. Ctrl-C ends the wait.
"""

import asyncio
import atexit
import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cache
from typing import Final
from weakref import WeakSet
lazy from multiprocessing.util import Finalize

from ottla.client.runtime.logs import client_logger, records_text
from ottla.client.runtime.loop_thread import shared_loop
from ottla.common.system.system import ProcessMarker, mark_process
from ottla.errors import KafkaError

_log = client_logger(__name__)


@dataclass(eq=False)
class OpenProducer:
    """What the exit needs from one producer, and what it has done about that producer's records."""

    count_pending: Callable[[], int]
    count_settled: Callable[[], int]
    """Counts the records that were delivered or have failed."""
    last_error: Callable[[], KafkaError | None]
    log_failures: Callable[[], None]
    is_transactional: bool
    flush: Callable[[], Awaitable[str | None]] | None = None
    """A flush on the shared loop, if the producer has one. If it gives up, it returns what it was waiting for."""
    is_closed: bool = False
    _process: ProcessMarker = field(default_factory=mark_process)
    _flushed_count: int = 0
    """How many records the producer had accepted at its latest flush, so that no record is waited for twice."""
    _reported_count: int = 0
    """The same for the latest report."""
    _flush_failure: str | None = None

    @property
    def is_ours(self) -> bool:
        """Whether this process is responsible for the records. A forked child is not."""
        return not self.is_closed and bool(self._process[0])

    async def flush_new_records(self) -> None:
        """This counts on the loop, because another thread could miss a record that the loop is just moving."""
        assert self.flush is not None
        pending_count = self.count_pending()
        accepted_count = self.count_settled() + pending_count
        if pending_count and accepted_count > self._flushed_count:
            self._flushed_count = accepted_count
            self._flush_failure = "the flush at exit was interrupted"  # remains if Ctrl-C cancels this task
            obstacle = await self.flush()
            self._flush_failure = obstacle and f"the flush at exit timed out ({obstacle})"

    def report(self, *, is_last: bool) -> None:
        """Log the records that are lost because the process ends, or because the producer was dropped."""
        if not self.is_ours:
            return
        self.log_failures()
        pending_count = self.count_pending()
        accepted_count = self.count_settled() + pending_count
        if pending_count and accepted_count > self._reported_count and (cause := self._cause_of_loss(is_last=is_last)):
            self._reported_count = accepted_count
            _log.warning("%s, so %s may not have been delivered", cause, records_text(pending_count))

    def _cause_of_loss(self, *, is_last: bool) -> str | None:
        """Return why the pending records are lost, or None if the last flush should still deliver them."""
        if self.is_transactional:
            return "a transaction was not committed"
        if self.flush is None:
            error = self.last_error()
            return "a producer was not closed" + ("" if error is None else f" (last error: {error})")
        if self._flush_failure is not None:
            return self._flush_failure
        return "`enqueue` was called too late for the last flush at exit" if is_last else None


class ExitFlush:
    """The open producers of this process."""

    def __init__(self) -> None:
        self._producers: WeakSet[OpenProducer] = WeakSet()
        self.is_over = False
        """Whether the last flush has begun."""

    def add(self, producer: OpenProducer) -> None:
        self._producers.add(producer)
        # The workers of `multiprocessing` and Celery end without running the handlers of `atexit`.
        if (process := sys.modules.get("multiprocessing.process")) is not None and process.parent_process() is not None:
            _watch_multiprocessing_worker(os.getpid())
        if "celery.concurrency.prefork" in sys.modules:
            _watch_celery_workers()

    def register_first_flush(self) -> None:
        """Flush before the exit handlers that exist by now. One of them may stop the broker of a test suite."""
        atexit.register(self.flush)

    def flush(self) -> None:
        producers = [one for one in list(self._producers) if one.is_ours and one.flush and not one.is_transactional]

        async def flush() -> None:
            await asyncio.gather(*(producer.flush_new_records() for producer in producers))

        if producers:
            shared_loop().run(flush())

    def report(self, *, is_last: bool) -> None:
        for producer in list(self._producers):
            producer.report(is_last=is_last)

    def flush_last(self) -> None:
        self.is_over = True
        try:
            self.flush()
        finally:
            self.report(is_last=True)

    def forget_parent(self) -> None:
        """Start afresh in a forked child."""
        self._producers.clear()
        self.is_over = False


@cache
def _watch_multiprocessing_worker(pid: int) -> None:
    """`pid` is the cache's key, because a worker's own workers do not inherit its finalizers."""
    Finalize(None, exit_flush.flush_last, exitpriority=0)


@cache
def _watch_celery_workers() -> None:
    """The signal comes when a worker of Celery's default pool stops or is recycled."""
    sys.modules["celery.signals"].worker_process_shutdown.connect(lambda **_: exit_flush.flush_last(), weak=False)


class _Handler:
    """An exit handler. Calling it is the first report, and its finalizer is the last flush.

    `atexit` has no way to run a handler after all others. But CPython drops its references to the handlers once all
    have run, while the background loop's daemon thread is still alive. It also drops a handler that was registered too
    late to be called, as when an exit handler imports this module.

    The state of the main thread cannot tell whether the process is exiting. It still counts as alive under gevent,
    and after Ctrl-C in the wait for a thread pool. So a process that drops its own handlers early,
    with `atexit._clear`, also counts as exiting. That makes `enqueue` slow, but loses nothing.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        """The process that has registered or called this handler."""

    def __call__(self) -> None:
        self._pid = os.getpid()  # a child of `os.fork` inherits the handler
        exit_flush.report(is_last=False)

    def __del__(self) -> None:
        if self._pid == os.getpid():  # a worker of `multiprocessing` drops its parent's handlers when it starts
            exit_flush.flush_last()


exit_flush: Final = ExitFlush()
atexit.register(_Handler())
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=exit_flush.forget_parent)
