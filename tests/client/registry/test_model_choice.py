"""A record is built once: it equals what Pydantic gives for the chosen models alone, whatever their validators do."""

import dataclasses
import json
import pickle
import random
from collections import deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from enum import Enum
from typing import Annotated, Generic, Literal, NamedTuple, TypeAliasType, TypedDict, TypeVar

import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    Discriminator,
    Field,
    PlainSerializer,
    RootModel,
    Tag,
    TypeAdapter,
    WrapValidator,
    create_model,
    field_validator,
    model_validator,
)
from pydantic_core import SchemaValidator

from ottla.client.registry import InvalidValue
from ottla.client.registry.pydantic_models import schema_copy
from ottla.client.registry.pydantic_models.reader import ModelReader
from ottla.client.registry.pydantic_models.writer import ModelWriter
from ottla.common.schemas.named import branch_record

T = TypeVar("T")


class Decoded:
    """Stands in for an Avro or Protobuf schema, whose payload is already decoded."""

    decode = decode_named = staticmethod(lambda data: data)


def read(model, data):
    return ModelReader(model).with_schema(Decoded, data)


def named(name, **fields):
    return branch_record(f"shop.{name}", fields, options=[f"shop.{name}"])


def entry(annotation, base=BaseModel):
    return create_model("Entry", __base__=base, event=(annotation, ...))


def doubled_in_place(data):
    data["cents"] *= 2
    return data


def negated(event):
    vars(event)["cents"] *= -1
    return event


def reversed_in_place(events):
    events.reverse()
    return events


def with_new_keys(events):
    return [{key.lower(): value for key, value in event.items()} for event in events]


class Box(BaseModel, Generic[T]):
    content: T = Field(alias="Content")


class Tree(BaseModel, Generic[T]):
    leaf: T
    children: list[Tree[T]]


class Initialized(BaseModel):
    def __init__(self, **data):
        super().__init__(**data)


VALIDATORS = {
    "field": lambda: field_validator("cents")(lambda cents: cents + 1),
    "before": lambda: model_validator(mode="before")(staticmethod(doubled_in_place)),
    "after": lambda: model_validator(mode="after")(negated),
    "wrap": lambda: model_validator(mode="wrap")(lambda cls, data, handler: negated(handler(doubled_in_place(data)))),
}
LIST_VALIDATORS = [
    AfterValidator(reversed_in_place),
    AfterValidator(lambda events: events[1:]),
    BeforeValidator(reversed_in_place),
    BeforeValidator(lambda events: [{**event, "cents": event["cents"] + 7} for event in events[:0:-1]]),
    BeforeValidator(with_new_keys),
    WrapValidator(lambda events, handler: handler([doubled_in_place(dict(event)) for event in events[::-1]])[1:]),
]
REBUILT = BeforeValidator(lambda event: doubled_in_place({key.lower(): value for key, value in event.items()}))
REORDERED = BeforeValidator(lambda events: with_new_keys(events[::-1]))
# Each shape makes an annotation from a union, and a value from a list of events.
SHAPES = {
    "root": (lambda union: union, lambda events: events[0]),
    "root model": (lambda union: RootModel[list[union]], list),
    "optional": (lambda union: union | None, lambda events: events[0]),
    "rebuilt": (lambda union: Annotated[union, REBUILT], lambda events: events[0]),
    "rebuilt and reordered": (lambda union: Annotated[list[union], REORDERED], list),
    "set": (lambda union: frozenset[union], list),
    "sequence": (lambda union: Sequence[union], list),
    "deque": (lambda union: deque[union], list),
    "tuple": (lambda union: tuple[int, union], lambda events: [1, events[0]]),
    "dict": (lambda union: dict[int, union], lambda events: {str(event["line"]): event for event in events}),
    "alias": (lambda union: TypeAliasType("Events", list[union]), list),
    "typed dict": (lambda union: TypedDict("Letter", {"all": list[union]}), lambda events: {"all": events}),
    "dataclass": (lambda union: dataclasses.make_dataclass("Bag", [("all", list[union])]), lambda all: {"all": all}),
    "initializer": (lambda union: entry(list[union], Initialized), lambda events: {"event": events}),
    "generic": (lambda union: Box[union], lambda events: {"Content": events[0]}),
    "recursive": (
        lambda union: Tree[union],
        lambda events: {"leaf": events[0], "children": [{"leaf": event, "children": []} for event in events[1:]]},
    ),
    **{
        f"list {index}": (lambda union, validator=validator: Annotated[list[union], validator], list)
        for index, validator in enumerate(LIST_VALIDATORS)
    },
}
NAMES = ("Paid", "Refunded")
# What tells a model apart: its further fields, and their values in a record.
CLUES = {
    "name": lambda name: ({}, {}),
    "tag": lambda name: ({"kind": (Literal[name], name)}, {"kind": name}),
    "required tag": lambda name: ({"kind": (Literal[name], ...)}, {"kind": name}),
    "fit": lambda name: ({name.lower(): (int, 0)}, {name.lower(): 1}),
}


def random_model(rng, name, clue):
    validators = {mode: make() for mode, make in VALIDATORS.items() if rng.random() < 0.5}
    fields = {"line": (int, ...), "cents": (int, ...), **CLUES[clue](name)[0]}
    return create_model(name, __config__={"frozen": True}, __validators__=validators, **fields)


def contents(value):
    """Replace the classes that hold the events, because the expected result has classes of its own."""
    if type(value).__name__ not in NAMES and (isinstance(value, BaseModel) or dataclasses.is_dataclass(value)):
        return {name: contents(field) for name, field in vars(value).items()}
    return [contents(item) for item in value] if isinstance(value, list) else value


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 5))])
@pytest.mark.parametrize("clue", CLUES)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_record_equals_what_pydantic_gives_for_the_chosen_models_alone(shape, clue, seed, caplog):
    rng = random.Random(f"{shape} {clue} {seed}")
    paid, refunded = (random_model(rng, name, clue) for name in NAMES)
    names = ["Refunded", *rng.choices(NAMES, k=3), "Paid"]
    told = Annotated[
        Annotated[paid, Tag("Paid")] | Annotated[refunded, Tag("Refunded")],
        Discriminator(lambda event: names[event["line"]]),
    ]
    annotate, arrange = SHAPES[shape]
    model, oracle = (union if shape == "root" else entry(annotate(union)) for union in (paid | refunded, told))

    def record():
        events = [named(name, line=line, cents=350, **CLUES[clue](name)[1]) for line, name in enumerate(names)]
        value = arrange(events if clue == "name" else [dict(event) for event in events])
        return value if shape == "root" else {"event": value}

    expected, reader = contents(TypeAdapter(oracle).validate_python(record())), ModelReader(model)
    if (shape, clue) == ("rebuilt and reordered", "name"):
        with pytest.raises(InvalidValue, match="has rebuilt"):
            reader.with_schema(Decoded, record())
        return
    assert contents(reader.with_schema(Decoded, record())) == expected
    assert contents(ModelWriter(model).member_of(record())[1]) == expected
    if clue != "name" or shape == "root":
        assert contents(reader.from_json("Refunded", json.dumps(record()).encode())) == expected
    assert not caplog.messages


class Paid(BaseModel):
    cents: int


class Refunded(BaseModel):
    cents: int


class Charge(BaseModel):
    kind: Literal["paid"] = "paid"
    cents: int


class Repayment(BaseModel):
    kind: Literal["refunded"] = "refunded"
    cents: int

    as_debit = model_validator(mode="after")(negated)


class User(BaseModel):
    id: int


class Administrator(User):
    level: int = 0


@pytest.mark.parametrize(("other", "data"), [(Paid, named("Refunded", cents=5)), (User, {"cents": 5})])
def test_a_validator_is_called_once_if_a_name_or_a_required_field_decides(other, data):
    calls = []
    read(entry(other | Annotated[Refunded, AfterValidator(calls.append)]), {"event": data})
    assert calls == [Refunded(cents=5)]


def test_a_validator_may_turn_a_named_record_into_another_model():
    model = entry(Annotated[Paid | User, BeforeValidator(lambda event: {"id": event["cents"]})])
    assert read(model, {"event": named("Paid", cents=5)}).event == User(id=5)


def test_names_that_only_a_position_gives_are_refused():
    rebuilt = BeforeValidator(lambda events: [{"cents": event["cents"] * 100} for event in events])
    events = [named("Refunded", cents=1), named("Paid", cents=2)]
    with pytest.raises(InvalidValue, match="has rebuilt"):
        read(entry(Annotated[list[Paid | Refunded], rebuilt]), {"event": events})


def test_records_whose_values_a_validator_has_swapped_are_refused():
    rebuilt = BeforeValidator(lambda events: [{"cents": -event["cents"]} for event in events])
    events = [named("Paid", cents=350), named("Refunded", cents=-350)]
    with pytest.raises(InvalidValue, match="has rebuilt"):
        read(entry(Annotated[list[Paid | Refunded], rebuilt]), {"event": events})


def test_a_validator_gets_plain_strings_as_keys():
    """Libraries such as PyYAML refuse a subclass of `str`."""
    keys = []
    model = entry(Annotated[Paid | Refunded, BeforeValidator(lambda event: keys.extend(event) or event)])
    read(model, {"event": named("Refunded", cents=5)})
    assert [type(key) for key in keys] == [str]


def test_a_record_that_pydantic_refuses_has_the_path_of_pydantics_error():
    model, data = entry(Charge | Repayment), {"event": {"kind": "paid", "cents": "many"}}
    for refuse in (lambda: read(model, data), lambda: ModelReader(model).from_json(None, json.dumps(data).encode())):
        with pytest.raises(InvalidValue) as raised:
            refuse()
        assert raised.value.path == ("event", "Charge", "cents")


def test_a_record_that_only_its_namesake_refuses_has_the_path_of_its_field():
    with pytest.raises(InvalidValue) as raised:
        read(entry(str | list[Paid | User]), {"event": [named("User", cents=5)]})
    assert raised.value.path == ("event", 0, "id")


def test_a_tie_that_a_validator_has_made_is_refused():
    model = entry(Annotated[Paid | Refunded, BeforeValidator(lambda event: {"cents": event["euros"] * 100})])
    with pytest.raises(InvalidValue, match="Paid and Refunded may be taken for each other"):
        read(model, {"event": named("Refunded", euros=1)})


def test_trying_a_model_uses_up_no_iterator_and_changes_no_instance():
    batch = create_model("Batch", events=(list[Repayment], []))
    model = entry(batch | create_model("Empty"))
    expected = model.model_validate({"event": {"events": [Repayment(cents=5)]}})
    assert ModelWriter(model).member_of({"event": {"events": iter([Repayment(cents=5)])}})[1] == expected


def test_a_name_stands_in_for_the_tag_of_a_nested_discriminator():
    first, second, other = (
        create_model(name, area=(Literal[area], area), kind=(Literal[name], name))
        for name, area in [("First", "shop"), ("Second", "shop"), ("Other", "bank")]
    )
    union = Annotated[Annotated[first | second, Discriminator("kind")] | other, Discriminator("area")]
    assert read(union, named("Second", area="shop")) == second()


class Link(BaseModel):
    next: Link | Paid


def test_a_recursive_union_may_be_nested_as_deeply_as_for_pydantic():
    payload = b'{"next":' * 150 + b'{"cents":5}' + b"}" * 150
    assert ModelReader(Link).from_json(None, payload) == Link.model_validate_json(payload)


def test_a_reader_can_be_pickled_after_use():
    reader, payload = ModelReader(Administrator | User), b'{"id": 1}'
    assert reader.from_json(None, payload) == pickle.loads(pickle.dumps(reader)).from_json(None, payload) == User(id=1)


@pytest.mark.parametrize("kind", [ModelReader, ModelWriter])
def test_a_pickle_holds_no_outline_because_its_keys_are_addresses(kind):
    pickled = pickle.dumps(kind(Annotated[Charge | Repayment, Field(discriminator="kind")]))
    assert type(pickle.loads(pickled)) is kind
    assert b"Outline" not in pickled


def test_a_validator_of_one_model_may_read_the_fields_before_the_union():
    at_level = AfterValidator(lambda user, info: user.model_copy(update={"level": info.data["level"]}))
    model = create_model("Edit", level=(int, ...), by=(User | Annotated[Administrator, at_level], ...))
    assert read(model, {"level": 3, "by": {"id": 1, "level": 0}}).by == Administrator(id=1, level=3)


def test_a_record_without_a_tag_goes_to_the_dict_beside_a_discriminated_union():
    model = entry(Annotated[Charge | Repayment, Discriminator("kind")] | dict)
    assert read(model, {"event": {"cents": 5}}).event == {"cents": 5}


def test_a_strict_model_reads_json_where_pydantic_would_choose_another():
    class Strict(BaseModel, strict=True):
        day: date
        event: Administrator | User

    result = ModelReader(Strict).from_json(None, b'{"day": "2026-05-14", "event": {"id": 1}}')
    assert result == Strict(day=date(2026, 5, 14), event=User(id=1))


def test_the_programs_own_use_of_a_model_is_unchanged():
    model, data = entry(Paid | Refunded), {"event": named("Refunded", cents=5)}
    assert read(model, data).event == Refunded(cents=5)
    assert model.model_validate(data).event == Paid(cents=5)
    assert model.model_rebuild() is None


def test_another_thread_finds_a_model_complete_while_its_schema_is_copied(monkeypatch):
    model, rebuilds = entry(Paid | Refunded), []

    def build(*arguments):
        with ThreadPoolExecutor() as pool:
            rebuilds.append(pool.submit(model.model_rebuild).result())
        return SchemaValidator(*arguments)

    monkeypatch.setattr(schema_copy, "SchemaValidator", build)
    assert read(model, {"event": named("Refunded", cents=5)}).event == Refunded(cents=5)
    assert set(rebuilds) == {None}


class Currency(Enum):
    EURO = "eur"


@pytest.mark.parametrize("shared", [Currency, TypeAliasType("Code", str), TypeAliasType("Payer", User | Paid | str)])
@pytest.mark.parametrize("event", [Charge, Charge | Repayment])
@pytest.mark.parametrize("option", ["str_to_upper", "use_enum_values"])
def test_a_type_that_models_share_has_the_configuration_of_each(shared, event, option):
    fields = {"first": (shared, ...), "others": (list[shared], ...), "event": (event, ...)}
    plain, special = create_model("Plain", **fields), create_model("Special", __config__={option: True}, **fields)
    model = create_model("Outer", __config__={"strict": True}, a=(plain, ...), b=(special | User, ...))
    inner = {"first": "eur", "others": ["eur"], "event": {"kind": "paid", "cents": 5}}
    assert read(model, {"a": inner, "b": inner}) == model(a=inner, b=inner)


type Code = str
type Codes = "list[Codes] | Charge | Repayment | str"
PRICE_FIELDS = [("currency", Currency), ("code", Code), ("last_code", Code), ("event", Charge | Repayment)]
PRICE = {"currency": "eur", "code": " a ", "last_code": " b ", "event": {"kind": "refunded", "cents": 5}}
WITHOUT_CONFIGURATION = {
    "typed dict": (TypedDict("Price", dict(PRICE_FIELDS)), PRICE | {"note": 1}),
    "dataclass": (dataclasses.make_dataclass("Price", PRICE_FIELDS), PRICE),
    "named tuple": (NamedTuple("Price", PRICE_FIELDS), list(PRICE.values())),
    "recursive alias": (Codes, [" a ", [" b ", [" c ", PRICE["event"]]]]),
}


@pytest.mark.parametrize("kind", WITHOUT_CONFIGURATION)
@pytest.mark.parametrize("is_root_model", [False, True])
def test_a_type_without_a_configuration_has_that_of_its_model(kind, is_root_model):
    shared, value = WITHOUT_CONFIGURATION[kind]
    base = RootModel[tuple[shared, shared]] if is_root_model else entry(tuple[shared, shared])

    class Trimmed(base, use_enum_values=True, str_strip_whitespace=True):
        pass

    class Strict(base, strict=True, alias_generator=str.upper):
        pass

    class Outer(BaseModel, str_to_upper=True, extra="forbid"):
        plain: base
        trimmed: Trimmed
        strict: Strict | None = None

    data = dict.fromkeys(("plain", "trimmed"), [value, value] if is_root_model else {"event": [value, value]})
    assert read(Outer, data) == ModelWriter(Outer).member_of(data)[1] == Outer(**data)
    assert ModelReader(Outer).from_json(None, json.dumps(data).encode()) == Outer(**data)


def test_a_tag_outweighs_a_dict_inside_a_model_that_was_chosen_by_fit():
    paid, refunded = (create_model(name, kind=(Literal[name], ...), cents=(int, ...)) for name in NAMES)
    result = read(User | entry(paid | refunded | dict), {"event": {"kind": "Paid", "cents": "5"}})
    assert result.event == paid(kind="Paid", cents=5)


def test_a_strict_model_with_a_before_validator_reads_its_own_json_with_a_warning(caplog):
    class Booked(BaseModel, strict=True):
        id: int
        day: date
        event: Charge | Repayment

        unchanged = model_validator(mode="before")(staticmethod(lambda data: data))

    reader, booked = ModelReader(User | Booked), Booked(id=1, day=date(2026, 5, 14), event=Charge(cents=5))
    payload = booked.model_dump_json().encode()
    assert reader.from_json("Booked", payload) == booked
    assert ["without strict mode" in message for message in caplog.messages] == [True]
    with pytest.raises(InvalidValue, match="integer"):
        reader.from_json("Booked", payload.replace(b'"id":1', b'"id":"1"'))


def test_a_tie_in_a_field_is_refused():
    reader, data = ModelReader(entry(User | Administrator)), {"event": {"id": 1, "phone": None}}
    with pytest.raises(InvalidValue, match="fits User and Administrator equally"):
        reader.from_json(None, json.dumps(data).encode())
    with pytest.raises(InvalidValue, match="fits User and Administrator equally"):
        reader.with_schema(Decoded, data)


def test_a_field_is_not_read_as_a_model_that_names_another_branch():
    options = ["shop.Paid", "shop.Refunded", "shop.Disputed"]
    event = branch_record("shop.Disputed", {"cents": 5}, options=options)
    with pytest.raises(InvalidValue, match=r"event: the record is named shop\.Disputed"):
        read(entry(Paid | Refunded), {"event": event})
    dispute = create_model("Dispute", cents=(int, ...))
    assert read(entry(Paid | dispute), {"event": event}).event == dispute(cents=5)


def test_a_tie_in_one_item_of_a_list_is_refused():
    with pytest.raises(InvalidValue, match=r"event\[0\]: the value fits User and Administrator equally"):
        read(entry(list[User] | list[Administrator]), {"event": [{"id": 1, "phone": None}, {"id": 2, "level": 1}]})


def test_a_models_own_model_validate_gets_a_dict_unless_it_would_choose_another_model():
    class Own(BaseModel):
        event: Paid | Refunded

        @classmethod
        def model_validate(cls, data, **options):
            return super().model_validate({"event": doubled_in_place(data["event"])}, **options)

    writer = ModelWriter(Own)
    assert writer.member_of({"event": named("Paid", cents=5)})[1].event == Paid(cents=10)
    assert type(writer.member_of({"event": named("Refunded", cents=5)})[1].event) is Refunded
    with pytest.raises(InvalidValue, match="equally"):
        writer.member_of({"event": {"cents": 5}})


class LateRepayment(Repayment):
    pass


class Tip(Charge):
    kind: Literal["tip"] = "tip"


@pytest.mark.parametrize("model", [Repayment, Charge | Repayment])
def test_an_instance_of_a_subclass_is_written_without_a_second_validation(model):
    event = LateRepayment(cents=350)
    assert json.loads(ModelWriter(model).as_json(event))["cents"] == event.cents == -350


@pytest.mark.parametrize("model", [Charge, Charge | Repayment])
def test_a_subclass_with_a_tag_of_its_own_is_refused(model):
    holder = entry(dict[str, list[Charge]])
    for annotation, value in ((model, Tip(cents=5)), (holder, holder(event={"all": [Tip(cents=5)]}))):
        with pytest.raises(InvalidValue, match="a Tip has the kind 'tip', which Charge does not allow"):
            ModelWriter(annotation).as_json(value)


def test_a_subclass_whose_tag_the_unions_discriminator_rejects_is_refused():
    with pytest.raises(InvalidValue, match="a Tip has the kind 'tip'"):
        ModelWriter(Annotated[Charge | Repayment, Discriminator("kind")]).as_json(Tip(cents=5))


@pytest.mark.parametrize(
    "annotation", [Charge | Tip, Annotated[Charge, PlainSerializer(lambda event: {**vars(event)})]]
)
def test_a_subclass_is_written_where_the_schema_allows_its_tag(annotation, caplog):
    holder = entry(annotation)
    assert b'"tip"' in ModelWriter(holder).as_json(holder(event=Tip(cents=5)))
    assert not caplog.messages
