"""The Python clients of `pauses.py`: `python -m tests.cluster.hosts.timed_clients LIBRARY ADDRESS CLIENT...`.

Each CLIENT is one argument of the form "NAME TOPIC SETTING=VALUE...". It is a consumer if it has a `group.id`, and
otherwise a producer. For each record that is acknowledged or received, it prints "NAME PARTITION OFFSET TIME_MS".
"""

import asyncio
import sys
import time
from itertools import cycle
from threading import Thread

import confluent_kafka

from ottla.client import ClientProperties, Consumer, Producer
from tests.cluster.hosts.programs import PARTITIONS

PAUSE_SECONDS = 0.3
"""Between two records of a producer, so that the load stays light."""


def report(name, partition, offset):
    sys.stdout.write(f"{name} {partition} {offset} {int(time.time() * 1000)}\n")  # `print` would mix threads' lines
    sys.stdout.flush()


def confluent_producer(name, topic, settings):
    def delivered(error, record):
        if error is None:
            report(name, record.partition(), record.offset())

    producer = confluent_kafka.Producer(settings)
    for partition in cycle(range(PARTITIONS)):
        producer.produce(topic, name, partition=partition, on_delivery=delivered)
        time.sleep(PAUSE_SECONDS)
        producer.poll(0)


def confluent_consumer(name, topic, settings):
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe([topic])
    while True:
        record = consumer.poll()
        if record.error() is None:
            report(name, record.partition(), record.offset())


async def ottla_producer(name, topic, settings):
    async def send(partition):
        stored = await producer.send_and_wait(topic, name.encode(), partition=partition)
        report(name, partition, stored.offset)

    properties = ClientProperties(settings)
    producer = Producer(properties.bootstrap, cluster=properties.cluster_settings())
    async with producer, asyncio.TaskGroup() as tasks:
        for partition in cycle(range(PARTITIONS)):
            tasks.create_task(send(partition))
            await asyncio.sleep(PAUSE_SECONDS)


async def ottla_consumer(name, topic, settings):
    properties = ClientProperties(settings)
    consumer = Consumer(
        properties.bootstrap,
        cluster=properties.cluster_settings(),
        group=properties.group_settings(),
        enable_auto_commit=True,
    )
    async with consumer:
        await consumer.subscribe(topic)
        async for record in consumer:
            report(name, record.partition, record.offset)


def run(library, address, client):
    name, topic, *pairs = client.split()
    settings = {"bootstrap.servers": address} | dict(pair.split("=") for pair in pairs)
    is_consumer = "group.id" in settings
    if library == "ottla":
        work = ottla_consumer if is_consumer else ottla_producer
        asyncio.run(work(name, topic, settings))
    else:
        work = confluent_consumer if is_consumer else confluent_producer
        work(name, topic, settings)


if __name__ == "__main__":
    library, address, *clients = sys.argv[1:]
    for client in clients:
        Thread(target=run, args=(library, address, client)).start()
