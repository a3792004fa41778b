"""Input for type checkers, which never runs. Exactly the lines that end in `# wrong` have an error."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any, Literal, assert_type

from google.protobuf.timestamp_pb2 import Timestamp
from pydantic import BaseModel, Field

from ottla.client import (
    Admin,
    Batched,
    Consumer,
    ConsumerRecord,
    FetchSettings,
    IsolationLevel,
    NewRecord,
    Producer,
    ShareConsumer,
    ShareRecord,
    TableView,
    sync,
)
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer, Schema, SchemaType
from ottla.client.serializers import deserialize_text, serialize_json, serialize_text


class Order(BaseModel):
    quantity: int


def encode(order: Order) -> str:
    return order.model_dump_json()


async def ship(record: ConsumerRecord[str, Order]) -> None:
    print(record.value.quantity)
    print(record.value.quantiy)  # wrong


def count(record: ConsumerRecord[str, int]) -> None: ...


def log(record: ConsumerRecord) -> None: ...


async def copy(record: ConsumerRecord[str, Order]) -> list[NewRecord[str, Order]]:
    return [NewRecord("copies", record.value, key=record.key, headers={"copied": "yes"})]


def copy_some(record: ConsumerRecord[str, Order]) -> NewRecord[str, Order] | None:
    return NewRecord("copies", record.value) if record.value.quantity else None


async def quantify(record: ConsumerRecord[str, Order]) -> list[NewRecord[str, int]]:
    return [NewRecord("quantities", record.value)]  # wrong


def renumber(record: ConsumerRecord[str, Order]) -> list[NewRecord[int, Order]]:
    return [NewRecord("copies", record.value, key=record.offset)]


async def transform(orders: Consumer[str, Order], numbers: Consumer[str, int], producer: Producer[str, Order]) -> None:
    await orders.transform(copy, producer, concurrency=64)
    await orders.transform(copy_some, producer)
    await orders.transform(ship, producer)
    await orders.transform(quantify, Producer("", value_serializer=json.dumps))
    await orders.transform(quantify, producer)  # wrong
    await orders.transform(renumber, producer)  # wrong
    await numbers.transform(copy, producer)  # wrong


def transform_blocking(orders: sync.Consumer[str, Order], producer: sync.Producer[str, Order]) -> None:
    orders.transform(copy_some, producer)
    orders.transform(lambda record: [NewRecord("copies", record.value, key=record.key)], producer)
    orders.transform(renumber, sync.Producer(""))
    orders.transform(renumber, producer)  # wrong
    orders.transform(copy, producer)  # wrong


async def consume() -> None:
    async with Consumer("", key_deserializer=deserialize_text, value_deserializer=Order.model_validate_json) as orders:
        assert_type(orders, Consumer[str, Order])
        assert_type(await orders.next_record(), ConsumerRecord[str, Order] | None)
        assert_type(await orders.next_record(deserialize=False), ConsumerRecord[Any, Any] | None)
        async for record in orders:
            assert_type(record, ConsumerRecord[str, Order])
        async for record in orders.records():
            print(record.value.quantiy)  # wrong
        await orders.process(ship)
        await orders.process(log)
        await orders.process(count)  # wrong
        await orders.process(lambda record: record.value.quantiy)  # wrong


def consume_blocking() -> None:
    with sync.Consumer("", key_deserializer=bytes.decode, value_deserializer=Order.model_validate_json) as orders:
        assert_type(orders.next_record(), ConsumerRecord[str, Order] | None)
        assert_type(orders.next_record(deserialize=False), ConsumerRecord[Any, Any] | None)
        for record in orders:
            assert_type(record, ConsumerRecord[str, Order])
        for record in orders.records():
            print(record.value.quantiy)  # wrong
        orders.process(log)
        orders.process(count)  # wrong
        orders.commit()
        orders.seek_to_time("now")  # wrong


def declare_tombstones() -> None:
    orders = sync.Consumer[str, Order | None]("", value_deserializer=Order.model_validate_json)
    for record in orders:
        print(record.value.quantity)  # wrong


async def share() -> None:
    async with ShareConsumer("", group="g", key_deserializer=int, value_deserializer=Order.model_validate_json) as jobs:
        assert_type(await jobs.next_batch(), list[ShareRecord[int, Order]])
        async for record in jobs:
            print(record.value.quantiy)  # wrong
            await jobs.accept(record)


def share_blocking() -> None:
    with sync.ShareConsumer("", group="g", value_deserializer=Order.model_validate_json) as jobs:
        for record in jobs:
            print(record.value.quantiy)  # wrong
            jobs.accept(record)


async def produce(order: Order) -> None:
    async with Producer("", key_serializer=serialize_text, value_serializer=encode) as producer:
        await producer.send("orders", order, key="a")
        await producer.send("orders", None, key="a")
        await producer.send("orders", {"quantity": 1})  # wrong
        await producer.send_and_wait("orders", order, key=1)  # wrong
    await Producer("", value_serializer=Order.model_dump_json).send("orders", order)
    await Producer("", value_serializer=Order.model_dump_json).send("orders", "text")  # wrong
    await Producer("", key_serializer=str, value_serializer=serialize_json).send("orders", {"a": 1}, key=1)
    Producer("", value_serializer=len)  # wrong


def produce_blocking(order: Order) -> None:
    with sync.Producer("", value_serializer=encode) as producer:
        producer.send("orders", order, key=b"any key")
        producer.send("orders", 1)  # wrong
        producer.send_and_wait("orders", 1)  # wrong
        producer.enqueue("orders", 1)  # wrong
        producer.send_many("orders", [order])
        producer.send_many("orders", [1])  # wrong


def produce_lazily(order: Order) -> sync.Producer[str, Order]:
    producer = sync.LazyProducer("", key_serializer=serialize_text, value_serializer=encode)
    producer.enqueue("orders", order, key="a").result()
    producer.enqueue("orders", 1)  # wrong
    return producer


def use_registry(registry: RegistryClient, order: Order) -> None:
    producer = sync.Producer("", value_serializer=RegistrySerializer(registry, Order))
    producer.send("orders", order)
    producer.send("orders", {"quantity": 1})  # wrong
    for record in sync.Consumer("", value_deserializer=RegistryDeserializer(registry, into=Order)):
        assert_type(record.value, Order)
        print(record.value.quantiy)  # wrong


class Paid(BaseModel):
    kind: Literal["paid"] = "paid"


class Refunded(BaseModel):
    kind: Literal["refunded"] = "refunded"


Event = Annotated[Paid | Refunded, Field(discriminator="kind")]


def use_unions(registry: RegistryClient, order: Order) -> None:
    plain = sync.Producer("", value_serializer=RegistrySerializer(registry, Paid | Refunded))
    plain.send("ledger", Refunded())
    plain.send("ledger", order)  # wrong
    tagged = sync.Producer("", value_serializer=RegistrySerializer(registry, Event))
    tagged.send("ledger", Refunded())
    tagged.send("ledger", order)  # wrong
    assert_type(RegistryDeserializer(registry, into=Paid | Refunded), RegistryDeserializer[Paid | Refunded])
    for record in sync.Consumer("", value_deserializer=RegistryDeserializer(registry, into=Event)):
        assert_type(record.value, Paid | Refunded)


def use_blocking_registry(registry: sync.RegistryClient) -> None:
    sync.Producer("", value_serializer=RegistrySerializer(registry, Order)).send("orders", 1)  # wrong
    RegistryDeserializer(registry, into=Order)
    RegistryDeserializer("http://localhost:8081")  # wrong


def use_registry_without_models(registry: RegistryClient, schema: Schema) -> None:
    sync.Producer("", value_serializer=RegistrySerializer(registry)).send("orders", {"quantity": 1})
    sync.Producer("", value_serializer=RegistrySerializer(registry, schema)).send("orders", {"quantity": 1})
    sync.Producer("", value_serializer=RegistrySerializer(registry, Timestamp)).send("times", {"seconds": 1})
    for record in sync.Consumer("", value_deserializer=RegistryDeserializer(registry)):
        print(record.value["quantity"])


async def leave_untyped(bare: Consumer, blocking: sync.Producer, queued: ShareRecord) -> None:
    async for record in bare:
        print(record.key.decode(), record.value["anything"], queued.value.anything)
    blocking.send("orders", 1, key=2)
    for plain in sync.Consumer(""):
        print(plain.value.decode())
    for parsed in sync.Consumer("", value_deserializer=json.loads):
        print(parsed.value["anything"])
    for parsed in sync.Consumer("", value_deserializer=lambda data: json.loads(data)):  # noqa: PLW0108
        print(parsed.value["anything"])
    await Producer("").send("orders", "text", key=b"bytes")
    sync.Producer("", key_serializer=lambda key: key.encode()).send("orders", b"", key="a")
    await Producer("", value_serializer=json.dumps).send("orders", [1])
    await Producer("", value_serializer=lambda value: value.to_bytes()).send("orders", 1)


async def use_batches(
    consumer: Consumer[bytes, Order], producer: Producer[str, Order], blocking: sync.Consumer[bytes, Order]
) -> None:
    async def store(records: list[ConsumerRecord[bytes, Order]]) -> None: ...

    def count(records: list[ConsumerRecord[bytes, int]]) -> None: ...

    async def copy(records: list[ConsumerRecord[bytes, Order]]) -> list[NewRecord[str, Order] | None]:
        return [NewRecord("out", record.value) for record in records]

    async def number(records: list[ConsumerRecord[bytes, Order]]) -> list[list[NewRecord[str, int]]]:
        return [[NewRecord("out", record.value.quantity)] for record in records]

    await consumer.process(Batched(store, max_records=100))
    await consumer.process(Batched(count))  # wrong
    await consumer.process(Batched(lambda records: assert_type(records[0].value, Order)))
    await consumer.transform(Batched(copy), producer)
    await consumer.transform(Batched(number), producer)  # wrong
    await consumer.transform(Batched(store), producer)  # wrong
    await consumer.transform(Batched(lambda records: [NewRecord("out", one.value) for one in records]), producer)
    blocking.process(Batched(lambda records: records[0].value.quantiy))  # wrong


async def use_queue(queue: ShareConsumer[bytes, Order], blocking: sync.ShareConsumer[bytes, Order]) -> None:
    async def store(jobs: list[ShareRecord[bytes, Order]]) -> None: ...

    await queue.process(Batched(store))
    await queue.process(lambda job: assert_type(job.value, Order))
    blocking.process(lambda job: job.value.quantiy)  # wrong


def use_a_schema_for_each_topic(registry: RegistryClient) -> None:
    serializer = RegistrySerializer(registry, {"orders": Order, "counts": Schema('"int"')})
    sync.Producer("", value_serializer=serializer).send("counts", 7)


async def use_views(registry: RegistryClient) -> None:
    orders = RegistryDeserializer(registry, into=Order)
    async with TableView("", "orders", key_deserializer=bytes.decode, value_deserializer=orders) as view:
        assert_type(view, TableView[str, Order])
        assert_type(view.get("a"), Order | None)
        assert_type(list(view.items()), list[tuple[str, Order]])
        print(view["a"].quantiy)  # wrong
        print(view[1])  # wrong
        view["a"] = Order(quantity=1)  # wrong
    with sync.TableView("", "orders", key_deserializer=int, value_deserializer=Order.model_validate_json) as blocking:
        assert_type(blocking, sync.TableView[int, Order])
        as_mapping: Mapping[int, BaseModel] = blocking
        print(as_mapping, blocking["a"])  # wrong
        blocking.refresh()
    print(sync.TableView("", "orders", value_deserializer=json.loads)[b"a"]["anything"])


async def name_members(admin: Admin, blocking: sync.Admin, registry: RegistryClient) -> None:
    Consumer("", isolation_level="read_committed")
    Consumer("", isolation_level="committed")  # wrong
    sync.Consumer("", isolation_level="READ_COMMITTED")
    FetchSettings(isolation_level=IsolationLevel.READ_COMMITTED)
    FetchSettings(isolation_level="committed")  # wrong
    settings = replace(FetchSettings(isolation_level="read_committed"), isolation_level="read_uncommitted")
    assert_type(settings.isolation_level, IsolationLevel)
    assert_type(Schema("{}", "JSON").type, SchemaType)
    assert_type(Schema("{}").type, SchemaType)
    RegistrySerializer(registry, Order, strategy="topic_record")
    blocking.list_offsets({}, isolation_level="read_committed")
    await admin.list_config_resources(["topic"])
    await admin.replicas.elect_leaders(election="unclean")
    await admin.quorum.update_features({}, upgrade_type="safe_downgrade")
    await admin.users.set_scram_password("ann", "secret", "SHA_256")
    await admin.users.remove_scram_password("ann", "sha_256")
