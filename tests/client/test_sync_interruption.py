"""Ctrl-C at every step of each kind of blocking call leaves the clients usable, and a poll consumes nothing."""

import asyncio
import gc
import itertools
import queue
import sys
import threading
import uuid

import pytest

from ottla.client import (
    FetchSettings,
    GroupSettings,
    ProducerSettings,
    RebalanceListener,
    TopicPartition,
    sync,
)
from ottla.client.admin.configs import ConfigResource
from ottla.client.consumer import loan
from ottla.client.runtime import loop_thread
from ottla.client.runtime.loop_thread import CallbackQueue, shared_loop
from ottla.common.config.resource_type import ResourceType
from ottla.testing.cluster import broker_in_thread
from tests.client.unusual_errors import Forwarding

pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited",  # interrupted before it could be scheduled
    "ignore::pytest.PytestUnraisableExceptionWarning",  # interrupted in a finalizer
)

SECONDS = 60
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "ottla.flush.policy": "os",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}


def sweep(call, check, prepare=lambda: None):
    """Interrupt `call` at its first step, then at its second, until it completes. Another thread runs each `check`.

    Python runs a signal handler when a function starts and after a C function returns.
    """
    for moment in itertools.count():
        steps = itertools.count()

        def interrupt(_frame, event, _argument, steps=steps, moment=moment):
            if event in ("call", "c_return") and next(steps) == moment:
                raise KeyboardInterrupt  # this also removes the profiler

        prepare()
        try:
            sys.setprofile(interrupt)
            call()
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
        assert threading.main_thread().is_alive()  # an interrupted `is_alive` can mark it as stopped
        in_other_thread(check)
        if next(steps) <= moment:
            assert moment > 0
            return


def in_other_thread(check):
    """A leaked reentrant lock blocks only other threads."""
    errors = queue.SimpleQueue()

    def run():
        try:
            check()
            errors.put(None)
        except BaseException as error:
            errors.put(error)

    threading.Thread(target=run, daemon=True).start()
    if error := errors.get(timeout=SECONDS):
        raise error


@pytest.fixture(scope="module")
def address():
    with broker_in_thread(SETTINGS) as running:
        yield running.address
    gc.collect()  # while this module's warning filters apply


@pytest.fixture(autouse=True)
def _collect_abandoned_coroutines():
    yield
    gc.collect(1)


@pytest.fixture
def topic(address):
    name = uuid.uuid4().hex
    with sync.Admin(address) as admin:
        admin.create_topic(name, partitions=1)
    return name


@pytest.fixture
def producer(address):
    with sync.Producer(address, settings=ProducerSettings(linger_ms=0, batch_size=300)) as producer:
        yield producer


def values(address, topic):
    with sync.Consumer(address, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
        consumer.assign_topics(topic)
        return [int(record.value) for record in consumer.records(until_end=True)]


PRODUCER_CALLS = {
    "send": lambda producer, topic, value: producer.send(topic, value),
    "enqueue and result": lambda producer, topic, value: producer.enqueue(topic, value).result(),
    "enqueue and flush": lambda producer, topic, value: (producer.enqueue(topic, value), producer.flush()),
    "send_many": lambda producer, topic, value: producer.send_many(topic, [value]),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PRODUCER_CALLS)
def test_a_producer_stays_usable_and_writes_nothing_twice(address, producer, topic, name):
    numbers, confirmed = itertools.count(), []

    def call():
        number = next(numbers)
        PRODUCER_CALLS[name](producer, topic, b"%d" % number)
        confirmed.append(number)

    sweep(call, check=call)
    stored = values(address, topic)
    assert len(stored) == len(set(stored))
    assert set(confirmed) <= set(stored)


@pytest.mark.slow
def test_an_interrupted_transaction_is_atomic_and_the_next_can_begin(address, topic):
    numbers, confirmed = itertools.count(step=2), []

    def transact():
        number = next(numbers)
        with producer.transaction():
            producer.enqueue(topic, b"%d" % number)
            producer.enqueue(topic, b"%d" % (number + 1))
        confirmed.append(number)

    with sync.Producer(address, settings=ProducerSettings(transactional_id=topic)) as producer:
        sweep(transact, check=transact)
    stored = values(address, topic)
    assert [number + 1 for number in stored[::2]] == stored[1::2]
    assert set(confirmed) <= set(stored)


def read_record(consumer, seen):
    seen += [consumer.next_record(SECONDS * 1000)]


def read_batch(consumer, seen):
    seen += consumer.next_batch(SECONDS * 1000, max_records=2).records[:]


def read_in_loop(consumer, seen):
    for record in consumer:
        seen += [record]
        break


@pytest.mark.slow
@pytest.mark.parametrize("deserializer", [None, int])
@pytest.mark.parametrize("has_loan", [False, True])
@pytest.mark.parametrize("read", [read_record, read_batch, read_in_loop])
def test_every_record_is_returned_once(address, producer, topic, monkeypatch, read, has_loan, deserializer):
    monkeypatch.setattr(loan, "LOAN_SECONDS", 1000)
    producer.send_many(topic, map(str, range(1000)))
    seen = []
    with sync.Consumer(address, auto_offset_reset="earliest", value_deserializer=deserializer) as consumer:

        def prepare():
            read_record(consumer, seen)
            if not has_loan:
                consumer.position(TopicPartition(topic, 0))

        consumer.assign_topics(topic)
        sweep(lambda: read(consumer, seen), lambda: read_batch(consumer, seen), prepare)
    assert [record.offset for record in seen] == list(range(len(seen)))


@pytest.mark.slow
def test_the_loop_never_waits_for_an_interrupted_callback():
    loop, callbacks, calls = shared_loop(), CallbackQueue(), []

    async def begin():
        calls.append(asyncio.create_task(callbacks.call(lambda: None)))

    async def wait():
        await asyncio.shield(calls[-1])

    def check():
        loop.run(wait(), callbacks)

    def prepare():
        assert not callbacks.is_in_callback
        loop.run(begin())

    sweep(check, check, prepare)


@pytest.mark.slow
def test_a_member_with_a_listener_can_subscribe_again(address, producer, topic):
    class Listener(RebalanceListener):
        def on_revoked(self, partitions):
            """Runs on the thread that unsubscribes."""

    def join():
        consumer.subscribe(topic, listener=Listener())
        assert consumer.next_record(SECONDS * 1000).offset == 0

    producer.send(topic, b"0")
    # An interrupted member may not leave its group. A static one replaces itself before its session expires.
    group = GroupSettings(group_id=topic, group_instance_id="static", enable_auto_commit=False)
    fetching = FetchSettings(auto_offset_reset="earliest", fetch_max_wait_ms=1)
    with sync.Consumer(address, group=group, settings=fetching) as consumer:
        sweep(consumer.unsubscribe, check=consumer.unsubscribe, prepare=join)


@pytest.mark.slow
def test_a_share_consumer_drops_no_record(address, producer, topic):
    with sync.Admin(address) as admin:
        admin.alter_configs({ConfigResource(ResourceType.GROUP, topic): {"share.auto.offset.reset": "earliest"}})
    producer.send_many(topic, map(str, range(1000)))
    seen = []

    def process():
        with consumer.processing(seen[-1]):
            pass

    with sync.ShareConsumer(address, group=topic) as consumer:
        consumer.subscribe(topic)
        sweep(lambda: read_record(consumer, seen), check=lambda: read_record(consumer, seen))
        assert [record.offset for record in seen] == list(range(len(seen)))
        sweep(process, check=lambda: read_record(consumer, seen))


def test_a_share_consumer_keeps_its_record_after_an_interrupt_that_forwards_its_attributes(address, producer, topic):
    class Interrupt(KeyboardInterrupt):
        __getattr__ = Forwarding.__getattr__

    interrupts = [Interrupt()]

    def deserialize(value):
        if interrupts:
            raise interrupts.pop()
        return value

    with sync.Admin(address) as admin:
        admin.alter_configs({ConfigResource(ResourceType.GROUP, topic): {"share.auto.offset.reset": "earliest"}})
    producer.send(topic, "job")
    with sync.ShareConsumer(address, group=topic, value_deserializer=deserialize) as consumer:
        consumer.subscribe(topic)
        with pytest.raises((Interrupt, KeyError)) as raised:  # a KeyError from `hasattr` would crash pytest's report
            consumer.next_batch(SECONDS * 1000)
        assert raised.type is Interrupt
        assert [(one.value, one.delivery_count) for one in consumer.next_batch(SECONDS * 1000)] == [(b"job", 1)]


@pytest.mark.slow
def test_a_derived_method_leaves_the_loop_running(address, topic):
    with sync.Admin(address) as admin:
        sweep(lambda: admin.describe_topic(topic), check=lambda: admin.describe_topic(topic))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [sync.Producer, sync.Consumer])
def test_closing_can_be_repeated(address, kind):
    clients = []
    sweep(lambda: kind.close(clients[-1]), lambda: clients.pop().close(), lambda: clients.append(kind(address)))


@pytest.mark.slow
def test_starting_the_loop_leaves_no_lock_behind(monkeypatch):
    running = shared_loop()
    monkeypatch.setattr(loop_thread, "_loops", [])
    monkeypatch.setattr(loop_thread, "LoopThread", lambda: running)
    sweep(shared_loop, check=lambda: (loop_thread._loops.clear(), shared_loop()), prepare=loop_thread._loops.clear)
