"""`enqueue` on the blocking producer: order, errors, a full buffer, transactions, and unclosed clients."""

import gc
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from ottla.client import ClusterSettings, Delivery, ProducerSettings, sync
from ottla.client.errors import BufferFull, ClientClosed, DeliveryExpired, TransactionAborted
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.runtime import loop_thread
from ottla.client.serializers import serialize_json
from ottla.common.records.builder import BatchBuilder
from ottla.errors import InvalidTopicException, MessageTooLarge, UnknownTopicOrPartition
from ottla.model import TopicPartition
from tests.support.polling import wait_until

NO_CREATION = ClusterSettings(allow_auto_create_topics=False)


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("t", configs={"max.message.bytes": "2000"})
    return ottla_broker


def values(broker, topic="t"):
    return [record.value for record in broker.records(topic)]


def opened(broker, **settings):
    return sync.Producer(broker.address, settings=ProducerSettings(**settings), cluster=NO_CREATION)


@pytest.mark.slow
def test_every_way_of_sending_keeps_its_place_in_the_order(broker):
    with opened(broker, batch_size=200, buffer_memory=600) as producer:
        first = [producer.enqueue("t", b"%d" % number) for number in range(100)]
        assert producer.send("t", b"100").offset == 100
        producer.enqueue("t", b"101")
        producer.send_many("t", [b"102"])
        last = producer.enqueue("t", "103", key="k", partition=0, headers={"h": "v"}, timestamp_ms=5)
    assert [delivery.result().offset for delivery in first] == list(range(100))
    assert last.result() == ("t", 0, 103, 5)
    assert values(broker) == [b"%d" % number for number in range(104)]
    assert broker.records("t")[-1].headers == (("h", b"v"),)
    with pytest.raises(ClientClosed):
        producer.enqueue("t", b"late")


def test_threads_share_a_small_buffer_and_each_keeps_its_order(broker):
    def fill(name):
        for number in range(300):
            producer.enqueue("t", b"%d" % number, key=name)

    with opened(broker, batch_size=1000, buffer_memory=3000) as producer, ThreadPoolExecutor() as pool:
        list(pool.map(fill, "abcd"))
    records = broker.records("t")
    for name in b"abcd":
        assert [int(record.value) for record in records if record.key[0] == name] == list(range(300))


@pytest.mark.slow
@pytest.mark.parametrize("end", ["flush", "close"])
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"value": bytes(3000)}, MessageTooLarge),
        ({"value": bytes(2 << 20)}, MessageTooLarge),
        ({"topic": "missing"}, UnknownTopicOrPartition),
        ({"topic": "not valid"}, InvalidTopicException),
        ({"topic": "\ud800"}, InvalidTopicException),
        ({"partition": 1}, UnknownTopicOrPartition),
    ],
    ids=["broker's limit", "client's limit", "missing topic", "invalid topic", "unencodable topic", "partition"],
)
def test_flush_and_close_raise_the_error_of_a_record_and_deliver_the_others(broker, end, arguments, error):
    with opened(broker, max_block_ms=0) as producer:
        producer.enqueue("t", b"before")
        failed = producer.enqueue(**{"topic": "t", "value": b"x"} | arguments)
        producer.enqueue("t", b"after")
        with pytest.raises(error):
            getattr(producer, end)()
        assert (failed.is_done, producer.failed_count) == (True, 1)
        with pytest.raises(error):
            failed.result()
    assert values(broker) == [b"before", b"after"]


def test_an_error_that_result_has_raised_is_not_raised_again(broker):
    with opened(broker) as producer:
        for is_late in (False, True):
            delivery = producer.enqueue("t", bytes(3000))
            wait_until(lambda: delivery.is_done or not is_late)  # noqa: B023
            with pytest.raises(MessageTooLarge):
                delivery.result()


@pytest.mark.slow
def test_a_missing_topic_delays_neither_the_caller_nor_other_topics(broker):
    with opened(broker) as producer:
        waiting = producer.enqueue("later", b"patient")
        assert producer.enqueue("t", b"prompt").result().offset == 0
        with pytest.raises(TimeoutError):
            waiting.result(timeout_ms=0)
        broker.create_topic("later")
    assert values(broker, "later") == [b"patient"]


def test_only_a_full_buffer_blocks_and_what_was_accepted_is_delivered(broker):
    with opened(broker, batch_size=1000, buffer_memory=5000, max_block_ms=50) as producer:
        producer.send("t", b"first")
        accepted = []
        with broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS"), pytest.raises(BufferFull):
            accepted.extend(producer.enqueue("t", bytes(900)) for _ in range(100))
        assert 5 <= len(accepted) <= 10
    assert len(values(broker)) == 1 + len(accepted)


def test_callbacks_run_before_flush_returns(broker):
    seen = []
    with opened(broker) as producer:
        for _ in range(50):
            producer.enqueue("t", b"x").add_done_callback(lambda done: seen.append(done.result().offset))
        producer.flush()
        assert seen == list(range(50))


def test_a_callback_can_enqueue_while_the_buffer_is_full(broker):
    broker.create_topic("receipts")
    with opened(broker, batch_size=1000, buffer_memory=4000) as producer:
        for _ in range(40):
            producer.enqueue("t", bytes(400)).add_done_callback(lambda _: producer.enqueue("receipts", bytes(900)))
        producer.flush()
    assert len(values(broker, "receipts")) == 40


def test_user_code_runs_on_the_calling_thread(broker):
    threads = set()

    def noting(result):
        threads.add(threading.current_thread())
        return result

    serializer, partitioner = (lambda value: noting(serialize_json(value))), (lambda *_: noting(0))
    with sync.Producer(broker.address, value_serializer=serializer, partitioner=partitioner) as producer:
        for number in range(2):
            producer.enqueue("t", [number])
    assert (values(broker), threads) == ([b"[0]", b"[1]"], {threading.current_thread()})


@pytest.mark.slow
def test_enqueued_records_belong_to_their_transaction(broker):
    with opened(broker, transactional_id="id") as producer:
        with pytest.raises(RuntimeError, match="no transaction is open"):
            producer.enqueue("t", b"outside")
        with producer.transaction():
            producer.enqueue("t", b"committed")
        producer.begin_transaction()
        producer.enqueue("t", b"aborted")
        waiting = producer.enqueue("later", b"aborted")
        producer.abort_transaction()
        with pytest.raises(TransactionAborted):
            waiting.result()
        with pytest.raises(MessageTooLarge), producer.transaction():
            producer.enqueue("t", b"partial")
            producer.enqueue("t", bytes(2 << 20))
        broker.create_topic("later")
        with producer.transaction():
            producer.enqueue("later", b"next")
    assert (values(broker), values(broker, "later")) == ([b"committed"], [b"next"])


def test_a_record_whose_transaction_ends_while_it_is_enqueued_does_not_join_the_next(broker):
    def number_that_is_outdated_at_once():
        """Another thread could make these calls just after `enqueue` has read the number."""
        number = transactions.number
        producer.abort_transaction()
        producer.begin_transaction()
        return number

    with opened(broker, transactional_id="id") as producer:
        transactions = producer._target.transactions
        transactions.open_number = number_that_is_outdated_at_once
        producer.begin_transaction()
        with pytest.raises(TransactionAborted, match="was ending when the record was enqueued"):
            producer.enqueue("t", b"late").result(30_000)
        producer.commit_transaction()
    assert values(broker) == []


def test_abandon_fails_and_logs_what_is_waiting(broker, caplog):
    producer = opened(broker)
    waiting = producer.enqueue("later", b"x")
    producer.abandon()
    assert "1 record failed" in caplog.text
    with pytest.raises(DeliveryExpired):
        waiting.result()


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, ZeroDivisionError])
def test_an_exception_is_not_replaced_and_the_records_are_delivered(broker, caplog, kind):
    with pytest.raises(kind), opened(broker) as producer:
        producer.enqueue("t", bytes(3000))
        producer.enqueue("t", b"delivered")
        raise kind
    assert values(broker) == [b"delivered"]
    assert "not all records were delivered" in caplog.text


@pytest.mark.parametrize("name", ["Admin", "Consumer", "Producer", "ShareConsumer"])
def test_a_dropped_client_is_closed(broker, name):
    def use():
        options = {"Consumer": {"group": "g", "enable_auto_commit": True}, "ShareConsumer": {"group": "g"}}
        client = getattr(sync, name)(broker.address, **options.get(name, {}))
        if name == "Producer":
            client.enqueue("t", b"kept")
        elif name != "Admin":
            client.subscribe("t")
            client.next_record(0)
        return client._target._cluster

    cluster = use()
    wait_until(lambda: gc.collect() >= 0 and not cluster.is_connected)
    assert values(broker) == ([b"kept"] if name == "Producer" else [])


def test_the_operations_of_an_admin_client_keep_it_open(broker):
    groups = sync.Admin(broker.address).groups
    gc.collect()
    assert groups.list_groups() == []


def test_the_flush_at_exit_includes_a_record_that_the_loop_is_moving(broker, monkeypatch):
    is_taken, may_continue = threading.Event(), threading.Event()
    with opened(broker, linger_ms=50_000) as producer:
        divert, run = producer._target._divert, producer._loop.run
        monkeypatch.setattr(
            producer._target, "_divert", lambda record: (is_taken.set(), may_continue.wait(), divert(record))
        )
        monkeypatch.setattr(producer._loop, "run", lambda work: (may_continue.set(), run(work))[1])
        delivery = producer.enqueue("t", b"x")
        is_taken.wait()
        sync.at_exit.exit_flush.flush()
        assert delivery.is_done


PROGRAM = """
import asyncio, os, sys
from ottla.client import Producer, ProducerSettings, sync
settings = ProducerSettings(linger_ms=50_000)
blocking = sync.Producer(sys.argv[1], settings=settings)
blocking.enqueue("t", b"flushed at exit")
if not os.fork():
    try:
        blocking.enqueue("t", b"child")
    except RuntimeError:
        sys.exit()
    sys.exit("the child's record would be lost")
os.wait()

async def main():
    await Producer(sys.argv[1], settings=settings).enqueue("t", b"lost")
asyncio.run(main())
"""

WORKER = """
import asyncio, multiprocessing, sys
from ottla.client import Producer, ProducerSettings, sync
settings = ProducerSettings(linger_ms=50_000)

def work():
    global blocking, other
    blocking, other = sync.Producer(sys.argv[1], settings=settings), Producer(sys.argv[1], settings=settings)
    blocking.enqueue("t", b"flushed at exit")
    asyncio.run(other.enqueue("t", b"lost"))
multiprocessing.get_context("fork").Process(target=work).start()
"""


@pytest.mark.slow
@pytest.mark.parametrize("program", [PROGRAM, WORKER], ids=["main process", "worker"])
def test_a_program_that_never_closes_its_producers_loses_nothing_in_silence(broker, program):
    command = [sys.executable, "-W", "ignore", "-c", program, broker.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stderr == "a producer was not closed, so 1 record may not have been delivered\n"
    assert values(broker) == [b"flushed at exit"]


FORKED_IN_C = """
import ctypes, mmap, os, sys, threading, time
from ottla.client import sync
if sys.argv[2] == "pid":
    def refuse(*_, **__):
        raise OSError
    mmap.mmap = refuse
elif sys.argv[2] == "emulator":
    class Page(mmap.mmap):
        def madvise(self, advice):
            pass
    mmap.mmap = Page
producer = sync.Producer(sys.argv[1])
is_held, may_continue = threading.Event(), threading.Event()
producer._loop._loop.call_soon_threadsafe(lambda: (is_held.set(), may_continue.wait()))
is_held.wait()
time.sleep(0.2)  # a thread that is waiting for the GIL during such a fork would block the child
producer.enqueue("t", b"parent")  # so the child inherits an inbox that need not wake the loop
if not ctypes.PyDLL(None).fork():
    try:
        producer.enqueue("t", b"child")
    except RuntimeError as error:
        print(error, flush=True)
    sync.at_exit.exit_flush.flush_last()
    os._exit(0)
os.wait()
may_continue.set()
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs fork, and tests a feature of Linux")
@pytest.mark.parametrize("marker", ["page", "pid", "emulator"])
def test_a_child_that_was_forked_without_the_hooks_of_python_cannot_enqueue(broker, marker):
    command = [sys.executable, "-c", FORKED_IN_C, broker.address, marker]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert "create a new client after a fork" in done.stdout
    assert not done.stderr
    assert values(broker) == [b"parent"]


@pytest.mark.parametrize(
    ("is_master", "options", "warnings"),
    [(True, {}, 1), (False, {"lazy-apps": True}, 0), (True, {"py-call-uwsgi-fork-hooks": True}, 0)],
)
def test_a_thread_in_the_master_of_uwsgi_causes_a_warning(monkeypatch, caplog, is_master, options, warnings):
    uwsgi = SimpleNamespace(masterpid=os.getpid if is_master else os.getppid, opt=options)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    monkeypatch.setattr(loop_thread, "_loops", [])
    monkeypatch.setattr(loop_thread, "LoopThread", lambda: SimpleNamespace(is_alive=True))
    assert loop_thread.shared_loop() is loop_thread.shared_loop()
    assert caplog.text.count("--lazy-apps") == warnings


def test_a_delivery_is_not_done_if_the_loop_splits_its_batch_during_the_check():
    def batch_with(is_done):
        loop = SimpleNamespace(create_future=lambda: SimpleNamespace(done=is_done))
        made = ProducerBatch(PartitionQueue(TopicPartition("t", 0)), BatchBuilder(), 0, 0.0, loop)
        made.count = 1
        return made

    def split():
        batch.parts = (batch_with(lambda: False), batch_with(lambda: False))
        return True

    batch = batch_with(split)
    assert not Delivery(batch, 0, 0).is_done
