"""A transaction commits whole or not at all, also when sends fail early or calls are cancelled."""

import asyncio
from contextlib import suppress

import pytest

from ottla.client import Producer, ProducerSettings, sync
from ottla.client.serializers import PreparedSerializer
from ottla.errors import InvalidTopicException, MessageTooLarge, TransactionAbortable, UnknownTopicOrPartition
from tests.support.polling import until, wait_until


@pytest.fixture
def committed(ottla_broker):
    """Run a scenario and one more transaction, and return the values that the scenario committed."""

    async def produce(scenario, options):
        settings = ProducerSettings(transactional_id="bank")
        async with Producer(ottla_broker.address, settings=settings, **options) as producer:
            await scenario(producer)
            async with producer.transaction():
                await producer.enqueue("ledger", b"next")

    def values():
        return [record.value for record in ottla_broker.records("ledger")]

    def run(scenario, **options):
        ottla_broker.create_topic("ledger")
        asyncio.run(produce(scenario, options))
        wait_until(lambda: b"next" in values())
        return values()[:-1]

    return run


@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        ({"value": bytes(2_000_000)}, MessageTooLarge),
        ({"partition": 7}, UnknownTopicOrPartition),
        ({"topic": "no spaces"}, InvalidTopicException),
    ],
)
def test_a_refused_send_prevents_the_commit(committed, mistake, error):
    async def scenario(producer):
        await producer.begin_transaction()
        await producer.send_and_wait("ledger", b"debit")
        with suppress(error):
            await producer.enqueue(**{"topic": "ledger", "value": b"credit"} | mistake)
        with pytest.raises(error):
            await producer.commit_transaction()
        await producer.abort_transaction()

    assert committed(scenario) == []


def test_a_failed_lookup_for_the_partitioner_of_a_blocking_producer_prevents_the_commit(ottla_broker):
    settings = ProducerSettings(transactional_id="bank")
    with sync.Producer(ottla_broker.address, settings=settings, partitioner=lambda *_: 0) as producer:
        producer.begin_transaction()
        producer.send("ledger", b"debit")
        with suppress(InvalidTopicException):
            producer.send("no spaces", b"credit")
        with pytest.raises(InvalidTopicException):
            producer.commit_transaction()
        producer.abort_transaction()


def test_a_cancelled_send_prevents_the_commit(committed):
    async def scenario(producer):
        await producer.begin_transaction()
        await producer.enqueue("ledger", b"debit")
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await producer.enqueue("other", b"credit")
        with pytest.raises(TransactionAbortable):
            await producer.commit_transaction()
        await producer.abort_transaction()

    assert committed(scenario) == []


@pytest.mark.parametrize(
    "mistake",
    [
        lambda producer: producer.send("ledger", {"not": "serialized"}),
        lambda producer: producer.send("other", b"credit", timestamp_ms=-1),
        lambda producer: producer.send_offsets_to_transaction({("ledger", 0): -5}, "tellers"),
    ],
    ids=["at-once", "after-a-lookup", "offsets"],
)
def test_a_task_that_raises_while_the_commit_waits_prevents_it(committed, mistake):
    async def scenario(producer):
        with pytest.raises(TransactionAbortable) as refusal:
            async with producer.transaction():
                await producer.enqueue("ledger", b"debit")
                task = asyncio.create_task(mistake(producer))
        assert refusal.value.__cause__ is task.exception()

    assert committed(scenario) == []


def test_an_error_that_the_application_has_handled_leaves_the_transaction_usable(committed):
    async def scenario(producer):
        for _ in range(2):
            async with producer.transaction():
                with pytest.raises(TypeError):
                    await producer.enqueue("ledger", {"not": "serialized"})
                await producer.enqueue("ledger", b"dead letter")

    assert committed(scenario) == [b"dead letter"] * 2


@pytest.mark.parametrize("commits", [False, True])
def test_closing_warns_of_a_forgotten_commit(ottla_broker, caplog, commits):
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="bank")) as producer:
        producer.begin_transaction()
        producer.send("ledger", b"debit")
        if commits:
            producer.commit_transaction()
    assert ("without a commit" in caplog.text) is not commits


def test_a_commit_includes_a_send_that_is_waiting_for_metadata(committed):
    async def scenario(producer):
        async with producer.transaction():
            send = asyncio.create_task(producer.enqueue("ledger", b"credit"))
        await send

    assert committed(scenario) == [b"credit"]


@pytest.mark.parametrize(
    ("api", "is_repeated", "expected"),
    [("Produce", False, []), ("Produce", True, [b"a"]), ("EndTxn", False, [b"a"]), ("EndTxn", True, [b"a"])],
)
def test_a_cancelled_commit_does_not_block_the_producer(ottla_broker, committed, api, is_repeated, expected):
    async def scenario(producer):
        fault = ottla_broker.faults.delay(api, 0.5, times=1)
        await producer.begin_transaction()
        await producer.enqueue("ledger", b"a")
        commit = asyncio.create_task(producer.commit_transaction())
        await until(lambda: fault.hits)
        assert commit.cancel()
        await asyncio.wait([commit])
        if is_repeated:
            await producer.commit_transaction()

    assert committed(scenario) == expected


def test_a_commit_includes_offsets_that_a_task_is_about_to_send(ottla_broker, committed):
    async def scenario(producer):
        async with producer.transaction():
            await producer.enqueue("ledger", b"credit")
            offsets = asyncio.create_task(producer.send_offsets_to_transaction({("ledger", 0): 0}, "audit"))
        await offsets

    assert committed(scenario) == [b"credit"]
    assert ("ledger", 0) in ottla_broker.lag("audit")


def test_offsets_that_are_cancelled_behind_others_prevent_the_commit(committed):
    async def scenario(producer):
        await producer.begin_transaction()
        await producer.enqueue("ledger", b"credit")
        sends = [asyncio.create_task(producer.send_offsets_to_transaction({("ledger", 0): 0}, one)) for one in "ab"]
        await asyncio.sleep(0)
        sends[1].cancel()
        await asyncio.wait(sends)
        with pytest.raises(TransactionAbortable):
            await producer.commit_transaction()
        await producer.abort_transaction()

    assert committed(scenario) == []


def test_an_abort_that_has_waited_for_its_turn_does_not_end_the_next_transaction(committed):
    async def scenario(producer):
        await producer.begin_transaction()
        await producer.send_and_wait("ledger", b"aborted")
        calls = producer.abort_transaction, producer.begin_transaction, producer.abort_transaction
        first, begin, late = [asyncio.create_task(call()) for call in calls]
        await asyncio.gather(first, begin)
        with pytest.raises(RuntimeError, match="the transaction ended while this call was waiting"):
            await late
        await producer.enqueue("ledger", b"committed")
        await producer.commit_transaction()

    assert committed(scenario) == [b"committed"]


class SlowToPrepare(PreparedSerializer):
    def __init__(self):
        self.is_ready = asyncio.Event()

    async def prepare(self, topic, *, is_key):
        await self.is_ready.wait()
        return bytes


async def abort_during_a_send(producer):
    """Return the task of a send that still waits for its key's serializer."""
    await producer.begin_transaction()
    send = asyncio.create_task(producer.enqueue("ledger", b"aborted", key=b"k"))
    await asyncio.sleep(0)
    await producer.abort_transaction()
    return send


def test_a_send_that_has_waited_through_an_abort_does_not_join_the_next_transaction(committed):
    async def scenario(producer):
        send = await abort_during_a_send(producer)
        async with producer.transaction():
            serializer.is_ready.set()
            with pytest.raises(RuntimeError, match="the transaction ended while this call was waiting"):
                await send

    serializer = SlowToPrepare()
    assert committed(scenario, key_serializer=serializer) == []


def test_a_send_that_has_waited_through_an_abort_is_not_written_outside_a_transaction(committed):
    async def scenario(producer):
        send = await abort_during_a_send(producer)
        serializer.is_ready.set()
        with pytest.raises(RuntimeError, match="no transaction is open"):
            await send

    serializer = SlowToPrepare()
    assert committed(scenario, key_serializer=serializer) == []
