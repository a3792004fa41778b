"""Pydantic models in the registry's serializers."""

import asyncio
import codecs
import dataclasses
import json
import math
import pickle
import subprocess
import sys
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID, uuid4

import jsonschema
import pytest
from pydantic import (
    AliasChoices,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    Json,
    PlainSerializer,
    RootModel,
    computed_field,
    create_model,
    field_serializer,
)
from pydantic.alias_generators import to_camel

from ottla.client import sync
from ottla.client.registry import (
    InvalidValue,
    RegistryClient,
    RegistryDeserializer,
    RegistryError,
    RegistrySerializer,
    RegistrySettings,
    RegistryUnavailable,
    Schema,
)
from ottla.client.registry.pydantic_models import analysis
from ottla.toolkit.loading.options import Model
from ottla.toolkit.loading.schema_sources import model_schema
from tests.client.registry.scripted import scripted_registry


class Line(BaseModel):
    sku: str = Field(alias="SKU")
    weight: float | None = None


class Order(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True)

    order_id: int
    unit_price: Decimal
    lines: list[Line] = []


ORDER = Order(order_id=1, unit_price=Decimal("19.90"), lines=[Line(SKU="tea")])
AVRO = {
    "type": "record",
    "name": "Order",
    "fields": [
        {"name": "order_id", "type": "long"},
        {"name": "unitPrice", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    ],
}
PROTOBUF = 'syntax = "proto3"; message Order { int64 order_id = 1; string unit_price = 2; }'


@pytest.fixture
def registry(ottla_broker):
    return RegistryClient(ottla_broker.registry_url)


def encoding(registry, schema, topic="t", **options):
    return asyncio.run(RegistrySerializer(registry, schema, **options).prepare(topic))


def read(registry, model, data):
    deserializer = RegistryDeserializer(registry, into=model)
    asyncio.run(deserializer.prepare(data))
    return deserializer.prepared(data)(data)


def test_a_model_travels_from_a_producer_to_a_consumer(ottla_broker, registry):
    with sync.Producer(ottla_broker.address, value_serializer=RegistrySerializer(registry, Order)) as producer:
        producer.send_many("t", [ORDER, None, {"order_id": 2, "unitPrice": "4"}])
    stored = ottla_broker.records("t")[0].value
    assert stored == b'\0\0\0\0\1{"orderId":1,"unitPrice":"19.90","lines":[{"SKU":"tea","weight":null}]}'
    reader = RegistryDeserializer(registry, into=Order)
    with sync.Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("t")
        values = [record.value for record in consumer.records(until_end=True)]
    assert values == [ORDER, None, Order(order_id=2, unit_price=4)]


class Size(Enum):
    SMALL = "s"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Varied(BaseModel):
    model_config = ConfigDict(strict=True)

    at: datetime = datetime(2026, 5, 14, tzinfo=UTC)
    tiny: Decimal = Decimal("1E-30")
    exact: Decimal = Decimal("12345678901234567890.123456789")
    size: Size = Size.SMALL
    pair: tuple[int, str] = (1, "NaN")
    pet: Annotated[Cat | Dog, Field(discriminator="kind")] = Dog()
    counts: dict[str, float] = {"a": 1.5}
    type: str | None = None
    renamed: int = Field(1, validation_alias="other")
    either: int = Field(1, serialization_alias="b", validation_alias=AliasChoices("a", "b"))

    @computed_field
    @property
    def twice(self) -> int:
        return self.renamed * 2


class Tree(BaseModel):
    children: list[Tree] = []


class Open(BaseModel):
    model_config = ConfigDict(extra="allow", defer_build=True)


class Doubled(BaseModel):
    a: int

    @computed_field
    @property
    def twice(self) -> int:
        return self.a * 2


class Forbidding(Doubled, extra="forbid"):
    pass


class Allowing(Doubled, extra="allow"):
    pass


class Unannotated(BaseModel):
    price: Decimal

    @field_serializer("price")
    def as_number(self, price):
        return float(price)


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda: Varied(other=2, a=3),
        lambda: Tree(children=[Tree()]),
        lambda: Open(anything=[1]),
        lambda: RootModel[list[Line]]([Line(SKU="tea")]),
        lambda: RootModel[dict[str, Line]]({"a": Line(SKU="tea")}),
        lambda: outer(list[Forbidding])(inner=[Forbidding(a=1)]),
        lambda: Allowing(a=1, b=2),
        lambda: outer(Json[list[int]])(inner="[1]"),
        lambda: Unannotated(price="1.5"),
    ],
    ids=["varied", "recursive", "open", "list", "dict", "computed, forbid", "computed, allow", "Json", "serializer"],
)
def test_a_record_matches_its_registered_schema_and_is_read_back(registry, make):
    value = make()
    encode = encoding(registry, type(value))
    jsonschema.validate(json.loads(encode(value)[5:]), json.loads(encode.schema.text))
    assert read(registry, type(value), encode(value)) == value


def test_a_subject_can_be_named_after_the_model(registry):
    assert [encoding(registry, model, strategy="record").subject for model in (Order, Tree)] == ["Order", "Tree"]


def as_model(fields):
    return create_model("Inner", **{name: (kind, ... if name == "a" else None) for name, kind in fields.items()})


def as_dataclass(fields):
    rows = [(name, kind) if name == "a" else (name, kind, None) for name, kind in fields.items()]
    return dataclasses.make_dataclass("Inner", rows)


def outer(annotation):
    return create_model("Outer", inner=(annotation, ...))


@pytest.mark.slow
@pytest.mark.parametrize(
    "model_with",
    [
        as_model,
        lambda fields: outer(as_model(fields)),
        lambda fields: outer(list[as_model(fields)] | None),
        lambda fields: outer(dict[str, as_model(fields)]),
        lambda fields: outer(as_dataclass(fields)),
        lambda fields: outer(TypedDict("Inner", fields, total=False)),
    ],
    ids=["top", "nested", "optional list", "dict", "dataclass", "typed dict"],
)
def test_adding_an_optional_field_is_compatible_and_changing_a_type_is_not(registry, model_with):
    first = encoding(registry, model_with({"a": int}))
    second = encoding(registry, model_with({"a": int, "b": str | None}))
    assert first.schema_id != second.schema_id
    with pytest.raises(RegistryError) as refused:
        encoding(registry, model_with({"a": str, "b": str | None}))
    assert refused.value.status == 409


def test_a_computed_field_is_written_and_adding_one_is_compatible(registry):
    encoding(registry, as_model({"a": int}))
    assert encoding(registry, Doubled)(Doubled(a=1))[5:] == b'{"a":1,"twice":2}'


def test_a_field_with_a_default_is_removed_at_the_level_forward(ottla_broker):
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        old, new = as_model({"a": int, "b": str | None}), as_model({"a": int})
        old_record = encoding(registry, old)(old(a=1, b="x"))
        with pytest.raises(RegistryError, match="PROPERTY_REMOVED"):
            encoding(registry, new)
        registry.set_compatibility("FORWARD", subject="t-value")
        assert read(registry, old, encoding(registry, new)(new(a=1))) == old(a=1)
        assert read(registry, new, old_record) == new(a=1)


def test_old_and_new_models_read_each_others_records(registry):
    old, new = as_model({"a": int}), as_model({"a": int, "b": str | None})
    assert read(registry, new, encoding(registry, old)(old(a=1))) == new(a=1)
    assert read(registry, old, encoding(registry, new)(new(a=1, b="x"))) == old(a=1)


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (Schema(json.dumps(AVRO)), {"order_id": 1, "unitPrice": Decimal("19.90")}),
        (Schema(PROTOBUF, "PROTOBUF"), {"order_id": 1, "unit_price": "19.90"}),
    ],
    ids=["Avro", "Protobuf"],
)
def test_other_formats_are_read_by_field_name_or_alias(registry, schema, value):
    data = encoding(registry, schema)(value)
    assert read(registry, Order, data) == Order(order_id=1, unit_price=Decimal("19.90"))
    with pytest.raises(InvalidValue, match=r"Line\.SKU: Field required"):
        read(registry, Line, data)


@pytest.mark.parametrize(
    "schema",
    [
        Schema('{"type": "record", "name": "Count", "fields": [{"name": "n", "type": "int"}]}'),
        Schema('syntax = "proto3"; message Count { int32 n = 1; }', "PROTOBUF"),
        Schema('{"type": "object", "properties": {"n": {"maximum": 100}}}', "JSON"),
    ],
    ids=["Avro", "Protobuf", "JSON"],
)
def test_a_model_is_checked_against_a_version_that_it_did_not_define(registry, schema):
    expected, count = encoding(registry, schema)({"n": 1}), create_model("Count", n=(int, ...))
    encode = encoding(registry, count, version="latest")
    assert encode(count(n=1)) == expected
    with pytest.raises(InvalidValue):
        encode(count(n=2**40))


class Parcel(BaseModel):
    size: Size
    price: Decimal
    weight: Decimal
    id: UUID
    link: HttpUrl
    tags: set[str]
    at: datetime
    label: bytes


PARCEL_TYPES = {
    "size": {"type": "enum", "name": "Size", "symbols": ["s"]},
    "price": "string",
    "weight": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 8},
    "id": {"type": "string", "logicalType": "uuid"},
    "link": "string",
    "tags": {"type": "array", "items": "string"},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
    "label": "bytes",
}
PARCEL_FIELDS = [{"name": name, "type": kind} for name, kind in PARCEL_TYPES.items()]
PARCEL_PROTOBUF = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message Parcel {
  enum Size { s = 0; }
  Size size = 1; string price = 2; string weight = 3; string id = 4; string link = 5; repeated string tags = 6;
  google.protobuf.Timestamp at = 7; bytes label = 8;
}"""


@pytest.mark.parametrize(
    "schema",
    [Schema(json.dumps({"type": "record", "name": "P", "fields": PARCEL_FIELDS})), Schema(PARCEL_PROTOBUF, "PROTOBUF")],
    ids=["Avro", "Protobuf"],
)
def test_pydantics_types_are_written_in_other_formats(registry, schema):
    texts = {"size": "s", "price": "1.20", "weight": "1E-8", "link": "http://shop.example/", "at": "2026-05-14T00:00Z"}
    parcel = Parcel(**texts, id=UUID(int=1), tags={"a"}, label=b"\xff")
    encoding(registry, schema)
    assert read(registry, Parcel, encoding(registry, Parcel, version="latest")(parcel)) == parcel


class Visit(BaseModel):
    times: list[datetime] = []
    day: datetime | None = None
    note: str = ""


def test_a_models_times_must_fit_the_formats_of_a_registered_schema(registry):
    fields = {"times": {"items": {"format": "date-time"}}, "day": {"format": "date"}, "note": {"format": "date"}}
    encoding(registry, Schema(json.dumps({"properties": fields}), "JSON"))
    encode = encoding(registry, Visit, version="latest")
    visit = Visit(times=["2026-05-14T12:00Z"], note="the caller's text")
    assert encode(visit)[5:] == visit.model_dump_json().encode()
    with pytest.raises(InvalidValue, match=r"day: .* lacks the format 'date'"):
        encode(Visit(day="2026-05-14T12:00Z"))


class Shop(BaseModel):
    opens: time
    local_times: list[datetime]


def test_a_model_writes_times_without_a_zone_to_its_own_registered_schema(registry):
    shop = Shop(opens="09:00", local_times=["2026-05-14T12:00"])
    with_own_schema = encoding(registry, Shop)(shop)
    assert encoding(registry, Shop, version="latest")(shop) == with_own_schema


class Careless(BaseModel):
    note: str = None


class Unbounded(BaseModel, ser_json_inf_nan="strings"):
    size: float


class Gift(Order):
    wrapping: str = "red"


class Plain(Order):
    """A subclass that adds no field."""


class Loose(BaseModel):
    content: Any


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "value", "message"),
    [
        (Order, Line(SKU="tea"), "Order: Input should be a valid dictionary or instance of Order"),
        (Order, {"order_id": "x"}, r"Order\.order_id: Input should be a valid integer.* \(and 1 more\)"),
        (Order, ORDER.model_copy(update={"order_id": "x"}), "not a valid Order"),
        (Order, Gift(order_id=1, unit_price=1), "has fields that the schema of Order lacks: wrapping"),
        (Order, Order(order_id=1, unit_price=1, lines=[Line(SKU="", weight=math.nan)]), r"lines\[0\]\.weight: JSON"),
        (Loose, Loose(content={"a": -math.inf}), r"Loose\.content\.a: JSON has no form"),
        (Loose, Loose(content=object()), "not a valid Loose"),
        (Careless, Careless(), "note"),
        (Unbounded, Unbounded(size=math.inf), "size"),
    ],
)
def test_a_value_that_would_be_changed_or_break_the_schema_is_refused(registry, model, value, message):
    with pytest.raises(InvalidValue, match=message):
        encoding(registry, model)(value)


def test_a_subclass_without_further_fields_is_written(registry):
    encode = encoding(registry, Order)
    assert encode(Plain(order_id=1, unit_price=1)) == encode(Order(order_id=1, unit_price=1))


def test_a_record_that_does_not_fit_is_an_invalid_value_with_its_path(registry):
    prefix = encoding(registry, Order)(ORDER)[:5]
    assert read(registry, Line, prefix + codecs.BOM_UTF8 + b'{"SKU": "tea"}') == Line(SKU="tea")
    with pytest.raises(InvalidValue) as raised:
        read(registry, Order, prefix + b'{"orderId": 1, "unitPrice": 1, "lines": [{"SKU": ["secret"]}]}')
    assert raised.value.path == ("lines", 0, "SKU")
    assert "secret" not in str(raised.value)
    for payload in (b"", b"\xff", b"[" * 100_000, b'{"orderId": 1' + b"0" * 100_000 + b"}"):
        with pytest.raises(InvalidValue):
            read(registry, Order, prefix + payload)


def test_an_outage_is_not_mistaken_for_a_bad_record(ottla_broker):
    for payload in (b'{"SKU": "tea"}', b"{}"):
        ottla_broker.produce("t", b"\0\0\0\0\1" + payload)
    with scripted_registry({"/schemas/ids/1": (200, {"schema": "{}", "schemaType": "JSON"})}) as server:
        reader = RegistryDeserializer(RegistryClient(server.url, settings=RegistrySettings(max_retries=0)), into=Line)
        with sync.Consumer(ottla_broker.address, value_deserializer=reader, auto_offset_reset="earliest") as consumer:
            consumer.assign_topics("t")
            server.failure = 503, {}
            with pytest.raises(RegistryUnavailable) as outage:
                consumer.next_record(60_000)
            server.failure = None
            assert consumer.next_record(60_000).value == Line(SKU="tea")
            with pytest.raises(InvalidValue) as bad:
                consumer.next_record(60_000)
    assert not hasattr(outage.value, "consumer_record")
    assert bad.value.consumer_record.offset == 1


class WriteOnly(BaseModel):
    note: str = Field("", serialization_alias="Note")


class WriteOnlyDict(TypedDict, total=False):
    note: Annotated[str, Field(serialization_alias="Note")]


@pytest.mark.parametrize(
    ("model", "wrap"),
    [
        (WriteOnly, lambda fields: fields),
        (outer(dict[str, list[WriteOnly | None]]), lambda fields: {"inner": {"a": [None, fields]}}),
        (outer(WriteOnlyDict), lambda fields: {"inner": fields}),
    ],
    ids=["top", "nested", "typed dict"],
)
def test_a_record_is_refused_only_if_it_has_a_field_just_under_its_serialization_alias(registry, model, wrap):
    encode = encoding(registry, Schema("{}", "JSON"))
    for fields in ({}, {"note": "a"}, {"note": "a", "Note": "a"}):
        assert read(registry, model, encode(wrap(fields))) == model(**wrap(fields))
    with pytest.raises(InvalidValue, match="has the field 'note' only as 'Note'"):
        read(registry, model, encode(wrap({"Note": "a"})))


def test_an_avro_field_under_a_serialization_alias_is_refused_too(registry):
    schema = Schema('{"type": "record", "name": "R", "fields": [{"name": "Note", "type": "string"}]}')
    with pytest.raises(InvalidValue, match="has the field 'note' only as 'Note'"):
        read(registry, WriteOnly, encoding(registry, schema)({"Note": "a"}))


def test_a_frozendict_is_written_as_a_json_object(registry):
    encode = encoding(registry, Schema('{"type": "object"}', "JSON"))
    assert encode(frozendict(a=[frozendict(b=Decimal("1.50"))]))[5:] == b'{"a":[{"b":1.50}]}'


def test_a_frozendict_is_written_as_a_protobuf_struct(registry):
    text = 'syntax = "proto3"; import "google/protobuf/struct.proto"; message M { google.protobuf.Struct s = 1; }'
    encode = encoding(registry, Schema(text, "PROTOBUF"))
    assert encode({"s": frozendict(a=[frozendict(b=1)])}) == encode({"s": {"a": [{"b": 1}]}})


@pytest.mark.parametrize("auto_register", [True, False])
def test_a_model_whose_schema_is_refused_learns_of_the_subjects_own(registry, auto_register):
    encoding(registry, Schema(json.dumps(Line.model_json_schema()), "JSON"))
    with pytest.raises(RegistryError, match='pass version="latest"') as refused:
        encoding(registry, Line, auto_register=auto_register)
    assert refused.value.status == (409 if auto_register else 404)
    assert encoding(registry, Line, version="latest")(Line(SKU="tea"))


def test_a_model_must_read_bytes_as_it_writes_them(registry):
    class Encoded(BaseModel, ser_json_bytes="base64"):
        data: bytes

    class Decoded(Encoded, val_json_bytes="base64"):
        pass

    with pytest.raises(ValueError, match="set val_json_bytes='base64'"):
        RegistryDeserializer(registry, into=Encoded)
    assert read(registry, Decoded, encoding(registry, Decoded)(Decoded(data=b"\xff"))).data == b"\xff"


def test_a_dict_has_a_model_or_a_schema_for_each_topic_and_for_no_other(ottla_broker):
    registry = RegistryClient(ottla_broker.registry_url)
    line = Line(SKU="tea")
    serializer = RegistrySerializer(registry, {"orders": Order, "lines": Line, "counts": Schema('"int"')})
    with sync.Producer(ottla_broker.address, value_serializer=pickle.loads(pickle.dumps(serializer))) as producer:
        with pytest.raises(ValueError, match="no schema for the topic 'order', only for 'orders', 'lines', 'counts'"):
            producer.send("order", ORDER)
        with pytest.raises(InvalidValue):
            producer.send("orders", line)
        for topic, value in (("orders", ORDER), ("lines", line), ("counts", 7)):
            producer.send(topic, value)
    for topic, model, value in (("orders", Order, ORDER), ("lines", Line, line), ("counts", None, 7)):
        (record,) = ottla_broker.records(topic, value_deserializer=RegistryDeserializer(registry, into=model))
        assert record.value == value
    assert sorted(asyncio.run(registry.subjects())) == ["counts-value", "lines-value", "orders-value"]


def test_wrong_arguments_are_named(monkeypatch):
    registry = RegistryClient("http://localhost:8081")
    point = dataclasses.make_dataclass("Point", ["x"])
    advice = ": the class Point is not a Pydantic model; .* pydantic.BaseModel"
    for wrong, problem in ((ORDER, " has type Order"), (point, advice), (Order | point, advice)):
        for schema in (wrong, {"t": wrong}):
            with pytest.raises(TypeError, match=f"schema{problem}"):
                RegistrySerializer(registry, schema)
        with pytest.raises(TypeError, match=f"into{problem}"):
            RegistryDeserializer(registry, into=wrong)
    with pytest.raises(TypeError, match="If the dict is itself a schema"):
        RegistrySerializer(registry, {"type": "record", "name": "Order", "fields": []})
    with pytest.raises(ValueError, match="empty dict"):
        RegistrySerializer(registry, {})
    with pytest.raises(ValueError, match="one subject"):
        RegistrySerializer(registry, {"a": Order, "b": Line}, subject="s")
    with pytest.raises(ValueError, match="cannot be combined with `into`"):
        RegistryDeserializer(registry, into=Order, as_json=True)
    monkeypatch.setattr(analysis, "VERSION", "2.13.5")
    with pytest.raises(ImportError, match=r"need 2\.14 or later"):
        RegistrySerializer(registry, Order)


@pytest.mark.slow
def test_serializers_without_a_model_need_no_pydantic():
    program = (
        "import sys; sys.modules['pydantic'] = None\n"
        "from ottla.client.registry import *\n"
        "registry = RegistryClient('http://localhost:8081')\n"
        "RegistrySerializer(registry, Schema('\"int\"')), RegistryDeserializer(registry)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def with_factory(annotation, factory, **others):
    return create_model("Order", tags=(annotation, Field(default_factory=factory)), **others)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("annotation", "factory", "default"),
    [
        (list[str], list, []),
        (list[str], list[str], []),
        (set[str], set, []),
        (tuple[str, ...], tuple, []),
        (dict[str, int], dict, {}),
        (UUID, uuid4, None),
        (list[str], lambda: ["new"], None),
        (Annotated[list[int], PlainSerializer(lambda numbers: numbers[0], return_type=int)], list, None),
    ],
)
def test_the_schema_states_the_default_only_of_a_factory_that_is_an_empty_collection(
    registry, annotation, factory, default
):
    schema = json.loads(encoding(registry, with_factory(annotation, factory)).schema.text)
    assert schema["properties"]["tags"].get("default") == default


@pytest.mark.parametrize("options", [{}, {"auto_register": False}, {"normalize": True}])
def test_a_model_that_was_registered_without_its_empty_default_keeps_its_id_until_it_changes(registry, options):
    field = {"items": {"type": "string"}, "title": "Tags", "type": "array"}
    released = {"additionalProperties": False, "properties": {"tags": field}, "title": "Order", "type": "object"}
    schema = Schema(json.dumps(released), "JSON")
    schema_id = asyncio.run(registry.register("t-value", schema, normalize="normalize" in options))
    model = with_factory(list[str], list)
    assert encoding(registry, model, **options).schema_id == schema_id
    assert (
        asyncio.run(
            model_schema(
                registry, "t-value", Model("shop:Order", model), registers=False, normalize="normalize" in options
            )
        )
        == schema
    )
    assert asyncio.run(registry.versions("t-value")) == [1]
    changed = encoding(registry, with_factory(list[str], list, note=(str, "")))
    assert json.loads(changed.schema.text)["properties"]["tags"]["default"] == []
