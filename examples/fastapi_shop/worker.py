import asyncio

from orders import Order

from ottla.client import Consumer, ConsumerRecord, DeadLetters
from ottla.client.registry import RegistryClient, RegistryDeserializer


class UnknownItem(Exception):
    """No later attempt can ship this order."""


DEAD_LETTERS = DeadLetters("shipping.dead", bad=UnknownItem)


async def ship(record: ConsumerRecord[bytes, Order]) -> None:
    order = record.value
    if order.item not in ("coffee", "tea"):
        raise UnknownItem(order.item)
    print("shipping", order, flush=True)


def create_consumer(bootstrap: str, registry_url: str) -> Consumer[bytes, Order]:
    deserializer = RegistryDeserializer(RegistryClient(registry_url), into=Order)
    return Consumer(bootstrap, group="shipping", value_deserializer=deserializer)


async def work(consumer: Consumer[bytes, Order], *, until_end: bool = False) -> None:
    shipped: set[tuple[int, int]] = set()

    async def handle(record: ConsumerRecord[bytes, Order]) -> None:
        if (record.partition, record.offset) not in shipped:
            await ship(record)
            shipped.add((record.partition, record.offset))

    async with consumer:
        await consumer.subscribe("orders")
        await consumer.process(handle, concurrency=16, on_error=DEAD_LETTERS, stop_on_signal=True, until_end=until_end)


if __name__ == "__main__":
    asyncio.run(work(create_consumer("localhost:9092", "http://localhost:8081")))
