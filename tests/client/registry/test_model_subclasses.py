"""A subclass's further field is never dropped in silence, and never stored where the declared class lacks it."""

import json
import weakref
from dataclasses import InitVar, dataclass
from typing import Annotated, Any

import pydantic.dataclasses
import pytest
from pydantic import (
    BaseModel,
    Field,
    PlainSerializer,
    RootModel,
    SerializeAsAny,
    SkipValidation,
    WrapSerializer,
    computed_field,
    create_model,
    model_serializer,
)

from ottla.client.registry import InvalidValue
from ottla.client.registry.pydantic_models.writer import ModelWriter


class User(BaseModel):
    name: str


class UserWithToken(User):
    token: str = "hidden"


@dataclass
class Standard:
    name: str


@dataclass
class StandardWithToken(Standard):
    token: str = "hidden"


@pydantic.dataclasses.dataclass
class Checked:
    name: str


@pydantic.dataclasses.dataclass
class CheckedWithToken(Checked):
    token: str = "hidden"


@dataclass
class UncheckedWithToken(Checked):
    """It inherits the serializer of its base class, which crashes Pydantic's polymorphic dump."""

    token: str = "hidden"


class Undecorated(Checked):
    pass


PAIRS = [(User, UserWithToken), (Standard, StandardWithToken), (Checked, CheckedWithToken)]
PAIRS_WITH_UNCHECKED = [*PAIRS, (Checked, UncheckedWithToken)]


def stored(annotation, value, **config):
    model = create_model("Event", __config__=config, who=(annotation, ...))
    return json.loads(ModelWriter(model).as_json(model(who=value)))["who"]


def passed_on(value, handler):
    return handler(value)


def computing(base, make):
    class Event(BaseModel):
        @computed_field
        @property
        def who(self) -> base:
            return make()

    return Event


DROPPING = {
    "plain": lambda base, value: (base, value),
    "wrap": lambda base, value: (Annotated[base, WrapSerializer(passed_on)], value),
    "reshaping": lambda base, value: (Annotated[base, WrapSerializer(lambda it, write: {"in": [write(it)]})], value),
    "function": lambda base, value: (Annotated[base, PlainSerializer(lambda it: it, return_type=base)], value),
    "union": lambda base, value: (list[base | int], [1, value]),
    "exclude_if": lambda base, value: (Any, create_model("Box", it=(base, Field(exclude_if=callable)))(it=value)),
    "extra": lambda base, value: (Any, create_model("Open", __config__={"extra": "allow"})(it=RootModel[base](value))),
    "beside a whole one": lambda base, value: (tuple[Any, base], (value, value)),
}


@pytest.mark.parametrize("shape", DROPPING)
@pytest.mark.parametrize(("base", "subclass"), PAIRS_WITH_UNCHECKED)
def test_a_further_field_that_would_be_dropped_is_refused(base, subclass, shape):
    assert "ann" in str(stored(*DROPPING[shape](base, base(name="ann"))))
    message = f"a {subclass.__name__} has fields that the schema of {base.__name__} lacks: token;"
    with pytest.raises(InvalidValue, match=message) as raised:
        stored(*DROPPING[shape](base, subclass(name="ann")))
    assert "hidden" not in str(raised.value)


def test_a_further_field_in_a_computed_field_is_refused():
    model = computing(User, lambda: UserWithToken(name="ann"))
    with pytest.raises(InvalidValue, match=r"Event\.who: a UserWithToken has fields"):
        ModelWriter(model).as_json(model())


@pytest.mark.parametrize("declare", [lambda _: Any, lambda base: SerializeAsAny[base], lambda base: base | Any])
@pytest.mark.parametrize(("base", "subclass"), PAIRS)
def test_a_further_field_that_is_written_is_accepted(base, subclass, declare):
    both = stored(tuple[base, declare(base)], (base(name="bob"), subclass(name="ann")))
    assert both == [{"name": "bob"}, {"name": "ann", "token": "hidden"}]


@pytest.mark.parametrize("part", [lambda it: it.name, lambda it: {"name": it.name}], ids=["text", "object"])
@pytest.mark.parametrize(("base", "subclass"), PAIRS)
def test_a_serializer_may_write_only_a_part_on_purpose(base, subclass, part):
    value = subclass(name="ann")
    assert stored(Annotated[base, PlainSerializer(part)], value) == part(value)


class Greeted(User):
    @computed_field
    @property
    def greeting(self) -> str:
        return f"Hello, {self.name}"


class Renamed(User, alias_generator=str.upper, validate_by_name=True):
    pass


class Labelled(User):
    @model_serializer(mode="wrap")
    def with_label(self, handler):
        return handler(self) | {"label": "user"}


@pytest.mark.parametrize("subclass", [Greeted, Renamed, Labelled])
def test_a_subclass_that_only_writes_itself_differently_is_stored_by_the_declared_class(subclass):
    assert stored(User, subclass(name="ann")) == {"name": "ann"}


def test_a_subclass_does_not_undo_the_masks_of_the_declared_class():
    class Payer(BaseModel):
        card: Annotated[str, PlainSerializer(lambda number: "****" + number[-4:])]
        headers: Annotated[dict[str, str], PlainSerializer(lambda _: {})]
        pin: str = Field(exclude=True)

    class Unmasked(Payer):
        card: str
        headers: dict[str, str]
        pin: str

    payer = Unmasked(card="4000123412341111", headers={"cookie": "1"}, pin="1234")
    assert stored(Payer, payer) == {"card": "****1111", "headers": {}}


def test_a_further_field_that_pydantic_cannot_write_is_refused_too():
    class Linked(User):
        link: Any = None

    value = Linked(name="ann")
    for link in (value, object()):
        value.link = link
        with pytest.raises(InvalidValue, match="a Linked has fields that the schema of User lacks: link"):
            stored(User, value)


def test_a_subclass_without_a_serializer_of_its_own_crashes_nothing():
    kept = Checked(name="ann")
    assert stored(Checked, Undecorated(name="ann")) == stored(Any, Undecorated(name="ann")) == {"name": "ann"}
    assert stored(Any, weakref.proxy(kept)) == {"name": "ann"}
    model = computing(Checked, lambda: Undecorated(name="ann"))
    assert ModelWriter(model).as_json(model()) == b'{"who":{"name":"ann"}}'
    with pytest.raises(InvalidValue, match="a UncheckedWithToken has fields"):
        stored(Any, UncheckedWithToken(name="ann"))
    with pytest.raises(InvalidValue, match="a UserWithToken has fields"):
        stored(tuple[Checked, User], (Undecorated(name="ann"), UserWithToken(name="ann")))


def test_a_typed_root_model_may_stand_in_a_bare_one():
    value = RootModel[UserWithToken](UserWithToken(name="ann"))
    assert stored(SkipValidation[RootModel], value) == {"name": "ann", "token": "hidden"}


def test_a_cycle_through_an_init_var_is_not_followed():
    @dataclass
    class Child:
        name: str
        parent: InitVar[Any] = None

    child = Child("ann")
    child.parent = child
    assert stored(Child, child) == {"name": "ann"}


def test_a_class_that_only_its_holder_has_built_is_written():
    class Inner(BaseModel):
        later: Later

    class Later(BaseModel):
        name: str

    class Event(BaseModel):
        who: Inner

    assert not Inner.__pydantic_complete__
    assert ModelWriter(Event).as_json({"who": {"later": {"name": "ann"}}}) == b'{"who":{"later":{"name":"ann"}}}'


@pytest.mark.parametrize("shape", [lambda fields: {"user": fields}, str])
def test_a_further_field_is_refused_although_its_class_writes_it_in_another_shape(shape):
    class Reshaped(UserWithToken):
        @model_serializer(mode="wrap")
        def reshape(self, handler):
            return shape(handler(self))

    model = create_model("Login", user=(User, ...))
    with pytest.raises(InvalidValue, match="a Reshaped has fields that the schema of User lacks: token"):
        ModelWriter(model).as_json(model(user=Reshaped(name="a")))


def test_a_model_without_subclasses_is_written_once_and_may_compute_any_instance():
    calls = []

    class Report(BaseModel):
        @computed_field
        def author(self) -> Any:
            calls.append(1)
            return Undecorated("a")

    class Undecorated(Checked):
        """Pydantic's polymorphic dump of it crashes the process."""

    assert (ModelWriter(Report).as_json(Report()), calls) == (b'{"author":{"name":"a"}}', [1])


@pytest.mark.parametrize(
    "write", [ModelWriter.as_json, lambda writer, value: writer.member_of(value)[0].as_record(value)]
)
def test_a_further_field_is_refused_behind_a_serializer_that_renames_keys(write):
    class Payment(BaseModel):
        order_id: int

        @model_serializer(mode="wrap")
        def in_upper_case(self, handler):
            return {name.upper(): value for name, value in handler(self).items()}

    class CardPayment(Payment):
        card_token: str

    class LabelledPayment(Payment):
        @computed_field
        def label(self) -> str:
            return "derived"

    class Day(BaseModel):
        payments: list[Payment]

    writer = ModelWriter(Day)
    write(writer, Day(payments=[LabelledPayment(order_id=1)]))
    with pytest.raises(InvalidValue, match=r"payments\[1\]: a CardPayment has fields .*: card_token"):
        write(writer, Day(payments=[Payment(order_id=1), CardPayment(order_id=2, card_token="secret")]))
