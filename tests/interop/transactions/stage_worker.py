"""A worker of one stage: `stage_worker.py ADDRESS SOURCE TARGET TRANSACTIONAL_ID GROUP_PROTOCOL CLIENT`.

It copies numbers to the same partition of the target. Its group is named after the target, and rejects some numbers.
"""

import asyncio
import random
import sys
import time

from ottla.client import Consumer, DeadLetters, GroupSettings, NewRecord, Producer, ProducerSettings, sync

BAD_MULTIPLES = {"middle": 17, "last": 23}
SESSION_SECONDS = 4
TRANSACTION_SECONDS = 6


def main(address, source, target, transactional_id, protocol, client):
    def copy(record):
        if record.value % BAD_MULTIPLES[target] == 0:
            raise ArithmeticError
        return [NewRecord(target, record.value, key=record.key, partition=record.partition)]

    def handle_blocking(record):
        time.sleep(random.random() / 50)  # so that handlers finish out of order
        return copy(record)

    async def handle(record):
        await asyncio.sleep(random.random() / 50)
        return copy(record)

    async def run():
        async with Producer(address, **writing) as producer, Consumer(address, **reading) as consumer:
            await consumer.subscribe(source)
            print("subscribed", flush=True)
            await consumer.transform(handle, producer, **options)

    group = GroupSettings(
        group_id=target,
        group_protocol=protocol,
        session_timeout_ms=SESSION_SECONDS * 1000,
        heartbeat_interval_ms=500,
        enable_auto_commit=True,
    )
    reading = {
        "group": group,
        "auto_offset_reset": "earliest",
        "isolation_level": "read_committed",
        "value_deserializer": int,
    }
    settings = ProducerSettings(transactional_id=transactional_id, transaction_timeout_ms=TRANSACTION_SECONDS * 1000)
    writing = {"settings": settings, "value_serializer": str}
    options = {"concurrency": 8, "on_error": DeadLetters("dead", bad=ArithmeticError), "stop_on_signal": True}
    if client == "asyncio":
        asyncio.run(run())
        return
    with sync.Producer(address, **writing) as producer, sync.Consumer(address, **reading) as consumer:
        consumer.subscribe(source)
        print("subscribed", flush=True)
        consumer.transform(handle_blocking, producer, **options)


if __name__ == "__main__":
    main(*sys.argv[1:])
