"""Wait for another process, thread or task. To pass the broker's own time, move its clock instead."""

import asyncio
import inspect
import time
from contextlib import suppress

TIMEOUT_SECONDS = 90.0


def wait_until(condition, what="the condition", *, seconds=TIMEOUT_SECONDS, ignoring=()):
    """Return the first true result of `condition()`, or fail after `seconds`.

    `what` describes it in the failure, and may be a function. Exceptions in `ignoring` count as a false result.
    """
    for pause in _pauses(seconds):
        with suppress(ignoring):
            if result := condition():
                return result
        time.sleep(pause)
    raise _timed_out(what, seconds)


async def until(condition, what="the condition", *, seconds=TIMEOUT_SECONDS, ignoring=()):
    """`wait_until` on an event loop. The condition may return an awaitable."""
    for pause in _pauses(seconds):
        with suppress(ignoring):
            result = condition()
            if inspect.isawaitable(result):
                async with asyncio.timeout(seconds):
                    result = await result
            if result:
                return result
        await asyncio.sleep(pause)
    raise _timed_out(what, seconds)


def _pauses(seconds):
    """Pauses grow with the time waited: short waits end promptly and long ones cost little CPU."""
    start = time.monotonic()
    while (elapsed := time.monotonic() - start) < seconds:
        yield min(0.002 + elapsed / 20, 0.2)
    yield 0


def _timed_out(what, seconds):
    return AssertionError(f"timed out after {seconds:g} s: {what() if callable(what) else what}")
