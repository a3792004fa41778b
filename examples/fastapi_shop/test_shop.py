import asyncio
from decimal import Decimal

import pytest
from api import create_app
from fastapi.testclient import TestClient
from pydantic import BaseModel
from worker import create_consumer, work

from ottla.client import sync
from ottla.client.registry import RegistryClient, RegistrySerializer
from ottla.testing import EmbeddedBroker


class FirstOrder(BaseModel):
    """The model as it was first released. Its records are still in the topic."""

    customer: str
    item: str
    price: Decimal


def place(broker: EmbeddedBroker, *items: str) -> None:
    with TestClient(create_app(broker.address, broker.registry_url)) as client:
        for item in items:
            order = {"customer": "ann", "item": item, "price": "3.50", "note": "ring"}
            assert client.post("/orders", json=order).status_code == 202


def ship_all(broker: EmbeddedBroker) -> None:
    asyncio.run(work(create_consumer(broker.address, broker.registry_url), until_end=True))


def test_a_bad_order_does_not_hold_up_the_next(
    ottla_broker: EmbeddedBroker, capsys: pytest.CaptureFixture[str]
) -> None:
    place(ottla_broker, "unicorn", "tea")
    ship_all(ottla_broker)
    assert "item='tea'" in capsys.readouterr().out
    (dead,) = {letter.value for letter in ottla_broker.records("shipping.dead")}  # a letter can repeat too
    assert b"unicorn" in dead
    assert sum(ottla_broker.lag("shipping").values()) == 0


def test_old_and_new_orders_are_shipped(ottla_broker: EmbeddedBroker, capsys: pytest.CaptureFixture[str]) -> None:
    serializer = RegistrySerializer(RegistryClient(ottla_broker.registry_url), FirstOrder)
    with sync.Producer(ottla_broker.address, value_serializer=serializer) as producer:
        producer.send("orders", FirstOrder(customer="ann", item="coffee", price=Decimal(2)), key="ann")
    place(ottla_broker, "tea")
    ship_all(ottla_broker)
    assert capsys.readouterr().out.splitlines() == [
        "shipping customer='ann' item='coffee' price=Decimal('2') note=None",
        "shipping customer='ann' item='tea' price=Decimal('3.50') note='ring'",
    ]
