"""Topics and fields with several kinds of event. A model is chosen by its tag, its name or its fields."""

import asyncio
import dataclasses
import io
import json
from collections.abc import Sequence
from datetime import date
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, Generic, Literal, NamedTuple, TypeAliasType, TypedDict, TypeVar
from uuid import UUID

import fastavro
import jsonschema
import pytest
from pydantic import (
    BaseModel,
    Discriminator,
    Field,
    RootModel,
    Tag,
    ValidationError,
    create_model,
    field_serializer,
    model_validator,
)

from ottla.client import sync
from ottla.client.registry import (
    InvalidValue,
    RegistryClient,
    RegistryDeserializer,
    RegistryError,
    RegistrySerializer,
    Schema,
)
from ottla.testing import EmbeddedBroker
from tests.support.memory import allocated_by

T = TypeVar("T")


class Paid(BaseModel):
    cents: int = Field(gt=0)


class Refunded(BaseModel):
    cents: int


class Charge(BaseModel):
    kind: Literal["paid"] = "paid"
    cents: int


class Repayment(BaseModel):
    kind: Literal["refunded"] = "refunded"
    cents: int


class Card(BaseModel):
    cents: int
    digits: str | None = None


class Cash(BaseModel):
    cents: int


Tagged = Annotated[Charge | Repayment, Field(discriminator="kind")]
CENTS = {"name": "cents", "type": "long"}
KIND = {"name": "kind", "type": "string"}
DIGITS = {"name": "digits", "type": ["null", "string"], "default": None}


def avro(name, *fields):
    return {"type": "record", "name": name, "namespace": "shop", "fields": list(fields)}


def avro_entry(kind):
    return avro("Entry", {"name": "event", "type": kind})


def entry(annotation):
    return create_model("Entry", event=(annotation, ...))


BRANCHES = [avro("Paid", CENTS), avro("Refunded", CENTS)]


class Topic:
    """Encodes and decodes the values of one topic."""

    def __init__(self, url, name):
        self.registry, self.name = RegistryClient(url), name

    def encoding(self, schema, **options):
        return asyncio.run(RegistrySerializer(self.registry, schema, **options).prepare(self.name))

    def with_avro(self, schema, model=None):
        """Register a schema, and return the encoding of a model or of plain values."""
        plain = self.encoding(Schema(json.dumps(schema)))
        return plain if model is None else self.encoding(model, version="latest")

    def read(self, model, data):
        deserializer = RegistryDeserializer(self.registry, into=model)
        asyncio.run(deserializer.prepare(data))
        return deserializer.prepared(data)(data)


@pytest.fixture(scope="module")
def broker():
    with EmbeddedBroker() as started:
        yield started


@pytest.fixture
def topic(broker, request):
    return Topic(broker.registry_url, request.node.name)


def stored(schema, data):
    """Return a record as another library reads it, with the name of each branch."""
    return fastavro.schemaless_reader(io.BytesIO(data[5:]), schema, return_record_name=True)


# ---- Avro


class Box(BaseModel, Generic[T]):
    content: T = Field(alias="Content")


@dataclasses.dataclass
class Parcel:
    content: Paid | Refunded


class Letter(TypedDict):
    content: Paid | Refunded


class Single(NamedTuple):
    content: Paid | Refunded


ARRAY = {"type": "array", "items": BRANCHES}
HOLDER = avro("Holder", {"name": "content", "type": BRANCHES})
PAID, REFUNDED = Paid(cents=5), Refunded(cents=5)
PLACES = {
    "field": (Paid | Refunded, BRANCHES, REFUNDED),
    "optional": (Paid | Refunded | None, ["null", *BRANCHES], REFUNDED),
    "only branch": (Paid | Refunded | None, ["null", BRANCHES[1]], REFUNDED),
    "in order": (Annotated[Paid | Refunded, Field(union_mode="left_to_right")], BRANCHES, REFUNDED),
    "alias": (TypeAliasType("Event", Paid | Refunded), BRANCHES, REFUNDED),
    "list": (list[Paid | Refunded], ARRAY, [REFUNDED, PAID]),
    "sequence": (Sequence[Paid | Refunded], ARRAY, [PAID, REFUNDED]),
    "either list": (list[Paid] | list[Refunded], ARRAY, [REFUNDED]),
    "tuple": (tuple[Paid, Paid | Refunded], ARRAY, (PAID, REFUNDED)),
    "named tuple": (Single, ARRAY, Single(REFUNDED)),
    "dict": (dict[str, Paid | Refunded], {"type": "map", "values": BRANCHES}, {"a": REFUNDED}),
    "root model": (RootModel[Paid | Refunded], BRANCHES, RootModel[Paid | Refunded](REFUNDED)),
    "dataclass": (Parcel, HOLDER, Parcel(REFUNDED)),
    "typed dict": (Letter, HOLDER, {"content": REFUNDED}),
    "generic": (
        Box[Paid | Refunded],
        avro("Box", {"name": "Content", "type": BRANCHES}),
        Box[Paid | Refunded](Content=REFUNDED),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_a_model_is_written_and_read_as_the_branch_with_its_name(topic, place):
    annotation, kind, event = PLACES[place]
    model, schema = entry(annotation), avro_entry(kind)
    data = topic.with_avro(schema, model)(model(event=event))
    assert "shop.Refunded" in str(stored(schema, data))
    assert topic.read(model, data) == model(event=event)


class Subclassed(Paid):
    pass


class Titled(BaseModel, title="shop.Refunded"):
    cents: int


@dataclasses.dataclass
class Plain:
    cents: int


def with_default(tag):
    return KIND | {"default": tag}


def with_symbol(tag):
    return {"name": "kind", "type": {"type": "enum", "name": tag, "symbols": [tag]}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("union", "first", "second", "event"),
    [
        (Paid | Refunded, *BRANCHES, REFUNDED),
        (Card | Cash, avro("Card", CENTS, DIGITS), avro("Cash", CENTS), Cash(cents=5)),
        (Paid | Subclassed, BRANCHES[0], avro("Subclassed", CENTS), Subclassed(cents=5)),
        (Paid | Titled, *BRANCHES, Titled(cents=5)),
        (Tagged, avro("Charge", KIND, CENTS), avro("Repayment", KIND, CENTS), Repayment(cents=5)),
        (Tagged, avro("Paid", KIND, CENTS), avro("Refunded", KIND, CENTS), Repayment(cents=5)),
        (
            Tagged,
            avro("A", with_default("paid"), CENTS),
            avro("B", with_default("refunded"), CENTS),
            Repayment(cents=5),
        ),
        (Tagged, avro("A", with_symbol("paid"), CENTS), avro("B", with_symbol("refunded"), CENTS), Repayment(cents=5)),
    ],
    ids=["name", "fewer fields", "subclass", "title", "name and tag", "tag as name", "default", "enum"],
)
def test_a_union_of_models_is_written_with_a_union_of_records(topic, union, first, second, event):
    data = topic.with_avro([first, second], union)(event)
    assert stored([first, second], data)[0] == f"shop.{second['name']}"
    assert topic.read(union, data) == event


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "kind", "event", "message"),
    [
        (Paid | Refunded, [avro("A", CENTS), avro("B", CENTS)], REFUNDED, "event: a Refunded fits shop.A and shop.B"),
        (Plain, BRANCHES, Plain(5), "a Plain fits shop.Paid and shop.Refunded"),
        (TypedDict("Cents", {"cents": int}), BRANCHES, {"cents": 5}, "a value fits"),
        (Paid | Refunded, ["null", BRANCHES[0]], REFUNDED, "Refunded cannot be stored as shop.Paid"),
        (Paid | Refunded, BRANCHES[0], REFUNDED, "Refunded cannot be stored as shop.Paid"),
        (Refunded, [avro("Other", CENTS), avro("Refunded", CENTS, KIND)], REFUNDED, "kind: the field is missing"),
        (Cash | Refunded, BRANCHES, {"cents": 5}, "fits Cash and Refunded equally"),
        (Tagged, [avro("Paid", KIND, CENTS), avro("Lost")], Repayment(cents=5), "stored as shop.Paid"),
        (Tagged, [avro("A", with_default("paid"), CENTS), avro("B")], Repayment(cents=5), "stored as shop.A"),
    ],
)
def test_a_model_without_a_branch_of_its_own_is_refused(topic, annotation, kind, event, message):
    with pytest.raises(InvalidValue, match=message):
        topic.with_avro(avro_entry(kind), entry(annotation))({"event": event})


@pytest.mark.parametrize("second", [{}, {"default": 1}], ids=["first has a default", "both have"])
def test_a_literal_that_all_models_share_is_no_tag(topic, second):
    charge, repayment = (
        create_model(f"{base.__name__}V1", __base__=base, v=(Literal[1], 1)) for base in (Charge, Repayment)
    )
    version = {"name": "v", "type": "int"}
    schema = [avro("Paid", KIND, CENTS, version | {"default": 1}), avro("Refunded", KIND, CENTS, version | second)]
    data = topic.with_avro(schema, charge | repayment)(repayment(cents=5))
    assert stored(schema, data)[0] == "shop.Refunded"


def test_one_record_may_hold_all_tagged_models(topic):
    model, schema = entry(Tagged | None), avro_entry(["null", avro("Paid", with_default("paid"), CENTS)])
    value = model(event=Repayment(cents=5))
    assert topic.read(model, topic.with_avro(schema, model)(value)) == value


class Event(BaseModel):
    kind: str
    cents: int


class Payment(BaseModel):
    kind: Literal["paid"]
    cents: int


@pytest.mark.parametrize(
    ("union", "record", "events"),
    [
        (Card | Cash, avro("Cash", CENTS, DIGITS), [Card(cents=5, digits="42")]),
        (Payment | Event, avro("Event", KIND, CENTS), [Payment(kind="paid", cents=5), Event(kind="new", cents=5)]),
        (Tagged, avro("Charge", KIND, CENTS), [Charge(cents=5), Repayment(cents=5)]),
    ],
    ids=["further field", "literal", "tag"],
)
def test_the_name_of_the_only_record_rules_out_no_model_that_says_more(topic, union, record, events):
    model = entry(union | None)
    encode = topic.with_avro(avro_entry(["null", record]), model)
    for event in events:
        assert topic.read(model, encode(model(event=event))).event == event
    topic.name += "-root"
    root = RootModel[union]
    assert topic.read(root, topic.with_avro(record, root)(root(events[0]))).root == events[0]


@pytest.mark.parametrize("is_branch", [True, False], ids=["branch", "whole schema"])
def test_a_chosen_name_holds_although_another_model_has_a_further_field(topic, is_branch):
    record, union, value = avro("Cash", CENTS, DIGITS), Card | Cash, {"cents": 5, "digits": "42"}
    model, schema = (entry(union), avro_entry([record, avro("Lost")])) if is_branch else (union, record)
    read = topic.read(model, topic.with_avro(schema)({"event": value} if is_branch else value))
    assert getattr(read, "event", read) == Cash(cents=5)
    with pytest.raises(InvalidValue, match="names another model"):
        topic.with_avro(schema, model)({"event": value} if is_branch else value)


def test_names_are_not_taken_from_a_list_that_a_serializer_has_sorted(topic):
    class Sorted(BaseModel):
        event: list[Paid | Refunded]

        @field_serializer("event")
        def by_amount(self, events):
            return sorted(events, key=lambda event: event.cents)

    encode = topic.with_avro(avro_entry(ARRAY), Sorted)
    in_order = Sorted(event=[Refunded(cents=1), PAID])
    assert topic.read(Sorted, encode(in_order)) == in_order
    with pytest.raises(InvalidValue, match="fits"):
        encode(Sorted(event=[PAID, Refunded(cents=1)]))


def test_a_record_that_its_namesake_rejects_is_not_read_as_another_model(topic):
    data = topic.with_avro(avro_entry(BRANCHES))({"event": ("Paid", {"cents": 0})})
    with pytest.raises(InvalidValue, match="greater than 0") as raised:
        topic.read(entry(Paid | Refunded), data)
    assert raised.value.path == ("event", "cents")
    assert isinstance(raised.value.__cause__, ValidationError)


def test_a_model_without_a_namesake_is_written_as_the_type_with_exactly_its_fields(topic):
    schema = [avro("A", CENTS, DIGITS), avro("B", CENTS)]
    assert stored(schema, topic.with_avro(schema, Card | Cash)(Cash(cents=5)))[0] == "shop.B"


def test_the_title_of_a_json_union_is_not_taken_for_the_name_of_a_record(topic):
    data = topic.encoding(Schema('{"title": "Event", "anyOf": [{"type": "object"}]}', "JSON"))({"cents": 5})
    assert topic.read(Paid | create_model("Shipped", address=(str, ...)), data) == PAID


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF", "JSON"])
def test_a_new_kind_of_event_that_fits_an_old_model_is_refused(topic, kind):
    text = {
        "AVRO": json.dumps(avro("Refunded", CENTS)),
        "PROTOBUF": 'syntax = "proto3"; message Refunded { int64 cents = 1; }',
        "JSON": '{"title": "Refunded"}',
    }[kind]
    data = topic.encoding(Schema(text, kind))({"cents": 5})
    shipped = create_model("Shipped", address=(str, ...))
    assert [topic.read(knowing, data) for knowing in (Paid, Paid | Refunded)] == [PAID, REFUNDED]
    for unaware in (Paid | shipped, Charge | shipped):
        with pytest.raises(InvalidValue, match=r"is named (shop\.)?Refunded.*add its model"):
            topic.read(unaware, data)


@pytest.mark.parametrize("union", [Charge | Repayment, Tagged], ids=["plain", "discriminator"])
def test_a_tag_outweighs_the_name_and_a_name_stands_in_for_the_tag(topic, union):
    """Earlier releases stored each tagged model as the first branch."""
    encode = topic.with_avro([avro("Charge", KIND, CENTS), avro("Repayment", CENTS)])
    assert topic.read(union, encode(("Charge", {"kind": "refunded", "cents": 5}))) == Repayment(cents=5)
    assert topic.read(union, encode(("Repayment", {"cents": 5}))) == Repayment(cents=5)


class Choosing(BaseModel):
    is_refund: bool
    event: Paid | Refunded

    @model_validator(mode="before")
    @classmethod
    def choose(cls, data):
        return data | {"event": (Refunded if data["is_refund"] else Paid)(**data["event"])}


def test_a_validator_that_chooses_the_model_still_gets_a_dict(topic, caplog):
    value = Choosing(is_refund=True, event={"cents": 5})
    assert topic.read(Choosing, topic.encoding(Choosing)(value)) == value
    topic.name += "-avro"
    schema = avro("Entry", {"name": "is_refund", "type": "boolean"}, {"name": "event", "type": BRANCHES})
    assert topic.read(Choosing, topic.with_avro(schema, Choosing)(value)) == value
    as_first_branch = topic.with_avro(schema)({"is_refund": True, "event": ("Paid", {"cents": 5})})
    assert topic.read(Choosing, as_first_branch) == value
    assert not caplog.messages


@pytest.mark.parametrize("text", ["1E+50000000", "1E-50000000"])
def test_a_decimal_beyond_the_precision_is_refused_without_its_digits(topic, text):
    model = entry(Decimal)
    encode = topic.with_avro(avro_entry({"type": "bytes", "logicalType": "decimal", "precision": 9}), model)

    def refuse():
        with pytest.raises(InvalidValue, match="does not fit a decimal of precision 9"):
            encode(model(event=text))

    assert allocated_by(refuse).peak_bytes < 5_000_000
    assert encode(model(event="0E-50000000")) == encode(model(event=0))


# ---- Protobuf


def test_a_model_is_written_and_read_as_the_message_with_its_name(topic):
    text = 'syntax = "proto3"; package shop; message Paid { int64 cents = 1; } message Refunded { int64 cents = 1; }'
    expected = topic.encoding(Schema(text, "PROTOBUF"), message="Refunded")({"cents": 5})
    for model in (Refunded, Paid | Refunded):
        assert topic.encoding(model, version="latest")(REFUNDED) == expected
    assert topic.read(Paid | Refunded, expected) == REFUNDED
    with pytest.raises(InvalidValue, match=r"a Cash fits shop\.Paid and shop\.Refunded"):
        topic.encoding(Card | Cash, version="latest")(Cash(cents=5))
    with pytest.raises(InvalidValue, match="names another model"):
        topic.encoding(Paid | Refunded, version="latest", message="Paid")(REFUNDED)


def test_a_model_is_written_as_the_message_that_is_named_like_its_tag(topic):
    fields = "{ string kind = 1; int64 cents = 2; }"
    schema = Schema(f'syntax = "proto3"; package shop; message Paid {fields} message Refunded {fields}', "PROTOBUF")
    expected = topic.encoding(schema, message="Refunded")({"kind": "refunded", "cents": 5})
    assert topic.encoding(Tagged, version="latest")(Repayment(cents=5)) == expected


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
def test_a_single_model_that_its_namesake_cannot_hold_needs_another_title(topic, kind):
    messages = "message CardV2 { int64 cents = 1; string digits = 2; } message Card { int64 cents = 1; }"
    records = [avro("Card", CENTS), avro("CardV2", CENTS, DIGITS)]
    text = json.dumps(records) if kind == "AVRO" else f'syntax = "proto3"; package shop; {messages}'
    value = Card(cents=5, digits="42")
    expected = topic.encoding(Schema(text, kind))(value.model_dump())
    with pytest.raises(InvalidValue, match="digits"):
        topic.encoding(Card, version="latest")(value)
    titled = create_model("Card", __config__={"title": "CardV2"}, cents=(int, ...), digits=(str, ...))
    assert topic.encoding(titled, version="latest")(value.model_dump()) == expected


# ---- JSON


class Kind(StrEnum):
    DUE = "due"
    LATE = "late"


class Due(BaseModel, strict=True):
    kind: Literal[Kind.DUE] = Field(Kind.DUE, alias="type")
    day: date


class Late(BaseModel, strict=True):
    kind: Literal[Kind.LATE] = Field(Kind.LATE, alias="type")
    day: date


def tag_of(value):
    return value["kind"] if isinstance(value, dict) else value.kind


BY_FUNCTION = Annotated[Annotated[Charge, Tag("paid")] | Annotated[Repayment, Tag("refunded")], Discriminator(tag_of)]
TAGGED_EVENTS = [Charge(cents=5), Repayment(cents=5)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("union", "events"),
    [
        (Tagged, TAGGED_EVENTS),
        (Charge | Repayment | None, TAGGED_EVENTS),
        (TypeAliasType("Event", Tagged), TAGGED_EVENTS),
        (BY_FUNCTION, TAGGED_EVENTS),
        (Due | Late, [Due(day=date(2026, 5, 14)), Late(day=date(2026, 5, 14))]),
        (Card | Cash, [Card(cents=5), Cash(cents=5)]),
    ],
    ids=["discriminator", "plain", "alias", "function", "enum", "fields"],
)
def test_a_union_shares_one_json_schema(topic, union, events):
    for model, values in ((union, events), (nested := entry(union), [nested(event=event) for event in events])):
        topic.name += "+"
        encode = topic.encoding(model)
        for value in values:
            jsonschema.validate(json.loads(encode(value)[5:]), json.loads(encode.schema.text))
            assert topic.read(model, encode(value)) == value


def test_a_dict_is_validated_with_the_union(topic):
    encode = topic.encoding(Charge | Repayment)
    assert encode({"kind": "refunded", "cents": "5"}) == encode(Repayment(cents=5))
    for wrong in ({"cents": 5}, {"kind": "lost", "cents": 5}, PAID):
        with pytest.raises(InvalidValue):
            encode(wrong)


def test_models_that_look_the_same_in_json_are_refused(topic):
    with pytest.raises(InvalidValue, match=r"would not be read back.*topic_record"):
        topic.encoding(Paid | Refunded)(REFUNDED)
    topic.name += "-nested"
    model = entry(Cash | Refunded)
    for value in (model(event=REFUNDED), {"event": {"cents": 5}}):
        with pytest.raises(InvalidValue, match=r"Entry\.event: the value fits Cash and Refunded equally"):
            topic.encoding(model)(value)


class ByText(BaseModel):
    id: str


class ByUuid(BaseModel):
    id: UUID


class Checked(BaseModel):
    cents: int

    @model_validator(mode="after")
    def is_positive(self):
        assert self.cents > 0
        return self


class Initialized(BaseModel):
    cents: int

    def model_post_init(self, context):
        assert self.cents > 0


@dataclasses.dataclass
class CheckedData:
    cents: int

    def __post_init__(self):
        assert self.cents > 0


class Short(BaseModel, str_max_length=1):
    id: str


class Closed(BaseModel, extra="forbid"):
    cents: int


class Extensible(BaseModel, extra="allow"):
    cents: int


@pytest.mark.parametrize(
    ("special", "other"),
    [
        (ByUuid(id=UUID(int=1)), ByText(id="a")),
        (Paid(cents=5), Refunded(cents=0)),
        (Checked(cents=5), Refunded(cents=0)),
        (Initialized(cents=5), Refunded(cents=0)),
        (CheckedData(cents=5), Refunded(cents=0)),
        (Short(id="a"), ByText(id="abc")),
        (Closed(cents=5), Extensible(cents=5, note="late")),
    ],
    ids=["type", "constraint", "validator", "post_init", "dataclass", "config", "extra"],
)
def test_a_field_with_a_fallback_must_ask_for_its_order(topic, special, other):
    union = type(special) | type(other)
    with pytest.raises(InvalidValue, match=r"equally.*left_to_right"):
        topic.encoding(entry(union))({"event": dict(vars(special))})
    model = entry(Annotated[union, Field(union_mode="left_to_right")])
    assert topic.read(model, topic.encoding(model)(model(event=special))).event == special


@pytest.mark.parametrize("union", [Payment | Event, Event | Payment], ids=["last", "first"])
def test_a_model_for_unknown_tags_gets_only_those(topic, union):
    model = entry(union)
    for event in (Payment(kind="paid", cents=5), Event(kind="new", cents=5)):
        assert topic.read(model, topic.encoding(model)(model(event=event))).event == event


def test_an_earlier_record_keeps_its_model_when_that_gains_a_field(topic):
    model = entry(Payment | Event)
    data = topic.encoding(model)(model(event=Payment(kind="paid", cents=5)))
    noted = create_model("Payment", __base__=Payment, note=(str, ""))
    assert topic.read(entry(noted | Event), data).event == noted(kind="paid", cents=5)


def test_models_may_differ_only_in_the_type_of_a_field(topic):
    models = [create_model(kind.__name__, size=(kind, ...)) for kind in (float, int, str)]
    model = entry(models[0] | models[1] | models[2])
    in_json = topic.encoding(model)
    topic.name += "-avro"
    in_avro = topic.with_avro(avro_entry(avro("Sized", {"name": "size", "type": ["long", "double", "string"]})), model)
    for event in (models[0](size=5), models[1](size=5), models[2](size="5")):
        assert [topic.read(model, encode(model(event=event))).event for encode in (in_json, in_avro)] == [event, event]


@pytest.mark.parametrize("union", [Charge | Repayment, Tagged], ids=["plain", "discriminator"])
def test_a_strict_model_with_a_union_stays_strict(topic, union):
    class Strict(BaseModel, strict=True):
        count: int
        event: union

    data = topic.encoding(Schema("{}", "JSON"))({"count": "5", "event": {"kind": "paid", "cents": 5}})
    with pytest.raises(InvalidValue, match="count: Input should be a valid integer"):
        topic.read(Strict, data)


def test_a_title_stands_in_for_the_tag(topic):
    data = topic.encoding(Schema('{"title": "Repayment"}', "JSON"))({"cents": 5})
    for union in (Charge | Repayment, Tagged):
        assert topic.read(union, data) == Repayment(cents=5)


def test_a_record_strategy_gives_each_model_a_subject_whose_title_chooses_it(broker):
    registry, union = sync.RegistryClient(broker.registry_url), Paid | Refunded
    serializer = RegistrySerializer(registry, union, strategy="topic_record")
    with registry, sync.Producer(broker.address, value_serializer=serializer) as producer:
        producer.send_many("ledger", [REFUNDED, PAID])
        assert registry.subjects(prefix="ledger") == ["ledger-Paid", "ledger-Refunded"]
    deserializer = RegistryDeserializer(registry, into=union)
    with sync.Consumer(broker.address, value_deserializer=deserializer, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("ledger")
        assert [record.value for record in consumer.records(until_end=True)] == [REFUNDED, PAID]


@pytest.mark.slow
@pytest.mark.parametrize("named", [Tagged, BY_FUNCTION], ids=["field", "function"])
@pytest.mark.parametrize("model_of", [lambda union: union, entry, lambda union: entry(list[union] | None)])
def test_naming_the_discriminator_keeps_the_schemas_id(topic, model_of, named):
    before = topic.encoding(model_of(Charge | Repayment)).schema_id
    for auto_register in (False, True):
        assert topic.encoding(model_of(named), auto_register=auto_register).schema_id == before


def test_a_subject_that_began_with_a_discriminator_keeps_its_spelling(topic):
    assert '"oneOf"' in topic.encoding(entry(Tagged)).schema.text


@pytest.mark.parametrize("model_of", [lambda union: union, lambda union: entry(list[union] | None)])
def test_a_refused_change_of_a_union_names_the_changed_fields_and_not_the_tag(topic, model_of):
    topic.encoding(model_of(Charge | Repayment))
    changed = create_model("Charge", __base__=Charge, currency=(str, ...), payer=(str, ...))
    with pytest.raises(RegistryError, match=r"(?s)currency.*payer") as raised:
        topic.encoding(model_of(Repayment | changed))
    assert "ENUM_ARRAY_NARROWED" not in str(raised.value)


def test_a_subclass_whose_tag_only_the_avro_schema_allows_is_written(topic):
    tip = create_model("Tip", __base__=Charge, kind=(Literal["tip"], "tip"))
    encode = topic.with_avro(avro("Charge", KIND, CENTS), Charge)
    assert topic.read(tip, encode(tip(cents=5))) == tip(cents=5)


def test_a_union_may_gain_a_model_but_not_lose_one(topic):
    old = topic.encoding(Charge)(Charge(cents=5))
    topic.encoding(Tagged)
    topic.encoding(Tagged | Due)
    assert topic.read(Tagged | Due, old) == Charge(cents=5)
    with pytest.raises(RegistryError, match="incompatible"):
        topic.encoding(Charge | Due)


@pytest.mark.parametrize("wrong", [Paid | int, list[Paid], Annotated[int, "cents"], Paid | RootModel[int]], ids=str)
def test_a_union_holds_only_models(wrong):
    registry = RegistryClient("http://localhost:8081")
    with pytest.raises(TypeError):
        RegistrySerializer(registry, wrong)
    with pytest.raises(TypeError):
        RegistryDeserializer(registry, into=wrong)
