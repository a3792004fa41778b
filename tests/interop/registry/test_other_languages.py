"""franz-go's `sr` and KafkaJS's registry client exchange records with confluent-kafka."""

from pathlib import Path

from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from ottla.client.sync import Producer
from tests.interop.brokers import ROOT
from tests.interop.clients.client import run
from tests.support.registry import CITY, avro, json_schema

BUILT = ROOT / ".cache/interop"
SCRIPT = Path(__file__).parents[1] / "clients/js-registry/registry.cjs"


def produce_from_python(server, topic, serializer):
    value = serializer({"city": "Python"}, SerializationContext(f"{topic}-python", MessageField.VALUE))
    with Producer(server.address) as producer:
        producer.send(topic, value)


def test_franz_go(server, new_client, topic):
    schema = json_schema("Python", {"city": "string"})["schema"]
    produce_from_python(server, topic, JSONSerializer(schema, new_client()))
    *records, summary = run([str(BUILT / "franz-registry"), server.address, server.api.url, topic, "2"]).splitlines()
    assert [line.replace(": ", ":") for line in records] == ['JSON {"city":"Python"}', 'JSON {"city":"Go"}']
    assert summary == "1 409 FULL FULL"


def test_kafkajs(server, new_client, topic):
    serializer = AvroSerializer(new_client(), avro("Python", CITY)["schema"])
    produce_from_python(server, topic, serializer)
    environment = {"NODE_PATH": str(BUILT / "js-registry/node_modules"), "KAFKAJS_NO_PARTITIONER_WARNING": "1"}
    printed = run(["node", str(SCRIPT), server.address, server.api.url, topic, "4"], environment=environment)
    assert printed.splitlines() == ["Python", "AVRO", "JSON", "PROTOBUF"]
    assert server.api.get(f"/config/{topic}-AVRO") == {"compatibilityLevel": "BACKWARD"}
