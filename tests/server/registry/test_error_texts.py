"""Errors have the text of Confluent's registry, because Node's usual client passes on nothing else."""

import pytest

from tests.support.registry import CITY, WEIGHT, Api, avro

FIRST, OTHER = avro("R", WEIGHT), avro("Other", CITY)
USER = avro("User", {"name": "to", "type": "R"}) | {"references": [{"name": "R", "subject": "s", "version": 1}]}
NOT_SOFT_DELETED = "was not deleted first before being permanently deleted"
SOFT_DELETED = "was soft deleted.Set permanent=true to delete permanently"


@pytest.fixture(scope="module")
def filled(shared_broker):
    """A registry that all cases share, since a refused request changes nothing."""
    shared_broker.reset()
    api = Api(shared_broker.registry_url)
    for subject in ("s", "deleted", "frozen", ":.shop:s"):
        api.register(subject, FIRST)
    api.register("user", USER)
    api.ok("DELETE", "/subjects/deleted")
    api.set_mode("frozen", "READONLY")
    return api


@pytest.mark.parametrize(
    ("request_line", "body", "code", "text"),
    [
        ("GET /subjects/absent/versions/latest", None, 40401, "Subject 'absent' not found."),
        ("GET /subjects/it's/versions", None, 40401, "Subject 'it's' not found."),
        ("POST /subjects/absent", FIRST, 40401, "Subject 'absent' not found."),
        ("DELETE /subjects/absent", None, 40401, "Subject 'absent' not found."),
        ("DELETE /config/s", None, 40401, "Subject 's' not found."),
        ("DELETE /mode/s", None, 40401, "Subject 's' not found."),
        ("GET /subjects/s/versions/7", None, 40402, "Version 7 not found."),
        ("POST /compatibility/subjects/s/versions/7", FIRST, 40402, "Version 7 not found."),
        ("POST /subjects/s", OTHER, 40403, "Schema not found"),
        ("GET /subjects/s/metadata?key=a&value=b", None, 40403, "Schema not found"),
        ("GET /schemas/ids/99", None, 40403, "Schema 99 not found"),
        ("GET /schemas/ids/99/schema", None, 40403, "Schema 99 not found"),
        ("GET /schemas/ids/99/subjects", None, 40403, "Schema not found"),
        ("GET /schemas/ids/99/versions", None, 40403, "Schema not found"),
        ("DELETE /subjects/deleted", None, 40404, f"Subject 'deleted' {SOFT_DELETED}"),
        ("DELETE /subjects/s?permanent=true", None, 40405, f"Subject 's' {NOT_SOFT_DELETED}"),
        ("DELETE /subjects/deleted/versions/1", None, 40406, f"Subject 'deleted' Version 1 {SOFT_DELETED}"),
        ("DELETE /subjects/s/versions/1?permanent=true", None, 40407, f"Subject 's' Version 1 {NOT_SOFT_DELETED}"),
        ("GET /config/s", None, 40408, "Subject 's' does not have subject-level compatibility configured"),
        ("GET /mode/s", None, 40409, "Subject 's' does not have subject-level mode configured"),
        ("POST /subjects/s/versions", {"schema": ""}, 42201, "Empty schema"),
        ("POST /subjects/new/versions", FIRST | {"version": 3}, 42201, "Version is not one more than previous version"),
        (
            "GET /subjects/s/versions/0",
            None,
            42202,
            "The specified version '0' is not a valid version id. "
            'Allowed values are between [1, 2^31-1] and the string "latest"',
        ),
        (
            "PUT /config",
            {"compatibility": "sideways"},
            42203,
            "Invalid compatibility level. Valid values are none, backward, forward, full, "
            "backward_transitive, forward_transitive, and full_transitive",
        ),
        ("PUT /mode", {"mode": "x"}, 42204, "Invalid mode. Valid values are READWRITE, READONLY, and IMPORT."),
        ("POST /subjects/frozen/versions", OTHER, 42205, "Subject frozen is in read-only mode"),
        ("PUT /mode/s", {"mode": "IMPORT"}, 42205, "Cannot import since found existing subjects"),
        (
            "DELETE /subjects/s",
            None,
            42206,
            "One or more references exist to the schema {magic=1,keytype=SCHEMA,subject=s,version=1}.",
        ),
        ("POST /subjects/a%01/versions", FIRST, 42208, "The specified subject 'a\x01' is not a valid."),
        ("DELETE /contexts/:.shop:", None, 42211, "The specified context ':.shop:' is not empty."),
    ],
)
def test_an_error_has_confluents_text(filled, request_line, body, code, text):
    _, error = filled.send(*request_line.split(), body)
    assert error == {"error_code": code, "message": text}


@pytest.mark.parametrize(
    ("body", "beginning"),
    [
        (OTHER, 'Schema being registered is incompatible with an earlier schema for subject "s", details: ['),
        ({"schema": "{"}, "Invalid schema"),
    ],
)
def test_an_error_with_details_begins_as_confluents(filled, body, beginning):
    _, error = filled.send("POST", "/subjects/s/versions", body)
    assert error["message"].startswith(beginning)
