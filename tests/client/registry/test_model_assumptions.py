"""If Pydantic's internals change, reading fails instead of returning the wrong model."""

from types import SimpleNamespace
from typing import Literal

import pytest
from pydantic import BaseModel, create_model

from ottla.client.registry.pydantic_models import assumptions, places, schema_copy
from ottla.client.registry.pydantic_models.reader import ModelReader
from ottla.client.registry.pydantic_models.writer import ModelWriter
from ottla.common.schemas.named import branch_record

Paid, Refunded = (create_model(name, cents=(int, ...)) for name in ("Paid", "Refunded"))
DECODED = SimpleNamespace(decode_named=lambda data: data)
FAILURE = "with Pydantic .* could read a record as the wrong model"


class Initialized(BaseModel):
    def __init__(self, **data):
        super().__init__(**data)


def ledger(union, base=BaseModel):
    return create_model("Ledger", __base__=base, events=(list[union], ...))


def refund(**fields):
    return branch_record("Refunded", {"cents": 5, **fields}, options=["Paid", "Refunded"])


def always_reuse_validators(monkeypatch):
    monkeypatch.setattr(schema_copy, "_TrueInOtherThreads", lambda: True)


def rename_the_items_of_lists(monkeypatch):
    monkeypatch.setattr(places, "_item_schemas", lambda _: [])


def rename_validators(monkeypatch):
    monkeypatch.setattr(places, "_EARLY_VALIDATORS", ())


def take_the_validator_from_the_class(monkeypatch):
    def initialize(self, /, **data):
        type(self).__pydantic_validator__.validate_python(data, self_instance=self)

    initialize.__pydantic_base_init__ = True
    monkeypatch.setattr(BaseModel, "__init__", initialize)


@pytest.fixture(autouse=True)
def first_use():
    assumptions._check_fields.cache_clear()


@pytest.mark.parametrize(
    "change", [always_reuse_validators, rename_the_items_of_lists, rename_validators, take_the_validator_from_the_class]
)
def test_a_reader_of_a_union_without_tags_fails_at_startup(monkeypatch, change):
    change(monkeypatch)
    with pytest.raises(ImportError, match=FAILURE):
        ModelReader(ledger(Paid | Refunded, Initialized))


def test_the_programs_own_classes_are_checked_too(monkeypatch):
    reader = ModelReader(ledger(Paid | Refunded))
    always_reuse_validators(monkeypatch)
    with pytest.raises(ImportError, match=FAILURE):
        reader.with_schema(DECODED, {"events": [refund()]})


def test_what_needs_no_internals_keeps_working(monkeypatch):
    always_reuse_validators(monkeypatch)
    assert ModelReader(Paid | Refunded).with_schema(DECODED, refund()) == Refunded(cents=5)
    assert ModelReader(ledger(Paid)).from_json(None, b'{"events": [{"cents": 5}]}').events == [Paid(cents=5)]
    model = ledger(Paid)
    assert ModelWriter(model).as_json(model(events=[Paid(cents=5)])) == b'{"events":[{"cents":5}]}'


def test_a_union_with_tags_fails_only_for_a_record_without_its_tag(monkeypatch):
    always_reuse_validators(monkeypatch)
    paid, refunded = (create_model(name, kind=(Literal[name], name)) for name in ("Paid", "Refunded"))
    reader = ModelReader(ledger(paid | refunded))
    assert reader.with_schema(DECODED, {"events": [refund(kind="Refunded")]}).events == [refunded()]
    with pytest.raises(ImportError, match=FAILURE):
        reader.with_schema(DECODED, {"events": [refund()]})
