"""Stops a worker at a signal or an interruption, and tells the user who has pressed Ctrl-C what it is waiting for."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager

from ottla.client.network.wait_notice import WaitNotice
lazy from ottla.client.worker.signals import stop_signals

type CloseSoon = Callable[[], asyncio.Task[None]]
"""Stops a consumer's worker, and returns the task that then closes the consumer."""


def closing_on_signal(close_soon: CloseSoon, loop: asyncio.AbstractEventLoop) -> AbstractContextManager[None]:
    """Return a block in which a stop signal closes a consumer that runs on `loop`. Use it on the main thread."""
    notice = WaitNotice(_describe_stop)

    def close(is_interrupted: bool) -> None:
        closing = close_soon()
        if is_interrupted:  # SIGTERM is routine, and draws no warning
            notice.until_done(closing)

    return stop_signals.calling(lambda: loop.call_soon_threadsafe(close, stop_signals.is_interrupted))


async def stop_after_interruption(stop: Callable[[], Awaitable[None]]) -> None:
    """Stop a worker gracefully, with a notice if that takes long."""
    with WaitNotice(_describe_stop):
        await stop()


def _describe_stop() -> str:
    return (
        "waiting for the running handlers and the commit of their records; "
        "press Ctrl-C to stop waiting, which leaves those records to be read again"
    )
