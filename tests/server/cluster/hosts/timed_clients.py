"""The Python clients of `pauses.py`: `python -m tests.server.cluster.hosts.timed_clients LIBRARY ADDRESS CLIENT...`.

Each CLIENT is one argument of the form "NAME TOPIC SETTING=VALUE...". It is a consumer if it has a `group.id`, a loop
of transactions if it has a `transactional.id`, and otherwise a producer. For each record that is acknowledged,
committed or received, it prints "NAME PARTITION NUMBER TIME_MS".

A transaction writes to each partition and commits a group's offset. After any error, a new producer continues the loop.
"""

import asyncio
import sys
import time
from itertools import count, cycle
from threading import Thread

import confluent_kafka

from ottla.client import ClientProperties, Consumer, Producer, ProducerSettings
from ottla.errors import KafkaError
from tests.server.cluster.hosts.programs import PARTITIONS

PAUSE_SECONDS = 0.1
"""Between two records of a producer, so that the load stays light."""


def write_line(text):
    sys.stdout.write(f"{text}\n")  # `print` would mix threads' lines
    sys.stdout.flush()


def report(name, partition, offset):
    write_line(f"{name} {partition} {offset} {int(time.time() * 1000)}")


def confluent_producer(name, topic, settings):
    def delivered(error, record):
        if error is None:
            report(name, record.partition(), record.offset())

    producer = confluent_kafka.Producer(settings)
    for partition in cycle(range(PARTITIONS)):
        producer.produce(topic, name, partition=partition, on_delivery=delivered)
        time.sleep(PAUSE_SECONDS)
        producer.poll(0)


def report_commit(name, number):
    for partition in range(PARTITIONS):
        report(name, partition, number)


def confluent_transactions(name, topic, settings):
    numbers = count()
    consumer = confluent_kafka.Consumer({"group.id": name, "log_level": 0})
    group = consumer.consumer_group_metadata()
    consumer.close()
    while True:
        producer = confluent_kafka.Producer(settings)
        try:
            producer.init_transactions()
            for number in numbers:
                producer.begin_transaction()
                for partition in range(PARTITIONS):
                    producer.produce(topic, name, partition=partition)
                producer.send_offsets_to_transaction([confluent_kafka.TopicPartition(topic, 0, number)], group)
                producer.commit_transaction()
                report_commit(name, number)
                time.sleep(PARTITIONS * PAUSE_SECONDS)
        except confluent_kafka.KafkaException as error:
            write_line(f"{name} starts again after {error}")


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

    producer = Producer(settings["bootstrap.servers"])
    async with producer, asyncio.TaskGroup() as tasks:
        for partition in cycle(range(PARTITIONS)):
            tasks.create_task(send(partition))
            await asyncio.sleep(PAUSE_SECONDS)


async def ottla_transactions(name, topic, settings):
    numbers = count()
    while True:
        try:
            producer = Producer(settings["bootstrap.servers"], settings=ProducerSettings(transactional_id=name))
            async with producer:
                for number in numbers:
                    async with producer.transaction():
                        for partition in range(PARTITIONS):
                            await producer.enqueue(topic, name.encode(), partition=partition)
                        await producer.send_offsets_to_transaction({(topic, 0): number}, name)
                    report_commit(name, number)
                    await asyncio.sleep(PARTITIONS * PAUSE_SECONDS)
        except KafkaError as error:
            write_line(f"{name} starts again after {error}")


async def ottla_consumer(name, topic, settings):
    properties = ClientProperties(settings)
    consumer = Consumer(properties.bootstrap, group=properties.group_settings(), enable_auto_commit=True)
    async with consumer:
        await consumer.subscribe(topic)
        async for record in consumer:
            report(name, record.partition, record.offset)


def run(library, address, client):
    name, topic, *pairs = client.split()
    settings = {"bootstrap.servers": address} | dict(pair.split("=") for pair in pairs)
    kind = "consumer" if "group.id" in settings else "transactions" if "transactional.id" in settings else "producer"
    if coroutine := globals()[f"{library}_{kind}"](name, topic, settings):
        asyncio.run(coroutine)


if __name__ == "__main__":
    library, address, *clients = sys.argv[1:]
    for client in clients:
        Thread(target=run, args=(library, address, client)).start()
