"""Measure Ottla's registry serializer against confluent-kafka's, in records per CPU second of one process.

The target: 0.7 of confluent-kafka's rate in each row.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, Final

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from benchmarks.report import Sheet, publish
from ottla.client.registry import RegistryClient, RegistrySerializer, Schema, SchemaType
from tests.support.registry import serve_with_registry

ROUNDS: Final = 7
SECONDS: Final = 0.1
FLAT: Final = {"id": 123456789, "customer": "Ann Miller", "city": "Prague", "total": 19.9, "paid": True, "items": 3}
LINE: Final = {"sku": "A-1000", "quantity": 2, "price": 4.5}
NESTED: Final = {**FLAT, "tags": ["new", "gift"], "lines": [LINE] * 5}
LOGICAL: Final = {"at": datetime(2026, 3, 4, tzinfo=UTC), "price": Decimal("19.90"), "note": "ring", "rank": None}
TYPES: Final = {  # in Avro, Protobuf and JSON Schema
    bool: ("boolean", "TYPE_BOOL", "boolean"),
    int: ("long", "TYPE_INT64", "integer"),
    float: ("double", "TYPE_DOUBLE", "number"),
    str: ("string", "TYPE_STRING", "string"),
}

type Serializer = Callable[[Any], object]


def avro_type(value: Any, name: str = "Order") -> Any:
    if isinstance(value, dict):
        fields = [{"name": key, "type": avro_type(each, "Line")} for key, each in value.items()]
        return {"type": "record", "name": name, "fields": fields}
    return {"type": "array", "items": avro_type(value[0], name)} if isinstance(value, list) else TYPES[type(value)][0]


def logical_type() -> Any:
    record = avro_type(FLAT)
    record["fields"] += [
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "note", "type": ["null", "string"]},
        {"name": "rank", "type": ["null", "int"]},
    ]
    return record


def json_type(value: Any) -> Any:
    if isinstance(value, dict):
        return {"type": "object", "properties": {key: json_type(each) for key, each in value.items()}}
    return (
        {"type": "array", "items": json_type(value[0])} if isinstance(value, list) else {"type": TYPES[type(value)][2]}
    )


def protobuf_class(order: dict[str, Any]) -> Any:
    file = FileDescriptorProto(name="order.proto", syntax="proto3")
    for name, example in (("Order", order), ("Line", LINE)):
        message = file.message_type.add(name=name)
        for number, (key, value) in enumerate(example.items(), 1):
            label, item = ("LABEL_REPEATED", value[0]) if isinstance(value, list) else ("LABEL_OPTIONAL", value)
            kind: Any = (
                {"type": "TYPE_MESSAGE", "type_name": ".Line"} if item is LINE else {"type": TYPES[type(item)][1]}
            )
            message.field.add(name=key, number=number, label=label, **kind)
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Order"))


def rows(url: str, client: SchemaRegistryClient) -> Iterator[tuple[str, Any, Serializer, Serializer]]:
    """Yield a label, a value, our serializer and theirs."""

    def pair(topic: str, schema: Any, theirs: Any) -> tuple[Serializer, Serializer]:
        ours = asyncio.run(RegistrySerializer(RegistryClient(url), schema).prepare(topic))
        return ours, partial(theirs, ctx=SerializationContext(topic, MessageField.VALUE))

    for label, value in (("flat", FLAT), ("nested", NESTED), ("logical", FLAT | LOGICAL)):
        text = json.dumps(logical_type() if label == "logical" else avro_type(value))
        yield f"Avro, {label}", value, *pair(f"avro-{label}", Schema(text), AvroSerializer(client, text))
    for label, value in (("flat", FLAT), ("nested", NESTED)):
        kind = protobuf_class(value)
        ours, theirs = pair(f"protobuf-{label}", kind, ProtobufSerializer(kind, client))
        yield f"Protobuf, {label} message", kind(**value), ours, theirs
        yield f"Protobuf, {label} dict", value, ours, partial(from_dict, kind, theirs)
    text = json.dumps(json_type(NESTED))
    yield "JSON Schema, nested", NESTED, *pair("json", Schema(text, SchemaType.JSON), JSONSerializer(text, client))


def from_dict(kind: Any, serialize: Serializer, value: dict[str, Any]) -> object:
    """confluent-kafka takes only messages, and a constructor is the fastest way to make one."""
    return serialize(kind(**value))


def rate(serialize: Serializer, value: Any) -> float:
    count, began = 0, time.thread_time()
    while (seconds := time.thread_time() - began) < SECONDS:
        for _ in range(100):
            serialize(value)
        count += 100
    return count / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    write, sheet = parser.parse_args().write, Sheet("Records per CPU second")
    with (
        tempfile.TemporaryDirectory(prefix="bench-encoding-") as scratch,
        serve_with_registry(Path(scratch)) as server,
        SchemaRegistryClient({"url": server.api.url}) as client,
    ):
        for label, value, ours, theirs in rows(server.api.url, client):
            assert ours(value) == theirs(value), label
            for _ in range(ROUNDS):
                our_rate, their_rate = rate(ours, value), rate(theirs, value)
                sheet.put("Ottla", label, our_rate)
                sheet.put("confluent-kafka", label, their_rate)
                sheet.put("Ratio", label, our_rate / their_rate)
    publish(sheet.format(), write, "encoding", ROUNDS)


if __name__ == "__main__":
    main()
