"""Behaviour that was recorded from Confluent Schema Registry 8.3.1. tests/interop/registry has its serializers."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.registry import CITY, CITY_WITH_DEFAULT, WEIGHT, avro, json_schema, protobuf


@pytest.fixture
def name():
    """A unique name for a subject, a topic or a type."""
    return f"t{uuid.uuid4().hex}"


# ---- registering and reading


def test_defaults(api):
    assert {"AVRO", "JSON", "PROTOBUF"} <= set(api.get("/schemas/types"))
    assert api.get("/config")["compatibilityLevel"] == "BACKWARD"
    assert api.with_headers(Accept="application/json").get("/mode") == {"mode": "READWRITE"}


def test_a_schema_is_found_by_id_and_by_version(api, name):
    body = avro(name, WEIGHT)
    schema_id, expected = api.register(name, body), json.loads(body["schema"])
    assert name in api.get("/subjects")
    assert json.loads(api.get(f"/schemas/ids/{schema_id}")["schema"]) == expected
    assert api.get(f"/subjects/{name}/versions/1/schema") == expected
    for version in ("1", "latest", "-1"):
        found = api.get(f"/subjects/{name}/versions/{version}")
        assert (found["subject"], found["version"], found["id"]) == (name, 1, schema_id)
        assert found.get("schemaType", "AVRO") == "AVRO"


def test_registering_an_earlier_schema_adds_no_version(api, name):
    first = api.register(name, avro(name, WEIGHT))
    assert api.register(name, avro(name, WEIGHT, CITY_WITH_DEFAULT)) > first
    indented = json.dumps(json.loads(avro(name, WEIGHT)["schema"]), indent=4)
    assert api.register(name, {"schema": indented}) == first
    assert api.get(f"/subjects/{name}/versions") == [1, 2]


def test_lookup_tells_a_missing_subject_from_a_missing_schema(api, name):
    assert api.error("POST", f"/subjects/{name}", avro(name, WEIGHT)) == 40401
    schema_id = api.register(name, avro(name, WEIGHT))
    assert api.error("POST", f"/subjects/{name}", avro(name, CITY)) == 40403
    found = api.ok("POST", f"/subjects/{name}", avro(name, WEIGHT))
    assert (found["subject"], found["version"], found["id"]) == (name, 1, schema_id)


def test_missing_and_invalid_versions(api, name):
    assert api.error("GET", "/schemas/ids/2147483000") == 40403
    assert api.error("GET", f"/subjects/{name}/versions") == 40401
    assert api.error("DELETE", f"/subjects/{name}") == 40401
    api.register(name, avro(name, WEIGHT))
    assert api.error("GET", f"/subjects/{name}/versions/2") == 40402
    for version in ("0", "newest"):
        assert api.error("GET", f"/subjects/{name}/versions/{version}") == 42202


def test_an_invalid_schema_creates_no_subject(api, name):
    unknown_type = avro(name, {"name": "weight", "type": "Kilograms"})
    for body in (unknown_type, {"schemaType": "JSON", "schema": "{"}, protobuf(name, "int32 weight = ;")):
        assert api.error("POST", f"/subjects/{name}/versions", body) == 42201
    assert name not in api.get("/subjects")


def test_normalizing_ignores_the_order_of_json_properties(api, name):
    one = json_schema(name, {"weight": "integer", "city": "string"})
    other = json_schema(name, {"city": "string", "weight": "integer"})
    schema_id = api.register(f"{name}-a", one, "?normalize=true")
    assert api.register(f"{name}-b", other, "?normalize=true") == schema_id
    assert api.ok("POST", f"/subjects/{name}-a?normalize=true", other)["id"] == schema_id


def test_concurrent_registrations_get_distinct_ids_and_versions(api, name):
    api.set_level(name, "NONE")
    bodies = [avro(f"{name}_{number}", WEIGHT) for number in range(8)]
    with ThreadPoolExecutor(16) as pool:
        ids = list(pool.map(lambda body: api.register(name, body), bodies * 2))
    assert ids[:8] == ids[8:]
    assert api.get(f"/subjects/{name}/versions") == list(range(1, 9))
    for schema_id, body in zip(ids[:8], bodies, strict=True):
        assert json.loads(api.get(f"/schemas/ids/{schema_id}")["schema"]) == json.loads(body["schema"])


# ---- compatibility


def test_a_subject_overrides_the_global_level(api, name):
    assert api.error("GET", f"/config/{name}") == 40408
    assert api.error("PUT", f"/config/{name}", {"compatibility": "SIDEWAYS"}) == 42203
    api.set_level(name, "FULL")
    assert api.get(f"/config/{name}")["compatibilityLevel"] == "FULL"
    api.ok("DELETE", f"/config/{name}")
    assert api.get(f"/config/{name}?defaultToGlobal=true")["compatibilityLevel"] == "BACKWARD"


def test_each_level_checks_its_direction(api, name):
    api.register(name, avro(name, WEIGHT))
    changes = {
        "widen": avro(name, {**WEIGHT, "type": "long"}),
        "add required": avro(name, WEIGHT, CITY),
        "add optional": avro(name, WEIGHT, CITY_WITH_DEFAULT),
        "retype": avro(name, {**WEIGHT, "type": "string"}),
    }
    allowed = {
        "BACKWARD": {"widen", "add optional"},
        "FORWARD": {"add required", "add optional"},
        "FULL": {"add optional"},
        "NONE": set(changes),
    }
    for level, expected in allowed.items():
        api.set_level(name, level)
        assert {change for change, body in changes.items() if api.is_compatible(name, body)} == expected, level


def test_a_transitive_level_checks_every_version(api, name):
    api.register(name, avro(name, WEIGHT))
    api.register(name, avro(name, WEIGHT, CITY_WITH_DEFAULT))
    third = avro(name, WEIGHT, CITY)
    api.set_level(name, "BACKWARD_TRANSITIVE")
    assert api.error("POST", f"/subjects/{name}/versions", third) == 409
    assert api.ok("POST", f"/compatibility/subjects/{name}/versions", third)["is_compatible"] is False
    api.set_level(name, "BACKWARD")
    api.register(name, third)


def test_avro_aliases_and_enum_defaults(api, name):
    def size(*symbols, **extra):
        return {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": symbols, **extra}}

    api.register(name, avro(name, WEIGHT, size("S", "L")))
    assert not api.is_compatible(name, avro(name, {**WEIGHT, "name": "grams"}))
    assert api.is_compatible(name, avro(name, {**WEIGHT, "name": "grams", "aliases": ["weight"]}))
    assert not api.is_compatible(name, avro(name, size("S")))
    assert api.is_compatible(name, avro(name, size("S", default="S")))


def test_an_open_json_schema_may_lose_but_not_gain_a_property(api, name):
    api.register(name, json_schema(name, {"weight": "integer", "city": "string"}))
    assert api.is_compatible(name, json_schema(name, {"weight": "number"}))
    assert not api.is_compatible(name, json_schema(name, {"weight": "integer", "city": "string", "fragile": "boolean"}))


def test_a_closed_json_schema_may_gain_but_not_lose_a_property(api, name):
    before = {"weight": "integer", "city": "string"}
    after = {**before, "fragile": "boolean"}
    api.register(name, json_schema(name, before, additionalProperties=False))
    assert api.is_compatible(name, json_schema(name, after, additionalProperties=False))
    assert not api.is_compatible(name, json_schema(name, after, additionalProperties=False, required=["fragile"]))
    assert not api.is_compatible(name, json_schema(name, {"weight": "integer"}, additionalProperties=False))


# ---- deletion, references, modes and contexts


def test_a_soft_deleted_version_still_decodes_records(api, name):
    api.register(name, avro(name, WEIGHT))
    schema_id = api.register(name, avro(name, WEIGHT, CITY_WITH_DEFAULT))
    assert api.ok("DELETE", f"/subjects/{name}/versions/latest") == 2
    assert api.get(f"/subjects/{name}/versions/latest")["version"] == 1
    assert api.get(f"/subjects/{name}/versions?deleted=true") == [1, 2]
    assert "Prague" in api.get(f"/schemas/ids/{schema_id}")["schema"]


def test_a_reference_must_exist_and_keeps_its_target(api, name):
    target = f"{name}_address"
    references = [{"name": target, "subject": target, "version": 1}]
    body = {**avro(name, {"name": "to", "type": target}), "references": references}
    assert api.error("POST", f"/subjects/{name}/versions", body) == 42201
    api.register(target, avro(target, CITY))
    schema_id = api.register(name, body)
    assert api.get(f"/schemas/ids/{schema_id}")["references"] == references
    assert api.get(f"/subjects/{target}/versions/1/referencedby") == [schema_id]
    assert api.error("DELETE", f"/subjects/{target}/versions/1") == 42206


def test_a_read_only_subject_takes_no_new_schema(api, name):
    api.register(name, avro(name, WEIGHT))
    second = avro(name, WEIGHT, CITY_WITH_DEFAULT)
    assert api.error("PUT", f"/mode/{name}", {"mode": "ASLEEP"}) == 42204
    assert api.ok("PUT", f"/mode/{name}", {"mode": "READONLY"}) == {"mode": "READONLY"}
    assert api.error("POST", f"/subjects/{name}/versions", second) == 42205
    api.ok("DELETE", f"/mode/{name}")
    api.register(name, second)


def test_import_mode_keeps_the_id_and_version(api, name):
    wanted_id = api.register(f"{name}-used", avro(name, CITY)) + 1000
    assert api.error("PUT", f"/mode/{name}-used", {"mode": "IMPORT"}) == 42205
    body = {**avro(name, WEIGHT), "id": wanted_id, "version": 7}
    assert api.error("POST", f"/subjects/{name}/versions", body) == 42205
    api.ok("PUT", f"/mode/{name}", {"mode": "IMPORT"})
    assert api.register(name, body) == wanted_id
    api.ok("PUT", f"/mode/{name}", {"mode": "READWRITE"})
    assert api.register(name, avro(name, WEIGHT, CITY_WITH_DEFAULT)) > wanted_id
    assert api.get(f"/subjects/{name}/versions") == [7, 8]


# ---- recorded verdicts, which tests/common/schemas checks without the API


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["AVRO", "JSON", "PROTOBUF"])
def test_recorded_texts_guids_and_verdicts(api, kind):
    cases = json.loads((Path(__file__).parents[2] / "golden/schemas/compatibility.json").read_text())[kind]
    bodies = [{"schemaType": kind, "schema": text} for text in cases["schemas"]]
    for old, (stored, verdicts) in enumerate(zip(cases["stored"], cases["backward"], strict=True)):
        if stored is not None:
            assert stored.items() <= api.ok("POST", f"/subjects/{old}/versions", bodies[old]).items()
            given = {new: verdict == "1" for new, verdict in enumerate(verdicts) if verdict != "?"}
            assert {new: api.is_compatible(old, bodies[new]) for new in given} == given
