"""applications.py ADDRESS NAME STATE_FOLDER: copy NAME-in to NAME-out exactly once with the Python client NAME.

The loops abort at random. On an error they exit, and the test restarts them. Each imports its own client, because Quix
Streams needs a separate environment.
"""

import asyncio
import random
import sys

ADDRESS, NAME, STATE_FOLDER = sys.argv[1:]
SOURCE, TARGET = f"{NAME}-in", f"{NAME}-out"


def aborts():
    return random.random() < 0.25


def run_confluent():
    from confluent_kafka import Consumer, Producer, TopicPartition

    common = {"bootstrap.servers": ADDRESS, "reconnect.backoff.max.ms": 500}
    # After a re-bootstrap, librdkafka 2.16 never sends TxnOffsetCommit again.
    producer = Producer({**common, "transactional.id": NAME, "metadata.recovery.strategy": "none"})
    producer.init_transactions()
    group = {"group.id": NAME, "group.protocol": "consumer", "enable.auto.commit": False}
    consumer = Consumer({**common, **group, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 100})
    consumer.subscribe([SOURCE])
    while True:
        records = [record for record in consumer.consume(20, 0.05) if not record.error()]
        if not records:
            continue
        producer.begin_transaction()
        for record in records:
            producer.produce(TARGET, record.value(), record.value())
        ends = {one.partition(): TopicPartition(SOURCE, one.partition(), one.offset() + 1) for one in records}
        producer.send_offsets_to_transaction(list(ends.values()), consumer.consumer_group_metadata())
        producer.flush()
        if aborts():
            producer.abort_transaction()
            for partition, offset in {one.partition(): one.offset() for one in reversed(records)}.items():
                consumer.seek(TopicPartition(SOURCE, partition, offset))
        else:
            producer.commit_transaction()


async def run_aiokafka():
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition

    producer = AIOKafkaProducer(bootstrap_servers=ADDRESS, transactional_id=NAME)
    await producer.start()
    consumer = AIOKafkaConsumer(
        bootstrap_servers=ADDRESS,
        group_id=NAME,
        enable_auto_commit=False,
        auto_offset_reset="earliest",
        isolation_level="read_committed",
        fetch_max_wait_ms=100,
    )
    await consumer.start()
    # aiokafka lacks KIP-447, so a transactional id must own fixed partitions.
    consumer.assign([TopicPartition(SOURCE, number) for number in await producer.partitions_for(SOURCE)])
    while True:
        for partition, records in (await consumer.getmany(timeout_ms=1000, max_records=20)).items():
            await producer.begin_transaction()
            await asyncio.gather(*[await producer.send(TARGET, one.value, one.value) for one in records])
            await producer.send_offsets_to_transaction({partition: records[-1].offset + 1}, NAME)
            if aborts():
                await producer.abort_transaction()
                consumer.seek(partition, records[0].offset)
            else:
                await producer.commit_transaction()


async def run_ottla():
    from ottla.client import Consumer, GroupSettings, IsolationLevel, Producer, ProducerSettings

    group = GroupSettings(group_id=NAME, enable_auto_commit=False, session_timeout_ms=6000, heartbeat_interval_ms=500)
    async with (
        Producer(ADDRESS, settings=ProducerSettings(transactional_id=NAME)) as producer,
        Consumer(
            ADDRESS, group=group, isolation_level=IsolationLevel.READ_COMMITTED, auto_offset_reset="earliest"
        ) as consumer,
    ):
        await consumer.subscribe(SOURCE)
        while True:
            batch = await consumer.next_batch()
            await producer.begin_transaction()
            for record in batch.records:
                await producer.enqueue(TARGET, record.value, key=record.value)
            await producer.send_offsets_to_transaction({batch.partition: batch.next_offset}, consumer.group_metadata())
            await producer.flush()
            if aborts():
                await producer.abort_transaction()
                await consumer.seek_to_committed()
            else:
                await producer.commit_transaction()


def run_quix():
    from quixstreams import Application

    application = Application(
        ADDRESS,
        consumer_group=NAME,
        processing_guarantee="exactly-once",
        auto_offset_reset="earliest",
        commit_interval=0.2,
        state_dir=STATE_FOLDER,
        consumer_extra_config={"group.instance.id": NAME, "reconnect.backoff.max.ms": 500},
        producer_extra_config={"transactional.id": NAME, "reconnect.backoff.max.ms": 500},
    )
    source = application.topic(SOURCE, value_deserializer="bytes")
    application.dataframe(source).to_topic(application.topic(TARGET, value_serializer="bytes"))
    application.run()


if __name__ == "__main__":
    running = {"confluent": run_confluent, "aiokafka": run_aiokafka, "ottla": run_ottla, "quix": run_quix}[NAME]()
    if running is not None:
        asyncio.run(running)
