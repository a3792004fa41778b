"""A table has the rows that confluent-kafka decodes. `OTTLA_INTEROP_BROKER=kafka` makes the broker a real Kafka."""

import gzip
import json
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.errors import OffsetOutOfRange
from ottla.tables import read_topic
from ottla.toolkit.tables import ranges
from tests.interop.brokers import ROOT
from tests.support.polling import wait_until
from tests.support.registry import standalone_registry


def create(broker, topic, **config):
    admin = AdminClient({"bootstrap.servers": broker.address})
    admin.create_topics([NewTopic(topic, 2, config=config)])[topic].result()
    wait_until(lambda: read_topic(broker.address, topic), ignoring=Exception)
    return admin


def send(broker, topic, *records, producer=None):
    """Send pairs of key and value. A batch has one record, so that reads can stop between any two."""
    producer = producer or Producer({"bootstrap.servers": broker.address, "batch.num.messages": 1})
    for key, value in records:
        producer.produce(topic, value, key, headers=[("h", b"1")])
    assert producer.flush(60) == 0


def confluents_rows(broker, topic, decode):
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
    rows = []
    with closing(Consumer({"bootstrap.servers": broker.address, "fetch.wait.max.ms": 10, **settings})) as consumer:
        consumer.assign([TopicPartition(topic, partition, -2) for partition in (0, 1)])
        unfinished = {0, 1}
        while unfinished:
            if (record := consumer.poll(60)).error():
                assert record.error().code() == KafkaError._PARTITION_EOF
                unfinished.discard(record.partition())
                continue
            fields = {} if record.value() is None else decode(record.value())
            own = (record.partition(), record.offset(), record.timestamp()[1], record.key().decode(), record.headers())
            rows.append((*own, {name: value for name, value in fields.items() if value is not None}))
    return sorted(rows)


def our_rows(broker, topic, **options):
    rows = []
    for row in read_topic(broker.address, topic, key_format="text", **options).to_arrow().to_pylist():
        fields = {name: value for name, value in row.items() if name[0] != "_" and value is not None}
        own = (row["_partition"], row["_offset"], round(row["_timestamp"].timestamp() * 1000), row["_key"])
        rows.append((*own, [tuple(header.values()) for header in row["_headers"]], fields))
    return sorted(rows)


def numbered(numbers):
    return [(str(number % 5), json.dumps({"n": 2**62 + number, "tags": ["é"]})) for number in numbers]


def test_only_committed_records_are_rows(broker, topic):
    create(broker, topic)
    assert our_rows(broker, topic) == []
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": topic})
    producer.init_transactions()
    for start, finish in enumerate([producer.abort_transaction, producer.commit_transaction] * 2 + [lambda: None]):
        producer.begin_transaction()
        send(broker, topic, *numbered(range(10 * start, 10 * start + 10)), ("0", None), producer=producer)
        finish()
    send(broker, topic, *numbered([99]))  # behind the open transaction
    wait_until(lambda: len(our_rows(broker, topic, start={})) == 22, "the markers")
    assert our_rows(broker, topic, start={}) == confluents_rows(broker, topic, json.loads)
    producer.abort_transaction()
    wait_until(lambda: len(our_rows(broker, topic)) == 23, "the last offsets to be aborted records and markers")


def test_a_compacted_topic_is_read_across_its_gaps(start_broker, topic):
    broker = start_broker("log.cleaner.backoff.ms=100")
    create(broker, topic, **{"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"})
    send(broker, topic, *numbered(range(20)), ("0", None))
    latest = our_rows(broker, topic, latest=True)
    assert sorted(row[-1]["n"] - 2**62 for row in latest) == [16, 17, 18, 19]

    def is_compacted():
        send(broker, topic, *[(key, None) for key in "abcd"])  # rolls the segments
        theirs = [row for row in confluents_rows(broker, topic, json.loads) if row[-1]]
        return theirs == latest

    wait_until(is_compacted)
    assert [row for row in our_rows(broker, topic, latest=False) if row[-1]] == our_rows(broker, topic) == latest


def test_records_that_are_deleted_during_the_read_raise(broker, topic, monkeypatch):
    admin = create(broker, topic)
    send(broker, topic, *numbered(range(20)))
    monkeypatch.setattr(ranges, "CHUNK_RECORDS", 1)
    monkeypatch.setattr(ranges, "PARTITION_BYTES", 1)
    batches = read_topic(broker.address, topic).batches()
    next(batches)
    for deletion in admin.delete_records([TopicPartition(topic, partition, -1) for partition in (0, 1)]).values():
        deletion.result()
    with pytest.raises(OffsetOutOfRange, match=topic):
        list(batches)


def test_debeziums_records_are_its_payloads(broker, topic):
    create(broker, topic)
    lines = gzip.decompress((ROOT / "tests/golden/debezium.jsonl.gz").read_bytes()).splitlines()
    send(broker, topic, *map(json.loads, lines))
    ours, theirs = our_rows(broker, topic), confluents_rows(broker, topic, lambda data: json.loads(data)["payload"])
    for row in (*ours, *theirs):  # tests/toolkit/tables checks the columns that Connect writes as base64 or as counts
        for state in row[-1].keys() & {"before", "after"}:
            row[-1][state] = [row[-1][state].get(name) for name in ("id", "name", "paid", "tags", "city")]
    assert (len(ours), ours) == (7, theirs)


def test_avro_and_protobuf_match_confluents_deserializers(broker, topic):
    with standalone_registry(broker.address) as registry, SchemaRegistryClient({"url": registry.api.url}) as client:
        for name, case in (("avro", avro_versions), ("protobuf", protobuf_messages)):
            create(broker, name := f"{topic}-{name}")
            values, decode = case(client, SerializationContext(name, MessageField.VALUE))
            send(broker, name, *[("k", value) for value in (*values, None)])
            ours = our_rows(broker, name, registry=registry.api.url)
            assert (len(ours), ours) == (3, confluents_rows(broker, name, decode))


def avro_versions(client, context):
    cases = {
        "price": ({"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}, Decimal(f"-{10**25}.01")),
        "day": ({"type": "int", "logicalType": "date"}, date(1969, 12, 31)),
        "at": ({"type": "long", "logicalType": "timestamp-micros"}, datetime(2026, 5, 4, 0, 0, 0, 1, tzinfo=UTC)),
        "sizes": ({"type": "array", "items": ["null", "double"]}, [0.1, None]),
    }
    common = [{"name": name, "type": kind} for name, (kind, _) in cases.items()]
    value = {name: content for name, (_, content) in cases.items()}
    added = [{"name": "id", "type": "long"}, {"name": "currency", "type": "string", "default": "EUR"}]
    old, new = (
        json.dumps({"type": "record", "name": "Order", "fields": common + fields})
        for fields in ([{"name": "id", "type": "int"}], added)
    )
    values = [
        AvroSerializer(client, old)(value | {"id": 1}, context),
        AvroSerializer(client, new)(value | {"id": 2**63 - 1, "currency": "CZK"}, context),
    ]
    deserialize = AvroDeserializer(client, new)
    return values, lambda data: deserialize(data, context)


def protobuf_messages(client, context):
    file = FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    file.message_type.add(name="First")
    order, fields = file.message_type.add(name="Order"), {"id": 2**64 - 1, "item": "é", "photo": b"\xff"}
    for number, (name, kind) in enumerate(zip(fields, ("TYPE_UINT64", "TYPE_STRING", "TYPE_BYTES"), strict=True), 1):
        order.field.add(name=name, number=number, type=kind, label="LABEL_OPTIONAL")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    serialize, deserialize = ProtobufSerializer(kind, client), ProtobufDeserializer(kind)
    values = [serialize(kind(**fields), context), serialize(kind(), context)]
    return values, lambda data: {name: getattr(deserialize(data, context), name) for name in fields}
