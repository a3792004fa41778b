"""How a blocking consumer waits for a worker, whose handlers run on other threads."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ottla.client.worker.running_call import RunningCall
from ottla.client.worker.stopping import stop_after_interruption


def run_handlers[T](
    call: RunningCall[Any],
    run: Callable[[], Awaitable[T | BaseException]],
    *,
    stop_on_signal: bool,
    loop: asyncio.AbstractEventLoop,
    wait: Callable[[Coroutine[Any, Any, None]], None],
) -> T:
    """Wait for `run`, which starts `call`, and raise the error that it returns. Ctrl-C stops the call gracefully.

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

    with call.signals(stop_on_signal, loop):
        try:
            wait(process())
        except BaseException:
            if is_running:  # this thread was interrupted
                wait(stop_after_interruption(call.stop))
            raise
    (outcome,) = outcomes
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
