"""The loads of `model_checks.py`. It runs on earlier releases too, so it imports only what those have.

It prints the labels of its loads. Then it reads a label from each line, and prints the microseconds for one record.
"""

import sys
import time
from collections.abc import Callable
from typing import Any, Final, Literal

from pydantic import BaseModel, RootModel, create_model

from ottla.client.registry import Schema, SchemaType
from ottla.client.registry.pydantic_models import ModelWriter
from ottla.client.registry.serializers import Encoding

SECONDS: Final = 0.01


class Line(BaseModel):
    sku: str = "tea"
    count: int = 1


class Cart(BaseModel):
    lines: list[Line]
    labels: dict[str, str]


class Paid(BaseModel):
    kind: Literal["paid"] = "paid"
    cents: int = 350


class Refunded(BaseModel):
    kind: Literal["refunded"] = "refunded"
    cents: int = 350


class Ledger(BaseModel):
    events: list[Paid | Refunded]


class SpecialLine(Line):
    pass


COLUMNS: Final[dict[str, Any]] = {f"column_{number}": (int, number) for number in range(40)}
Wide = create_model("Wide", **COLUMNS)
Event = RootModel[Paid | Refunded]
LOADS: Final[dict[str, tuple[Any, object]]] = {
    "2 fields": (Line, Line()),
    "40 fields": (Wide, Wide()),
    "A dict": (Line, {"sku": "tea", "count": 1}),
    "A subclass": (Line, SpecialLine()),
    "100 inner models": (Cart, Cart(lines=[Line()] * 100, labels={"gift": "yes"})),
    "100 inner models and an empty dict": (Cart, Cart(lines=[Line()] * 100, labels={})),
    "A tagged union": (Paid | Refunded, Refunded()),
    "A tagged union in a `RootModel`": (Event, Event(Paid())),
    "A list of 10 tagged models": (Ledger, Ledger(events=[Paid(), Refunded()] * 5)),
}


def microseconds_for(write: Callable[[Any], bytes], value: object) -> float:
    count, began = 0, time.thread_time()
    while (seconds := time.thread_time() - began) < SECONDS:
        for _ in range(50):
            write(value)
        count += 50
    return 1e6 * seconds / count


def main() -> None:
    schema = Schema("{}", SchemaType.JSON)
    encodings = {
        label: Encoding("subject", 1, schema, ModelWriter(model).as_json) for label, (model, _) in LOADS.items()
    }
    print(";".join(LOADS), flush=True)
    for line in sys.stdin:
        label = line.strip()
        _, value = LOADS[label]
        print(microseconds_for(encodings[label], value), flush=True)


if __name__ == "__main__":
    main()
