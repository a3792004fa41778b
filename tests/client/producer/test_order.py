"""The blocking producer keeps a thread's order, and delivers or reports each record, whichever call has taken it."""

import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from ottla.client import ClusterSettings, ProducerSettings, sync
from ottla.client.errors import BufferFull, ClientClosed
from ottla.client.runtime import loop_thread
from ottla.errors import MessageTooLarge, UnknownTopicOrPartition
from tests.support.polling import wait_until


def opened(broker, **settings):
    cluster = ClusterSettings(allow_auto_create_topics=False)
    return sync.Producer(broker.address, settings=ProducerSettings(**settings), cluster=cluster)


def values(broker, topic="t"):
    return [record.value for record in broker.records(topic)]


@pytest.fixture
def ctrl_c(monkeypatch):
    """Return a function after which the calling thread's next wait for the loop is interrupted."""
    doomed, wait = set(), loop_thread._Call.wait

    def wait_or_raise(call):
        if threading.get_ident() in doomed:
            doomed.remove(threading.get_ident())
            raise KeyboardInterrupt
        wait(call)

    monkeypatch.setattr(loop_thread._Call, "wait", wait_or_raise)
    return lambda: doomed.add(threading.get_ident())


@pytest.mark.parametrize("call", ["enqueue", "send"])
def test_a_tombstone_from_the_source_follows_the_value_before_it(ottla_broker, call):
    ottla_broker.create_topic("t")
    with opened(ottla_broker) as producer:

        def changes():
            for _ in range(20):
                yield b"alice"
                getattr(producer, call)("t", None, key=b"alice")

        producer.send_many("t", changes(), key=lambda value: value)
    assert values(ottla_broker) == [b"alice", None] * 20


def test_values_that_were_read_before_ctrl_c_are_delivered_and_not_overtaken(ottla_broker, ctrl_c):
    numbers = itertools.count()
    with opened(ottla_broker) as producer:
        ctrl_c()
        with pytest.raises(KeyboardInterrupt):
            producer.send_many("t", (b"%1000d" % number for number in numbers))
        producer.enqueue("t", b"%d" % next(numbers))
        ottla_broker.create_topic("t")
    assert list(map(int, values(ottla_broker))) == list(range(next(numbers)))


def test_an_interrupted_send_is_not_stored_after_the_next_record(ottla_broker, monkeypatch):
    ottla_broker.create_topic("t")
    is_started, may_continue, start = threading.Event(), threading.Event(), loop_thread._Call.start

    def start_and_pause(call, loop):
        start(call, loop)  # the call's first step now precedes its cancellation
        is_started.set()
        may_continue.wait(30)

    def interrupt(_):
        is_started.wait(30)
        raise KeyboardInterrupt

    with opened(ottla_broker) as producer:
        producer.send("t", b"first")
        with monkeypatch.context() as patch:
            patch.setattr(loop_thread._Call, "start", start_and_pause)
            patch.setattr(loop_thread._Call, "wait", interrupt)
            with pytest.raises(KeyboardInterrupt):
                producer.send("t", b"interrupted")
        producer.enqueue("t", b"last")
        may_continue.set()
    assert values(ottla_broker)[-1] == b"last"


def test_a_failure_after_ctrl_c_is_counted_and_raised_by_flush(ottla_broker, ctrl_c):
    with opened(ottla_broker) as producer:
        ctrl_c()
        with pytest.raises(KeyboardInterrupt):
            producer.send_many("t", [b"a", bytes(1 << 19), bytes(1 << 20)])
        producer.enqueue("t", b"b")
        ottla_broker.create_topic("t")
        with pytest.raises(MessageTooLarge):
            producer.flush()
        assert (producer.delivered_count, producer.failed_count) == (3, 1)


def test_a_failed_call_takes_only_its_own_values_with_it_and_is_raised_once(ottla_broker):
    with opened(ottla_broker, max_request_size=1000) as producer:

        def source():
            yield bytes(2000)
            for _ in range(2000):  # more than the failed batches that the producer remembers
                yield b"dropped"
                producer.enqueue("t", b"kept")
            ottla_broker.create_topic("t")

        with pytest.raises(MessageTooLarge):
            producer.send_many("t", source())
    assert (values(ottla_broker), producer.failed_count) == ([b"kept"] * 2000, 2001)


def test_a_value_that_is_read_while_an_earlier_one_fails_is_not_stored(ottla_broker):
    ottla_broker.create_topic("t")
    with opened(ottla_broker, max_request_size=1000) as producer:

        def source():
            yield from (b"first", bytes(100_000))
            wait_until(lambda: producer.failed_count)
            yield b"late"

        with pytest.raises(MessageTooLarge):
            producer.send_many("t", source())
    assert values(ottla_broker) == [b"first"]


def test_an_enqueued_record_gets_its_own_lookup_behind_the_value_of_a_failed_call(ottla_broker):
    may_continue = threading.Event()
    with opened(ottla_broker, max_block_ms=1000) as producer:

        def source():
            yield b"first"
            wait_until(lambda: producer.failed_count)
            ottla_broker.create_topic("t")
            producer._loop._loop.call_soon_threadsafe(may_continue.wait)  # so the loop takes the next two together
            yield b"late"

        with ThreadPoolExecutor() as pool:
            load = pool.submit(producer.send_many, "t", source())
            try:
                wait_until(lambda: producer.failed_count and producer._inbox.records)
                producer.enqueue("t", b"kept")
            finally:
                may_continue.set()
            with pytest.raises(UnknownTopicOrPartition):
                load.result()
    assert values(ottla_broker) == [b"kept"]


def test_a_bulk_load_for_a_missing_topic_delays_no_other_topic(ottla_broker):
    ottla_broker.create_topic("t")
    with opened(ottla_broker, buffer_memory=5000) as producer, ThreadPoolExecutor() as pool:
        load = pool.submit(producer.send_many, "later", [bytes(1000)] * 100)
        wait_until(lambda: producer._target._pending_count() == 100)
        assert producer.enqueue("t", bytes(6000)).result().offset == 0
        assert producer.send_many("t", [b"prompt"]) == 1
        ottla_broker.create_topic("later")
        assert load.result() == 100


def test_a_failure_that_send_many_has_raised_is_neither_raised_nor_logged_by_the_close(ottla_broker, caplog):
    with opened(ottla_broker, max_request_size=1000) as producer:

        def source():
            yield from (bytes(2000), b"dropped", b"dropped")
            ottla_broker.create_topic("t")

        with pytest.raises(MessageTooLarge):
            producer.send_many("t", source())
        caplog.clear()
    assert (producer.failed_count, caplog.messages) == (3, [])


def test_nothing_follows_a_value_that_found_the_buffer_full(ottla_broker):
    ottla_broker.create_topic("t")
    with opened(ottla_broker, batch_size=1000, buffer_memory=3000, max_block_ms=50) as producer:
        producer.partitions_of("t")
        with ThreadPoolExecutor() as pool:
            with ottla_broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS"):
                load = pool.submit(producer.send_many, "t", (b"%900d" % number for number in itertools.count()))
                wait_until(lambda: producer.failed_count)
            with pytest.raises(BufferFull):
                load.result()
    assert list(map(int, values(ottla_broker))) == [0, 1, 2]


def test_a_close_ends_a_bulk_load_and_delivers_what_it_had_read(ottla_broker):
    ottla_broker.create_topic("t")
    producer = opened(ottla_broker)

    def source():
        yield b"before"
        producer.close()
        yield from itertools.repeat(b"after")

    with pytest.raises(ClientClosed):
        producer.send_many("t", source())
    assert values(ottla_broker) == [b"before"]


class Program:
    """One thread's random mix of calls. Its values are rising numbers, and its name is their key."""

    def __init__(self, producer, name, seed, ctrl_c):
        self.producer, self.name, self.ctrl_c = producer, name, ctrl_c
        self.random = random.Random(f"{seed}{name}")
        self.numbers = itertools.count()
        self.owed = set()
        """The numbers that must be stored."""

    def value(self):
        return b"%*d" % (self.random.choice((1, 1, 300, 3000)), next(self.numbers))

    def single(self):
        value, call = self.value(), self.random.choice((self.producer.enqueue,) * 4 + (self.producer.send,))
        call(self.random.choice("tu"), value, key=self.name)
        self.owed.add(int(value))

    def source(self):
        for _ in range(self.random.randrange(30)):
            value = self.value()
            self.owed.add(int(value))
            yield value
            if self.random.random() < 0.3:
                self.single()
            if self.random.random() < 0.02:
                raise self.random.choice((KeyboardInterrupt, LookupError))

    def many(self):
        self.producer.send_many(self.random.choice("tu"), self.source(), key=lambda _: self.name)

    def run(self):
        for _ in range(25):
            if self.random.random() < 0.3:
                self.ctrl_c()
            with suppress(KeyboardInterrupt, LookupError):
                self.random.choice((self.single, self.many, self.many, self.producer.flush))()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_any_mix_of_calls_and_interrupts_keeps_the_order_and_the_records(ottla_broker, ctrl_c, seed):
    for topic in "tu":
        ottla_broker.create_topic(topic)
    buffer_memory = (2000, 20_000, 1 << 20)[seed % 3]
    with opened(ottla_broker, batch_size=1000, buffer_memory=buffer_memory) as producer, ThreadPoolExecutor() as pool:
        programs = [Program(producer, name, seed, ctrl_c) for name in (b"a", b"b", b"c")]
        list(pool.map(Program.run, programs))
    assert producer.failed_count == 0
    topics = [ottla_broker.records(topic) for topic in "tu"]
    for program in programs:
        stored = [[int(record.value) for record in records if record.key == program.name] for records in topics]
        assert stored == [sorted(set(numbers)) for numbers in stored]
        assert program.owed <= set(itertools.chain(*stored))
