"""The Python clients of a run, with default settings. Run this module with the arguments `NAME ADDRESS TOPIC...`.

Each runs until it is killed. A producer sends numbers to the partitions in turn, and prints the acknowledged ones.
"""

import asyncio
import sys
import time
from functools import partial
from itertools import count

from ottla.client import Consumer, GroupSettings, IsolationLevel, Producer, ProducerSettings, sync

PARTITIONS = 3
PAUSE_SECONDS = 0.2
COMMITTED = {"isolation_level": IsolationLevel.READ_COMMITTED, "auto_offset_reset": "earliest"}


def value(number):
    return b"%2000d" % number  # more than a packet


def acknowledged(number, sent_at, error, *_):
    if error is None:
        print("acked", number, int(sent_at * 1000), int(time.time() * 1000), flush=True)


def confluent(address, topic):
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": address})
    for number in count():
        report = partial(acknowledged, number, time.time())
        producer.produce(topic, value(number), partition=number % PARTITIONS, on_delivery=report)
        time.sleep(PAUSE_SECONDS)
        producer.poll(0)


async def _produce(producer, topic):
    async def send(number, sent_at):
        try:
            await producer.send_and_wait(topic, value(number), partition=number % PARTITIONS)
        except Exception as error:
            print("failed", number, repr(error), flush=True)
        else:
            acknowledged(number, sent_at, None)

    async with producer, asyncio.TaskGroup() as tasks:
        await send(0, time.time())  # concurrent calls that wait for the topic's metadata resume in any order
        for number in count(1):
            tasks.create_task(send(number, time.time()))
            await asyncio.sleep(PAUSE_SECONDS)


async def aiokafka(address, topic):
    from aiokafka import AIOKafkaProducer

    await _produce(AIOKafkaProducer(bootstrap_servers=address), topic)


async def ottla(address, topic):
    await _produce(Producer(address), topic)


async def pipeline(address, source, target):
    """Copy a topic exactly once. Any error ends the program, which is then restarted."""
    group = GroupSettings(group_id="pipeline", group_instance_id="pipeline", enable_auto_commit=False)
    async with (
        Producer(address, settings=ProducerSettings(transactional_id="pipeline")) as producer,
        Consumer(address, group=group, **COMMITTED) as consumer,
    ):
        await consumer.subscribe(source)
        while True:
            await asyncio.sleep(PAUSE_SECONDS)
            batches = [await consumer.next_batch()]
            while batch := await consumer.next_batch(0):
                batches.append(batch)
            async with producer.transaction():
                for batch in batches:
                    for record in batch.records:
                        await producer.enqueue(target, record.value)
                offsets = {batch.partition: batch.next_offset for batch in batches}
                await producer.send_offsets_to_transaction(offsets, consumer.group_metadata())


async def process(address, topic):
    async def handle(record):
        print("saw", record.partition, record.offset, int(record.value), flush=True)

    async with Consumer(address, group="process", **COMMITTED) as consumer:
        await consumer.subscribe(topic)
        await consumer.process(handle, concurrency=4)


def share(address, topic):
    with sync.ShareConsumer(address, group="share") as consumer:
        consumer.subscribe(topic)
        for record in consumer:
            with consumer.processing(record):
                print("saw", record.partition, record.offset, int(record.value), flush=True)


if __name__ == "__main__":
    if coroutine := globals()[sys.argv[1]](*sys.argv[2:]):
        asyncio.run(coroutine)
