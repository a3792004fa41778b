"""Skipping the checks for a plain instance never changes what is written or refused."""

import math
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntFlag
from typing import Annotated, Any, Literal
from uuid import UUID

import pytest
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer, SecretStr, WithJsonSchema, create_model

from ottla.client.registry import InvalidValue
from ottla.client.registry.pydantic_models.writer import ModelWriter


class Line(BaseModel):
    count: int = Field(1, gt=0, serialization_alias="it's")


class LongLine(Line):
    note: str = ""


class Tree(BaseModel):
    inner: Tree | None = None


type Folder = "dict[str, Folder]"


class Size(Enum):
    LARGE = "a"


class Rights(IntFlag):
    READ = 1
    WRITE = 2


def emptied(instance):
    vars(instance).clear()
    return instance


CYCLE = []
CYCLE.append(CYCLE)
SINGLES = [None, True, -1, 0, 1, 2, 3, 10**30, 1.0, 1.5, 2.5, math.nan, math.inf, "", "a", "b", "abc", "\ud800", b"a"]
SINGLES += [SecretStr("a"), Size.LARGE, Rights.READ, Rights(3), Decimal("1.5"), Decimal("NaN"), UUID(int=1)]
SINGLES += [date(2026, 1, 2), datetime(2026, 1, 2, tzinfo=UTC), {1: 1, "1": 2}, (1,), [], {}, [1, 2], CYCLE]
SINGLES += [Line(), LongLine(), emptied(Line()), Line.model_construct(count=0), Tree(inner=Tree())]
VALUES = [*SINGLES, *([each] for each in SINGLES), *({"a": each} for each in SINGLES)]

KNOWN = [bool, int, float, str, Any, date, datetime, Decimal, UUID, Size, Rights, Literal["a", "b"], Literal[1, 2]]
KNOWN += [Line, Line | None, list[Line], dict[str, Line], list[float | None], dict[str, Any], list[list[int]]]
KNOWN += [Annotated[int, Field(ge=1, lt=3)], Annotated[float, Field(gt=1, le=1.5)]]
KNOWN += [Annotated[str, Field(min_length=1, max_length=2)], Annotated[list[int], Field(min_length=1, max_length=1)]]
KNOWN += [Annotated[int, AfterValidator(abs)], Annotated[int, WithJsonSchema({"type": "integer", "maximum": 1})]]
OTHERS = [SecretStr, Tree, int | str, Line | LongLine, dict[int | str, int], Annotated[str, Field(pattern="^a")]]
OTHERS += [Annotated[int, Field(multiple_of=2)], Annotated[int, PlainSerializer(lambda _: math.nan)]]
OTHERS += [Annotated[each, WithJsonSchema({"const": "b"})] for each in (str, Literal["a", "b"], Size, date, Any, Line)]
OTHERS += [Annotated[int | None, WithJsonSchema({"type": "integer"})]]


def outcome(writer, instance):
    try:
        return writer.as_json(instance)
    except InvalidValue as error:
        return str(error)


@pytest.mark.parametrize("annotation", [*KNOWN, *OTHERS], ids=range(len(KNOWN) + len(OTHERS)))
def test_the_full_checks_agree(annotation):
    model = create_model("Holder", row=(annotation, ...))
    quick, thorough = ModelWriter(model), ModelWriter(model)
    thorough.member_of(model.model_construct())[0].is_plain = lambda _: False
    is_plain = quick.member_of(model.model_construct())[0].is_plain
    instances = [model.model_construct(), *(model.model_construct(row=value) for value in VALUES)]
    plain = [instance for instance in instances if is_plain(instance)]
    assert plain or annotation not in KNOWN
    for instance in plain:
        assert outcome(quick, instance) == outcome(thorough, instance), instance


def test_each_model_of_a_tagged_union_has_plain_instances():
    paid, refunded = (create_model(name, kind=(Literal[name], name)) for name in ("Paid", "Refunded"))
    writer = ModelWriter(paid | refunded)
    for model in (paid, refunded):
        member, instance = writer.member_of(model())
        assert member.is_plain(instance)
        assert not member.is_plain(model.model_construct(kind="other"))


def test_a_type_alias_may_contain_itself():
    model = create_model("Disk", root=(Folder, ...))
    assert ModelWriter(model).as_json(model(root={"a": {"b": {}}})) == b'{"root":{"a":{"b":{}}}}'


@pytest.mark.parametrize("text", ['"); raise SystemExit #', "x\n    raise SystemExit", "{0}", "value", "constant_3"])
def test_names_and_tags_are_never_run_as_code(text):
    model = create_model(text, **{text: (Literal[text], text)})
    member, instance = ModelWriter(model).member_of(model())
    assert member.is_plain(instance)
    assert not member.is_plain(model.model_construct(**{text: "other"}))
