"""What is decoded can be written back unchanged, for random schemas and values.

confluent-kafka writes the records, `consume --decode --json | produce --input json` copies them, and confluent-kafka
reads the copies. Each schema has a subject of its own, and all share one topic.
"""

import json
import random
import re
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import NamedTuple

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from ottla.cli.common import schema_registry
from ottla.client import sync
from tests.cli.harness import Ottla
from tests.common.schemas.generated import AvroTypes, fill_message, json_type, protobuf_classes

VALUES = 12
BY_TOPIC = {"subject.name.strategy": topic_subject_name_strategy}


class Case(NamedTuple):
    """A record that confluent-kafka wrote, and how it reads one into a form that can be compared."""

    data: bytes
    read: Callable[[bytes], object]


def avro_cases(rng, client, context):
    """Equal bytes also prove that each union kept its branch."""
    type_, make = AvroTypes(rng).root()
    write, read = AvroSerializer(client, json.dumps(type_), conf=BY_TOPIC), AvroDeserializer(client, conf=BY_TOPIC)
    records = [write(make(), context) for _ in range(VALUES)]
    return [Case(data, lambda data: (data, data[5:] and repr(read(data, context)))) for data in records]


def json_cases(rng, client, context):
    def dumps(value):
        return re.sub('"@([^"]*)"', r"\1", json.dumps(value, default=lambda number: f"@{number}"))

    definitions = {}
    type_, make = json_type(rng, definitions)
    text = json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", **type_, "definitions": definitions})
    write = JSONSerializer(text, client, conf=BY_TOPIC, json_encode=dumps)
    loads = partial(json.loads, parse_float=Decimal)
    read = JSONDeserializer(None, schema_registry_client=client, conf=BY_TOPIC, json_decode=loads)
    values = [value for _ in range(VALUES) if (value := make()) is not None]
    return [Case(write(value, context), lambda data: (data[:5], repr(read(data, context)))) for value in values]


def protobuf_cases(rng, client, context):
    """One client serves the serializers and the deserializers."""

    def cases(kind):
        write, read = ProtobufSerializer(kind, client, BY_TOPIC), ProtobufDeserializer(kind, BY_TOPIC, client)

        def comparable(data):
            return data[:6], read(data, context).SerializeToString(deterministic=True)

        records = [write(fill_message(rng, kind()), context) for _ in range(VALUES // 2)]
        return [Case(data, comparable) for data in records]

    return [case for kind in protobuf_classes(rng, context.topic) for case in cases(kind)]


SHORT = [(avro_cases, range(25)), (json_cases, range(8)), (protobuf_cases, range(4))]
LONG = [(make_cases, range(start, start + 200)) for make_cases, _ in SHORT for start in range(100, 1100, 200)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make_cases", "seeds"), [*SHORT, *(pytest.param(*each, marks=pytest.mark.soak) for each in LONG)]
)
def test_decoded_records_are_written_back_unchanged(ottla_broker, capsys, monkeypatch, make_cases, seeds):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    monkeypatch.setattr(schema_registry, "_SETTINGS", replace(schema_registry._SETTINGS, request_timeout_ms=60_000))
    ottla = Ottla(capsys, monkeypatch)
    with SchemaRegistryClient({"url": ottla_broker.registry_url}) as client:
        cases = [
            (seed, case)
            for seed in seeds
            for case in make_cases(random.Random(seed), client, SerializationContext(f"s{seed}", MessageField.VALUE))
        ]
        with sync.Producer(ottla_broker.address) as producer:
            for _, case in cases:
                producer.send("source", case.data)

        printed = ottla("consume", "source", "--until", "end", "--decode", "--json")
        assert "shown raw" not in printed.err
        copied = ottla("produce", "copy", "--input", "json", "--encode", "--quiet", stdin=printed.out.encode())
        assert copied == (0, "", "")

        copies = ottla_broker.records("copy")
        for (seed, case), copy, line in zip(cases, copies, printed.out.split("\n")[:-1], strict=True):
            assert case.read(copy.value) == case.read(case.data), f"seed {seed}: {line}"
