"""`send_many` in both producers: it sends as a loop over `enqueue` would, and answers only for its own records."""

import asyncio
import itertools
import json
import threading

import pydantic
import pytest

from ottla.client import Producer, ProducerSettings, sync
from ottla.client.serializers import PreparedSerializer
from ottla.errors import InvalidRecord, MessageTooLarge, RequestTimedOut, TransactionAbortable

ROWS = [{"id": f"c{number % 50}", "number": number} for number in range(3000)]


async def awaited(values):
    for value in values:
        yield value


class Prepared(PreparedSerializer):
    async def prepare(self, topic, *, is_key):
        await asyncio.sleep(0)
        return lambda data: json.dumps([topic[0], is_key, data])


@pytest.fixture(params=["blocking", "asyncio", "async iterable"])
def send_many(request, ottla_broker):
    """Send to the topic `t` with a new producer. Its close would raise a failure that `send_many` has not reported."""

    def run(values, key=None, headers=(), **options):
        if request.param == "blocking":
            producer = sync.Producer(ottla_broker.address, **options)
            try:
                return producer.send_many("t", values, key=key, headers=headers)
            finally:
                producer.close()

        async def main():
            producer = Producer(ottla_broker.address, **options)
            await producer.start()
            try:
                source = values if request.param == "asyncio" else awaited(values)
                return await producer.send_many("t", source, key=key, headers=headers)
            finally:
                await producer.close()

        return asyncio.run(main())

    return run


def stored(broker, topic="t"):
    return sorted((record.partition, record.offset, record.key, record.value) for record in broker.records(topic))


def values_of(broker):
    return [record.value for record in broker.records("t")]


@pytest.mark.parametrize(
    "options",
    [
        {"value_serializer": json.dumps},
        {"value_serializer": Prepared(), "key_serializer": Prepared()},
        {"value_serializer": json.dumps, "partitioner": lambda topic, key, value, count: key[-1] % count},
        {"value_serializer": json.dumps, "settings": ProducerSettings(partitioner="fnv1a", buffer_memory=5000)},
    ],
    ids=["plain", "prepared", "a partitioner", "a small buffer"],
)
def test_records_are_stored_as_a_loop_stores_them(ottla_broker, send_many, options):
    for topic in ("t", "the-loop"):
        ottla_broker.create_topic(topic, partitions=3)
    with sync.Producer(ottla_broker.address, **options) as producer:
        for row in ROWS:
            producer.enqueue("the-loop", row, key=row["id"])
    assert send_many(iter(ROWS), key=lambda row: row["id"], **options) == len(ROWS)
    assert stored(ottla_broker) == stored(ottla_broker, "the-loop")


def test_every_record_gets_the_headers(ottla_broker, send_many):
    send_many(["a", None], headers=iter([("source", "backfill"), ("empty", None)]))
    assert [record.headers for record in ottla_broker.records("t")] == [(("source", b"backfill"), ("empty", None))] * 2


def test_invalid_headers_are_refused_before_a_value_is_read(send_many):
    source = iter(["a"])
    with pytest.raises(TypeError, match=r"headers\[count\]"):
        send_many(source, headers={"count": 1})
    assert list(source) == ["a"]


def test_each_value_is_serialized_in_the_callers_thread_before_the_next_is_read(ottla_broker, send_many):
    threads = set()

    def reused():
        row = {}
        for row["number"] in range(3):
            yield row

    def dump(data):
        threads.add(threading.current_thread())
        return json.dumps(data)

    send_many(reused(), key=lambda row: row, key_serializer=dump, value_serializer=dump)
    assert threads == {threading.current_thread()}
    assert stored(ottla_broker) == [(0, at, b'{"number": %d}' % at, b'{"number": %d}' % at) for at in range(3)]


@pytest.mark.parametrize("error", [ValueError, RequestTimedOut, StopIteration])
@pytest.mark.parametrize("culprit", ["source", "key", "serializer"])
def test_the_values_before_an_error_of_the_application_are_delivered(ottla_broker, send_many, culprit, error):
    def passing(name):
        def call(value):
            if name == culprit and value == "bad":
                raise error
            return value

        return call

    source = (passing("source")(value) for value in ("a", "b", "bad", "c"))
    with pytest.raises((error, RuntimeError)):  # a generator or coroutine converts `StopIteration`
        send_many(source, key=passing("key"), value_serializer=passing("serializer"))
    assert values_of(ottla_broker) == [b"a", b"b"]


def test_nothing_follows_a_record_that_is_too_large(ottla_broker, send_many):
    with pytest.raises(MessageTooLarge):
        send_many(itertools.chain([b"a", bytes(2 << 20)], itertools.repeat(b"b")))
    assert values_of(ottla_broker) == [b"a"]


def test_a_refusal_by_the_broker_ends_an_endless_source_and_is_raised_once(ottla_broker, send_many):
    ottla_broker.create_topic("t", configs={"cleanup.policy": "compact"})
    with pytest.raises(InvalidRecord) as raised:
        send_many(itertools.repeat(b"no key"), settings=ProducerSettings(buffer_memory=100_000))
    assert raised.value.__context__ is None


def test_records_are_followed_through_the_split_of_their_batch(ottla_broker, send_many):
    ottla_broker.create_topic("t", configs={"max.message.bytes": "1000"})
    assert send_many([bytes(300)] * 20) == 20
    assert len(values_of(ottla_broker)) == 20
    with pytest.raises(MessageTooLarge, match=r"t-0: a batch of 2070 bytes .* max\.message\.bytes") as raised:
        send_many([bytes(300)] * 5 + [bytes(2000)])
    assert raised.value.__context__ is None


def test_the_source_is_not_read_far_ahead_of_the_broker(ottla_broker):
    ottla_broker.create_topic("t")
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(buffer_memory=200_000)) as producer:

        def source():
            for number in range(1000):
                assert number - producer.delivered_count < 150
                yield bytes(10_000)

        assert producer.send_many("t", source()) == 1000


@pytest.mark.parametrize("arguments", [{"values": "text"}, {"values": {"a": 1}}, {"values": ["a"], "key": "kitchen"}])
def test_arguments_that_would_be_misread_are_refused(ottla_broker, arguments):
    with sync.Producer(ottla_broker.address) as producer:
        with pytest.raises(TypeError, match="expected"):
            producer.send_many("t", **arguments)
        with pytest.raises(TypeError, match="expected"):
            producer.call(lambda it: it.send_many("t", **arguments))


class Order(pydantic.BaseModel):
    item: str


class Orders(pydantic.RootModel[list[str]]):
    def __iter__(self):
        return iter(self.root)


@pytest.mark.parametrize("library", ["pandas", "polars", "pydantic"])
def test_a_frame_or_model_is_refused_instead_of_stored_as_its_columns(ottla_broker, library):
    values = Order(item="tea") if library == "pydantic" else pytest.importorskip(library).DataFrame({"item": ["tea"]})
    with sync.Producer(ottla_broker.address, value_serializer=str) as producer:
        with pytest.raises(TypeError, match="expected"):
            producer.send_many("t", values)
        with pytest.raises(TypeError, match="expected"):
            producer.call(lambda it: it.send_many("t", values))


def test_a_model_that_iterates_over_its_items_is_accepted(ottla_broker, send_many):
    send_many(Orders(["tea", "cake"]))
    assert values_of(ottla_broker) == [b"tea", b"cake"]


def test_another_records_failure_is_left_to_flush(ottla_broker):
    ottla_broker.create_topic("compacted", configs={"cleanup.policy": "compact"})

    async def main():
        async with Producer(ottla_broker.address) as producer:
            await producer.enqueue("compacted", b"no key")
            assert await producer.send_many("t", [b"a"]) == 1
            with pytest.raises(InvalidRecord):
                await producer.flush()

    asyncio.run(main())


def test_a_cancelled_call_leaves_its_failures_to_flush(ottla_broker):
    ottla_broker.create_topic("t", configs={"cleanup.policy": "compact"})

    async def main():
        is_read = asyncio.Event()

        async def source():
            yield b"no key"
            is_read.set()
            await asyncio.Event().wait()

        async with Producer(ottla_broker.address) as producer:
            task = asyncio.create_task(producer.send_many("t", source()))
            await is_read.wait()
            task.cancel()
            with pytest.raises(InvalidRecord):
                await producer.flush()

    asyncio.run(main())


def test_an_async_source_may_wait_for_its_earlier_records(ottla_broker):
    async def main():
        async with Producer(ottla_broker.address) as producer:

            async def source():
                for count in (1, 2):
                    yield b"value"
                    await asyncio.to_thread(ottla_broker.wait_for_records, "t", count)

            return await producer.send_many("t", source())

    assert asyncio.run(main()) == 2


TRANSACTIONAL = ProducerSettings(transactional_id="loader")


def test_a_blocking_source_may_end_transactions_between_its_values(ottla_broker):
    with sync.Producer(ottla_broker.address, settings=TRANSACTIONAL) as producer:

        def source():
            for end, value in ((producer.commit_transaction, b"a"), (producer.abort_transaction, b"x")) * 2:
                producer.begin_transaction()
                yield from [value] * 500
                if value == b"x":
                    producer.flush()
                end()

        assert producer.send_many("t", source()) == 2000
        with pytest.raises(RuntimeError, match="no transaction is open"):
            producer.send_many("t", [b"outside"])
        with producer.transaction():
            producer.send_many("t", [b"last"])
    assert [record.value for record in ottla_broker.wait_for_records("t", 1001)] == [b"a"] * 1000 + [b"last"]


def test_a_transaction_has_all_values_or_none(ottla_broker):
    async def main():
        async with Producer(ottla_broker.address, settings=TRANSACTIONAL) as producer:
            with pytest.raises(RuntimeError, match="no transaction is open"):
                await producer.send_many("t", [b"outside"])

            await producer.begin_transaction()
            task = asyncio.create_task(producer.send_many("t", itertools.repeat(b"cancelled")))
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(TransactionAbortable):
                await producer.commit_transaction()
            await producer.abort_transaction()

            await producer.begin_transaction()
            task = asyncio.create_task(producer.send_many("t", [b"whole"] * 20_000))
            await asyncio.sleep(0)
            await producer.commit_transaction()
            assert await task == 20_000

    asyncio.run(main())
    assert [record.value for record in ottla_broker.wait_for_records("t", 20_000)] == [b"whole"] * 20_000


def test_a_commit_that_waits_for_the_values_fails_if_the_source_raises(ottla_broker):
    def source():
        yield b"half"
        raise ValueError

    async def main():
        async with Producer(ottla_broker.address, settings=TRANSACTIONAL) as producer:
            await producer.begin_transaction()
            calls = producer.send_many("t", source()), producer.commit_transaction()
            return await asyncio.gather(*calls, return_exceptions=True)

    _, refusal = asyncio.run(main())
    assert isinstance(refusal, TransactionAbortable)
    assert isinstance(refusal.__cause__, ValueError)


def test_an_async_source_may_begin_and_end_transactions(ottla_broker):
    async def main():
        async with Producer(ottla_broker.address, settings=TRANSACTIONAL) as producer:

            async def source():
                for value in (b"a", b"b"):
                    await producer.begin_transaction()
                    yield value
                    await producer.commit_transaction()

            return await producer.send_many("t", source())

    assert asyncio.run(main()) == 2
    assert [record.value for record in ottla_broker.wait_for_records("t", 2)] == [b"a", b"b"]


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt])
def test_a_close_delivers_what_a_blocking_source_gave_before_it_exited(ottla_broker, error):
    def source():
        yield from (b"a", b"b")
        raise error

    with pytest.raises(error), sync.Producer(ottla_broker.address) as producer:
        producer.send_many("t", source())
    assert values_of(ottla_broker) == [b"a", b"b"]


def test_a_flush_in_a_blocking_source_waits_for_its_earlier_values(ottla_broker):
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(buffer_memory=5000)) as producer:

        def source():
            for count in (100, 200):
                yield from [bytes(500)] * 100
                producer.flush()
                assert producer.delivered_count == count

        assert producer.send_many("t", source()) == 200


def test_a_blocking_call_that_is_refused_on_the_event_loop_reads_nothing(ottla_broker):
    source = iter([b"a"])
    with sync.Producer(ottla_broker.address) as producer:

        async def misuse(_):
            producer.send_many("t", source)

        with pytest.raises(RuntimeError, match="would deadlock"):
            producer.call(misuse)
    assert list(source) == [b"a"]
