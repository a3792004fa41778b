"""However a program ends, a record whose processing may be unfinished is not committed, and a finished one is."""

import asyncio
import pickle
import signal
import subprocess
import sys
import threading
import time
import uuid
from contextlib import aclosing, closing, suppress
from functools import partial
from itertools import islice

import pytest

from ottla.client import Consumer, TopicPartition, sync
from ottla.common.protocol.apis import ApiKey
from ottla.testing.cluster import broker_in_thread
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, silence
from tests.client.scripted_group import GroupCluster
from tests.support.polling import wait_until

FINISHED, UNFINISHED = 3, 2
"""The committed offset after three records were read."""

# ---- asyncio


async def read(consumer):
    for _ in range(3):
        await consumer.next_record()


async def read_and_work(consumer):
    await read(consumer)
    await asyncio.sleep(100)


async def closes(consumer):
    await read(consumer)
    await consumer.close()


async def polls_in_tasks(consumer):
    for _ in range(3):
        await asyncio.create_task(consumer.next_record())
    await consumer.close()


async def awaits_its_worker(consumer):
    await asyncio.create_task(read(consumer))
    await consumer.close()


async def exits(consumer):
    with suppress(SystemExit):
        async with consumer:
            await read(consumer)
            sys.exit(0)


async def fails(consumer, ending=Consumer.close):
    with suppress(ZeroDivisionError):
        try:
            await read(consumer)
            raise ZeroDivisionError
        finally:
            await ending(consumer)


async def seeks_and_fails(consumer):
    async def seek_and_close(consumer):
        consumer.seek(T0, 4)
        await consumer.close()

    await fails(consumer, seek_and_close)


async def abandons_a_generator(consumer):
    async def records():
        async with consumer:
            await read(consumer)
            yield

    async with aclosing(records()) as generator:
        await anext(generator)


async def swallows_its_cancellation(consumer):
    async def work():
        with suppress(asyncio.CancelledError):
            await read_and_work(consumer)
        await consumer.close()

    task = asyncio.create_task(work())
    await asyncio.sleep(10)
    task.cancel()
    await task


async def cancels_its_worker(consumer):
    with suppress(TimeoutError):
        async with asyncio.timeout(10):
            await asyncio.create_task(read_and_work(consumer))
    await consumer.close()


async def outlives_a_failed_worker(consumer):
    async def work():
        await read(consumer)
        raise ZeroDivisionError

    await asyncio.wait([asyncio.create_task(work())])
    await consumer.close()


async def is_closed_by_another_task(consumer, poll=lambda it: it):
    for _ in range(3):
        await poll(consumer.next_record())
    await asyncio.create_task(consumer.close())


async def commits_part_of_a_batch(consumer):
    with suppress(ZeroDivisionError):
        async with consumer:
            await consumer.next_batch()
            await consumer.commit({T0: 2})
            raise ZeroDivisionError


async def leaves_a_batch(consumer, last=2, commits=False):
    await consumer.next_batch(max_records=2)
    for record in (await consumer.next_batch()).records:
        if commits:
            await consumer.commit({T0: record.offset + 1})
        if record.offset == last:
            break


async def polls_after_leaving_a_batch(consumer):
    next(iter((await consumer.next_batch(max_records=2)).records))
    await consumer.next_record()


async def closes_with_gather(consumer):
    await read(consumer)
    await asyncio.gather(consumer.close())


async def commits_before_gather(consumer):
    await read(consumer)
    await consumer.commit()
    await asyncio.gather(consumer.close())


async def searches_a_batch(consumer, when):
    records = (await consumer.next_batch(max_records=3)).records

    def search(now):
        for _ in range(200 * (now == when)):
            assert any(record.offset == 0 for record in records)

    search("before")
    for _ in records:
        search("within")
    search("after")


async def measures_and_then_leaves_a_batch(consumer, limit):
    await consumer.next_batch(max_records=2)
    records = (await consumer.next_batch()).records
    assert sum(len(record.value) for record in records) == 3
    for _ in islice(records, limit):
        pass


async def sends_part_of_a_decoded_batch(consumer):
    await consumer.next_batch(max_records=2)
    records = (await consumer.next_batch()).records
    assert len([record.value for record in records]) == 3
    assert not all(record.offset < 3 for record in records)


async def pickles_a_batch(consumer):
    batch = await consumer.next_batch(max_records=3)
    assert pickle.loads(pickle.dumps(batch)) == batch


@pytest.mark.parametrize("start", ["subscribe", "assign_topics"])
@pytest.mark.parametrize(
    ("program", "offset"),
    [
        (closes, FINISHED),
        (polls_in_tasks, FINISHED),
        (awaits_its_worker, FINISHED),
        (exits, UNFINISHED),
        (fails, UNFINISHED),
        (partial(fails, ending=Consumer.unsubscribe), UNFINISHED),
        (partial(fails, ending=lambda it: it.subscribe("other")), UNFINISHED),
        (seeks_and_fails, 4),
        (abandons_a_generator, UNFINISHED),
        (swallows_its_cancellation, UNFINISHED),
        (cancels_its_worker, UNFINISHED),
        (outlives_a_failed_worker, UNFINISHED),
        (is_closed_by_another_task, UNFINISHED),
        (partial(is_closed_by_another_task, poll=asyncio.create_task), UNFINISHED),
        (commits_part_of_a_batch, UNFINISHED),
        (leaves_a_batch, UNFINISHED),
        (partial(leaves_a_batch, last=3), UNFINISHED),
        (partial(leaves_a_batch, commits=True), FINISHED),
        (partial(leaves_a_batch, last=4), 5),
        (polls_after_leaving_a_batch, FINISHED),
        (pickles_a_batch, FINISHED),
        (closes_with_gather, UNFINISHED),
        *((partial(measures_and_then_leaves_a_batch, limit=limit), UNFINISHED) for limit in (0, 1)),
        (sends_part_of_a_decoded_batch, UNFINISHED),
        (partial(searches_a_batch, when="before"), FINISHED),
        *((partial(searches_a_batch, when=when), 0) for when in ("within", "after")),
    ],
)
def test_an_asyncio_program(start, program, offset):
    assert run(program, start) == offset


@pytest.mark.parametrize(
    ("program", "warning"),
    [
        *((program, None) for program in (closes, awaits_its_worker, partial(searches_a_batch, when="before"))),
        (commits_before_gather, None),
        *((program, "t-0 will be read again from offset 2") for program in (closes_with_gather, exits, leaves_a_batch)),
        (partial(searches_a_batch, when="after"), "t-0 will be read again from offset 0"),
    ],
)
def test_an_unclear_ending_draws_one_warning_that_names_the_remedy(caplog, program, warning):
    run(program, "subscribe")
    assert [warning in message and "call commit()" in message for message in caplog.messages] == [True] * bool(warning)


def run(program, start):
    cluster = GroupCluster(partitions=1)
    cluster.fill(0, *[b"v"] * 5)

    async def work():
        consumer = Consumer(BOOTSTRAP, group="g", enable_auto_commit=True, auto_offset_reset="earliest")
        await getattr(consumer, start)(TOPIC)
        await program(consumer)
        await consumer.close()

    cluster.run(work)
    return cluster.committed[0][0]


def test_close_gives_up_on_a_silent_coordinator_and_says_so(caplog):
    cluster = GroupCluster(partitions=1)
    cluster.fill(0, *[b"v"] * 5)

    async def work():
        async with Consumer(BOOTSTRAP, group="g", enable_auto_commit=True, auto_offset_reset="earliest") as consumer:
            await consumer.subscribe(TOPIC)
            await read(consumer)
            cluster.reply(ApiKey.OFFSET_COMMIT, *[silence] * 10)
            started = asyncio.get_running_loop().time()
        assert asyncio.get_running_loop().time() - started <= 30

    cluster.run(work)
    assert "auto-commit failed" in caplog.text


# ---- blocking


@pytest.fixture(scope="module")
def address():
    with broker_in_thread() as running:
        yield running.address


@pytest.fixture
def topic(address):
    name = uuid.uuid4().hex
    with sync.Producer(address) as producer:
        producer.send_many(name, ["v"] * 20)
    return name


def committed(address, topic):
    with sync.Admin(address) as admin:
        return admin.groups.committed(topic)[TopicPartition(topic, 0)].offset


def take(consumer):
    for record in consumer:
        if record.offset == 2:
            break


def breaks(consumer):
    with consumer:
        take(consumer)


def raises(consumer, error, block=lambda it: it):
    with suppress(error), block(consumer):
        take(consumer)
        raise error


def dismisses_ctrl_c_in_a_batch(consumer):
    consumer.next_batch(max_records=2)
    with consumer, suppress(KeyboardInterrupt):
        for _ in consumer.next_batch().records:
            raise KeyboardInterrupt


def drops_a_generator(consumer):
    def records():
        with consumer:
            yield from consumer

    take(records())


def is_closed_by_another_thread(consumer):
    take(consumer)
    thread = threading.Thread(target=consumer.close)
    thread.start()
    thread.join()


def is_closed_by_a_later_thread(consumer):
    """The system usually gives the second thread the id of the first."""
    for work in (partial(take, consumer), consumer.close):
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
        time.sleep(0.05)  # the id is free only some time after `join`


def is_signalled(consumer, make_handler):
    previous = signal.signal(signal.SIGUSR1, make_handler(consumer))
    try:
        take(consumer)
        signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, previous)


def handler_that_resets_itself(consumer):
    def handle(consumer, number, _):
        signal.signal(number, signal.SIG_IGN)
        consumer.close()

    return partial(handle, consumer)


def handler_that_deletes_its_arguments(consumer):
    def handle(number, frame):
        del number, frame
        consumer.close()

    return handle


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "offset"),
    [
        (breaks, FINISHED),
        (lambda it: (take(it), it.close()), FINISHED),
        (partial(raises, error=SystemExit), UNFINISHED),
        (partial(raises, error=KeyboardInterrupt), UNFINISHED),
        (partial(raises, error=KeyboardInterrupt, block=closing), UNFINISHED),
        (dismisses_ctrl_c_in_a_batch, UNFINISHED),
        (drops_a_generator, UNFINISHED),
        (is_closed_by_another_thread, UNFINISHED),
        (is_closed_by_a_later_thread, UNFINISHED),
        (partial(is_signalled, make_handler=lambda it: lambda *_: it.close()), UNFINISHED),
        (partial(is_signalled, make_handler=lambda it: lambda *_: it.unsubscribe()), UNFINISHED),
        (partial(is_signalled, make_handler=handler_that_resets_itself), UNFINISHED),
        (partial(is_signalled, make_handler=handler_that_deletes_its_arguments), UNFINISHED),
    ],
)
def test_a_blocking_program(address, topic, caplog, program, offset):
    with sync.Consumer(address, group=topic, enable_auto_commit=True, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        program(consumer)
        assert committed(address, topic) == offset
        wait_until(lambda: ("will be read again" in caplog.text) == (offset == UNFINISHED))


EXIT_HANDLER = """
import atexit, sys
from ottla.client import sync

address, topic = sys.argv[1:]
consumer = sync.Consumer(address, group=topic, enable_auto_commit=True)
atexit.register(consumer.close)
consumer.subscribe(topic)
for record in consumer:
    if record.offset == 2:
        sys.exit(0)
"""


INTERRUPTED_SHUTDOWN = """
import signal, threading
signal.signal(signal.SIGINT, signal.default_int_handler)
threading._register_atexit(signal.raise_signal, signal.SIGINT)  # where a thread pool waits for its workers
"""


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", INTERRUPTED_SHUTDOWN], ids=["plain", "Ctrl-C at exit"])
def test_an_exit_handler(address, topic, before):
    subprocess.run([sys.executable, "-c", before + EXIT_HANDLER, address, topic], check=True, timeout=100)
    assert committed(address, topic) == UNFINISHED
