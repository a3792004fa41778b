"""What many partitions cost the blocking client, beside confluent-kafka, in CPU time of the client's process.

    python -m benchmarks.client_partitions ADDRESS

A round trip sends one record and reads it, while all other partitions are assigned and idle.
"""

import sys
import time
from collections.abc import Callable
from typing import Final
from uuid import uuid4

from benchmarks.report import Sheet
from benchmarks.target import LoadFailed
from ottla.client import TopicPartition, sync

VALUE: Final = b"x" * 100
PARTITION_COUNTS: Final = (200, 2_000)
ROUND_TRIPS: Final = 300
KEYS: Final = [b"user-%d" % number for number in range(100_000)]
TIMEOUT_SECONDS: Final = 120


def _round_trip_ms(round_trip: Callable[[], object]) -> float:
    for number in range(-10, ROUND_TRIPS):
        if number == 0:
            started = time.process_time()
        if round_trip() is None:
            raise LoadFailed("a record did not arrive")
    return (time.process_time() - started) * 1000 / ROUND_TRIPS


def _ottla_round_trip(address: str, topic: str, partitions: int) -> float:
    with sync.Producer(address) as producer, sync.Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, number) for number in range(partitions)])

        def round_trip() -> object:
            producer.send(topic, VALUE, partition=0)
            return consumer.next_record(TIMEOUT_SECONDS * 1000)

        return _round_trip_ms(round_trip)


def _confluent_round_trip(address: str, topic: str, partitions: int) -> float:
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": address, "enable.idempotence": True})
    settings = {"bootstrap.servers": address, "group.id": "unused", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(settings)

    def round_trip() -> object:
        producer.produce(topic, VALUE, partition=0)
        producer.flush(TIMEOUT_SECONDS)
        return consumer.poll(TIMEOUT_SECONDS)

    try:
        consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in range(partitions)])
        return _round_trip_ms(round_trip)
    finally:
        consumer.close()


def _ottla_produce(address: str, topic: str) -> float:
    with sync.Producer(address) as producer:
        producer.send(topic, VALUE)
        started = time.process_time()
        for key in KEYS:
            producer.enqueue(topic, VALUE, key=key)
        producer.flush()
        return (time.process_time() - started) * 1000


def _confluent_produce(address: str, topic: str) -> float:
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": address, "enable.idempotence": True})
    producer.produce(topic, VALUE)
    producer.flush(TIMEOUT_SECONDS)
    started = time.process_time()
    for key in KEYS:
        producer.produce(topic, VALUE, key)
    if producer.flush(TIMEOUT_SECONDS):
        raise LoadFailed("confluent-kafka did not deliver all records")
    return (time.process_time() - started) * 1000


CLIENTS: Final = {
    "Ottla": (_ottla_round_trip, _ottla_produce),
    "confluent-kafka": (_confluent_round_trip, _confluent_produce),
}


def measure_partitions(address: str, rounds: int) -> Sheet:
    sheet = Sheet("CPU time, ms")
    with sync.Admin(address) as admin:
        for _ in range(rounds):
            for client, (round_trip, produce) in CLIENTS.items():
                for count in PARTITION_COUNTS:
                    admin.create_topic(topic := f"bench-{uuid4().hex[:8]}", partitions=count)
                    sheet.put(client, f"a round trip at {count:,} partitions", round_trip(address, topic, count))
                    if count == max(PARTITION_COUNTS):
                        sheet.put(client, f"{len(KEYS):,} records to {count:,} partitions", produce(address, topic))
                    admin.delete_topic(topic)
    return sheet


if __name__ == "__main__":
    print(measure_partitions(sys.argv[1], rounds=1).format())
