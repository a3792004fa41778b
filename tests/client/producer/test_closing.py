"""A close delivers the buffer. A cancellation does not shorten it, and the end of a block calls it."""

import asyncio
import signal
import subprocess
import sys
from contextlib import nullcontext, suppress

import anyio
import pytest

from ottla.client import Admin, Consumer, Producer, ProducerSettings, sync
from ottla.client.errors import ClientClosed, DeliveryExpired
from ottla.common.protocol.apis import ApiKey
from ottla.errors import UnknownTopicOrPartition
from tests.client.scripted import TOPIC, ScriptedCluster
from tests.client.scripted_producer import a_producer, send_each, throttle
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.process import Bug
from tests.simulation.applications.scripted import staged
from tests.support.polling import wait_until

ENDS = ["close", "block", "error"]


async def buffer_in_an_outage(script, producer):
    await producer.send("t", b"stored")
    await script.world.machine.stop()
    await producer.enqueue("t", b"buffered")


async def closing_in_an_outage(script, end, before_end=lambda: None):
    """Return a task that is just closing a producer with one buffered record, while the broker is down."""

    async def load():
        async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
            await buffer_in_an_outage(script, producer)
            is_buffered.set()
            before_end()
            if end == "close":
                await producer.close()
            elif end == "sleep":
                await asyncio.sleep(600)
            elif end == "error":
                raise ValueError("bad row")

    await script.fill("t", 0)
    is_buffered = asyncio.Event()
    task = asyncio.create_task(load())
    await is_buffered.wait()
    return task


async def restart_after(script, seconds):
    await asyncio.sleep(seconds)
    assert await script.world.machine.start() is None


async def stored():
    async with Consumer(PLAIN_ADDRESS) as consumer:
        await consumer.assign_topics("t")
        return [record.value async for record in consumer.records(until_end=True)]


@pytest.mark.parametrize("error", [ValueError, UnknownTopicOrPartition, SystemExit])
@staged
async def test_a_block_that_has_raised_delivers_the_buffer_across_a_long_outage(script, error):
    await script.fill("t", 0)
    with suppress(error):
        async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
            await buffer_in_an_outage(script, producer)
            restarting = asyncio.create_task(restart_after(script, 40))
            raise error
    await restarting
    assert await stored() == [b"stored", b"buffered"]


@pytest.mark.parametrize("delay", [0, 3, 30])
@pytest.mark.parametrize("end", [*ENDS, "sleep"])
@staged
async def test_a_cancelled_close_delivers_the_buffer_across_a_restart(script, end, delay):
    closing = await closing_in_an_outage(script, end)
    await asyncio.sleep(delay)
    for _ in range(5):
        closing.cancel()
        await asyncio.sleep(1)
    await restart_after(script, 60)
    await asyncio.wait([closing])
    assert (closing.cancelled(), await stored()) == (True, [b"stored", b"buffered"])


@pytest.mark.parametrize("end", ENDS)
@staged
async def test_a_cancellation_that_is_pending_at_the_close_does_not_discard_the_buffer(script, end):
    """A loop over `enqueue` seldom waits, so a Ctrl-C during that loop takes effect only after it."""
    closing = await closing_in_an_outage(script, end, before_end=lambda: asyncio.current_task().cancel())
    await restart_after(script, 5)
    await asyncio.wait([closing])
    assert (closing.cancelled(), await stored()) == (True, [b"stored", b"buffered"])


@pytest.mark.parametrize("end", ENDS)
@staged
async def test_cancelling_all_tasks_again_and_again_does_not_discard_the_buffer(script, end):
    closing = await closing_in_an_outage(script, end)
    for pause in [0] * 20 + [1] * 4:
        for task in script.tasks.keys() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.sleep(pause)
    await restart_after(script, 0)
    await asyncio.wait([closing])
    assert (closing.cancelled(), await stored()) == (True, [b"stored", b"buffered"])


@pytest.mark.parametrize("delay", [0, 30])
@pytest.mark.parametrize("end", [*ENDS, "sleep"])
@staged
async def test_a_cancelled_close_explains_its_wait_and_reports_the_records_that_expire(script, end, delay):
    closing = await closing_in_an_outage(script, end)
    began = script.loop.now
    await asyncio.sleep(delay)
    closing.cancel()
    script.loop.call_later(2, closing.cancel)
    await asyncio.sleep(3.1)
    (notice,) = [warning for warning in script.warnings if "Ctrl-C" in warning]
    assert notice.startswith("waiting for the delivery of 1 record (last error: ")
    with pytest.raises(asyncio.CancelledError) as raised:
        await closing
    assert script.loop.now - began == pytest.approx(ProducerSettings().delivery_timeout_ms / 1000, abs=2)
    assert raised.value.__notes__ == ["the producer closed with 1 undelivered records"]
    assert "not delivered within delivery.timeout.ms" in script.warnings[-1]
    await restart_after(script, 0)


@pytest.mark.parametrize("is_cancelled_in_block", [True, False], ids=["in the block", "in the close"])
def test_a_close_in_a_cancelled_anyio_scope_is_not_woken_in_each_turn(ottla_broker, is_cancelled_in_block):
    async def main():
        loop = asyncio.get_running_loop()
        with anyio.CancelScope() as scope:
            async with Producer(ottla_broker.address) as producer:
                await producer.enqueue("t", b"buffered")
                loop.call_soon(scope.cancel)
                if is_cancelled_in_block:
                    await anyio.sleep_forever()
        return scope.cancelled_caught, producer.delivered_count

    class CountingTask(asyncio.Task):
        def cancel(self, msg=None):
            cancellations.append(msg)
            return super().cancel(msg)

    async def in_counting_task():
        return await CountingTask(main())

    cancellations = []
    ottla_broker.faults.delay("Produce", 0.2)
    assert asyncio.run(in_counting_task()) == (True, 1)
    assert len(cancellations) < 10


def test_a_timeout_around_a_slow_close_is_raised_once_all_records_are_delivered():
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, *[throttle(6_000)] * 5)
    values = [b"%d" % number for number in range(5)]

    async def work():
        producer = a_producer(batch_size=0, max_in_flight=1)
        await send_each(producer, *values)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await producer.close()

    cluster.run(work)
    assert cluster.logs[0].values == values


@staged
async def test_a_cancelled_close_still_aborts_the_transaction(script):
    await script.fill("t", 0)
    producer = Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="id"), clock=script.loop)
    await producer.begin_transaction()
    await buffer_in_an_outage(script, producer)
    closing = asyncio.create_task(producer.close())
    await asyncio.sleep(1)
    closing.cancel()
    await restart_after(script, 3)
    await asyncio.wait([closing])
    async with Admin(PLAIN_ADDRESS) as admin:
        assert (await admin.transactions.describe("id")).state == "CompleteAbort"
    assert closing.cancelled()


@pytest.mark.parametrize("timeout_ms", [0, 500, 30_000])
@staged
async def test_a_close_raises_once_at_the_callers_own_limit(script, timeout_ms):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await buffer_in_an_outage(script, producer)
        began = script.loop.now
        with pytest.raises(DeliveryExpired, match=f"after waiting {timeout_ms} ms for the delivery of 1 record"):
            await producer.close(timeout_ms=timeout_ms)
    assert script.loop.now - began == pytest.approx(timeout_ms / 1000, abs=0.1)
    await restart_after(script, 0)


def test_a_close_with_nothing_to_deliver_needs_no_time():
    async def work():
        producer = a_producer()
        await producer.send(TOPIC, b"stored")
        await producer.close(timeout_ms=0)
        assert (producer.delivered_count, producer.failed_count) == (1, 0)

    ScriptedCluster().run(work)


@staged
async def test_abandon_ends_a_close_at_once(script):
    await script.fill("t", 0)
    producer = Producer(PLAIN_ADDRESS, clock=script.loop)
    await buffer_in_an_outage(script, producer)
    closing = asyncio.create_task(producer.close())
    await asyncio.sleep(1)
    await producer.abandon()
    with pytest.raises(DeliveryExpired, match="closed before delivery"):
        await asyncio.wait_for(closing, 0.1)
    await restart_after(script, 0)


# ---- a subclass's close


class Audited(Producer):
    failure = None

    async def close(self):
        await self.send("t", b"last")
        if self.failure is not None:
            raise self.failure
        await super().close()


@pytest.mark.parametrize("error", [None, LookupError, asyncio.CancelledError])
@pytest.mark.parametrize("failure", [None, Bug, UnknownTopicOrPartition])
@staged
async def test_a_block_calls_an_override_of_close_and_its_own_exception_wins(script, failure, error):
    await script.fill("t", 0)
    with pytest.raises(error or failure) if error or failure else nullcontext():
        async with Audited(PLAIN_ADDRESS, clock=script.loop) as producer:
            producer.failure = failure
            await producer.enqueue("t", b"first")
            if error is not None:
                raise error
    assert await stored() == [b"first", b"last"]
    assert len(script.warnings) == bool(error and failure)
    with pytest.raises(ClientClosed):
        await producer.send("t", b"too late")


@staged
async def test_a_block_delivers_its_buffer_if_an_override_of_close_is_cancelled(script):
    await script.fill("t", 0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(5), Audited(PLAIN_ADDRESS, clock=script.loop) as producer:
            await buffer_in_an_outage(script, producer)
            restarting = asyncio.create_task(restart_after(script, 40))
    assert (restarting.done(), producer.delivered_count) == (True, 3)


class Shared(Producer):
    async def close(self):
        """Others still use it."""


@pytest.mark.parametrize("is_cancelled", [False, True])
@staged
async def test_a_block_flushes_a_producer_that_an_override_of_close_leaves_open(script, is_cancelled):
    await script.fill("t", 0)
    producer = Shared(PLAIN_ADDRESS, clock=script.loop)
    with pytest.raises(TimeoutError) if is_cancelled else nullcontext():
        async with asyncio.timeout(5 if is_cancelled else None), producer:
            await buffer_in_an_outage(script, producer)
            restarting = asyncio.create_task(restart_after(script, 40))
    assert (restarting.done(), producer.delivered_count) == (True, 2)
    assert (await producer.send("t", b"still open")).offset == 2
    await Producer.close(producer)


# ---- real threads and signals


@pytest.mark.parametrize("kind", [sync.Producer, sync.LazyProducer])
def test_a_blocking_block_flushes_a_producer_that_an_override_of_close_leaves_open(ottla_broker, kind):
    class Shared(kind):
        def close(self):
            """Others still use it."""

    with Shared(ottla_broker.address, settings=ProducerSettings(linger_ms=50_000)) as producer:
        producer.enqueue("t", b"buffered")
    assert producer.delivered_count == 1
    producer.send("t", b"still open")
    assert producer.delivered_count == 2
    kind.close(producer)


@pytest.mark.parametrize("kind", [sync.Producer, sync.LazyProducer])
def test_a_blocking_close_raises_at_the_callers_own_limit(ottla_broker, kind):
    ottla_broker.faults.delay("Produce", 1000)
    with kind(ottla_broker.address) as producer:
        producer.enqueue("t", b"buffered")
        with pytest.raises(DeliveryExpired, match="after waiting 50 ms for the delivery of 1 record"):
            producer.close(timeout_ms=50)


def last_record_in_close(kind, failure=None):
    class Audited(kind):
        def close(self):
            self.enqueue("t", b"last")
            if failure is not None:
                raise failure
            super().close()

    return Audited


@pytest.mark.parametrize("error", [None, LookupError, KeyboardInterrupt])
@pytest.mark.parametrize("failure", [None, ValueError("in close")])
@pytest.mark.parametrize("kind", [sync.Producer, sync.LazyProducer])
def test_a_blocking_block_calls_an_override_of_close_and_delivers_even_if_that_fails(
    ottla_broker, caplog, kind, failure, error
):
    expected = error or (failure and ValueError)
    settings = ProducerSettings(linger_ms=50_000)
    with (
        pytest.raises(expected) if expected else nullcontext(),
        last_record_in_close(kind, failure)(ottla_broker.address, settings=settings) as producer,
    ):
        producer.enqueue("t", b"first")
        if error is not None:
            raise error
    assert [record.value for record in ottla_broker.records("t")] == [b"first", b"last"]
    assert ("in close" in caplog.text) == bool(error and failure)


@pytest.mark.parametrize("kind", [sync.Producer, sync.LazyProducer])
def test_a_blocking_blocks_own_exception_wins_over_a_failed_delivery(ottla_broker, caplog, kind):
    class Hasty(kind):
        def close(self):
            super().close(timeout_ms=50)

    ottla_broker.faults.delay("Produce", 1000)
    with pytest.raises(KeyboardInterrupt) as raised, Hasty(ottla_broker.address) as producer:
        producer.enqueue("t", b"buffered")
        raise KeyboardInterrupt
    assert raised.value.__notes__ == ["the producer closed with 1 undelivered records"]
    assert "not all records were delivered: the producer was closed after waiting 50 ms" in caplog.text


def test_a_blocking_close_goes_on_after_ctrl_c_during_its_first_lookup(ottla_broker, monkeypatch):
    def interrupt(_):
        wait_until(lambda: producer._inbox.is_closed)
        monkeypatch.undo()
        raise KeyboardInterrupt

    ottla_broker.create_topic("t")
    producer = sync.Producer(ottla_broker.address)
    ottla_broker.faults.delay("Metadata", 0.2)
    delivery = producer.enqueue("t", b"buffered")
    monkeypatch.setattr("ottla.client.runtime.loop_thread._Call.wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        producer.close()
    assert delivery.result().offset == 0


INTERRUPTED = """
import asyncio, signal, sys
from ottla.client import Producer
from ottla.client.network import wait_notice
wait_notice.NOTICE_SECONDS = 0.1

async def main():
    async with Producer(sys.argv[1]) as producer:
        await producer.enqueue("t", "value")
        signal.raise_signal(signal.SIGINT)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="sends SIGINT")
def test_the_third_ctrl_c_ends_the_wait_under_asyncio_run_and_the_loss_is_reported(ottla_broker):
    ottla_broker.faults.delay("Produce", 1000)
    command = [sys.executable, "-c", INTERRUPTED, ottla_broker.address]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as program:
        try:
            assert "press Ctrl-C repeatedly" in program.stderr.readline()
            program.send_signal(signal.SIGINT)
            with pytest.raises(subprocess.TimeoutExpired):
                program.wait(1)
            program.send_signal(signal.SIGINT)
            program.wait(20)
        finally:
            program.kill()
        messages = program.stderr.read()
    assert "1 record may not have been delivered" in messages
    assert "Exception ignored" not in messages
