"""A `Batched` worker: `batch_worker.py ADDRESS DATABASE ROLE NAME GROUP_PROTOCOL CLIENT`.

The role `stage` has PostgreSQL check the numbers of topic `first`, and writes them to `middle`. The role `sink` inserts
those into a table. The database refuses some numbers in each role. Each call prints its outcome and its numbers.
"""

import asyncio
import os
import sys

import asyncpg

from ottla.client import Batched, Consumer, DeadLetters, GroupSettings, NewRecord, Producer, ProducerSettings, sync

BAD_MULTIPLES = {"stage": 101, "sink": 97}
SOURCES = {"stage": "first", "sink": "middle"}
TABLE = f"CREATE TABLE numbers (position serial, number int CHECK (number % {BAD_MULTIPLES['sink']} > 0))"
STATEMENTS = {
    "stage": f"SELECT 1 / (number % {BAD_MULTIPLES['stage']}) FROM unnest($1::int[]) AS number",
    "sink": "INSERT INTO numbers (number) SELECT unnest($1::int[])",
}
BAD = (asyncpg.DivisionByZeroError, asyncpg.CheckViolationError)
SESSION_SECONDS = 4


def main(address, database, role, name, protocol, client):
    async def handle(records):
        numbers, outcome = [record.value for record in records], "failed"
        try:
            connection = await asyncpg.connect(database)
            try:
                await connection.execute(STATEMENTS[role], numbers)
                outcome = "done"
            finally:
                connection.terminate()
        except BAD:
            outcome = "bad"
            raise
        except asyncio.CancelledError:
            outcome = "cancelled"
            raise
        finally:
            os.write(1, f"{outcome} {','.join(map(str, numbers))}\n".encode())
        if role == "stage":
            return [NewRecord("middle", record.value, key=record.key, partition=record.partition) for record in records]
        return None

    def work(consumer, producer, function):
        handler = Batched(function, max_records=50, max_wait_ms=200)
        options = {"concurrency": 3, "on_error": DeadLetters("dead", bad=BAD), "stop_on_signal": True}
        if role == "stage":
            return consumer.transform(handler, producer, **options)
        return consumer.process(handler, **options)

    async def run():
        async with Producer(address, **writing) as producer, Consumer(address, **reading) as consumer:
            await consumer.subscribe(SOURCES[role])
            await work(consumer, producer, handle)

    group = GroupSettings(
        group_id=role,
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
    writing = {
        "settings": ProducerSettings(transactional_id=name, transaction_timeout_ms=10_000),
        "value_serializer": str,
    }
    if client == "asyncio":
        asyncio.run(run())
        return
    with sync.Producer(address, **writing) as producer, sync.Consumer(address, **reading) as consumer:
        consumer.subscribe(SOURCES[role])
        work(consumer, producer, lambda records: asyncio.run(handle(records)))


if __name__ == "__main__":
    main(*sys.argv[1:])
