"""The scripts on confluent-kafka that a user would write in place of `ottla produce` and `ottla consume`.

load ADDRESS REGISTRY TOPIC CSV_FILE SCHEMA_FILE
print ADDRESS REGISTRY TOPIC COUNT
"""

import csv
import json
import sys
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

CONVERTERS: Final = {"long": int, "double": float, "string": str}


def load(address: str, registry: str, topic: str, table: str, schema_file: str) -> None:
    schema, context = Path(schema_file).read_text(), SerializationContext(topic, "value")
    encode = AvroSerializer(SchemaRegistryClient({"url": registry}), schema)
    converters = {field["name"]: CONVERTERS[field["type"]] for field in json.loads(schema)["fields"]}
    producer = Producer({"bootstrap.servers": address, "queue.buffering.max.messages": 0})
    with open(table, newline="", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            producer.produce(topic, encode({name: converters[name](cell) for name, cell in row.items()}, context))
    assert producer.flush(60) == 0


def print_records(address: str, registry: str, topic: str, count: str) -> None:
    decode, context = AvroDeserializer(SchemaRegistryClient({"url": registry})), SerializationContext(topic, "value")
    consumer, left = Consumer({"bootstrap.servers": address, "group.id": topic}), int(count)
    consumer.assign([TopicPartition(topic, 0, 0)])
    while left:
        for message in consumer.consume(min(left, 1000), 1):
            print(json.dumps(decode(message.value(), context)))
            left -= 1


if __name__ == "__main__":
    {"load": load, "print": print_records}[sys.argv[1]](*sys.argv[2:])
