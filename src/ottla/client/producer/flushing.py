"""The wait of `flush` and `close` for their batches.

Cancelling a close discards the buffer, and a single Ctrl-C often cancels the close as well as the program's work.
It may arrive late, because each task group takes a turn of the loop to pass it on. It may also arrive twice:
`asyncio.gather` cancels its tasks and returns, and `asyncio.run` then cancels those that are left. So a close puts off
an early cancellation.
"""

import asyncio
from typing import Final

from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.failures import first_unreported
from ottla.errors import KafkaError

CLOSE_PATIENCE_SECONDS: Final = 2.0
"""Shorter than `NOTICE_SECONDS`, after which the user is told that Ctrl-C ends the wait."""


async def wait_until_settled(accumulator: Accumulator, patience_seconds: float) -> KafkaError | None:
    """Wait until each buffered record is delivered or has failed. Return the first error that nobody has awaited.

    A cancellation in the first `patience_seconds` is put off until the end, or until no record has been delivered for
    that long. A later one is raised at once.
    """
    loop = asyncio.get_running_loop()
    patient_until = stalls_at = loop.time() + patience_seconds
    delivered_count = accumulator.delivered_count
    error: KafkaError | None = None
    cancellation: asyncio.CancelledError | None = None
    batches = accumulator.unsettled
    while batches:
        for batch in batches:
            while not batch.done.done():
                if accumulator.delivered_count > delivered_count:
                    delivered_count, stalls_at = accumulator.delivered_count, loop.time() + patience_seconds
                if cancellation is not None and loop.time() >= stalls_at:
                    raise cancellation
                try:
                    await asyncio.wait([batch.done], timeout=None if cancellation is None else stalls_at - loop.time())
                except asyncio.CancelledError as latest:
                    if loop.time() >= patient_until:
                        raise
                    cancellation = latest
        error = error or first_unreported(batches)
        batches = [part for batch in batches for part in batch.parts]  # the halves of those that were too large
    if cancellation is not None:
        raise cancellation
    return error
