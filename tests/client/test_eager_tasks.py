"""Under `asyncio.eager_task_factory`, a task begins inside `create_task`. Some seeds of the simulation use it too."""

import asyncio

import pytest

from ottla.client import Consumer, Producer, ProducerSettings, ShareConsumer


def run_eagerly(main):
    with asyncio.Runner() as runner:
        runner.get_loop().set_task_factory(asyncio.eager_task_factory)
        return runner.run(main)


async def send(address, **settings):
    async with Producer(address, settings=ProducerSettings(max_block_ms=10_000, **settings)) as producer:
        if "transactional_id" in settings:
            await producer.begin_transaction()
        await asyncio.gather(producer.send("t", b"job"), producer.send("other", b"job"))
        if "transactional_id" in settings:
            await producer.commit_transaction()


@pytest.mark.parametrize("settings", [{}, {"transactional_id": "id"}], ids=["plain", "transactional"])
def test_a_producer_finds_its_topics(ottla_broker, settings):
    run_eagerly(send(ottla_broker.address, **settings))
    assert [record.value for record in ottla_broker.records("t")] == [b"job"]


@pytest.mark.parametrize("kind", [Consumer, ShareConsumer])
def test_a_worker_gets_a_record(ottla_broker, kind):
    async def work():
        async with kind(ottla_broker.address, group="g") as consumer:
            await consumer.subscribe("t")
            await consumer.process(lambda record: values.append(record.value), until_end=True)

    values = []
    ottla_broker.produce("t", b"job")
    run_eagerly(work())
    assert values == [b"job"]
