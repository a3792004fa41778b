"""The REST API beyond what was recorded from Confluent's registry."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import md5
from uuid import UUID

import pytest

from ottla.common.schemas.limits import MAX_REFERENCE_DEPTH, MAX_SCHEMA_BYTES
from ottla.server.registry import analysis
from ottla.server.registry.api.call import MAX_BODY_BYTES
from ottla.server.registry.app import ROUTES
from ottla.testing.backend.service import BrokerService
from ottla.testing.options import Options
from tests.support.registry import CITY, CITY_WITH_DEFAULT, WEIGHT, Api, avro, json_schema, protobuf

FIRST, SECOND, OTHER = avro("R", WEIGHT), avro("R", WEIGHT, CITY_WITH_DEFAULT), avro("Other", CITY)


def referring(name, target, subject, version=1):
    references = [{"name": target, "subject": subject, "version": version}]
    return {**avro(name, {"name": "to", "type": target}), "references": references}


def test_subjects_share_the_id_and_guid_of_a_schema(api):
    assert api.register("a", FIRST) == api.register("b%2Fc%20%C3%A9", FIRST) == 1
    guid = api.get("/subjects/a/versions/1")["guid"]
    assert api.get(f"/schemas/guids/{guid.upper()}")["schema"] == api.get("/schemas/ids/1")["schema"]
    assert api.get(f"/schemas/guids/{guid}/ids") == [{"context": ".", "id": 1}]
    assert api.get("/schemas/ids/1/versions") == [{"subject": "a", "version": 1}, {"subject": "b/c é", "version": 1}]
    assert api.get("/schemas/ids/1/schema") == json.loads(FIRST["schema"])
    api.ok("DELETE", "/subjects/a")
    assert api.get("/schemas/ids/1/subjects") == ["b/c é"]
    assert api.get("/schemas/ids/1/subjects?deleted=True") == ["a", "b/c é"]
    assert api.error("GET", "/schemas/guids/none") == 40403


def test_listings_filter_and_page(api):
    for subject in ("b", "ab", "aa", ":.x:a"):
        api.register(subject, FIRST)
    api.register("b", SECOND)
    api.ok("DELETE", "/subjects/aa")
    assert api.get("/subjects") == [":.x:a", "ab", "b"]
    assert api.get("/subjects?subjectPrefix=a&deleted=true") == ["aa", "ab"]
    assert api.get("/subjects?subjectPrefix=:*:a") == [":.x:a", "ab"]
    assert api.get("/subjects?deletedOnly=true") == ["aa"]
    assert api.get("/subjects/?offset=1&limit=1") == ["ab"]
    assert [one["version"] for one in api.get("/schemas?subjectPrefix=b&limit=-1")] == [1, 2]
    assert [one["version"] for one in api.get("/schemas?subjectPrefix=b&latestOnly=true")] == [2]
    assert api.error("GET", "/subjects?offset=-1") == 400


def test_a_rejection_names_the_field_and_the_rule(api):
    api.register("s", FIRST)
    required = avro("R", WEIGHT, CITY)
    (message,) = api.ok("POST", "/compatibility/subjects/s/versions/1?verbose=true", required)["messages"]
    assert "city" in message
    assert "READER_FIELD_MISSING_DEFAULT_VALUE" in message
    assert api.error("POST", "/subjects/s/versions", required, saying=message) == 409
    assert api.error("POST", "/subjects/s/versions", json_schema("R", {}), saying="another schema type") == 409
    assert api.is_compatible("new", required)
    assert api.error("POST", "/compatibility/subjects/s/versions/2", required) == 40402


@pytest.mark.parametrize(
    ("level", "fields"),
    [
        ("FORWARD", [[WEIGHT, CITY], [WEIGHT, CITY_WITH_DEFAULT], [WEIGHT]]),
        ("FULL", [[WEIGHT], [WEIGHT, CITY_WITH_DEFAULT], [WEIGHT, CITY]]),
    ],
)
def test_transitive_levels_skip_deleted_versions(api, level, fields):
    first, second, third = (avro("R", *some) for some in fields)
    api.set_level("", f"{level}_TRANSITIVE")
    api.register("s", first)
    api.register("s", second)
    assert api.error("POST", "/subjects/s/versions", third, saying="version 1") == 409
    api.ok("DELETE", "/subjects/s/versions/1")
    assert api.register("s", third) == 3


def test_config_fields_are_merged_and_applied(api):
    api.register("s", json_schema("R", {"b": "integer", "a": "string"}))
    grown = json_schema("R", {"b": "integer", "a": "string", "c": "string"})
    assert not api.is_compatible("s", grown)
    api.ok("PUT", "/config/s", {"compatibilityPolicy": "lenient", "alias": None})
    api.ok("PUT", "/config/s", {"normalize": True})
    assert api.get("/config/s") == {
        "compatibilityLevel": "BACKWARD",
        "compatibilityPolicy": "LENIENT",
        "normalize": True,
    }
    assert api.is_compatible("s", grown)
    assert api.register("s", json_schema("R", {"a": "string", "b": "integer"})) == 1
    assert api.error("PUT", "/config/s", {"alias": "t"}, saying="'alias'") == 422
    assert api.error("PUT", "/config/s", {"level": "FULL"}) == 42203
    assert api.error("DELETE", "/config/t") == api.error("DELETE", "/mode/t") == 40401


def test_rule_sets_are_refused_unless_empty(api):
    assert api.register("s", FIRST | {"metadata": None, "ruleSet": {"domainRules": None}, "references": None}) == 1
    assert api.error("POST", "/subjects/s/versions", SECOND | {"ruleSet": {"domainRules": [{"name": "r"}]}}) == 422


OWNED = {"tags": {"R.a": ["PII", "SECRET"]}, "properties": {"owner": "ann", "tier": "1"}, "sensitive": ["owner"]}


def test_metadata_is_part_of_a_schemas_identity(api):
    respelled = OWNED | {"tags": {"R.a": ["SECRET", "PII"]}, "properties": {"tier": 1, "owner": "ann"}}
    assert [api.register("s", FIRST | {"metadata": each}) for each in (None, OWNED, respelled, {})] == [1, 2, 2, 1]
    assert api.register("s", FIRST) == api.register("other", FIRST | {"metadata": OWNED}) == 2
    plain, owned = api.get("/schemas/ids/1"), api.get("/subjects/s/versions/2")
    assert ("metadata" in plain, owned["metadata"]) == (False, OWNED)
    assert owned["guid"] == str(UUID(md5((owned["schema"] + "R.aPIISECRETowneranntier1owner").encode()).hexdigest()))
    assert api.get(f"/schemas/guids/{owned['guid']}")["metadata"] == OWNED
    assert api.error("POST", "/subjects/s", FIRST | {"metadata": {"sensitive": ["x"]}}) == 40403


def test_metadata_is_inherited_replaced_and_searched(api):
    api.register("s", FIRST | {"metadata": OWNED})
    api.register("s", SECOND)
    api.register("s", SECOND | {"metadata": {"properties": {"owner": "bob"}}})
    api.register("s", SECOND | {"metadata": {}})
    shown = [api.get(f"/subjects/s/versions/{number}").get("metadata") for number in (2, 3, 4)]
    assert shown == [OWNED, {"properties": {"owner": "bob"}}, None]
    assert api.get("/subjects/s/metadata?key=owner&value=ann&key=tier&value=1")["version"] == 2
    assert api.error("GET", "/subjects/s/metadata?key=owner&value=eve") == 40403
    assert api.error("GET", "/subjects/s/metadata?key=owner") == 400


def test_a_schema_is_imported_with_its_metadata(api):
    api.set_mode("s", "IMPORT")
    for _ in range(2):
        assert api.register("s", FIRST | {"id": 7, "version": 1, "metadata": OWNED}) == 7
    assert api.register("s", FIRST | {"id": 8, "version": 2, "metadata": {"sensitive": ["x"]}}) == 8
    assert api.error("POST", "/subjects/s/versions", FIRST | {"id": 7, "metadata": {"sensitive": ["x"]}}) == 42205
    assert [each["metadata"] for each in api.get("/schemas")] == [OWNED, {"sensitive": ["x"]}]


@pytest.mark.parametrize("metadata", ["a", {"tags": ["a"]}, {"tags": {"a": "b"}}, {"properties": {"a": {}}}, {"x": 1}])
def test_malformed_metadata_is_refused(api, metadata):
    assert api.error("POST", "/subjects/s/versions", FIRST | {"metadata": metadata}, saying="metadata") == 42201


@pytest.mark.parametrize(
    "schema",
    [
        json_schema("R", {"b": "integer", "a": "string"}),
        {"schema": '{"type": "fixed", "name": "F", "size": 1, "z": 1, "a": 2}'},
        protobuf("p", "int32 b = 2; int32 a = 1;"),
    ],
)
def test_a_normalized_schema_is_found_as_written(api, schema):
    stored = api.ok("POST", "/subjects/s/versions?normalize=true", schema)
    assert api.ok("POST", "/subjects/other/versions", schema)["schema"] != stored["schema"]
    assert api.ok("POST", "/subjects/s", schema) == stored


def test_a_descriptor_gets_a_descriptor_in_response(api):
    api.register("text", protobuf("p", "int32 a = 1;"))
    sent = {"schemaType": "PROTOBUF", "schema": api.get("/schemas/ids/1?format=serialized")["schema"]}
    assert api.ok("POST", "/subjects/s/versions", sent)["schema"] == sent["schema"]
    assert api.ok("POST", "/subjects/s", sent)["schema"] == sent["schema"]


def test_both_deletions_of_a_subject(api):
    api.register("s", FIRST)
    api.register("s", SECOND)
    api.set_level("s", "FULL")
    assert api.error("DELETE", "/subjects/s?permanent=true") == 40405
    assert api.ok("DELETE", "/subjects/s") == [1, 2]
    assert api.error("DELETE", "/subjects/s") == 40404
    assert api.error("GET", "/config/s") == 40408
    assert api.error("POST", "/subjects/s", FIRST) == 40401
    assert api.ok("POST", "/subjects/s?deleted=true", FIRST)["deleted"] is True
    assert api.register("s", FIRST) == 1
    assert api.get("/subjects/s/versions") == [3]
    assert api.get("/subjects/s/versions?deletedOnly=true") == [1, 2]
    assert api.purge("s") == [1, 2, 3]
    assert api.error("GET", "/schemas/ids/1") == 40403
    assert api.register("s", FIRST) == 3
    assert api.get("/subjects/s/versions") == [1]


def test_both_deletions_of_a_version(api):
    api.register("s", FIRST)
    api.register("s", SECOND)
    assert api.error("DELETE", "/subjects/s/versions/2?permanent=true") == 40407
    assert api.ok("DELETE", "/subjects/s/versions/2") == 2
    assert api.error("DELETE", "/subjects/s/versions/2") == 40406
    assert api.error("GET", "/subjects/s/versions/2") == 40402
    assert api.ok("DELETE", "/subjects/s/versions/latest?permanent=true") == 2
    assert api.error("GET", "/subjects/s/versions/2?deleted=true") == 40402


def test_a_soft_deleted_schema_keeps_its_references(api):
    api.register("other", OTHER)
    api.register("s", referring("R", "Other", "other", -1))
    assert api.get("/schemas/ids/2")["references"][0]["version"] == 1
    assert api.error("DELETE", "/subjects/other") == 42206
    api.ok("DELETE", "/subjects/s")
    api.ok("DELETE", "/subjects/other")
    assert api.error("POST", "/subjects/t/versions", referring("T", "Other", "other"), saying="deleted") == 42201
    assert api.error("DELETE", "/subjects/other?permanent=true") == 42206
    api.ok("DELETE", "/subjects/s?permanent=true")
    api.ok("DELETE", "/subjects/other?permanent=true")


def test_contexts_have_their_own_ids_and_settings(api):
    api.register("a", FIRST)
    assert api.register(":.x:other", OTHER) == 1
    assert api.ok("POST", "/contexts/.x/subjects/s/versions", referring("R", "Other", "other"))["id"] == 2
    assert api.get("/contexts") == [".", ".x"]
    assert api.get("/contexts/x/subjects") == api.get("/subjects?subjectPrefix=:.x:") == [":.x:other", ":.x:s"]
    assert api.get("/subjects/:.:a/versions") == [1]
    for path in ("/schemas/ids/1?subject=:.x:", "/schemas/ids/1?subject=other", "/contexts/.x/schemas/ids/1"):
        assert "Other" in api.get(path)["schema"]
    assert "Other" not in api.get("/schemas/ids/1?subject=unknown")["schema"]
    assert api.error("GET", "/schemas/ids/2") == 40403

    api.set_level("", "NONE")
    api.set_level(":.x:", "FULL")
    api.set_level(":.__GLOBAL:", "FORWARD")
    levels = [api.get(f"/config/{name}?defaultToGlobal=true")["compatibilityLevel"] for name in ("a", ":.x:s", ":.y:s")]
    assert levels == ["NONE", "FULL", "FORWARD"]

    assert api.error("DELETE", "/contexts/.x") == 42211
    api.purge(":.x:s")
    api.purge(":.x:other")
    assert api.send("DELETE", "/contexts/.x") == (204, None)
    assert api.get("/contexts") == ["."]
    assert api.register(":.x:s", FIRST) == 3


def test_a_reference_is_found_without_its_context_unless_that_is_ambiguous(api):
    def fill(context):
        api.register(f"{context}other", OTHER)
        assert api.error("GET", "/subjects/other/versions/2") == 40401
        api.register(f"{context}s", referring("R", "Other", "other"))

    fill(":.x:")
    (reference,) = api.get("/schemas/ids/2?subject=s")["references"]
    assert api.get("/subjects/{subject}/versions/{version}".format(**reference))["subject"] == ":.x:other"
    for path in ("/subjects/s/versions/1", "/subjects/other/versions/latest", "/contexts/.y/subjects/other/versions/1"):
        assert api.error("GET", path) == 40401
    fill(":.y:")
    assert api.error("GET", "/subjects/other/versions/1") == 40401


def test_a_name_with_several_contexts_cannot_change_another_subject(api):
    for name in (":.::.::.x:s-value", ":.::.::.:", ":.::.x"):
        assert api.error("PUT", f"/config/{name}", {"compatibility": "NONE"}) == 42208
        assert api.error("PUT", f"/mode/{name}", {"mode": "READONLY"}) == 42208


def test_read_only_modes_refuse_every_change(api):
    api.register("s", FIRST)
    api.set_mode("", "READONLY")
    assert api.register("s", FIRST) == 1
    changes = [
        ("POST", "/subjects/s/versions", SECOND),
        ("DELETE", "/subjects/s"),
        ("DELETE", "/subjects/s/versions/1"),
        ("PUT", "/config/s", {"compatibility": "NONE"}),
    ]
    assert {api.error(*change) for change in changes} == {42205}
    assert api.error("GET", "/mode/s") == 40409
    api.set_mode("s", "READWRITE")
    api.register("s", SECOND)
    api.set_mode("", "READONLY_OVERRIDE")
    assert api.error("DELETE", "/subjects/s") == 42205


def test_an_import_keeps_its_text_and_never_changes_the_meaning_of_an_id(api):
    api.register("old", OTHER)
    api.register("purged", avro("Purged"))
    api.purge("purged")
    assert api.error("PUT", "/mode", {"mode": "IMPORT"}) == 42205
    api.set_mode("", "IMPORT", "?force=true")
    assert api.error("POST", "/subjects/s/versions", FIRST, saying="needs an id") == 42205
    for used in (1, 2):
        assert api.error("POST", "/subjects/s/versions", FIRST | {"id": used}, saying="another schema") == 42205
    for _ in range(2):
        assert api.register("s", avro("R", CITY) | {"id": 9, "version": 5}) == 9
    assert api.register("s", FIRST | {"id": 7, "version": 2}) == 7
    assert api.error("POST", "/subjects/s/versions", SECOND | {"id": 8, "version": 2}) == 42205
    assert api.get("/subjects/s/versions/latest")["id"] == 9
    assert api.get("/schemas/ids/7")["schema"] == FIRST["schema"]
    api.set_mode("", "READWRITE")
    assert api.register("s", {"schema": json.dumps(json.loads(FIRST["schema"]), indent=1)}) == 7
    assert api.register("t", SECOND) == 10


def test_the_last_id_is_not_exceeded(api):
    api.set_mode("s", "IMPORT")
    api.register("s", FIRST | {"id": 2**31 - 1})
    assert api.error("POST", "/subjects/t/versions", OTHER, saying="highest id") == 42205


# ---- bad input


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"", 400),
        (b"[]", 400),
        (b"\xff", 400),
        (b"[" * 100_000, 400),
        (b" " * (MAX_BODY_BYTES + 1), 413),
        ({}, 42201),
        ({"schema": {"type": "int"}}, 42201),
        ({"schema": " ", "schemaType": "PROTOBUF"}, 42201),
        ({"schema": '"int"', "schemaType": "XML"}, 42201),
        ({"schema": '"\ud800"'}, 42201),
        ({"schema": '"int"', "id": 2**31}, 42201),
        ({"schema": '"int"', "version": 2}, 42201),
        ({"schema": '"int"', "references": [1]}, 42201),
        ({"schema": '"int"', "references": [{"name": "a", "subject": "a", "version": True}]}, 42201),
        ({"schema": '"int"' + " " * MAX_SCHEMA_BYTES}, 42201),
        ({"schema": '{"type":"array","items":' * 5000 + '"int"' + "}" * 5000}, 42201),
        ({"schemaType": "JSON", "schema": '{"$ref":"#"}'}, 42201),
    ],
    ids=lambda value: str(value)[:40],
)
def test_invalid_bodies_store_nothing(api, broker, body, code):
    assert api.error("POST", "/subjects/s/versions", body) == code
    assert broker.topics() == []


def test_invalid_paths_are_not_server_errors(api):
    api.register("1", FIRST)
    for value in ("%ff", "%00", "9" * 5000, "-2", "%C2%B2", ":.:", ":.", ":*:", ":.a::.b:c"):
        for path, handlers in ROUTES.items():
            for method in handlers if path.endswith(("}", "}/versions")) else ():
                last = path.rindex("{")
                concrete = path[:last].format(subject="1", namespace="-") + value + path[path.rindex("}") + 1 :]
                assert api.send(method, concrete, FIRST)[0] < 500, (method, concrete)
    assert api.error("POST", "/subjects/a%0Ab/versions", FIRST) == 42208
    assert api.error("GET", "/nothing") == 404
    assert api.error("PUT", "/subjects") == 405


def test_a_schema_cannot_name_a_file_or_a_url(api, broker, tmp_path):
    (tmp_path / "a.json").write_text('{"type":"string"}')
    (tmp_path / "a.proto").write_text('syntax = "proto3"; message A {}')
    api.register("served", {"schemaType": "JSON", "schema": '{"type":"string"}'})
    for target in ((tmp_path / "a.json").as_uri(), f"{broker.registry_url}/schemas/ids/1/schema"):
        body = {"schemaType": "JSON", "schema": json.dumps({"$ref": target})}
        assert api.error("POST", "/subjects/s/versions", body) == 42201
    body = protobuf("p", "A a = 1;")
    body["schema"] += f' import "{tmp_path}/a.proto";'
    assert api.error("POST", "/subjects/s/versions", body) == 42201


def test_a_long_chain_of_references_is_refused(api):
    api.register("s0", avro("R0"))
    for number in range(1, MAX_REFERENCE_DEPTH + 1):
        api.register(f"s{number}", referring(f"R{number}", f"R{number - 1}", f"s{number - 1}"))
    deeper = referring("R", f"R{number}", f"s{number}")
    assert api.error("POST", "/subjects/s/versions", deeper, saying="nested") == 42201


def test_browsers_on_other_sites_are_refused(api):
    api.register("s", FIRST)
    assert api.with_headers(Host="rebound.example").error("GET", "/subjects", saying="--registry-allow-host") == 40301
    for origin in ("null", "http://127.0.0.1:1"):
        assert api.with_headers(Origin=origin).error("DELETE", "/subjects/s") == 40301
    assert api.with_headers(**{"Content-Type": "text/plain"}).error("POST", "/subjects/s/versions", SECOND) == 415
    assert api.get("/subjects/s/versions") == [1]


@pytest.fixture
def local_api():
    """A registry in this process, which sees what a test patches."""
    service = BrokerService(Options())
    service.start({})
    with closing(service):
        yield Api(service.registry_url())


def test_a_failure_to_run_protoc_is_a_server_error_with_its_cause(local_api, monkeypatch, tmp_path):
    body = protobuf("p", "int32 uncompiled = 1;")
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
        assert local_api.error("POST", "/subjects/s/versions", body, saying="cannot run protoc: [Errno 2]") == 500
    assert local_api.register("s", body) == 1


def test_a_slow_check_stalls_nobody_and_is_repeated_if_the_subject_changes(local_api, monkeypatch):
    started, released, check = threading.Event(), threading.Event(), analysis.check

    def slow_once(*arguments, **options):
        if not started.is_set():
            started.set()
            released.wait()
        return check(*arguments, **options)

    monkeypatch.setattr(analysis, "check", slow_once)
    api = local_api
    with ThreadPoolExecutor(1) as pool:
        try:
            api.register("s", FIRST)
            retyped = avro("R", WEIGHT, {"name": "city", "type": "int", "default": 0})
            slow = pool.submit(api.error, "POST", "/subjects/s/versions", retyped, saying="version 2")
            assert started.wait(60)
            assert api.register("s", SECOND) == 2
            released.set()
            assert slow.result() == 409
        finally:
            released.set()
