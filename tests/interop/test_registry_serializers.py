"""Ottla's registry serializers write the bytes that confluent-kafka writes, and read them."""

import asyncio
import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from pydantic import BaseModel, Field

from ottla.client import sync
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer, Schema

AVRO_FIELDS = {
    "name": ("string", "Müller"),
    "note": (["null", "long", "string"], -(2**40)),
    "price": ({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}, Decimal("-19.90")),
    "day": ({"type": "int", "logicalType": "date"}, date(2026, 5, 14)),
    "at": ({"type": "long", "logicalType": "timestamp-millis"}, datetime(2026, 5, 14, 12, tzinfo=UTC)),
    "sizes": ({"type": "map", "values": {"type": "array", "items": "double"}}, {"a": [1.5], "b": []}),
}


def avro_case():
    fields = [{"name": name, "type": kind} for name, (kind, _) in AVRO_FIELDS.items()]
    text = json.dumps({"type": "record", "name": "shop.Order", "fields": fields})
    value = {name: content for name, (_, content) in AVRO_FIELDS.items()}
    return lambda client, conf: AvroSerializer(client, text, conf=conf), Schema(text), value, value


def json_case():
    text = json.dumps({"title": "Order", "type": "object", "properties": {"name": {"type": "string"}}})
    value = {"name": "Müller", "sizes": [1, 1.5, None]}
    return lambda client, conf: JSONSerializer(text, client, conf=conf), Schema(text, "JSON"), value, value


def protobuf_case():
    parcel = FileDescriptorProto(name="shop/parcel.proto", package="shop", syntax="proto3")
    parcel.message_type.add(name="Parcel").field.add(name="weight", number=1, type="TYPE_INT32", label="LABEL_OPTIONAL")
    order = FileDescriptorProto(name="shop/order.proto", package="shop", syntax="proto3", dependency=[parcel.name])
    order.message_type.add(name="First")
    order.message_type.add(name="Outer").nested_type.add(name="Order").field.add(
        name="parcel", number=1, type="TYPE_MESSAGE", label="LABEL_OPTIONAL", type_name=".shop.Parcel"
    )
    pool = descriptor_pool.DescriptorPool()
    for file in (parcel, order):
        pool.AddSerializedFile(file.SerializeToString())
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Outer.Order"))
    content = {"parcel": {"weight": 3}}
    return lambda client, conf: ProtobufSerializer(kind, client, conf), kind, kind(**content), content


@pytest.mark.parametrize("case", [avro_case, json_case, protobuf_case])
def test_records_are_the_same_as_confluent_kafkas(ottla_broker, case):
    their_serializer, schema, value, expected = case()
    registry = RegistryClient(ottla_broker.registry_url)
    ours = asyncio.run(RegistrySerializer(registry, schema).prepare("t"))(value)
    with SchemaRegistryClient({"url": ottla_broker.registry_url}) as client:
        context = SerializationContext("t", MessageField.VALUE, [])
        assert their_serializer(client, {"auto.register.schemas": False})(value, context) == ours
        bare = their_serializer(client, {"schema.id.serializer": header_schema_id_serializer})(value, context)
    ottla_broker.produce("t", ours)
    ottla_broker.produce("t", bare, headers=context.headers)
    reader = RegistryDeserializer(registry)
    with sync.Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("t")
        assert [consumer.next_record(60_000).value for _ in range(2)] == [expected] * 2


class Line(BaseModel):
    sku: str = Field(alias="SKU")
    price: Decimal


class Order(BaseModel):
    order_id: int = Field(alias="orderId")
    at: datetime
    lines: list[Line]
    note: str | None = None


def test_confluent_kafka_and_a_pydantic_model_read_each_others_records(ottla_broker):
    lines = [Line(SKU="tea", price=Decimal("19.90")), Line(SKU="dust", price=Decimal("1E-8"))]
    order = Order(orderId=1, at=datetime(2026, 5, 14, tzinfo=UTC), lines=lines)
    registry = RegistryClient(ottla_broker.registry_url)
    encode = asyncio.run(RegistrySerializer(registry, Order).prepare("t"))
    with SchemaRegistryClient({"url": ottla_broker.registry_url}) as client:
        context = SerializationContext("t", MessageField.VALUE, [])
        fields = JSONDeserializer(None, schema_registry_client=client)(encode(order), context)
        assert fields == order.model_dump(mode="json", by_alias=True)
        in_header = {"auto.register.schemas": False, "schema.id.serializer": header_schema_id_serializer}
        bare = JSONSerializer(encode.schema.text, client, conf=in_header)(fields, context)
    ottla_broker.produce("t", bare, headers=context.headers)
    reader = RegistryDeserializer(registry, into=Order)
    with sync.Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("t")
        assert consumer.next_record(60_000).value == order
