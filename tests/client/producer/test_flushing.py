"""When a cancellation ends the wait of a closing producer."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client.producer.flushing import wait_until_settled
from tests.simulation.applications.scripted import staged


@pytest.mark.parametrize(
    ("cancelled_at", "delivered_at", "ends_at"),
    [
        pytest.param(0.5, [1.5, 3, 4.5], 4.5, id="slow delivery"),
        pytest.param(0.5, [1.5, 3, 60], 5, id="stall"),
        pytest.param(0.5, [60, 1.5, 3], 6, id="the oldest batch is stuck"),
        pytest.param(3.5, [1.5, 3, 4.5], 3.5, id="later cancellation"),
    ],
)
@staged
async def test_only_an_early_cancellation_waits_for_the_delivery(script, cancelled_at, delivered_at, ends_at):
    def deliver(batch):
        accumulator.delivered_count += 1
        batch.done.set_result(None)

    loop = script.loop
    batches = [SimpleNamespace(done=loop.create_future(), parts=(), unreported_error=None) for _ in delivered_at]
    accumulator = SimpleNamespace(unsettled=batches, delivered_count=0)
    for batch, delay in zip(batches, delivered_at, strict=True):
        loop.call_later(delay, deliver, batch)
    began = loop.now
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(cancelled_at):
            await wait_until_settled(accumulator, patience_seconds=2)
    assert loop.now - began == pytest.approx(ends_at, abs=0.1)
