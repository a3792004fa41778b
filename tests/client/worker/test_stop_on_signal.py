"""`process(..., stop_on_signal=True)`, with real signals to the test's own process."""

import asyncio
import os
import signal
import threading
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from ottla.client import Consumer, DeadLetters, TopicPartition, sync
from ottla.client.network import wait_notice
from ottla.client.worker.signals import stop_signals
from ottla.testing.cluster import broker_in_thread
from tests.support.polling import until, wait_until

SIGNALS = [signal.SIGTERM, signal.SIGINT]


@pytest.fixture(scope="module")
def address():
    with broker_in_thread() as running:
        yield running.address


@pytest.fixture
def topic(address):
    name = uuid.uuid4().hex
    with sync.Producer(address) as producer:
        for number in range(10):
            producer.enqueue(name, str(number))
    return name


@pytest.fixture(autouse=True)
def earlier_handlers():
    """Keep a signal that nothing catches from ending the test run, and check that the handlers come back."""

    def interrupt(*_):
        raise KeyboardInterrupt

    handlers = {signal.SIGTERM: lambda *_: pytest.fail("the earlier handler ran"), signal.SIGINT: interrupt}
    originals = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    yield
    assert {number: signal.signal(number, original) for number, original in originals.items()} == handlers


def outcome(address, topic, group=None):
    """Return the committed offset and the number of members."""
    group = group or topic
    with sync.Admin(address) as admin:
        offset = admin.groups.committed(group)[TopicPartition(topic, 0)].offset
        return offset, len(admin.groups.describe([group])[group].members)


def is_stopping(consumer):
    return consumer._running_call.worker.is_stopping


@pytest.mark.parametrize("number", SIGNALS)
def test_a_signal_closes_every_asyncio_consumer_after_its_running_handler(address, topic, number):
    async def work(group):
        async def handle(record):
            if record.offset == 3:
                waiting.append(group)
                await until(lambda: is_stopping(consumer))
                signal.raise_signal(signal.SIGTERM)  # a repeated one changes nothing

        consumer = Consumer(address, group=group, auto_offset_reset="earliest")
        await consumer.subscribe(topic)
        await consumer.process(handle, stop_on_signal=True)

    async def main():
        workers = asyncio.gather(*map(work, groups))
        await until(lambda: len(waiting) == len(groups))
        signal.raise_signal(number)
        await workers

    groups, waiting = [f"{topic}-a", f"{topic}-b"], []
    asyncio.run(main())
    assert [outcome(address, topic, group) for group in groups] == [(4, 0), (4, 0)]


@pytest.mark.parametrize("number", SIGNALS)
def test_a_signal_closes_the_blocking_consumer_after_its_running_handler(address, topic, number):
    def handle(record):
        if record.offset == 3:
            signal.raise_signal(number)
            wait_until(lambda: is_stopping(consumer._target))

    with sync.Consumer(address, group=topic, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        consumer.process(handle, stop_on_signal=True)
        assert outcome(address, topic) == (4, 0)


@pytest.mark.parametrize(("number", "count"), [(signal.SIGTERM, 0), (signal.SIGINT, 10)])
def test_sigterm_also_stops_later_calls_and_says_so_once_while_ctrl_c_does_not(address, topic, number, count, caplog):
    seen = []
    for group, handle in enumerate([lambda _: signal.raise_signal(number), seen.append, seen.append]):
        with sync.Consumer(address, group=f"{topic}-{group}", auto_offset_reset="earliest") as consumer:
            consumer.subscribe(topic)
            consumer.process(handle, stop_on_signal=True, until_end=True)
    assert len(seen) == 2 * count
    assert caplog.text.count("has received SIGTERM") == (number == signal.SIGTERM)


def test_a_signal_stops_a_replay_after_its_running_handler(address, topic):
    def handle(record):
        signal.raise_signal(signal.SIGTERM)
        wait_until(lambda: consumer._target._running_call._replay._is_stopping)

    policy = DeadLetters(f"{topic}.dead", bad=ZeroDivisionError)
    with sync.Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics(topic)
        consumer.process(lambda _: 1 / 0, on_error=policy, until_end=True)
        assert consumer.replay(handle, policy, stop_on_signal=True) == (1, 9)
    with sync.Consumer(address) as consumer:
        assert consumer.replay(lambda _: None, policy) == (9, 0)


def test_a_second_ctrl_c_does_not_wait_for_the_handler_whose_later_commit_is_held_back(address, topic):
    def handle(record):
        if record.offset == 3:
            signal.raise_signal(signal.SIGINT)
            wait_until(lambda: is_stopping(consumer._target))
            signal.raise_signal(signal.SIGINT)
            wait_until(is_closed.is_set)
            consumer.commit({TopicPartition(topic, 0): 10})
            has_committed.set()

    is_closed, has_committed = threading.Event(), threading.Event()
    with sync.Consumer(address, group=topic, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        with pytest.raises(KeyboardInterrupt):
            consumer.process(handle, stop_on_signal=True, drain_timeout_ms=10**6)
    assert outcome(address, topic) == (3, 0)
    is_closed.set()
    wait_until(has_committed.is_set)
    assert outcome(address, topic) == (3, 0)
    consumer.close()


@pytest.mark.parametrize("stop_on_signal", [True, False])
def test_a_long_wait_after_ctrl_c_is_explained(address, topic, monkeypatch, caplog, stop_on_signal):
    def handle(record):
        signal.raise_signal(signal.SIGINT)
        wait_until(lambda: "waiting for the running handlers" in caplog.text)

    monkeypatch.setattr(wait_notice, "NOTICE_SECONDS", 0.01)
    with sync.Consumer(address, group=topic, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        with nullcontext() if stop_on_signal else pytest.raises(KeyboardInterrupt):
            consumer.process(handle, stop_on_signal=stop_on_signal)
    assert caplog.text.count("press Ctrl-C to stop waiting") == 1
    assert outcome(address, topic) == (1, 0)


def test_the_handlers_return_after_an_error_and_another_thread_is_refused(address, topic):
    with sync.Consumer(address, group=topic, auto_offset_reset="earliest") as consumer, ThreadPoolExecutor() as pool:
        consumer.subscribe(topic)
        with pytest.raises(ValueError, match="needs the main thread"):
            pool.submit(consumer.process, print, stop_on_signal=True).result()
        with pytest.raises(ZeroDivisionError):
            consumer.process(lambda _: 1 / 0, stop_on_signal=True)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_gets_the_earlier_handlers():
    earlier = signal.getsignal(signal.SIGTERM)
    with stop_signals.calling(print), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        if (child := os.fork()) == 0:
            os._exit(signal.getsignal(signal.SIGTERM) is not earlier)
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize("number", SIGNALS)
def test_a_signal_lets_the_running_jobs_of_a_blocking_queue_worker_finish(address, topic, number):
    def handle(record):
        if record.offset == 2:
            signal.raise_signal(number)
            wait_until(lambda: consumer._target._running_call.worker.is_stopping)
        done.append((record.offset, record.delivery_count))

    with sync.Admin(address) as admin:
        admin.share_groups.alter_offsets(topic, {TopicPartition(topic, 0): 0})
    done = []
    with sync.ShareConsumer(address, group=topic) as consumer:
        consumer.subscribe(topic)
        consumer.process(handle, stop_on_signal=True)
        assert (len(done), consumer.status().problems) == (3, {"stopped": "the consumer is closed"})
    with sync.ShareConsumer(address, group=topic) as consumer:
        consumer.subscribe(topic)
        consumer.process(handle, concurrency=4, until_end=True)
    assert sorted(done) == [(offset, 1) for offset in range(10)]
