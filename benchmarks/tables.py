"""A topic into pandas: `read_topic` versus the usual loops with confluent-kafka. Also the memory of the commands.

Records have eight flat fields, in one lz4 partition. Each reader also keeps the key, offset and timestamp.
The targets are ratios of 3 for JSON and 4 for Avro.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pandas
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from benchmarks.report import Sheet, progress, publish
from ottla.tables import read_topic
from ottla.testing import EmbeddedBroker
from tests.support.process import OTTLA

ROUNDS: Final = 3
DISTINCT_VALUES: Final = 10_000
FIELDS: Final = {
    **dict.fromkeys(("id", "quantity", "placed_ms"), "long"),
    **dict.fromkeys(("customer", "item", "state"), "string"),
    "price": "double",
    "gift": "boolean",
}
SCHEMA: Final = {"type": "record", "name": "Order", "fields": [{"name": n, "type": t} for n, t in FIELDS.items()]}
CONTEXT: Final = SerializationContext("avro", MessageField.VALUE)


def order(number: int) -> dict[str, Any]:
    texts = (f"customer-{number % 977}", f"item-{number % 89}", ("new", "paid", "sent")[number % 3])
    values = (number, number % 7, 1_777_896_000_000 + number, *texts, number % 9999 / 100, number % 5 == 0)
    return dict(zip(FIELDS, values, strict=True))


def fill(address: str, topic: str, records: int, encode: Callable[[Any], Any]) -> None:
    values = [encode(order(number)) for number in range(DISTINCT_VALUES)]
    producer = Producer({"bootstrap.servers": address, "compression.type": "lz4", "linger.ms": 50})
    for number in range(records):
        producer.produce(topic, values[number % DISTINCT_VALUES], str(number))
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()


def usual_loop(address: str, topic: str, records: int, decode: Callable[[Any], Any]) -> Any:
    consumer = Consumer({"bootstrap.servers": address, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    rows = []
    while len(rows) < records:
        for message in consumer.consume(min(10_000, records - len(rows)), 1):
            row = decode(message.value())
            row["_key"], row["_offset"], row["_timestamp"] = message.key(), message.offset(), message.timestamp()[1]
            rows.append(row)
    consumer.close()
    return pandas.DataFrame(rows)


def as_table(address: str, topic: str, registry: str) -> Any:
    return read_topic(address, topic, registry=registry, progress=False).to_pandas()


def rate(read: Callable[[], Any], records: int) -> float:
    started = time.process_time()
    assert len(read()) == records
    return records / (time.process_time() - started)


def peak_mb(*words: str) -> float:
    """A child inherits its parent's peak, so a small process stands in between."""
    waiter = "import os, subprocess, sys; _, status, used = os.wait4(subprocess.Popen(sys.argv[1:]).pid, 0)"
    done = subprocess.run(
        [sys.executable, "-c", f"{waiter}; print(used.ru_maxrss); sys.exit(bool(status))", *OTTLA, *words],
        stdout=subprocess.PIPE,
        check=True,
    )
    return int(done.stdout.split()[-1]) / 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    records, speed, memory = arguments.records, Sheet("Records per CPU second"), Sheet("Peak memory, MB")
    with EmbeddedBroker() as broker, tempfile.TemporaryDirectory(prefix="bench-tables-") as scratch:
        address, registry = broker.address, SchemaRegistryClient({"url": broker.registry_url})
        serialize, deserialize = AvroSerializer(registry, json.dumps(SCHEMA)), AvroDeserializer(registry)
        progress("filling the topics")
        fill(address, "json", records, json.dumps)
        fill(address, "avro", records, lambda value: serialize(value, CONTEXT))
        fill(address, "long", 10 * records, json.dumps)
        for _ in range(ROUNDS):
            for topic, decode in (("json", json.loads), ("avro", lambda data: deserialize(data, CONTEXT))):
                row = "JSON, `json.loads`" if topic == "json" else "Avro, `AvroDeserializer`"
                theirs = rate(partial(usual_loop, address, topic, records, decode), records)
                ours = rate(partial(as_table, address, topic, broker.registry_url), records)
                for system, value in (("confluent-kafka", theirs), ("`read_topic`", ours), ("Ratio", ours / theirs)):
                    speed.put(system, row, value)
        for topic, size in (("json", records), ("long", 10 * records)):
            query = f"select item, sum(quantity * price) from {topic} group by 1"
            file = os.path.join(scratch, f"{topic}.parquet")
            memory.put(f"{size:,} records", "`ottla export`", peak_mb("export", topic, file, "-q", "-b", address))
            memory.put(f"{size:,} records", "`ottla sql`, a sum by group", peak_mb("sql", query, "-q", "-b", address))
    publish(f"{speed.format()}\n\n{memory.format()}", arguments.write, "tables", ROUNDS)


if __name__ == "__main__":
    main()
