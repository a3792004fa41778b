"""The blocking client under threads, worker processes, signals and re-entrant user code."""

import os
import pickle
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.client import GroupSettings, RebalanceListener, TopicPartition, sync
from ottla.errors import MessageTooLarge
from ottla.testing.cluster import broker_in_thread
from tests.client.unusual_errors import Forwarding


@pytest.fixture(scope="module")
def address():
    with broker_in_thread({"group.initial.rebalance.delay.ms": "0"}) as running:
        yield running.address


@pytest.fixture
def topic(address):
    name = uuid.uuid4().hex
    with sync.Admin(address) as admin:
        admin.create_topic(name, partitions=1)
    return name


@pytest.fixture
def producer(address):
    with sync.Producer(address, value_serializer=lambda number: b"%d" % number) as producer:
        yield producer


@pytest.fixture
def consumer(address, topic):
    group = GroupSettings(group_id=topic, enable_auto_commit=False)
    with sync.Consumer(address, group=group, auto_offset_reset="earliest", value_deserializer=int) as consumer:
        yield consumer


def take(consumer, count):
    return [consumer.next_record(30_000).value for _ in range(count)]


def test_threads_share_clients_and_close_ends_their_loops(producer, consumer, topic):
    consumer.subscribe(topic)
    seen, done = [], threading.Event()

    def read():
        for record in consumer:
            seen.append(record.value)
            if len(seen) >= 400:
                done.set()

    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(read) for _ in range(4)]
        futures += [pool.submit(producer.send_many, topic, range(first, 400, 4)) for first in range(4)]
        done.wait(60)
        consumer.close()
    assert [future.result() for future in futures] == [None] * 4 + [100] * 4
    assert sorted(seen) == list(range(400))


def test_a_generator_may_wait_for_its_own_earlier_records(producer, consumer, topic):
    consumer.assign_topics(topic)

    def chain():
        yield 0
        for _ in range(3):
            yield take(consumer, 1)[0] + 1

    assert producer.send_many(topic, chain()) == 4
    assert take(consumer, 1) == [3]


def test_send_many_delivers_the_values_before_a_failure(address, consumer, topic):
    with sync.Producer(address) as producer:
        with pytest.raises(TypeError):
            producer.send_many(topic, ["1", object(), "9"])
        with pytest.raises(MessageTooLarge):
            producer.send_many(topic, ["2", bytes(2 << 20), "9"])
        producer.send(topic, "3")
    consumer.assign_topics(topic)
    assert take(consumer, 3) == [1, 2, 3]


def test_serializers_may_use_clients_and_a_failure_loses_nothing(address, topic):
    failures = [KeyboardInterrupt, SystemExit]

    def convert(value):
        admin.describe_topic(topic)
        if value == b"b" and failures:
            raise failures.pop()
        return value

    with (
        sync.Admin(address) as admin,
        sync.Producer(address, value_serializer=convert) as producer,
        sync.Consumer(address, auto_offset_reset="earliest", value_deserializer=convert) as consumer,
    ):
        producer.send_many(topic, ["a", "b", "c"])
        consumer.assign_topics(topic)
        assert take(consumer, 1) == [b"a"]
        for error in failures[::-1]:
            with pytest.raises(error):
                take(consumer, 1)
        assert take(consumer, 2) == [b"b", b"c"]


def test_the_asyncio_client_keeps_its_serializers(producer, consumer, topic):
    producer.call(lambda it: it.send_and_wait(topic, 7))
    consumer.assign_topics(topic)
    assert consumer.call(lambda it: it.next_record(30_000)).value == 7


def test_a_plain_listener_runs_on_the_polling_thread_and_may_use_the_consumer(producer, consumer, topic):
    class Listener(RebalanceListener):
        def on_assigned(self, partitions):
            consumer.seek(partitions[0], 1)
            with pytest.raises(RuntimeError, match="listener cannot poll"):
                consumer.next_batch()

        def on_revoked(self, partitions):
            assert threading.current_thread() is polling_thread
            consumer.commit()

    polling_thread = threading.current_thread()
    producer.send_many(topic, range(3))
    consumer.subscribe(topic, listener=Listener())
    assert take(consumer, 1) == [1]
    consumer.unsubscribe()
    assert consumer.committed()[TopicPartition(topic, 0)].offset == 2


def test_a_plain_listener_may_close_the_consumer(consumer, topic):
    class Listener(RebalanceListener):
        def on_assigned(self, partitions):
            consumer.close()

        on_revoked = on_assigned

    consumer.subscribe(topic, listener=Listener())
    assert list(consumer) == []


def test_a_blocking_call_in_an_async_listener_raises_instead_of_hanging(producer, consumer, topic):
    class Listener(RebalanceListener):
        async def on_assigned(self, partitions):
            consumer.seek(partitions[0], 1)
            consumer.commit()

    producer.send_many(topic, range(2))
    consumer.subscribe(topic, listener=Listener())
    with pytest.raises(RuntimeError, match="plain `def`"):
        take(consumer, 1)
    assert take(consumer, 1) == [1]


def test_sys_exit_on_the_loop_does_not_stop_it(producer, topic):
    async def leave(_):
        sys.exit(3)

    with pytest.raises(SystemExit):
        producer.call(leave)
    assert producer.send(topic, 1).offset == 0


def test_a_client_cannot_be_pickled(producer):
    with pytest.raises(TypeError, match="each process"):
        pickle.dumps(producer)


WORKERS = """
import atexit, multiprocessing, signal, sys
from ottla.client import sync

address, topic = sys.argv[1:]

def send(value):
    with sync.Producer(address) as own:
        own.send(topic, value)

def use_inherited():
    try:
        with inherited:
            inherited.send(topic, "9")
    except RuntimeError as error:
        return str(error)

if __name__ == "__main__":
    with sync.Consumer(address) as consumer:
        consumer.assign_topics(topic)
        signal.signal(signal.SIGALRM, lambda *_: consumer.close())
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        assert list(consumer) == []
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    with sync.Producer(address) as inherited:
        inherited.send(topic, "0")
        with multiprocessing.get_context("fork").Pool(1) as pool:
            assert "fork" in pool.apply_async(use_inherited).get(30)
            pool.apply_async(send, "1").get(30)
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            pool.apply_async(send, "2").get(30)
        inherited.send(topic, "3")
    atexit.register(send, "4")
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_worker_processes_signal_handlers_and_exit_handlers(address, consumer, topic, tmp_path):
    script = tmp_path / "workers.py"
    script.write_text(WORKERS)
    subprocess.run([sys.executable, script, address.replace("127.0.0.1", "localhost"), topic], check=True, timeout=100)
    consumer.assign_topics(topic)
    assert take(consumer, 5) == [0, 1, 2, 3, 4]


def test_polling_continues_after_a_deserializer_error(address, consumer, topic):
    with sync.Producer(address) as producer:
        producer.send_many(topic, ["1", "bad", "3"])
    consumer.assign_topics(topic)
    assert take(consumer, 1) == [1]
    with pytest.raises(ValueError, match="bad"):
        take(consumer, 1)
    consumer.commit()
    assert [row.offset for row in consumer.committed().values() if row.offset] == [1]
    assert take(consumer, 1) == [3]


def test_a_poll_raises_a_listeners_error_that_forwards_its_attributes(consumer, topic):
    class Failing(RebalanceListener):
        def on_assigned(self, partitions):
            raise Forwarding

    consumer.subscribe(topic, listener=Failing())
    with pytest.raises(Forwarding):
        take(consumer, 1)


def test_a_closed_consumer_still_looks_up_offsets(producer, consumer, topic):
    producer.send(topic, 1)
    consumer.subscribe(topic)
    take(consumer, 1)
    consumer.commit()
    consumer.close()
    assert sum(consumer.end_offsets(consumer.committed()).values()) == 1
