"""Owns the call of `process`, `transform` or `replay` that runs on a consumer, from its start to the consumer's close.

A handler or a signal may close the consumer, and closing waits for the handlers. Such a close therefore runs as a task
of its own, for which the call waits before it returns.

A handler's error is returned instead of raised. It may be a `SystemExit`, which would end the blocking clients' loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ottla.client.network.cluster import Cluster
from ottla.client.worker.letters.policy import ReplayResult
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.stopping import closing_on_signal

if TYPE_CHECKING:  # a consumer that only polls never imports the worker
    from ottla.client.worker.options import ProcessOptions
    from ottla.client.worker.replay import Replay
    from ottla.client.worker.worker import Source, Worker

SourceT = TypeVar("SourceT", bound="Source")


class RunningCall(Generic[SourceT]):
    """Starts and stops the calls of one `Consumer` or `ShareConsumer`. A replay may run beside a worker.

    Args:
        cluster: The consumer's cluster.
        assemble: Builds the worker for a call, and returns its source.
        is_closed: Returns whether the consumer is closed.
        shut_down: Awaits `stop`, and then closes the consumer.
        end_polls: Ends the consumer's polls, at a close while no worker needs them.
        last_reader: Returns the task that has polled last.
        new_replay: Builds a replay, if the consumer has that method.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        assemble: Callable[[ProcessOptions], SourceT],
        is_closed: Callable[[], bool],
        shut_down: Callable[[], Coroutine[Any, Any, None]],
        end_polls: Callable[[], None] = lambda: None,
        last_reader: Callable[[], object] = lambda: None,
        new_replay: Callable[[ProcessOptions], Replay] | None = None,
    ) -> None:
        self.source: SourceT | None = None
        """The source of the running worker."""
        self.closing: asyncio.Task[None] | None = None
        """The task that `close_soon` has started."""
        self.letters = LetterTally()
        self._cluster = cluster
        self._assemble = assemble
        self._is_closed = is_closed
        self._shut_down = shut_down
        self._end_polls = end_polls
        self._last_reader = last_reader
        self._new_replay = new_replay
        self._replay: Replay | None = None
        self._error_name: str | None = None
        self._reader_at_error: object = None

    # ---- running

    async def process(self, options: ProcessOptions) -> BaseException | None:
        """Run a worker for `process` or `transform`, and return the error that has ended it."""
        if not self._may_start("process", is_running=self.source is not None):
            return None
        source = self.source = self._assemble(options)
        self.forget_error()
        try:
            error = await source.worker.run(source)
        finally:
            self.source = None
        if error is not None:
            self._error_name, self._reader_at_error = type(error).__name__, self._last_reader()
        await self._wait_for_close()
        return error

    async def replay(self, options: ProcessOptions) -> ReplayResult | BaseException:
        """Run a replay, and return its result or the error that has ended it."""
        assert self._new_replay is not None
        if not self._may_start("replay", is_running=self._replay is not None):
            return ReplayResult(0, 0)
        replay = self._replay = self._new_replay(options)
        try:
            error = await replay.run()
        finally:
            self._replay = None
        await self._wait_for_close()
        return replay.result if error is None else error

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
        if self._replay is not None:
            self._replay.request_stop()
        if self.worker is None:
            self._end_polls()
        else:
            self.worker.request_stop()

    async def stop(self) -> None:
        """Stop the worker and the replay gracefully. Cancelling this abandons their handlers."""
        if self.worker is not None:
            await self.worker.stop()
        if self._replay is not None:
            await self._replay.stop()

    def close_soon(self) -> asyncio.Task[None]:
        """Stop reading, and return the task that closes the consumer."""
        self.stop_reading()
        self.closing = self.closing or asyncio.create_task(self._shut_down())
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

    @property
    def is_in_replay(self) -> bool:
        """Whether the caller is a handler of the replay."""
        return self._replay is not None and self._replay.is_in_handler

    def describe_error(self) -> str | None:
        """Return the problem `stopped` if an error has ended the last worker, and nothing has polled since."""
        if self._error_name is None or self._reader_at_error is not self._last_reader():
            return None
        return f"`process` has ended with {self._error_name}"

    def forget_error(self) -> None:
        self._error_name = self._reader_at_error = None
