"""Records that Ottla's own producer does not write."""

from confluent_kafka import Producer


def produce_without_timestamps(address, topic, count):
    producer = Producer({"bootstrap.servers": address})
    for _ in range(count):
        producer.produce(topic, b"v", timestamp=-1)
    assert producer.flush(60) == 0
