"""Measure Pydantic models in the registry against confluent-kafka's JSON classes, in records per CPU second.

confluent-kafka converts through dicts with `to_dict` and `from_dict`, and validates them against the same schema.
The target: 5 times its rate for writing, and 10 times for reading.
"""

import argparse
import asyncio
import tempfile
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from pydantic import BaseModel

from benchmarks.encoding import FLAT, NESTED, ROUNDS, rate
from benchmarks.report import Sheet, publish
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer
from tests.support.registry import serve_with_registry

type Function = Callable[[Any], object]


class Flat(BaseModel):
    id: int
    customer: str
    city: str
    total: float
    paid: bool
    items: int


class Sparse(BaseModel):
    """The worst case: few fields, among them a float and a null, so that the serializer must look for NaN."""

    id: int
    total: float
    note: str | None = None


class Line(BaseModel):
    sku: str
    quantity: int
    price: float


class Nested(Flat):
    tags: list[str]
    lines: list[Line]
    at: datetime = datetime(2026, 3, 4, tzinfo=UTC)
    fee: Decimal = Decimal("19.90")
    note: str | None = None


def rows(url: str, client: SchemaRegistryClient, value: BaseModel) -> Iterator[tuple[str, Any, Function, Function]]:
    """Yield a label, an input, our function and theirs."""
    model, registry = type(value), RegistryClient(url)
    topic = model.__name__.lower()
    context = SerializationContext(topic, MessageField.VALUE)

    write = asyncio.run(RegistrySerializer(registry, model).prepare(topic))
    serializer = JSONSerializer(write.schema.text, client, to_dict=lambda each, _: each.model_dump(mode="json"))
    yield f"Write a {topic} model", value, write, partial(serializer, ctx=context)

    data, ours = write(value), RegistryDeserializer(registry, into=model)
    asyncio.run(ours.prepare(data))

    def read(data: bytes) -> object:
        """A consumer selects the function again for each record."""
        function = ours.prepared(data, (), is_key=False)
        assert function is not None
        return function(data)

    theirs = JSONDeserializer(write.schema.text, from_dict=lambda fields, _: model.model_validate(fields))
    yield f"Read a {topic} model", data, read, partial(theirs, ctx=context)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    write, sheet = parser.parse_args().write, Sheet("Records per CPU second")
    with (
        tempfile.TemporaryDirectory(prefix="bench-models-") as scratch,
        serve_with_registry(Path(scratch)) as server,
        SchemaRegistryClient({"url": server.api.url}) as client,
    ):
        for value in (Flat(**FLAT), Sparse(**FLAT), Nested(**NESTED)):
            for label, given, ours, theirs in rows(server.api.url, client, value):
                assert ours(given) == theirs(given), label
                for _ in range(ROUNDS):
                    our_rate, their_rate = rate(ours, given), rate(theirs, given)
                    sheet.put("Ottla", label, our_rate)
                    sheet.put("confluent-kafka", label, their_rate)
                    sheet.put("Ratio", label, our_rate / their_rate)
    publish(sheet.format(), write, "models", ROUNDS)


if __name__ == "__main__":
    main()
