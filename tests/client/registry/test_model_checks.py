"""A value that a reader would not get back is refused, and a correct one draws no warning."""

import json
import math
import re
import weakref
from collections.abc import Iterable
from contextlib import nullcontext
from dataclasses import dataclass
from decimal import Decimal
from enum import IntEnum, StrEnum
from functools import partial, reduce
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID

import pydantic.dataclasses
import pytest
from jsonschema import Draft202012Validator
from pydantic import (
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    PlainSerializer,
    RootModel,
    Secret,
    SecretBytes,
    SecretStr,
    SerializeAsAny,
    SkipValidation,
    WithJsonSchema,
    create_model,
    model_serializer,
)

from ottla.client.registry import InvalidValue, SchemaType
from ottla.client.registry.pydantic_models.reader import ModelReader
from ottla.client.registry.pydantic_models.schema_check import SchemaCheck
from ottla.client.registry.pydantic_models.writer import ModelWriter
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import Source
from ottla.common.schemas.parsing import parse
from tests.client.registry.scripted import scripted_registry


class Row(BaseModel):
    id: int = 0
    name: str = ""


class Line(BaseModel):
    count: int = Field(gt=0)


class Sum(BaseModel):
    kind: Literal["sum"] = "sum"
    term: Sum | Product | None = None


class Product(BaseModel):
    kind: Literal["product"] = "product"
    term: Sum | Product | None = None


def holder(annotation, **config):
    return create_model("Holder", __config__=config, row=(annotation, ...))


def without(instance, *names):
    """Remove fields, as a commit does from a SQLModel row."""
    for name in names:
        del vars(instance)[name]
    return instance


ROW_FIELDS = [{"name": "id", "type": "long", "default": 0}, {"name": "name", "type": "string", "default": ""}]
ROW_FIELDS.append({"name": "row", "type": ["null", "Row"], "default": None})
SCHEMAS = {
    SchemaType.JSON: "{}",
    SchemaType.AVRO: json.dumps({"type": "record", "name": "Row", "fields": ROW_FIELDS}),
}


@pytest.fixture(params=[None, *SCHEMAS])
def encoder(request):
    """Make a model's encoder for the derived schema, or for one in which every field is optional."""
    if (kind := request.param) is None:
        return lambda model: ModelWriter(model).as_json
    return lambda model: partial(ModelWriter(model).with_schema, kind, parse(Source(kind, SCHEMAS[kind])), None)


class SelfWrittenRow(Row):
    @model_serializer
    def only_id(self):
        return {"id": self.id}


@pytest.mark.parametrize(
    "value",
    [
        without(Row(), "id", "name"),
        without(SelfWrittenRow(), "id", "name"),
        RootModel[Row](without(Row(), "id", "name")),
        without(Row(), "id"),
        holder(Row)(row=without(Row(), "id", "name")),
    ],
)
def test_a_record_that_has_lost_fields_is_refused(encoder, value):
    with pytest.raises(InvalidValue, match=r"Row has lost these fields: id.*session\.refresh"):
        encoder(type(value))(value)


class LongRow(Row):
    note: str = ""


class Namesake(Row):
    hidden: str = Field("", exclude=True)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_subclass_is_refused_if_it_adds_fields(encoder, is_nested):
    model = holder(Row | None) if is_nested else Row
    encode = encoder(model)
    plain, namesake, longer = (model(row=row) if is_nested else row for row in (Row(), Namesake(), LongRow()))
    assert encode(namesake) == encode(plain)
    with pytest.raises(InvalidValue, match="a LongRow has fields that the schema of Row lacks: note"):
        encode(longer)


@dataclass
class Point:
    x: int


@dataclass
class NamedPoint(Point):
    name: str


@pytest.mark.parametrize(
    ("annotation", "value", "place"),
    [
        (dict[str, list[tuple[int, Row]]], {"a": [(1, Row()), (2, LongRow())]}, r"row\.a\[1\]\[1\]"),
        (RootModel[list[Row]], RootModel[list[Row]]([LongRow()]), r"row\[0\]"),
        (frozendict[str, Row], frozendict(a=LongRow()), r"row\.a"),
        (SerializeAsAny[RootModel[Row]], RootModel[Row](LongRow()), "row"),
        (SerializeAsAny[list[RootModel[list[Row]]]], [RootModel[list[Row]]([LongRow()])], r"row\[0\]\[0\]"),
        (Row | LongRow, create_model("Child", __base__=LongRow)(), "row"),
        (Point, NamedPoint(1, "a"), "row"),
        (SkipValidation[Row], LongRow(), "row"),
        (SkipValidation[list[Row]], [Row(), LongRow()], r"row\[1\]"),
        (Row | SkipValidation[Line], LongRow(), "row"),
    ],
)
def test_added_fields_are_found_at_any_depth(annotation, value, place):
    model = holder(annotation)
    with pytest.raises(InvalidValue, match=f"Holder.{place}: .* has fields that the schema"):
        ModelWriter(model).as_json(model(row=value))


@pytest.mark.parametrize(
    "annotation",
    [
        SerializeAsAny[Row],
        SkipValidation[SerializeAsAny[Row]],
        Any,
        Row | Any,
        LongRow | Row,
        TypeVar("T", bound=Row),
    ],
)
def test_a_subclass_whose_fields_are_written_is_accepted(annotation):
    model = holder(annotation)
    for cls in (LongRow, create_model("Child", __base__=LongRow)):
        assert b'"note":"a"' in ModelWriter(model).as_json(model(row=cls(note="a")))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[Row], [LongRow(note="a")]),
        (dict[str, tuple[int, Row]], {"key": (1, LongRow(note="a"))}),
        (RootModel[SerializeAsAny[Row]], RootModel[SerializeAsAny[Row]](LongRow(note="a"))),
    ],
)
def test_serialize_as_any_applies_to_all_that_a_collection_holds(annotation, value):
    model = holder(SerializeAsAny[annotation])
    assert b'"note":"a"' in ModelWriter(model).as_json(model(row=value))


def test_serialize_as_any_on_a_recursive_model_does_not_apply_to_the_whole_record():
    class Tree(BaseModel):
        children: list[SerializeAsAny[Tree]] = []

    class NotedTree(Tree):
        note: str = "a"

    assert b'"note":"a"' in ModelWriter(Tree).as_json(Tree(children=[NotedTree()]))
    with pytest.raises(InvalidValue, match="schema of Tree lacks: note"):
        ModelWriter(Tree).as_json(NotedTree())


def test_a_subclass_under_serialize_as_any_is_checked_by_its_own_fields():
    class Box(BaseModel):
        row: Row

    class LongBox(Box):
        row: LongRow
        spare: Row | None = None

    model = holder(SerializeAsAny[Box])
    assert b'"note":"a"' in ModelWriter(model).as_json(model(row=LongBox(row=LongRow(note="a"))))
    with pytest.raises(InvalidValue, match=r"row\.spare"):
        ModelWriter(model).as_json(model(row=LongBox(row=LongRow(), spare=LongRow())))


@pytest.mark.parametrize(
    ("annotation", "wrap", "place"),
    [
        (Any, lambda box: box, r"row\.row"),
        (TypeVar("T"), lambda box: box, r"row\.row"),
        (Any | None, lambda box: {"a": [1, box]}, r"row\.a\[1\]\.row"),
        (dict[str, Any], lambda box: {"a": box}, r"row\.a\.row"),
        (int | list, lambda box: [box], r"row\[0\]\.row"),
    ],
)
def test_a_model_in_a_field_of_any_type_is_checked_by_its_own_fields(annotation, wrap, place):
    model, box = holder(annotation), holder(Row)
    writer = ModelWriter(model)
    assert b'"name"' in writer.as_json(model(row=wrap(box(row=Row()))))
    with pytest.raises(InvalidValue, match=f"{place}.*lacks: note"):
        writer.as_json(model(row=wrap(box(row=LongRow()))))
    with pytest.raises(InvalidValue, match="has lost these fields"):
        writer.as_json(model(row=wrap(without(Row(), "id"))))


@pytest.mark.parametrize("decorate", [dataclass, pydantic.dataclasses.dataclass])
def test_a_dataclass_in_a_field_of_any_type_is_checked_too(decorate):
    box = holder(Row)

    @decorate
    class Parcel:
        content: box

    model = holder(Any)
    assert b'"name"' in ModelWriter(model).as_json(model(row=Parcel(box(row=Row()))))
    with pytest.raises(InvalidValue, match=r"row\.content\.row.*lacks: note"):
        ModelWriter(model).as_json(model(row=Parcel(box(row=LongRow()))))


def test_a_proxy_in_a_field_of_any_type_is_written():
    model, row = holder(Any), Row()
    assert ModelWriter(model).as_json(model(row=[weakref.proxy(row)])) == b'{"row":[{"id":0,"name":""}]}'


@pytest.mark.parametrize("annotation", [Row, Any])
def test_a_deprecated_field_is_written_without_a_warning(encoder, annotation):
    model = create_model("Old", row=(annotation, Field(deprecated="use another")))
    current = holder(annotation)
    assert encoder(model)(model(row=Namesake())) == encoder(current)(current(row=Row()))


class PolymorphicRow(Row):
    model_config = ConfigDict(polymorphic_serialization=True)


class LongPolymorphicRow(PolymorphicRow):
    note: str = "a"
    spare: Row | None = None


def test_a_subclass_of_a_polymorphic_model_is_written_where_the_schema_allows_it():
    model, box = holder(Any), holder(PolymorphicRow | None)
    assert b'"note":"a"' in ModelWriter(model).as_json(model(row=box(row=LongPolymorphicRow())))
    with pytest.raises(InvalidValue, match=r"row\.spare"):
        ModelWriter(model).as_json(model(row=box(row=LongPolymorphicRow(spare=LongRow()))))
    with pytest.raises(InvalidValue, match="'note' was unexpected"):
        ModelWriter(box).as_json(box(row=LongPolymorphicRow()))


def test_nan_in_a_field_that_a_polymorphic_subclass_adds_is_refused():
    value = create_model("Measured", __base__=PolymorphicRow, weight=(float, math.nan))()
    with pytest.raises(InvalidValue, match="NaN"):
        ModelWriter(PolymorphicRow).with_schema(SchemaType.JSON, parse(Source(SchemaType.JSON, "{}")), None, value)


def test_a_generic_polymorphic_dataclass_is_checked_by_its_declared_arguments():
    T = TypeVar("T")

    @pydantic.dataclasses.dataclass(config=ConfigDict(polymorphic_serialization=True))
    class Parcel(Generic[T]):
        content: T

    model = holder(Parcel[Row])
    with pytest.raises(InvalidValue, match="lacks: note"):
        ModelWriter(model).as_json(model(row=Parcel(LongRow())))


def test_a_root_model_under_serialize_as_any_need_not_be_built_yet():
    class Rows(RootModel):
        model_config = ConfigDict(defer_build=True)
        root: list[Row]

    model = holder(SerializeAsAny[Rows])
    with pytest.raises(InvalidValue, match="lacks: note"):
        ModelWriter(model).as_json(model(row=[LongRow()]))


class Salary(Secret[int]):
    def _display(self):
        return "hidden"


@pytest.mark.parametrize(
    ("annotation", "secret"),
    [
        (SecretStr, SecretStr("abc")),
        (list[SecretBytes | None], [None, SecretBytes(b"abc")]),
        (dict[str, Any], {"token": SecretStr("abc")}),
        (Salary, Salary(5)),
    ],
)
def test_a_secret_is_not_stored_as_its_mask(encoder, annotation, secret):
    model = holder(annotation)
    with pytest.raises(InvalidValue, match="would be stored as asterisks") as raised:
        encoder(model)(model(row=secret))
    assert "abc" not in str(raised.value)


def test_a_secret_that_is_revealed_or_excluded_is_accepted():
    revealed = Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value, when_used="json")]
    model = create_model("Login", token=(revealed, ...), pin=(SecretStr, Field(exclude=True)), note=(str, ...))
    payload = ModelWriter(model).as_json(model(token="abc", pin="1", note="*" * 10))
    assert json.loads(payload) == {"token": "abc", "note": "*" * 10}


def test_a_key_that_the_model_would_drop_is_refused_unless_the_model_says_so():
    with pytest.raises(InvalidValue, match=r"Holder\.row\[0\]: Row has no field 'nmae'"):
        ModelWriter(holder(list[Row])).as_json({"row": [{"nmae": "a"}]})
    assert ModelWriter(holder(int, extra="ignore")).as_json({"row": 1, "other": 2}) == b'{"row":1}'
    nested = create_model("Nested", id=(int, Field(validation_alias=AliasPath("user", "id"))))
    assert ModelWriter(nested).as_json({"user": {"id": 1}}) == b'{"id":1}'


def test_a_key_that_the_model_only_writes_is_refused():
    writer = ModelWriter(create_model("Order", note=(str, Field("", serialization_alias="Note"))))
    assert writer.as_json({"note": "fragile"}) == b'{"Note":"fragile"}'
    with pytest.raises(InvalidValue, match="Order has no field 'Note'"):
        writer.as_json({"Note": "fragile"})


def test_nan_in_an_extra_field_is_not_stored_as_null():
    model = holder(int, extra="allow")
    with pytest.raises(InvalidValue, match="other: JSON has no form for NaN"):
        ModelWriter(model).as_json(model(row=1, other=math.nan))


def test_a_model_that_a_reader_would_take_for_a_better_fit_is_refused():
    exact = create_model("Exact", id=(int, ...))
    loose = create_model("Loose", id=(int | str, ...), x=(int, Field(0, exclude=True)))
    model = holder(list[exact | loose])
    assert ModelWriter(model).as_json(model(row=[exact(id=1), loose(id="a")]))
    with pytest.raises(InvalidValue, match="a Loose would be read back as a Exact"):
        ModelWriter(model).as_json(model(row=[loose(id=1)]))


@pytest.mark.parametrize(("label", "default"), [("", None), ("optional", 5)])
def test_none_is_refused_where_protobuf_would_give_another_value(label, default):
    def encode(label, default):
        schema = parse(Source(SchemaType.PROTOBUF, f'syntax = "proto3"; message Row {{ {label} int64 id = 1; }}'))
        model = create_model("Row", id=(int | None, default))
        return ModelWriter(model).with_schema(SchemaType.PROTOBUF, schema, None, model(id=None))

    assert encode("optional", None) == b"\0"
    with pytest.raises(InvalidValue, match=r"Row\.id: None would be read as"):
        encode(label, default)


class HiddenLink(Row):
    row: HiddenLink | None = Field(None, exclude=True)


class ReplacedLink(Row):
    row: Annotated[ReplacedLink, PlainSerializer(lambda _: None)] | None = None


class OmittedLink(SelfWrittenRow):
    row: OmittedLink | None = None


@pytest.mark.parametrize("model", [HiddenLink, ReplacedLink, OmittedLink])
def test_a_cycle_that_is_not_written_is_not_followed(encoder, model, caplog):
    value = create_model("Child", __base__=model)(name="{}")
    encode = encoder(model)
    expected = encode(value)
    value.row = value
    assert encode(value) == expected
    assert not caplog.messages


def test_an_excluded_row_may_have_lost_its_fields(encoder, caplog):
    assert encoder(HiddenLink)(HiddenLink(name="{}", row=without(HiddenLink(), "id", "name")))
    assert not caplog.messages


def test_a_record_may_be_empty_on_purpose(caplog):
    class Patch(Row):
        @model_serializer
        def changes(self):
            return {name: getattr(self, name) for name in self.model_fields_set}

    hidden = create_model("Hidden", secret=(str, Field("", exclude=True)))
    for model in (create_model("Ping"), hidden, Patch):
        assert ModelWriter(model).as_json(model()) == b"{}"
    assert not caplog.messages


def test_every_record_is_checked_against_the_schema():
    order = holder(list[Line])(row=[Line(count=1)])
    writer = ModelWriter(type(order))
    writer.as_json(order)
    order.row[0].count = -77
    with pytest.raises(
        InvalidValue, match=r"Holder\.row\[0\]\.count: the value is less than or equal to the minimum of 0$"
    ):
        writer.as_json(order)


@pytest.mark.parametrize("is_wrapped", [False, True])
@pytest.mark.parametrize("model", [Row, create_model("Row", id=(int, 0))], ids=["two fields", "one field"])
def test_a_later_row_that_has_lost_all_its_fields_is_refused(encoder, model, is_wrapped):
    row = model()
    value = RootModel[model](row) if is_wrapped else row
    encode = encoder(type(value))
    encode(value)
    without(row, *model.model_fields)
    vars(row)["_sa_instance_state"] = None  # SQLAlchemy's entry survives a commit
    with pytest.raises(InvalidValue, match="Row has lost these fields"):
        encode(value)


TYPES = [int, float, str, bool, Any, Decimal, Row, Line, Row | Line, Sum, int | str | None, Literal["a", "b"]]
TYPES += [list[int], tuple[int, ...], dict[str, int], list[Line] | dict[str, Line], Annotated[float, Field(le=1.5)]]
TYPES += [Annotated[int, Field(multiple_of=2, lt=2**63)], Annotated[str, Field(max_length=1, pattern="^[aé]")]]
TYPES += [Annotated[list, Field(min_length=1)], Annotated[dict, Field(max_length=1)], IntEnum("Size", {"L": 2})]
TYPES += [Annotated[int, Field(lt=1e18)], tuple[Annotated[int, Field(gt=0)]]]
VALUES = [None, True, 0, 2, 3, 4.0, 1.5, 2**63 - 2, 10**30, "", "a", "é", "b", "ab", "2", [], [0], [1], ["a"], {}]
VALUES += [10**18 - 2, {"id": 1}, {"id": None}, {"id": 1, "other": 2}, {"count": 1}, {"count": 0}, [{"count": 0}]]
VALUES += [{"term": {"kind": "product", "term": {"kind": kind}}} for kind in ("sum", "other")] + [{"term": {}}]


@pytest.mark.parametrize("annotation", TYPES, ids=str)
def test_the_check_agrees_with_jsonschema(annotation):
    text = ModelWriter(holder(annotation)).schemas[-1].text
    check, oracle = SchemaCheck(text), Draft202012Validator(json.loads(text))
    for record in ({"row": value} for value in VALUES):
        with nullcontext() if oracle.is_valid(record) else pytest.raises(Mismatch):
            check.run(json.dumps(record).encode())


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "string", "pattern": "^(?!b)"},
        {"anyOf": [True]},
        {"anyOf": []},
        {"type": ["string"], "required": True, "examples": {"usual": "a"}},
        {"format": "date", "default": math.nan},
    ],
)
def test_a_handwritten_keyword_that_cannot_be_checked_leaves_the_other_checks_on(schema):
    model = holder(tuple[Annotated[str, WithJsonSchema(schema)], Line])
    assert ModelWriter(model).as_json(model(row=("a", Line(count=1)))) == b'{"row":["a",{"count":1}]}'
    with pytest.raises(InvalidValue, match=r"row\[1\]\.count"):
        ModelWriter(model).as_json(model(row=("a", Line.model_construct(count=0))))


def test_a_handwritten_reference_is_never_fetched(tmp_path):
    (tmp_path / "nothing.json").write_text("false")
    with scripted_registry({"/nothing.json": (200, False)}) as server:
        for address in (f"{server.url}/nothing.json", (tmp_path / "nothing.json").as_uri()):
            SchemaCheck(json.dumps({"$ref": address})).run(b"1")
        SchemaCheck(json.dumps({"$schema": f"{server.url}/nothing.json"})).run(b"1")
    assert server.paths == []


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[IntEnum("Size", {"L": 2}), int], {2: 1}),
        (Annotated[float, Field(multiple_of=0.1)], 0.1 + 0.2),
        (Annotated[str, Field(pattern=r"^\w+$")], "é"),
        (Any, reduce(lambda inner, _: [inner], range(150), [])),
    ],
    ids=["keys", "rounding", "letters", "deep"],
)
def test_a_value_that_pydantic_has_validated_passes_the_check(annotation, value):
    instance = holder(annotation)(row=value)
    assert ModelWriter(type(instance)).as_json(instance) == instance.model_dump_json().encode()


@pytest.mark.parametrize("annotation", [str, str | None])
def test_the_refusal_of_a_pattern_that_ignores_case_names_the_flag_and_not_the_value(annotation):
    model = holder(Annotated[annotation, Field(pattern=re.compile(r"^[a-z]+\d?$", re.IGNORECASE))])
    assert ModelWriter(model).as_json(model(row="secret"))
    with pytest.raises(InvalidValue, match=r"Holder\.row: .* cannot hold re\.IGNORECASE") as raised:
        ModelWriter(model).as_json(model(row="Secret"))
    assert "Secret" not in str(raised.value)


def test_a_bare_nan_is_refused():
    model = holder(float, ser_json_inf_nan="constants")
    with pytest.raises(InvalidValue, match="row: JSON has no form for NaN"):
        ModelWriter(model).as_json(model(row=math.nan))


class Left(BaseModel):
    inner: Left | Right | None
    left: int


class Right(BaseModel):
    inner: Left | Right | None


def test_the_check_of_a_deep_tree_without_tags_ends():
    check = SchemaCheck(ModelWriter(Right).schemas[-1].text)
    check.run(b'{"inner":' * 60 + b"null" + b"}" * 60)
    with pytest.raises(Mismatch, match="fits none of the declared types"):
        check.run(b'{"inner":' * 60 + b"5" + b"}" * 60)


def test_a_deferred_model_may_use_another_model_twice():
    inner = holder(Row | Line, defer_build=True)
    model = create_model("Pair", __config__={"defer_build": True}, a=(inner, ...), b=(inner, ...))
    data = {"a": {"row": {"count": 1}}, "b": {"row": {"id": 2}}}
    assert ModelReader(model).from_json(None, ModelWriter(model).as_json(data)) == model(**data)


class Shipment(BaseModel):
    order_id: int = Field(alias="orderId")

    def model_dump_json(self, **options):
        return super().model_dump_json(**{"by_alias": True, **options})


class Document(BaseModel):
    id: int = Field(alias="_id")
    public_id: int = Field(alias="id")


@pytest.mark.parametrize("value", [Shipment(orderId=7), Document(_id=1, id=2)], ids=["override", "aliases"])
def test_a_model_that_is_read_back_unchanged_draws_no_warning(value, caplog):
    writer, reader = ModelWriter(type(value)), ModelReader(type(value))
    for given in (value, value.model_dump(by_alias=True)):
        assert reader.from_json(None, writer.as_json(given)) == value
    assert not caplog.messages


class OpenRow(Row, extra="allow"):
    pass


def test_a_subclass_is_refused_if_it_has_extra_fields(encoder):
    encode = encoder(Row)
    assert encode(OpenRow()) == encode(Row())
    with pytest.raises(InvalidValue, match="has fields that the schema of Row lacks: note"):
        encode(OpenRow(note="fragile"))


@pytest.mark.parametrize(
    ("annotation", "value"), [(dict[SecretStr, int], {"token": 1}), (dict[bool, SecretStr], {True: "token"})]
)
def test_a_secret_in_a_dict_is_refused_whatever_the_key(annotation, value):
    model = holder(annotation)
    with pytest.raises(InvalidValue, match="would be stored as asterisks"):
        ModelWriter(model).as_json(model(row=value))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[int | str, int], {1: 1, "1": 2}),
        (dict[int | str, int] | list[int], {1: 1, "1": 2}),
        (list[dict[UUID | str, int]], [{UUID(int=1): 1, str(UUID(int=1)): 2}]),
        (dict[bytes | str, int], {b"a": 1, "a": 2}),
        (Any, frozendict({1: 1, "1": 2})),
        (dict[str, Any], {"a": {True: 1, "true": 2}}),
    ],
)
def test_keys_that_would_be_stored_alike_are_refused(annotation, value):
    model = holder(annotation)
    with pytest.raises(InvalidValue, match="would be stored as the same text"):
        ModelWriter(model).as_json(model(row=value))


def test_keys_of_several_types_are_accepted_if_they_stay_apart():
    model = holder(dict[int | str, int])
    assert ModelWriter(model).as_json(model(row={1: 1, "2": 2})) == b'{"row":{"1":1,"2":2}}'


def test_keys_that_would_be_stored_alike_are_refused_in_avro():
    model = holder(dict[UUID | str, int])
    fields = [{"name": "row", "type": {"type": "map", "values": "long"}}]
    schema = parse(Source(SchemaType.AVRO, json.dumps({"type": "record", "name": "Holder", "fields": fields})))
    value = model(row={UUID(int=1): 1, str(UUID(int=1)): 2})
    with pytest.raises(InvalidValue, match="would be stored as the same text"):
        ModelWriter(model).with_schema(SchemaType.AVRO, schema, None, value)


@pytest.mark.parametrize(
    ("annotation", "wrap"),
    [
        (Iterable[Row], iter),
        (RootModel[Iterable[Row]], iter),
        (dict[int, Iterable[Row]], lambda rows: {1: rows}),
        (Any, lambda rows: (rows,)),
        (Annotated[Any, PlainSerializer(list)], iter),
    ],
)
def test_an_iterator_is_refused_before_it_is_used_up(encoder, annotation, wrap):
    model, rows = holder(annotation), iter([Row(id=1), Row(id=2)])
    with pytest.raises(InvalidValue, match=r"Holder\.row.*: an iterator can be read only once"):
        encoder(model)(model(row=wrap(rows)))
    assert len(list(rows)) == 2


def test_a_model_may_be_one_of_the_types_of_a_key():
    key = holder(int, frozen=True)
    model = holder(dict[key | str, int])
    assert ModelWriter(model).as_json(model(row={key(row=1): 2})) == b'{"row":{"row=1":2}}'


class Tag(StrEnum):
    NEW = "new"


@dataclass(frozen=True, slots=True)
class Discount:
    amount: Decimal = 0


class Priced(BaseModel):
    price: Decimal = 0
    tag: Tag = "new"
    discounts: tuple[Discount, ...] = (Discount(),)


def test_a_default_is_written_as_its_fields_type_and_the_instance_is_unchanged():
    model = holder(dict[str, Priced])
    value = model(row={"a": Priced()})
    payload = ModelWriter(model).as_json(value)
    assert json.loads(payload) == {"row": {"a": {"price": "0", "tag": "new", "discounts": [{"amount": "0"}]}}}
    assert (type(value.row["a"].price), type(value.row["a"].discounts[0].amount)) == (int, int)
    with pytest.raises(InvalidValue, match="not a valid Priced"):
        ModelWriter(Priced).as_json(Priced.model_construct(price=5))


def test_a_default_is_converted_inside_a_list_and_in_an_inherited_slot():
    @dataclass(frozen=True, slots=True)
    class Voucher(Discount):
        code: str = "a"

    model = create_model("Row", prices=(list[Decimal], [0]), voucher=(Voucher, Voucher()))
    assert ModelWriter(model).as_json(model()) == b'{"prices":["0"],"voucher":{"amount":"0","code":"a"}}'


def test_a_default_that_becomes_a_secret_is_not_stored_as_asterisks():
    model = create_model("Row", password=(SecretStr, "hunter2"))
    with pytest.raises(InvalidValue, match="would be stored as asterisks"):
        ModelWriter(model).as_json(model())


def test_a_default_is_written_as_its_fields_type_in_avro():
    model = create_model("Row", name=(Decimal, 0))
    writer, schema = ModelWriter(model), parse(Source(SchemaType.AVRO, SCHEMAS[SchemaType.AVRO]))
    assert schema.decode(writer.with_schema(SchemaType.AVRO, schema, None, model()))["name"] == "0"


def test_a_type_alias_may_contain_itself():
    type Folder = dict[str, Folder]
    model = holder(Folder)
    assert ModelWriter(model).as_json(model(row={"a": {"b": {}}})) == b'{"row":{"a":{"b":{}}}}'


def test_a_tie_names_the_tag_that_only_the_record_lacks():
    for model, payload in ((Sum | Product, b"{}"), (Sum, b'{"term":{}}')):
        with pytest.raises(InvalidValue, match="fits Sum and Product equally; it lacks the field 'kind', which tells"):
            ModelReader(model).from_json(None, payload)
