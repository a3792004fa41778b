"""Completes a transfer that hangs, by making it a second time while the first attempt continues.

The S3 client does not show how far a request has come, so a hung transfer looks like a slow one and may get many
minutes. Shortening that time on a guess could keep a slow transfer from ever completing. A *hedge* needs no guess: it
is a second attempt with a short limit, and whichever attempt completes first ends the other.

On a slow link, a hedge would take the bandwidth that the first attempt needs. So a small sample must pass first.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from obstore.exceptions import BaseError

from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.limits import Limits

MAX_SAMPLE_BYTES: Final = 256 << 10


async def sample_link(carry: Callable[[int], Awaitable[object]], size_bytes: int, limits: Limits) -> None:
    """Raise `TimeoutError` if the link is too slow to hedge a transfer of this size. `carry` moves a number of bytes.

    A single byte goes first, to tell the store's latency from the link's speed. The sample must be small, because a
    proxy goes on forwarding it after its timeout.
    """
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    async with asyncio.timeout(limits.hedge_seconds):
        await carry(1)
    latency_seconds = loop.time() - started_at
    async with asyncio.timeout(latency_seconds + limits.sample_seconds):
        await carry(min(size_bytes // 32 + 1, MAX_SAMPLE_BYTES))


async def hedged[T](transfer: Callable[[], Awaitable[T]], sample: Callable[[], Awaitable[object]], limits: Limits) -> T:
    """Return the result of `transfer`, which must be safe to run twice at once. Only the first attempt raises."""
    attempts = [asyncio.ensure_future(transfer()), asyncio.ensure_future(_hedge_repeatedly(transfer, sample, limits))]
    try:
        done, _ = await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        for attempt in attempts:
            attempt.cancel()


async def _hedge_repeatedly[T](
    transfer: Callable[[], Awaitable[T]], sample: Callable[[], Awaitable[object]], limits: Limits
) -> T:
    loop = asyncio.get_running_loop()
    due_at = loop.time() + limits.transfer_seconds
    while True:
        await asyncio.sleep(due_at - loop.time())
        due_at = loop.time() + 2 * limits.hedge_seconds
        with suppress(BaseError, OSError, StoreError):  # a timeout is an `OSError`
            await sample()
            async with asyncio.timeout(limits.hedge_seconds):
                return await transfer()
