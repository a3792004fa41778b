"""Registry serializers in the asyncio and blocking clients, and the record decoder."""

import asyncio
import inspect
import json
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest

from ottla.client import Consumer, Producer, ShareConsumer, TopicPartition, sync
from ottla.client.registry import (
    Decoded,
    InvalidValue,
    RecordDecoder,
    Reference,
    RegistryClient,
    RegistryDeserializer,
    RegistryError,
    RegistrySerializer,
    RegistrySettings,
    RegistryUnavailable,
    Schema,
)
from ottla.client.serializers import deserialize_text
from ottla.testing.clock import ManualClock
from tests.client.registry.scripted import scripted_registry
from tests.support.polling import until

GUID = UUID(int=7)
NO_RETRIES = RegistrySettings(max_retries=0)
OUTAGE = 503, {"message": "starting"}
NUMBERS = {
    **{path: (200, {"schema": '"int"'}) for path in ("/schemas/ids/1", "/schemas/ids/2", f"/schemas/guids/{GUID}")},
    "/subjects/t-value/versions": (200, {"id": 1}),
}


def number(schema_id, value):
    return b"\0" + schema_id.to_bytes(4) + bytes([value * 2])


def record(name, **fields):
    return json.dumps({"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]})


async def finish(result):
    return await result if inspect.isawaitable(result) else result


# ---- with a real registry


@pytest.mark.slow
def test_values_round_trip_through_references_and_strategies(ottla_broker):
    money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    text = record("shop.Order", price="shop.Price", day={"type": "int", "logicalType": "date"})
    schema = Schema(text, references=[Reference("shop.Price", "price", 1)])
    value = {"price": {"amount": Decimal("19.90")}, "day": date(2026, 5, 14)}
    registry = RegistryClient(ottla_broker.registry_url)
    with sync.RegistryClient(ottla_broker.registry_url) as admin:
        admin.register("price", Schema(record("shop.Price", amount=money)))
        for serializer in (
            *(RegistrySerializer(registry, schema, strategy=name) for name in ("topic", "record", "topic_record")),
            RegistrySerializer(registry),
            RegistrySerializer(registry, schema, auto_register=False),
            RegistrySerializer(registry, subject="shop.Order", version=1),
        ):
            keys = RegistrySerializer(registry, Schema('"string"'))
            with sync.Producer(ottla_broker.address, key_serializer=keys, value_serializer=serializer) as producer:
                producer.send("t", value, key="ann")
        assert admin.subjects() == ["price", "shop.Order", "t-key", "t-shop.Order", "t-value"]
    reader = RegistryDeserializer(registry)
    options = {"key_deserializer": reader, "value_deserializer": reader, "auto_offset_reset": "earliest"}
    with sync.Consumer(ottla_broker.address, **options) as consumer:
        consumer.assign_topics("t")
        assert [consumer.next_record(60_000)[4:6] for _ in range(6)] == [("ann", value)] * 6


def test_a_refused_schema_or_value_fails_only_its_own_send(ottla_broker):
    registry = RegistryClient(ottla_broker.registry_url)
    asyncio.run(registry.register("known-value", Schema('"int"')))
    serializer = RegistrySerializer(registry, Schema('"int"'), auto_register=False)
    with sync.Producer(ottla_broker.address, value_serializer=serializer) as producer:
        with pytest.raises(RegistryError, match="unknown-value"):
            producer.send("unknown", 1)
        with pytest.raises(InvalidValue, match="expected int"):
            producer.send_many("known", [1, None, "two"])
        producer.call(lambda target: target.send_and_wait("known", 3))
    assert [each.value for each in ottla_broker.records("known")] == [number(1, 1), None, number(1, 3)]


def test_the_client_covers_the_life_of_a_subject(ottla_broker):
    first, second = Schema(record("A", a="int")), Schema(record("A", a="int", b="int"))
    subject = ":.team:a/b"
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        schema_id = registry.register(subject, first)
        found = registry.lookup(subject, first)
        assert registry.schema(schema_id, subject=subject) == registry.schema(found.guid) == found.schema
        assert not registry.check(subject, second).is_compatible
        with pytest.raises(RegistryError) as raised:
            registry.register(subject, second)
        assert raised.value.status == 409
        registry.set_compatibility("none", subject)
        assert (registry.compatibility(subject), registry.compatibility("other")) == ("NONE", "BACKWARD")
        registry.register(subject, second)
        registry.set_mode("READONLY", subject)
        assert registry.mode(subject) == "READONLY"
        registry.set_mode(None, subject)
        assert registry.delete_version(subject, "latest") == 2
        assert (registry.versions(subject), registry.versions(subject, deleted=True)) == ([1], [1, 2])
        assert registry.delete_subject(subject) == [1]
        assert registry.usages(registry.register("b", first)) == [("b", 1)]
        assert registry.referenced_by("b") == []
    decoded = asyncio.run(RecordDecoder(RegistryClient(ottla_broker.registry_url), context="team").decode(number(1, 4)))
    assert decoded == Decoded({"a": 4}, 1, "AVRO")


# ---- outages


def test_a_producer_keeps_the_order_and_needs_the_registry_once(ottla_broker):
    async def produce():
        serializer = RegistrySerializer(RegistryClient(server.url, settings=NO_RETRIES), Schema('"int"'))
        async with Producer(ottla_broker.address, value_serializer=serializer) as producer:
            await producer.partitions_of("t")
            server.failure = OUTAGE
            with pytest.raises(RegistryUnavailable):
                await producer.enqueue("t", 0)
            server.failure = None
            await asyncio.gather(*(producer.enqueue("t", value, key="k") for value in (1, 2, None, 3)))
            server.failure = OUTAGE
            await producer.enqueue("t", 4, key="k")
            await producer.enqueue("other", 5)  # leaves the block while the earlier records are buffered

    with scripted_registry(NUMBERS) as server, pytest.raises(RegistryUnavailable):
        asyncio.run(produce())
    assert [each.value for each in ottla_broker.records("t")] == [n and number(1, n) for n in (1, 2, None, 3, 4)]
    assert len(server.paths) == 3


def test_a_cancelled_send_lets_no_tombstone_overtake_a_value_that_waits_for_its_schema(ottla_broker):
    async def produce():
        serializer = RegistrySerializer(RegistryClient(server.url), Schema('"int"'))
        async with Producer(ottla_broker.address, value_serializer=serializer) as producer:
            await producer.partitions_of("t")
            sends = [asyncio.create_task(producer.enqueue("t", value, key="k")) for value in (1, 2, None)]
            await asyncio.sleep(0)
            sends[1].cancel()
            await asyncio.wait(sends)

    with scripted_registry(NUMBERS) as server:
        asyncio.run(produce())
    assert [each.value for each in ottla_broker.records("t")] == [number(1, 1), None]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Consumer, sync.Consumer, ShareConsumer, sync.ShareConsumer])
def test_a_consumer_loses_no_record_to_an_outage(ottla_broker, kind):
    is_shared = "Share" in kind.__name__
    for value in (number(1, 1), number(2, 2), number(9, 3), b"plain", None):
        ottla_broker.produce("t", value, key=b"k")
    ottla_broker.produce("t", b"\x08", headers=[("__value_schema_id", b"\x01" + GUID.bytes)])
    if is_shared:
        with sync.Admin(ottla_broker.address) as admin:
            admin.alter_configs({("group", "g"): {"share.auto.offset.reset": "earliest"}})

    async def consume():
        consumer = kind(
            ottla_broker.address,
            group="g",
            key_deserializer=deserialize_text,
            value_deserializer=RegistryDeserializer(RegistryClient(server.url, settings=NO_RETRIES)),
            **({} if is_shared else {"enable_auto_commit": True}),
        )

        async def poll(timeout_ms=60_000):
            return await finish(consumer.next_record(timeout_ms))

        try:
            await finish(consumer.subscribe("t") if is_shared else consumer.assign_topics("t"))
            assert (await poll())[4:6] == ("k", 1)
            for server.failure in (OUTAGE, (401, {}), (404, b"<html>")):
                with pytest.raises(RegistryError) as raised:
                    await poll()
                assert not hasattr(raised.value, "consumer_record")
            assert is_shared or await finish(consumer.position(TopicPartition("t", 0))) == 1
            server.failure = None
            server.gate.clear()
            assert await poll(1) is None
            server.gate.set()
            assert (await poll()).value == 2
            for offset, reason in ((2, "cannot get schema 9"), (3, "no schema id")):
                with pytest.raises(InvalidValue, match=reason) as raised:
                    await poll()
                assert raised.value.consumer_record.offset == offset
            assert [(await poll()).value for _ in range(2)] == [None, 4]
        finally:
            await finish(consumer.close())

    with scripted_registry(NUMBERS) as server:
        asyncio.run(consume())


@pytest.mark.parametrize("max_retries", [0, 10_000], ids=["given up", "still retrying"])
def test_a_silent_registry_is_a_problem_once_an_attempt_has_timed_out(ottla_broker, monkeypatch, max_retries):
    async def main(server):
        settings = RegistrySettings(request_timeout_ms=500, max_retries=max_retries)
        reader = RegistryDeserializer(RegistryClient(server.url, settings=settings))
        options = {"group": "g", "auto_offset_reset": "earliest", "value_deserializer": reader}
        async with Consumer(ottla_broker.address, **options) as consumer:
            await consumer.subscribe("t")
            running = asyncio.create_task(consumer.process(handled.append))
            await until(lambda: "no response within 500 ms" in consumer.status().problems.get("registry", ""))
            server.gate.set()
            await until(lambda: handled)
            assert "registry" not in consumer.status().problems
        await running

    monkeypatch.setattr("ottla.client.runtime.outage.LASTING_SECONDS", 0.4)
    ottla_broker.produce("t", number(1, 1))
    handled = []
    with scripted_registry(NUMBERS) as server:
        server.gate.clear()
        asyncio.run(main(server))


def test_closing_ends_an_iteration_that_waits_for_the_registry(ottla_broker):
    async def consume():
        reader = RegistryDeserializer(RegistryClient(server.url))
        async with Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
            await consumer.assign_topics("t")
            waiting = asyncio.ensure_future(anext(consumer, "ended"))
            await until(lambda: server.paths)
        assert await waiting == "ended"

    ottla_broker.produce("t", number(1, 1))
    with scripted_registry(NUMBERS) as server:
        server.gate.clear()
        asyncio.run(consume())


def test_the_decoder_gives_reasons_and_does_not_ask_again_for_each_record():
    def decode(data, headers=()):
        return asyncio.run(decoder.decode(data, headers))

    clock = ManualClock()
    with scripted_registry(NUMBERS | {"/schemas/ids/3": (200, {"schema": "{"})}) as server:
        decoder = RecordDecoder(RegistryClient(server.url, settings=NO_RETRIES), clock=clock)
        assert all(decode(data).is_plain for data in (None, b"", b"text", b"\0", bytes(8), b"\0\xff\0\0\0"))
        for _ in range(2):
            assert decode(number(1, 5)) == Decoded(5, 1, "AVRO")
            assert "does not match schema 1" in decode(number(1, 5)[:-1]).reason
            assert "schema 3 is invalid" in decode(number(3, 5)).reason
            assert decode(number(9, 5)) == ("cannot get schema 9: Schema not found", 9)
            assert "__value_schema_id" in decode(b"", [("__value_schema_id", b"?")]).reason
        server.failure = OUTAGE
        assert all("cannot reach" in decode(number(schema_id, 5)).reason for schema_id in (2, 4, 5))
        assert decode(number(1, 5)).value == 5
        assert len(server.paths) == 4
        server.failure = None
        clock.advance(30)
        assert decode(number(2, 5)).value == 5


@pytest.mark.parametrize(("prefixed_bytes", "price"), [(False, "2641.34"), (True, "19.90")])
def test_a_decimal_loses_its_length_only_on_request(ottla_broker, caplog, prefixed_bytes, price):
    money = Schema('{"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}')

    async def work():
        registry = RegistryClient(ottla_broker.registry_url)
        header = b"\0" + (await registry.register("t-value", money)).to_bytes(4)
        plain, prefixed = header + b"\x07\xc6", header + b"\x04\x07\xc6"
        reader = RegistryDeserializer(registry, as_json=True, prefixed_bytes=prefixed_bytes)
        decoder = RecordDecoder(registry, prefixed_bytes=prefixed_bytes)
        await reader.prepare(plain)
        for data, expected in [(plain, "19.90"), (prefixed, price)]:
            assert reader.prepared(data)(data) == (await decoder.decode(data)).value == expected
        assert not caplog.messages

    asyncio.run(work())


@pytest.mark.parametrize(
    ("text", "kind", "work"),
    [
        ('"int"', "AVRO", "parse the schema"),
        ('syntax = "proto3"; message M {}', "PROTOBUF", "run the Protobuf compiler"),
    ],
)
def test_an_error_of_the_system_blames_the_protobuf_compiler_only_for_protobuf(monkeypatch, tmp_path, text, kind, work):
    monkeypatch.setattr("ottla.client.registry.client.parse", lambda *_, **__: (tmp_path / "missing").read_text())
    with pytest.raises(RegistryError, match=f"^cannot {work}: .*No such file"):
        asyncio.run(RegistryClient("http://localhost:8081").parse(Schema(text, kind)))
