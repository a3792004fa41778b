"""The blocking consumer takes records without the event loop, and positions still follow exactly what was taken."""

import asyncio
import os
import random
import sys
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from ottla.client import Consumer, FetchSettings, GroupSettings, ProducerSettings, TopicPartition, sync
from ottla.client.consumer import consumer as async_consumer
from ottla.client.consumer import loan
from ottla.client.runtime.loop_thread import LoopThread
from ottla.testing.cluster import broker_in_thread
from tests.client.scripted import BOOTSTRAP, T0, ScriptedCluster
from tests.support.polling import wait_until

COUNT = 3000


@pytest.fixture(scope="module")
def address():
    with broker_in_thread({"group.initial.rebalance.delay.ms": "0"}) as running:
        yield running.address


@pytest.fixture(scope="module")
def partition(address):
    """Each record's value is its offset. The batches are small."""
    with sync.Producer(address, settings=ProducerSettings(batch_size=300)) as producer:
        producer.send_many("numbers", map(str, range(COUNT)))
    return TopicPartition("numbers", 0)


@pytest.fixture(params=[None, int])
def consumer(request, address, partition, monkeypatch):
    monkeypatch.setattr(loan, "LOAN_SECONDS", 1000)
    group = GroupSettings(group_id=uuid.uuid4().hex, auto_commit_interval_ms=1, enable_auto_commit=True)
    fetch = FetchSettings(auto_offset_reset="earliest", fetch_max_wait_ms=5)
    with sync.Consumer(address, group=group, settings=fetch, value_deserializer=request.param) as opened:
        opened.assign([partition])
        yield opened


@pytest.mark.slow
def test_few_polls_cross_threads(consumer, monkeypatch):
    crossings, run = [], LoopThread.run
    monkeypatch.setattr(LoopThread, "run", lambda *arguments: crossings.append(1) or run(*arguments))
    assert [int(record.value) for record in consumer.records(until_end=True)] == list(range(COUNT))
    assert len(crossings) < 30


def test_closing_does_not_commit_a_lent_record_that_another_thread_still_holds(address, partition, monkeypatch):
    monkeypatch.setattr(loan, "LOAN_SECONDS", 1000)
    group = uuid.uuid4().hex
    with ThreadPoolExecutor(1) as other, sync.Consumer(address, group=group, enable_auto_commit=True) as consumer:
        consumer.assign([partition])
        consumer.next_record()
        held = other.submit(consumer.next_record).result()
    with sync.Consumer(address, group=group, enable_auto_commit=True) as successor:
        successor.assign([partition])
        assert successor.next_record().offset == held.offset == 1


def test_loans_outlast_slow_thread_switches(address, partition, monkeypatch):
    """Beside busy threads, a reader wakes up later than an ordinary loan expires."""
    crossings, run, clock = [], LoopThread.run, SimpleNamespace(now=0.0)

    async def pass_time():
        await asyncio.sleep(0.001)  # enough for an ordinary loan to expire

    def run_slowly(loop, *arguments):
        crossings.append(result := run(loop, *arguments))
        clock.now += 100
        run(loop, pass_time())
        return result

    monkeypatch.setattr(loan, "LOAN_SECONDS", 0)
    monkeypatch.setattr(sync.consumer, "MAX_LOAN_SECONDS", 1000)
    monkeypatch.setattr(sync.consumer, "real_monotonic", lambda: clock.now)
    with sync.Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign([partition])
        monkeypatch.setattr(LoopThread, "run", run_slowly)
        assert [consumer.next_record().offset for _ in range(COUNT)] == list(range(COUNT))
    assert len(crossings) < 30


def test_a_rebalance_ends_a_long_loan(address, partition, monkeypatch):
    monkeypatch.setattr(loan, "LOAN_SECONDS", 1000)
    group = GroupSettings(
        group_id=uuid.uuid4().hex, group_protocol="classic", heartbeat_interval_ms=20, enable_auto_commit=True
    )
    with sync.Consumer(address, group=group, enable_auto_commit=True) as consumer:
        consumer.subscribe(partition.topic)
        assert consumer.next_record(60_000).offset == 0
        assert consumer._loan.rows
        with sync.Consumer(address, group=group) as other:
            other.subscribe(partition.topic)
            wait_until(lambda: not consumer._loan.rows)
            consumer.close()


def test_a_loan_expires():
    async def work():
        lent = loan.Loan("abc", str, {})
        lent.rows.popleft()
        await asyncio.sleep(2 * loan.LOAN_SECONDS)
        assert (list(lent.rows), lent.recall()) == ([], 1)

    ScriptedCluster().run(work)


def test_loans_stay_small_for_slow_work_that_keeps_their_timer_from_running(monkeypatch):
    """Under gevent, heartbeats wait until a loan is used up."""
    monkeypatch.setattr(loan, "LOAN_SECONDS", -1)
    cluster = ScriptedCluster()
    cluster.fill(0, *[b"v"] * 100)

    async def work():
        async with Consumer(BOOTSTRAP, auto_offset_reset="earliest") as consumer:
            await consumer.assign([T0])
            for _ in range(3):
                *_, lent = await async_consumer.core_of(consumer).poller.borrow(None, None, prepares=True)
                assert lent.size == 8
                lent.rows.clear()

    cluster.run(work)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_other_calls_see_exactly_the_records_that_were_taken(consumer, partition, seed):
    rng, position = random.Random(seed), 0
    for _ in range(60):
        for _ in range(rng.choice([1, 3, 40])):
            assert consumer.next_record(60_000).offset == position
            position += 1
        match rng.choice(["position", "commit", "seek", "pause", "batch"]):
            case "position":
                assert consumer.position(partition) == position
            case "commit":
                consumer.commit()
                assert consumer.committed()[partition].offset == position
            case "seek":
                consumer.seek(partition, position := rng.randrange(100))
            case "pause":
                consumer.pause()
                assert consumer.next_record(0) is None
                consumer.resume()
            case "batch":
                batch = consumer.next_batch(60_000, max_records=5)
                assert [record.offset for record in batch.records] == list(range(position, batch.next_offset))
                position = batch.next_offset


def test_an_interrupted_poll_consumes_nothing(consumer):
    def interrupt(_frame, event, function):
        if event == "c_return" and function.__name__ == "popleft":
            raise KeyboardInterrupt

    assert consumer.next_record(60_000).offset == 0
    with pytest.raises(KeyboardInterrupt):
        sys.setprofile(interrupt)  # an exception also removes it
        consumer.next_record(0)
    assert consumer.next_record(60_000).offset == 1


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_gets_no_lent_record(consumer):
    assert consumer.next_record(60_000).offset == 0
    with warnings.catch_warnings(action="ignore"):  # about the threads
        child = os.fork()
    if not child:
        try:
            consumer.next_record(0)
        except RuntimeError:
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert consumer.next_record(0).offset == 1


@pytest.mark.slow
def test_an_asyncio_loop_over_buffered_records_lets_other_tasks_run(monkeypatch):
    monkeypatch.setattr("ottla.client.consumer.poller.YIELD_SECONDS", 0)
    cluster = ScriptedCluster()
    cluster.fill(0, b"a", b"b")

    async def work():
        async with Consumer(BOOTSTRAP, auto_offset_reset="earliest") as consumer:
            await consumer.assign([T0])
            await anext(consumer)
            other = asyncio.create_task(asyncio.Event().wait())
            other.cancel()
            await anext(consumer)
            assert other.done()

    cluster.run(work)
