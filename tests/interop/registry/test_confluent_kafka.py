"""confluent-kafka's registry client and serializers, which behave the same on Confluent Schema Registry 8.3.1."""

import base64
import uuid

import pytest
from confluent_kafka import DeserializingConsumer, SerializingProducer, TopicPartition
from confluent_kafka.schema_registry import Schema, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from tests.support.registry import CITY, CITY_WITH_DEFAULT, WEIGHT, avro, json_schema, protobuf


@pytest.fixture
def name():
    """A unique name for a subject, a topic or a type."""
    return f"t{uuid.uuid4().hex}"


def parcel_file(name):
    file = FileDescriptorProto(name=f"{name}/parcel.proto", package=name, syntax="proto3")
    file.message_type.add(name="Parcel").field.add(name="weight", number=1, type="TYPE_INT32", label="LABEL_OPTIONAL")
    return file


def value_of(topic):
    return SerializationContext(topic, MessageField.VALUE, [])


# ---- Protobuf's two forms


def test_protobuf_text_is_served_as_a_descriptor(api, name):
    schema_id = api.register(name, protobuf(name, "int32 weight = 1;"))
    found = api.get(f"/schemas/ids/{schema_id}?format=serialized")
    assert found["schemaType"] == "PROTOBUF"
    (field,) = FileDescriptorProto.FromString(base64.b64decode(found["schema"])).message_type[0].field
    assert (field.name, field.number, field.type) == ("weight", 1, FieldDescriptorProto.TYPE_INT32)


def test_a_protobuf_descriptor_is_served_as_text(api, name):
    encoded = base64.b64encode(parcel_file(name).SerializeToString()).decode()
    schema_id = api.register(name, {"schemaType": "PROTOBUF", "schema": encoded})
    assert "int32 weight = 1;" in api.get(f"/schemas/ids/{schema_id}")["schema"]
    assert api.ok("POST", f"/subjects/{name}", protobuf(name, "int32 weight = 1;"))["id"] == schema_id


# ---- serializers


def test_an_avro_record_is_read_with_a_newer_schema(api, new_client, name):
    data = AvroSerializer(new_client(), avro(name, WEIGHT)["schema"])({"weight": 3}, value_of(name))
    assert data[:5] == b"\0" + api.get(f"/subjects/{name}-value/versions/1")["id"].to_bytes(4, "big")
    deserialize = AvroDeserializer(new_client(), avro(name, WEIGHT, CITY_WITH_DEFAULT)["schema"])
    assert deserialize(data, value_of(name)) == {"weight": 3, "city": "Prague"}


def test_a_guid_in_a_header_replaces_the_prefix(api, new_client, name):
    context, conf = value_of(name), {"schema.id.serializer": header_schema_id_serializer}
    data = AvroSerializer(new_client(), avro(name, CITY)["schema"], conf=conf)({"city": "Prague"}, context)
    guid = uuid.UUID(api.get(f"/subjects/{name}-value/versions/1")["guid"])
    assert (data, context.headers) == (b"\x0cPrague", [("__value_schema_id", b"\x01" + guid.bytes)])
    assert AvroDeserializer(new_client())(data, context) == {"city": "Prague"}


def test_a_json_record_round_trips(api, new_client, name):
    schema = json_schema(name, {"weight": "integer"})["schema"]
    data = JSONSerializer(schema, new_client())({"weight": 3}, value_of(name))
    assert api.get(f"/subjects/{name}-value/versions/1")["schemaType"] == "JSON"
    assert JSONDeserializer(None, schema_registry_client=new_client())(data, value_of(name)) == {"weight": 3}


def test_a_protobuf_record_with_imports_round_trips(api, new_client, name):
    parcel = parcel_file(name)
    imports = [parcel.name, timestamp_pb2.DESCRIPTOR.name]
    delivery = FileDescriptorProto(name=f"{name}/delivery.proto", package=name, syntax="proto3", dependency=imports)
    fields = delivery.message_type.add(name="Delivery").field
    for number, (field, kind) in enumerate(
        {"parcel": f".{name}.Parcel", "at": ".google.protobuf.Timestamp"}.items(), 1
    ):
        fields.add(name=field, number=number, type="TYPE_MESSAGE", label="LABEL_OPTIONAL", type_name=kind)
    pool = descriptor_pool.Default()
    for file in (parcel, delivery):
        pool.AddSerializedFile(file.SerializeToString())
    message_class = message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{name}.Delivery"))
    message = message_class(parcel={"weight": 3}, at={"seconds": 60})

    data = ProtobufSerializer(message_class, new_client())(message, value_of(name))

    references = api.get(f"/subjects/{name}-value/versions/1")["references"]
    assert references == [{"name": parcel.name, "subject": parcel.name, "version": 1}]
    assert ProtobufDeserializer(message_class, schema_registry_client=new_client())(data, value_of(name)) == message


def test_records_round_trip_through_the_broker(server, new_client, name):
    serializer = AvroSerializer(new_client(), avro(name, CITY)["schema"])
    producer = SerializingProducer({"bootstrap.servers": server.address, "value.serializer": serializer})
    producer.produce(name, value={"city": "Brno"}, partition=0)
    assert producer.flush(60) == 0
    settings = {"bootstrap.servers": server.address, "group.id": name}
    consumer = DeserializingConsumer(settings | {"value.deserializer": AvroDeserializer(new_client())})
    consumer.assign([TopicPartition(name, 0, 0)])
    assert consumer.poll(60).value() == {"city": "Brno"}
    consumer.close()


def test_the_client_manages_a_subject(new_client, name):
    client, subject = new_client(), f"{name}/a b"
    first, second = (Schema(avro(name, *fields)["schema"]) for fields in ([WEIGHT], [WEIGHT, CITY]))
    schema_id = client.register_schema(subject, first)
    assert not client.test_compatibility(subject, second)
    with pytest.raises(SchemaRegistryError, match="city") as raised:
        client.register_schema(subject, second)
    assert (raised.value.http_status_code, raised.value.error_code) == (409, 409)
    client.set_compatibility(subject, "forward")
    assert client.get_compatibility(subject) == "FORWARD"
    client.register_schema(subject, second)
    assert new_client().lookup_schema(subject, first).schema_id == schema_id
    assert client.get_subjects_by_schema_id(schema_id) == [subject]
    assert client.update_mode(subject, "READONLY") == client.delete_mode(subject) == "READONLY"
    assert client.delete_version(subject, 1) == 1
    assert client.delete_subject(subject) == [2]
    assert client.delete_subject(subject, permanent=True) == [1, 2]
