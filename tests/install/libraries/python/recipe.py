"""Starts the image with Testcontainers in both modes, and prints a record that has passed through each broker."""

from confluent_kafka import Consumer, Producer
from testcontainers.community.kafka import KafkaContainer


def round_trip(address, value):
    producer = Producer({"bootstrap.servers": address})
    producer.produce("notes", value)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": address, "group.id": "readers", "auto.offset.reset": "earliest"})
    consumer.subscribe(["notes"])
    print(consumer.poll(60).value().decode())
    consumer.close()


with KafkaContainer("ottla:8.0.0") as kafka:
    round_trip(kafka.get_bootstrap_server(), b"zookeeper")
with KafkaContainer("ottla:8.0.0").with_kraft() as kafka:
    round_trip(kafka.get_bootstrap_server(), b"kraft")
