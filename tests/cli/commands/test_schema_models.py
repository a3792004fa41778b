"""Commands that take a model, as MODULE:NAME, in place of a schema's file."""

import asyncio
import json
import sys
from dataclasses import replace
from decimal import Decimal
from importlib import import_module
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.cli.common import schema_registry
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer
from tests.cli.harness import Ottla

MODELS = """
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID, uuid4
from pydantic import BaseModel, Field, SecretStr, computed_field, field_validator

print("the module is imported")

class Depot(BaseModel):
    depot_id: str = Field(alias="id")
    street: str = ""
    rent: Decimal | None = None

    @field_validator("depot_id")
    def begins_with_d(cls, text):
        return {"D": text}[text[0]]

class Key(BaseModel):
    country: str = "Ö"
    id: str

class Van(BaseModel):
    id: str
    is_electric: bool = Field(False, alias="electric")
    serial: UUID = Field(default_factory=uuid4)

class Hidden(BaseModel):
    id: str
    token: SecretStr = SecretStr("none")

class Doubled(BaseModel):
    id: str
    size: int = 1
    color: str = "red"

    @field_validator("size")
    def double(cls, size):
        return size * 2

class Meter(BaseModel):
    meter_id: UUID
    net: Decimal

    @computed_field
    @property
    def gross(self) -> Decimal:
        return self.net * 2

class Share(BaseModel):
    parts: int

    @computed_field
    @property
    def size(self) -> float:
        return 1 / self.parts

class Changed(BaseModel):
    id: int

class Paid(BaseModel):
    kind: Literal["paid"]

class Refunded(BaseModel):
    kind: Literal["refunded"]

type Event = Paid | Refunded

class Untagged(BaseModel, title="Entry"):
    event: Paid | Refunded

class Tagged(BaseModel, title="Entry"):
    event: Annotated[Paid | Refunded, Field(discriminator="kind")]

@dataclass
class Point:
    x: int

NOTHING = None
"""


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    monkeypatch.setattr(schema_registry, "_SETTINGS", replace(schema_registry._SETTINGS, request_timeout_ms=60_000))
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.chdir(tmp_path)
    Path("parcels").mkdir()
    Path("parcels/models.py").write_text(MODELS)
    Path("parcels/script.py").write_text("raise SystemExit(0)")
    run = Ottla(capsys, monkeypatch)
    yield lambda line, stdin="": run(*line.split(), stdin=stdin.encode())
    for name in ("parcels", "parcels.models"):
        sys.modules.pop(name, None)


def model(name):
    return getattr(import_module("parcels.models"), name)


def serializers_id(broker, schema, **options):
    return asyncio.run(
        RegistrySerializer(RegistryClient(broker.registry_url), schema, **options).prepare("t")
    ).schema_id


def depots(broker, name="Depot"):
    deserializer = RegistryDeserializer(RegistryClient(broker.registry_url), into=model(name))
    return [tuple(dict(one.value).values()) for one in broker.records("t", value_deserializer=deserializer)]


@pytest.mark.parametrize("name", ["Depot", "Event"])
def test_the_commands_use_the_serializers_schema(ottla, ottla_broker, name):
    registered = json.loads(ottla(f"schemas register t-value parcels.models:{name} --json").out)
    assert registered["id"] == serializers_id(ottla_broker, model(name), auto_register=False)
    assert (
        ottla(f"schemas check t-value parcels.models:{name}").out
        == f"parcels.models:{name} is compatible with t-value\n"
    )
    assert ottla(f"schemas diff t-value --file parcels.models:{name} --exit-code").code == 0
    assert ottla("schemas check t-value parcels.models:Changed").code == 1
    assert json.loads(ottla("schemas diff t-value --file parcels.models:Changed --json").out)["lines"]


def test_a_union_is_spelled_as_the_subject_accepts_it(ottla, ottla_broker):
    assert ottla("schemas register t-value parcels.models:Untagged").code == 0
    assert ottla("schemas check t-value parcels.models:Tagged").code == 0
    registered = json.loads(ottla("schemas register t-value parcels.models:Tagged --json").out)
    assert registered["id"] == serializers_id(ottla_broker, model("Tagged"))


def test_a_generated_protobuf_class_also_names_its_message(ottla):
    name = "google.protobuf.type_pb2:EnumValue"  # not the first message of its file
    assert ottla(f"produce t --schema {name} --quiet", '{"number": 1}') == (0, "", "")
    assert ottla(f"schemas check t-value {name}").code == 0
    assert ottla(f"schemas diff t-value --file {name} --exit-code").code == 0
    assert json.loads(ottla("consume t -u end --decode --json").out)["value_schema"]["message"].endswith("EnumValue")


def test_a_csv_file_is_loaded_so_that_the_model_reads_it_back(ottla, ottla_broker):
    rows = "ID;street;rent\nD1;1,5;1.209,90\nD2;;\n"
    line = "produce t --input csv --schema parcels.models:Depot --decimal-mark , --quiet"
    assert ottla(f"{line} --dry-run", rows).code == 0
    assert ottla("schemas list --json").out.strip() == "[]"
    assert ottla(line, rows) == (0, "", "")
    assert depots(ottla_broker) == [("D1", "1,5", Decimal("1209.90")), ("D2", "", None)]


def test_defaults_are_stored_as_the_serializer_stores_them(ottla, ottla_broker):
    line = "produce t --input csv --schema parcels.models:Van --key-field id --key-schema parcels.models:Key --quiet"
    assert ottla(line, "id,electric\nV1,\n").code == 0
    assert depots(ottla_broker, "Van") == depots(ottla_broker, "Van")  # each reader gets the same serial number
    ((_, _, serial),) = depots(ottla_broker, "Van")
    registry = RegistryClient(ottla_broker.registry_url)
    ottla_broker.produce(
        "t",
        {"id": "V1", "serial": serial},
        key={"id": "V1"},
        key_serializer=RegistrySerializer(registry, model("Key")),
        value_serializer=RegistrySerializer(registry, model("Van")),
    )
    loaded, sent = ottla_broker.records("t")
    assert (loaded.key, loaded.value) == (sent.key, sent.value)


METER_ID = "6F9619FF-8B86-D011-B42D-00C04FC964FF"


@pytest.mark.parametrize("form", ["csv", "lines", "parquet"])
def test_the_instance_is_stored_and_gives_the_key(ottla, ottla_broker, form):
    row = {"meter_id": METER_ID, "net": "0.50"}
    Path("csv").write_text(f"meter_id,net\n{METER_ID},0.50\n")
    Path("lines").write_text(json.dumps(row))
    parquet.write_table(pa.Table.from_pylist([row]), "parquet")
    line = f"produce t {form} --input {form} --schema parcels.models:Meter --quiet --key-field"
    assert ottla(f"{line} meter_id").code == ottla(f"{line} gross").code == 0
    serializer = RegistrySerializer(RegistryClient(ottla_broker.registry_url), model("Meter"))
    ottla_broker.produce("t", row, value_serializer=serializer)
    by_id, by_gross, sent = ottla_broker.records("t")
    assert (by_id.key.decode(), by_gross.key, by_id.value) == (METER_ID.lower(), b"1.00", sent.value)


def test_a_key_comes_from_its_cell_if_that_is_dropped(ottla, ottla_broker):
    line = "produce t --input csv --schema parcels.models:Depot --key-field street --drop-column street --quiet"
    assert ottla(line, "id,street\nD1,High\n").code == 0
    assert (ottla_broker.records("t")[0].key, depots(ottla_broker)) == (b"High", [("D1", "", None)])


@pytest.mark.parametrize(
    ("name", "text", "stored"),
    [
        ("Hidden", "id,token\nV1,secret\n", {"id": "V1", "token": "secret"}),
        ("Doubled", "id,size\nV1,3\n", {"id": "V1", "size": 3, "color": "red"}),
        ("Share", "parts\n0\n", {"parts": 0}),
    ],
)
def test_a_row_is_stored_as_it_is_if_its_instance_would_not_be_read_back(ottla, ottla_broker, name, text, stored):
    assert ottla(f"produce t --input csv --schema parcels.models:{name} --quiet", text).code == 0
    assert json.loads(ottla_broker.records("t")[0].value[5:]) == stored


@pytest.mark.parametrize("name", ["Hidden", "Doubled"])
def test_a_default_that_would_be_read_back_as_another_value_is_not_stored(ottla, ottla_broker, name):
    assert ottla(f"produce t --input csv --schema parcels.models:{name} --quiet", "id\nV1\n").code == 0
    assert depots(ottla_broker, name) == [tuple(dict(model(name)(id="V1")).values())]


@pytest.mark.parametrize(
    ("form", "text", "problem"),
    [
        ("--input csv", "id,rent\nD1,1\nD2,n/a\n", "a decimal number"),
        ("--input csv", "id,rent\nD1,1\nX2,2\n", "KeyError"),
        ("", '{"id": "D1", "rent": "1"}\n{"id": "D2", "rent": "n/a"}\n', "rent"),
        (
            "--input json",
            '{"value": {"id": "D1", "rent": "1"}}\n'
            '{"value": {"id": "X2"}, "value_schema": {"id": 1, "type": "JSON"}}\n',
            "KeyError",
        ),
    ],
)
def test_a_record_that_the_model_could_not_read_is_refused(ottla, ottla_broker, form, text, problem):
    done = ottla(f"produce t {form} --schema parcels.models:Depot --force", text)
    assert (done.code, problem in done.err) == (1, True), done.err
    assert depots(ottla_broker) == [("D1", "", 1)]


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("parcels.models:Point", "the class Point is not a Pydantic model"),
        ("parcels.models:Dpot", "has no attribute 'Dpot'"),
        ("parcels.models:NOTHING", "is None"),
        ("parcels.modls:Depot", "No module named 'parcels.modls'"),
        ("parcels.script:Depot", "SystemExit"),
        ("parcels.models:Depot --type avro", "--type"),
        ("depot.avsc", "does not exist"),
        ("parcels.models.Depot", "MODULE:NAME"),
    ],
)
def test_what_is_no_model_is_a_usage_error(ottla, words, problem):
    for command in ("schemas check t-value --if-exists", "produce t --schema"):
        done = ottla(f"{command} {words}")
        assert (done.code, done.out, problem in done.err) == (2, "", True), done.err


def test_a_file_is_not_taken_for_a_model(ottla):
    Path("order:v1.avsc").write_text('"int"')
    assert ottla("schemas register t-value order:v1.avsc").code == 0
