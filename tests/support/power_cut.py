"""A real data directory in the state that a power cut can leave: some records are only in the journal."""

import os

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from tests.support.polling import wait_until
from tests.support.process import started

TOPIC = "orders"
SEGMENT = f"{TOPIC}-0/{0:020}.log"
JOURNALED = 3


def cut_power(directory, *settings):
    """Return the acknowledged values. The segment is torn within the first of the last `JOURNALED`."""
    values = []
    settings += "ottla.journal.bytes=4194304", "log.flush.offset.checkpoint.interval.ms=3600000"
    with started(directory, *settings) as broker:
        producer = Producer({"bootstrap.servers": broker.address, "linger.ms": 0, "log_level": 0})

        def is_journaled(size_bytes=20):
            values.append(os.urandom(size_bytes))
            producer.produce("other", b"a log that is written alone does not use the journal")
            producer.produce(TOPIC, values[-1])
            assert producer.flush(30) == 0
            journal = directory / "ottla-journal"
            return journal.exists() and values[-1] in journal.read_bytes()

        while not (directory / SEGMENT).with_name("resume-points").exists():
            assert not is_journaled(900_000) and len(values) < 5
        wait_until(is_journaled, "the journal")
        size_bytes = (directory / SEGMENT).stat().st_size
        assert all(is_journaled(40_000) for _ in range(JOURNALED))  # enough for a fetch to use sendfile
        broker.kill()
    os.truncate(directory / SEGMENT, size_bytes + 100)
    return values


def read_values(address):
    consumer = Consumer({"bootstrap.servers": address, "group.id": "unused", "enable.auto.commit": False})
    try:
        _, end_offset = consumer.get_watermark_offsets(TopicPartition(TOPIC, 0), 30)
        consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
        return [message.value() for message in consumer.consume(end_offset, 30)]
    finally:
        consumer.close()
