"""`process` of the blocking consumer. What it shares with the asyncio one is in `test_process.py`."""

import contextvars
import signal
import threading
import uuid
from collections import defaultdict

import pytest

from ottla.client import (
    Batched,
    DeadLetters,
    GroupSettings,
    NewRecord,
    ProducerSettings,
    RebalanceListener,
    Retry,
    Skip,
    TopicPartition,
    sync,
)
from ottla.testing.cluster import broker_in_thread
from tests.support.polling import wait_until

COUNT = 2000
KEYS = 8
PATIENCE_SECONDS = 60


@pytest.fixture(scope="module")
def address():
    with broker_in_thread() as running:
        yield running.address


@pytest.fixture
def topic(address):
    name = uuid.uuid4().hex
    with sync.Producer(address) as producer:
        for number in range(COUNT):
            producer.enqueue(name, str(number), key=str(number % KEYS))
    return name


@pytest.fixture
def consumer(address, topic):
    group = GroupSettings(group_id=topic, heartbeat_interval_ms=100)
    with sync.Consumer(address, group=group, enable_auto_commit=True, value_deserializer=int) as consumer:
        consumer.subscribe(topic)
        yield consumer
    wait_until(lambda: not any(thread.name.startswith("ottla-handler") for thread in threading.enumerate()))


@pytest.fixture
def committed(address, topic):
    with sync.Admin(address) as admin:
        yield lambda: admin.groups.committed(topic)[TopicPartition(topic, 0)].offset


def is_stopping(consumer):
    return consumer._target._running_call.worker.is_stopping


def test_keys_run_at_once_and_each_in_order_in_the_callers_context(consumer, committed):
    request = contextvars.ContextVar("request")
    request.set("caller's")
    together, seen = threading.Barrier(KEYS), defaultdict(list)

    def handler(record):
        if record.offset < KEYS:
            together.wait(PATIENCE_SECONDS)
        seen[request.get(), int(record.key)].append(record.value)

    consumer.process(handler, concurrency=KEYS, until_end=True, max_pending_records=100)
    assert seen == {("caller's", key): list(range(key, COUNT, KEYS)) for key in range(KEYS)}
    assert committed() == COUNT


@pytest.mark.slow
@pytest.mark.parametrize("error", [ValueError(), StopIteration(), SystemExit(1), KeyboardInterrupt()])
def test_the_handlers_own_error_is_raised_after_the_commit(consumer, committed, error):
    def handler(record):
        if record.offset == 700:
            raise error

    with pytest.raises(type(error)) as raised:
        consumer.process(handler)
    assert (raised.value is error, committed(), consumer.next_record().offset) == (True, 700, 700)


def test_on_error_may_block_and_use_a_client(address, topic, consumer, committed):
    def on_error(failed):
        if failed.attempts == 1:
            return Retry(0)
        producer.send(f"{topic}.dead", failed.record.value)
        return Skip()

    with sync.Producer(address) as producer:
        consumer.process(lambda it: 1 / (it.value % 1000), concurrency=4, on_error=on_error, until_end=True)
    assert committed() == COUNT
    with sync.Consumer(address, auto_offset_reset="earliest") as dead:
        dead.assign_topics(f"{topic}.dead")
        assert [record.value for record in dead.records(until_end=True)] == [b"0", b"1000"]


def test_dead_letters_are_stored_from_the_handlers_threads(address, topic, consumer, committed):
    policy = DeadLetters(f"{topic}.dead", bad=ZeroDivisionError)
    consumer.process(lambda it: 1 / (it.value % 1000), concurrency=4, on_error=policy, until_end=True)
    assert (committed(), consumer.status().dead_letters) == (COUNT, 2)
    with sync.Consumer(address, auto_offset_reset="earliest") as dead:
        dead.assign_topics(policy.topic)
        assert [record.value for record in dead.records(until_end=True)] == [b"0", b"1000"]


@pytest.mark.slow
def test_dead_letters_are_replayed_on_the_handlers_threads(topic, consumer):
    def unrun(record):
        yield

    policy, seen = DeadLetters(f"{topic}.dead", bad=ZeroDivisionError), []
    consumer.process(lambda it: 1 / (it.value % 500), on_error=policy, until_end=True)
    with pytest.raises(TypeError, match="without `yield`"):
        consumer.replay(unrun, policy)
    assert consumer.replay(lambda it: 1 / it.value, policy, concurrency=4) == (3, 1)
    assert consumer.replay(lambda it: seen.append((it.topic, it.value)), policy) == (1, 0)
    assert seen == [(topic, 0)]


def test_a_context_variable_does_not_reach_the_next_record(consumer):
    variable, seen = contextvars.ContextVar("variable", default=None), set()

    def handler(record):
        seen.add(variable.get())
        variable.set(record.offset)

    consumer.process(handler, until_end=True)
    assert seen == {None}


def test_an_async_handler_is_refused(consumer, committed):
    class Query:
        def __await__(self):
            raise NotImplementedError

    async def handler(record):
        raise NotImplementedError

    with pytest.raises(TypeError, match="never awaited"):
        consumer.process(handler)
    with pytest.raises(TypeError, match="coroutine"):
        consumer.process(lambda record: handler(record.value), on_error=lambda _: Skip())
    with pytest.raises(TypeError, match="returned a Query"):
        consumer.process(lambda _: Query(), until_end=True)
    assert committed() == 0


def test_a_handler_may_close_the_consumer_and_the_listener_runs_on_the_calling_thread(topic, consumer, committed):
    class Listener(RebalanceListener):
        def on_revoked(self, partitions):
            threads.append(threading.current_thread())

    threads = []
    consumer.subscribe(topic, listener=Listener())
    consumer.process(lambda record: record.offset == 5 and consumer.close())
    assert (committed(), threads) == (6, [threading.current_thread()])


@pytest.mark.slow
@pytest.mark.parametrize("way", ["thread", "signal handler", "Ctrl-C"])
def test_a_stop_waits_for_the_running_handler(consumer, committed, way):
    def interrupt(*_):
        if way == "Ctrl-C":
            raise KeyboardInterrupt
        consumer.close()

    def handler(record):
        if record.offset == 5:
            stopper.start()
            wait_until(lambda: is_stopping(consumer))

    stopper = threading.Thread(target=interrupt if way == "thread" else lambda: signal.raise_signal(signal.SIGINT))
    stopper.run = lambda run=stopper.run: contextvars.Context().run(run)  # as if no handler had started it
    previous = signal.signal(signal.SIGINT, interrupt)
    try:
        consumer.process(handler)
        assert way != "Ctrl-C"
    except KeyboardInterrupt:
        assert way == "Ctrl-C"
    finally:
        signal.signal(signal.SIGINT, previous)
    assert committed() == 6
    stopper.join()


def test_a_key_waits_for_its_abandoned_handler_when_the_partition_returns(address, topic, consumer, committed, caplog):
    events = []

    def handler(record):
        if record.key == b"0":
            events.append(record.offset)
            if events == [0]:
                wait_until(lambda: 1 in others)
                with sync.Consumer(address, group=topic) as visitor:  # makes the group rebalance
                    visitor.subscribe(f"{topic}.other")
                    wait_until(lambda: "abandoned" in caplog.text)
                wait_until(
                    lambda: (
                        assignments[1:] and any(one.pending_records for one in consumer.status().partitions.values())
                    )
                )
                events.append("the first handler ends")
        else:
            others.append(record.offset)

    class Listener(RebalanceListener):
        def on_assigned(self, partitions):
            assignments.append(partitions)

    others, assignments = [], []
    consumer.subscribe(topic, listener=Listener())
    consumer.process(handler, concurrency=2, until_end=True, drain_timeout_ms=0)
    assert events[:4] == [0, "the first handler ends", 0, KEYS]
    assert others.count(1) == 1
    assert committed() == COUNT


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "is_batched"), [(sync.Producer, False), (sync.LazyProducer, False), (sync.Producer, True)]
)
def test_transform_and_its_replay_serialize_on_the_handlers_threads(address, topic, committed, kind, is_batched):
    def serialize(number):
        threads.add(threading.current_thread().name.rpartition("-")[0])
        return str(number)

    def double(record):
        if record.value in bad:
            raise ArithmeticError
        return [NewRecord(f"{topic}.out", 2 * record.value, key=record.key)]

    handler = Batched(lambda records: [*map(double, records)]) if is_batched else double
    threads, bad, letters = set(), {7}, DeadLetters(f"{topic}.dead", bad=ArithmeticError)
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "value_deserializer": int}
    with (
        kind(address, settings=ProducerSettings(transactional_id=topic), value_serializer=serialize) as producer,
        sync.Consumer(address, group=topic, **options) as consumer,
        sync.Consumer(address, **options) as reader,
    ):
        consumer.subscribe(topic)
        consumer.transform(handler, producer, concurrency=KEYS, on_error=letters, until_end=True)
        bad.clear()
        assert consumer.replay(handler, letters, producer=producer) == (1, 0)
        reader.assign_topics(f"{topic}.out")
        outputs = [reader.next_record(PATIENCE_SECONDS * 1000).value for _ in range(COUNT)]
    assert outputs == [2 * number for number in range(COUNT) if number != 7] + [14]
    assert (threads, committed()) == ({"ottla-handler"}, COUNT)


def test_batches_run_on_threads_and_keep_the_order_of_each_key(topic, consumer, committed):
    def store(records):
        keys = {record.key for record in records}
        with lock:
            assert running.isdisjoint(keys)
            running.update(keys)
        try:
            if any(record.value == 700 for record in records):
                raise ArithmeticError
            stored.extend(record.value for record in records)
        finally:
            running.difference_update(keys)

    async def unrun(records):
        pass

    with pytest.raises(TypeError, match="never awaited"):
        consumer.process(Batched(unrun))
    lock, running, stored = threading.Lock(), set(), []
    on_error = DeadLetters(f"{topic}.dead", bad=ArithmeticError)
    consumer.process(Batched(store, max_records=100), concurrency=4, on_error=on_error, until_end=True)
    expected = [number for number in range(COUNT) if number != 700]
    assert sorted(stored, key=lambda number: number % KEYS) == sorted(expected, key=lambda number: number % KEYS)
    assert (committed(), consumer.status().dead_letters) == (COUNT, 1)
