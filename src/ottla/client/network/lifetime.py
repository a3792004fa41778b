"""Whether a client is open, and on which event loop. Its connections and its metadata share this state."""

import asyncio
from typing import Any

from ottla.client.errors import ClientClosed
from ottla.client.runtime.loop_guard import LoopGuard
from ottla.errors import NetworkException


class Lifetime:
    """A client can be closed and opened again. A call that was pending meanwhile still ends with `ClientClosed`."""

    def __init__(self) -> None:
        self.loop_guard = LoopGuard()
        self.is_closed = False
        self.generation = 0
        """Rises with each `close`. A pending call compares it, so that it ends although the client was reopened."""

    def close(self) -> None:
        self.is_closed = True
        self.generation += 1

    def reopen(self) -> None:
        """After `close`, let new calls reconnect, on any event loop."""
        if self.is_closed:
            self.is_closed = False
            self.loop_guard.reset()

    def check_open(self) -> None:
        """Raise `ClientClosed` after `close`, or `RuntimeError` on another event loop."""
        if self.is_closed:
            raise ClientClosed
        self.loop_guard.check()

    def check_generation(self, generation: int) -> None:
        """Raise `ClientClosed` if the client was closed since `generation` was read."""
        if generation != self.generation:
            raise ClientClosed

    async def join[T](self, task: asyncio.Task[T]) -> T:
        """Await a task that several callers share.

        Cancelling a caller does not cancel the task. If closing the client cancels it, callers get `ClientClosed`.
        """
        generation = self.generation
        await asyncio.wait([task])
        if task.cancelled():
            self.check_generation(generation)
            raise ClientClosed if self.is_closed else NetworkException("the application cancelled a task of the client")
        return task.result()


def mark_seen(task: asyncio.Task[Any]) -> None:
    """Keep asyncio from logging the error of a shared task. Its callers may have given up, and later ones retry."""
    if not task.cancelled():
        task.exception()
