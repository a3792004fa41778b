"""Runs a worker on a consumer, and closes the consumer without losing the worker's finished records.

A consumer that closed at once would leave its group while handlers still ran. Their records could not be committed, and
the next reader would handle them again. So a close has three steps:

1. `stop_reading` lets no further record start.
2. `stop` waits until the running handlers have ended and their records are committed or acknowledged.
3. The consumer leaves its group and disconnects.

A handler may itself close the consumer, and would then wait in step 2 for its own end. A signal handler cannot wait at
all. Both use `close_soon`, which takes step 1 and leaves the other steps to a task. `process` waits for that task
before it returns. Otherwise the program could exit before the consumer had left its group.

A handler's error is returned instead of raised. It may be a `SystemExit`, which would end the event loop that all
blocking clients share. The public method raises the error on the application's own task or thread.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from ottla.client.network.cluster import Cluster
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.meter import HandlerMeter
from ottla.client.worker.stopping import closing_on_signal
lazy from ottla.client.worker.options import ProcessOptions
lazy from ottla.client.worker.spans import HandlerSpans
lazy from ottla.client.worker.worker import Source, Worker


class RunningCall[SourceT: Source]:
    """Starts and stops the worker of one consumer. A `Consumer` has the subclass `ConsumerCalls`.

    Args:
        cluster: The consumer's cluster.
        assemble: Builds the worker for a call, and returns its source.
        is_closed: Returns whether the consumer is closed.
        shut_down: Awaits `stop`, and then closes the consumer.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        assemble: Callable[[ProcessOptions], SourceT],
        is_closed: Callable[[], bool],
        shut_down: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        self.source: SourceT | None = None
        """The source of the running worker."""
        self.closing: asyncio.Task[None] | None = None
        """The task that `close_soon` has started."""
        self.letters = LetterTally()
        self.meter = HandlerMeter()
        self.spans: HandlerSpans | None = None
        self._cluster = cluster
        self._assemble = assemble
        self._is_closed = is_closed
        self._shut_down = shut_down
        self._error_name: str | None = None

    def trace_handlers(self, group_id: str | None) -> None:
        """Have each call of a handler run in a span. Raises `ImportError` without OpenTelemetry."""
        self.spans = HandlerSpans(group_id)

    # ---- running

    async def process(self, options: ProcessOptions) -> BaseException | None:
        """Run a worker for `process` or `transform`, and return the error that has ended it."""
        if not self._may_start("process", is_running=self.source is not None):
            return None
        source = self.source = self._assemble(options)
        self.forget_error()
        try:
            error = await self._run(source)
        finally:
            self.source = None
        if error is not None:
            self._error_name = type(error).__name__
        await self._wait_for_close()
        return error

    async def _run(self, source: SourceT) -> BaseException | None:
        return await source.worker.run(source)

    def _may_start(self, method: str, *, is_running: bool) -> bool:
        """Return False for a closed consumer, since a stop signal may precede the call. Raise for a second call."""
        self._cluster.check_loop()
        if self._is_closed() or self.closing is not None:
            return False
        if is_running:
            raise RuntimeError(f"`{method}` is already running on this consumer; raise its concurrency instead")
        return True

    async def _wait_for_close(self) -> None:
        if self.closing is not None:
            await asyncio.shield(self.closing)

    # ---- stopping

    def stop_reading(self) -> None:
        """Let no further record start, as the first step of a close."""
        if self.worker is not None:
            self.worker.request_stop()

    async def stop(self) -> None:
        """Wait for the running handlers, and complete their records. Cancelling this abandons the handlers."""
        if self.worker is not None:
            await self.worker.stop()

    def close_soon(self) -> asyncio.Task[None]:
        """Stop reading, and return the task that closes the consumer."""
        self.stop_reading()
        if self.closing is None:
            self.closing = asyncio.create_task(self._shut_down())
        return self.closing

    def signals(self, stop_on_signal: bool, loop: asyncio.AbstractEventLoop) -> AbstractContextManager[None]:
        """Return a block in which SIGTERM and SIGINT close the consumer, if `stop_on_signal` is set."""
        return closing_on_signal(self.close_soon, loop) if stop_on_signal else nullcontext()

    # ---- state

    @property
    def worker(self) -> Worker | None:
        return None if self.source is None else self.source.worker

    @property
    def is_in_handler(self) -> bool:
        """Whether the caller is a handler of the worker."""
        return self.worker is not None and self.worker.is_in_handler

    def describe_error(self) -> str | None:
        """Return the sentence for the problem `stopped`, if an error has ended the last worker."""
        return None if self._error_name is None else f"`process` has ended with {self._error_name}"

    def forget_error(self) -> None:
        self._error_name = None
