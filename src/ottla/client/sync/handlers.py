"""How a blocking consumer waits for a worker, whose handlers run on other threads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext
from typing import Any, TypeVar

from ottla.client.worker.stopping import CloseSoon, closing_on_signal, stop_after_interruption

T = TypeVar("T")


def run_handlers(
    run: Callable[[], Awaitable[T | BaseException]],
    stop: Callable[[], Awaitable[None]],
    close_at_signal: CloseSoon | None,
    *,
    loop: asyncio.AbstractEventLoop,
    wait: Callable[[Coroutine[Any, Any, None]], None],
) -> T:
    """Call `run`, and raise the error that it returns. After Ctrl-C, `stop` ends it gracefully.

    `wait` runs a coroutine on `loop`, and blocks until it has ended.
    """
    outcomes: list[T | BaseException] = []
    is_running = False

    async def process() -> None:
        nonlocal is_running
        is_running = True
        try:
            outcomes.append(await run())
        finally:
            is_running = False

    with nullcontext() if close_at_signal is None else closing_on_signal(close_at_signal, loop):
        try:
            wait(process())
        except BaseException:
            if is_running:  # this thread was interrupted
                wait(stop_after_interruption(stop))
            raise
    (outcome,) = outcomes
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
