"""A worker for `test_rolling_deployment.py`: `python deployed_worker.py ADDRESS TOPIC PROTOCOL KIND`.

It prints each record that it has finished, and stops gracefully on SIGTERM. It also runs on release 0.6.0.
"""

import asyncio
import os
import signal
import sys
import time

from ottla.client import Consumer, GroupSettings, sync

ADDRESS, TOPIC, PROTOCOL, KIND = sys.argv[1:]
GROUP = GroupSettings(group_id=TOPIC, group_protocol=PROTOCOL, heartbeat_interval_ms=500, auto_commit_interval_ms=1000)


def seconds_for(key):
    return 0.25 if key == b"busy" else 0.002


def finish(partition, offset):
    os.write(1, b"%d %d\n" % (partition, offset))


async def run_asyncio():
    async def handle(record):
        await asyncio.sleep(seconds_for(record.key))
        finish(record.partition, record.offset)

    async with Consumer(ADDRESS, group=GROUP, auto_offset_reset="earliest") as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: asyncio.create_task(consumer.close()))
        await consumer.subscribe(TOPIC)
        await consumer.process(handle, concurrency=16)


def run_blocking():
    def handle(record):
        time.sleep(seconds_for(record.key))
        finish(record.partition, record.offset)

    with sync.Consumer(ADDRESS, group=GROUP, auto_offset_reset="earliest") as consumer:
        signal.signal(signal.SIGTERM, lambda *_: consumer.close())
        consumer.subscribe(TOPIC)
        consumer.process(handle, concurrency=16)


def run_confluent():
    import confluent_kafka

    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
    settings = {"bootstrap.servers": ADDRESS, "group.id": TOPIC, "group.protocol": PROTOCOL}
    consumer = confluent_kafka.Consumer(settings | {"auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    while not stops:
        if (message := consumer.poll(0.1)) is not None and message.error() is None:
            time.sleep(seconds_for(message.key()))
            finish(message.partition(), message.offset())
    consumer.close()


{"asyncio": lambda: asyncio.run(run_asyncio()), "blocking": run_blocking, "confluent": run_confluent}[KIND]()
