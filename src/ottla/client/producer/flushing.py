"""The wait of `flush` and `close` for their batches.

A close cannot tell whether a cancellation is meant for it. A single Ctrl-C may arrive late, because a loop over
`enqueue` seldom waits. It may also arrive twice: `asyncio.gather` cancels its tasks and returns, and then `asyncio.run`
cancels those that are left. So a cancellation ends a close only if the delivery has stalled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from ottla.client.producer.batching import ProducerBatch
from ottla.client.producer.failures import first_unreported
from ottla.errors import KafkaError

CLOSE_PATIENCE_SECONDS: Final = 2.0


async def wait_until_settled(batches: Sequence[ProducerBatch], patience_seconds: float) -> KafkaError | None:
    """Wait until each batch is delivered or has failed, and return the first error that nobody has awaited.

    A cancellation is raised only at the end, or once the wait for one batch has taken `patience_seconds`.
    """
    loop = asyncio.get_running_loop()
    error: KafkaError | None = None
    cancellation: asyncio.CancelledError | None = None
    while batches:
        for batch in batches:
            stalls_at = loop.time() + patience_seconds
            while not batch.done.done():
                if cancellation is not None and loop.time() >= stalls_at:
                    raise cancellation
                try:
                    await asyncio.wait([batch.done], timeout=None if cancellation is None else stalls_at - loop.time())
                except asyncio.CancelledError as latest:
                    cancellation = latest
        error = error or first_unreported(batches)
        batches = [part for batch in batches for part in batch.parts]  # the halves of those that were too large
    if cancellation is not None:
        raise cancellation
    return error
