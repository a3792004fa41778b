"""The permission of each route, as docs/schemas/operations.md gives it. Each is tried with it and without it."""

import asyncio
import re
from contextlib import AsyncExitStack
from itertools import count
from typing import NamedTuple

import pytest

from ottla.acls import Resource
from tests.support.acls import Needs, replace_acls, stored
from tests.support.registry import WEIGHT, avro, basic
from tests.support.secured import ANN, PASSWORD, secured

DESCRIBE, ALTER = "DESCRIBE topic", "ALTER_CONFIGS topic, DESCRIBE topic"
ALTER_CONTEXT = "ALTER_CONFIGS topic:_schemas, DESCRIBE topic:_schemas"
LEVEL, MODE = {"compatibility": "NONE"}, {"mode": "READWRITE"}
OWN_SCHEMA = {"schema": "the one that the subject has"}
IN_CONTEXT = "/contexts/{context}"


class Row(NamedTuple):
    """`needs` is in the notation of `Needs`. A listing leaves the subject out instead of failing."""

    method: str
    path: str
    needs: str
    body: dict | None = None
    is_listing: bool = False

    def __str__(self):
        return f"{self.method} {self.path}"


TABLE = [
    Row("GET", "", ""),
    Row("GET", "/schemas", DESCRIBE, is_listing=True),
    Row("GET", "/schemas/types", ""),
    Row("GET", "/schemas/ids/{id}", DESCRIBE),
    Row("GET", "/schemas/ids/{id}/schema", DESCRIBE),
    Row("GET", "/schemas/ids/{id}/subjects", DESCRIBE),
    Row("GET", "/schemas/ids/{id}/versions", DESCRIBE),
    Row("GET", "/schemas/guids/{guid}", DESCRIBE),
    Row("GET", "/schemas/guids/{guid}/ids", DESCRIBE),
    Row("GET", "/subjects", DESCRIBE, is_listing=True),
    Row("POST", "/subjects/{subject}", DESCRIBE, OWN_SCHEMA),
    Row("DELETE", "/subjects/{subject}", "DELETE topic"),
    Row("GET", "/subjects/{subject}/metadata", DESCRIBE),
    Row("GET", "/subjects/{subject}/versions", DESCRIBE),
    Row("POST", "/subjects/{subject}/versions", "WRITE topic", avro("Other")),
    Row("GET", "/subjects/{subject}/versions/{version}", DESCRIBE),
    Row("DELETE", "/subjects/{subject}/versions/{version}", "DELETE topic"),
    Row("GET", "/subjects/{subject}/versions/{version}/schema", DESCRIBE),
    Row("GET", "/subjects/{subject}/versions/{version}/referencedby", DESCRIBE),
    Row("POST", "/compatibility/subjects/{subject}/versions", DESCRIBE, OWN_SCHEMA),
    Row("POST", "/compatibility/subjects/{subject}/versions/{version}", DESCRIBE, OWN_SCHEMA),
    *(
        row
        for path, body in (("/config", LEVEL), ("/mode", MODE))
        for row in (
            Row("GET", path, ""),
            Row("PUT", path, ALTER_CONTEXT, body),
            Row("DELETE", path, ALTER_CONTEXT),
            Row("GET", path + "/{subject}", DESCRIBE),
            Row("PUT", path + "/{subject}", ALTER, body),
            Row("DELETE", path + "/{subject}", ALTER),
        )
    ),
    Row("GET", "/contexts", ""),
    Row("GET", "/associations/resources/{namespace}/{name}", ""),
]
ROWS = [
    *TABLE,
    *(row._replace(path=IN_CONTEXT + row.path) for row in TABLE),
    Row("DELETE", "/contexts/{empty}", "DELETE topic:_schemas"),
]


class Scene:
    """One registry for all tests, in which each test has a subject of its own."""

    def __init__(self, services):
        self.services, self.registry, self._numbers = services, services.registry(), count()
        self.root, self.ann = (services.caller(self.registry, user) for user in ("root", "ann"))

    async def as_root(self, method, path, body=None):
        return (await self.root.request(method, path, json=body)).raise_for_status().json()

    async def new_subject(self, prefix=""):
        """Return a new subject's topic, its schema, and the values for the parameters of paths."""
        topic = f"guarded{next(self._numbers):03}"
        subject, schema = f"{topic}-value", avro(topic, WEIGHT)
        version = await self.as_root("POST", f"{prefix}/subjects/{subject}/versions", schema)
        for scope in ("", f"/{subject}"):
            await self.as_root("PUT", f"{prefix}/config{scope}", LEVEL)
            await self.as_root("PUT", f"{prefix}/mode{scope}", MODE)
        return (
            topic,
            schema,
            version | {"subject": subject, "context": "c", "empty": "e", "namespace": "n", "name": "n"},
        )


@pytest.fixture(scope="module")
def run():
    """Runs a test function, which gets the `Scene`."""

    async def start():
        return Scene(await stack.enter_async_context(secured()))

    with asyncio.Runner() as runner:
        stack = AsyncExitStack()
        scene = runner.run(start())
        yield lambda test: runner.run(test(scene))
        runner.run(stack.aclose())


def test_every_route_is_in_the_table(run):
    async def served(scene):
        return {(method, route.path) for route in scene.registry._router.routes for method in route.endpoint.args[0]}

    assert run(served) == {(row.method, row.path.replace("{empty}", "{context}") or "/") for row in ROWS}


@pytest.mark.parametrize("row", ROWS, ids=str)
def test_a_route_needs_a_login_and_exactly_its_permission(run, row):
    async def check(scene):
        services = scene.services
        topic, schema, values = await scene.new_subject("/contexts/c" if row.path.startswith(IN_CONTEXT) else "")
        needs, path = Needs(row.needs, ANN, {Resource.TOPIC: topic}), row.path.format_map(values) or "/"
        body = schema if row.body is OWN_SCHEMA else row.body

        async def check_refusals():
            for acls in needs.insufficient():
                replace_acls(services.broker, acls)
                before, response = stored(services.broker), await scene.ann.request(row.method, path, json=body)
                assert response.status_code == (200 if row.is_listing else 403)
                assert not (row.is_listing and topic in response.text)
                assert stored(services.broker) == before

        assert (await services.client(scene.registry).request(row.method, path, json=body)).status_code == 401
        await check_refusals()
        replace_acls(services.broker, *needs.sufficient())
        response = (await scene.ann.request(row.method, path, json=body)).raise_for_status()
        assert topic in response.text or not row.is_listing
        await check_refusals()  # the permission has been used, and is revoked

    run(check)


def test_each_reference_and_an_import_need_their_own_permissions(run):
    async def check(scene):
        (topic, _, own), *others = [await scene.new_subject() for _ in range(3)]
        references = [{"name": name, "subject": values["subject"], "version": 1} for name, _, values in others]
        body = {"schema": f'["{others[0][0]}","{others[1][0]}"]', "references": references, "id": 9000}
        await scene.as_root("PUT", f"/mode/{own['subject']}?force=true", {"mode": "IMPORT"})
        text = "WRITE topic, WRITE topic:_schemas, " + ", ".join(f"DESCRIBE topic:{name}" for name, *_ in others)
        needs, statuses = Needs(text, ANN, {Resource.TOPIC: topic}), []
        for acls in (*needs.insufficient(), *needs.sufficient()):
            replace_acls(scene.services.broker, acls)
            statuses.append((await scene.ann.post(f"/subjects/{own['subject']}/versions", json=body)).status_code)
        assert statuses == [403, 403, 403, 403, 200]

    run(check)


def test_a_shared_id_shows_only_the_subjects_that_the_caller_may_describe(run, monkeypatch):
    async def check(scene):
        topic, schema, values = await scene.new_subject()
        for name in ("hidden1", "hidden2"):
            assert (await scene.as_root("POST", f"/subjects/{name}-value/versions", schema))["id"] == values["id"]
        monkeypatch.setattr("ottla.server.registry.access.TOPICS_PER_REQUEST", 1)
        replace_acls(scene.services.broker, *Needs(DESCRIBE, ANN, {Resource.TOPIC: topic}).sufficient())
        for path in (
            "/subjects",
            "/schemas",
            *(f"/schemas/ids/{values['id']}{end}" for end in ("", "/subjects", "/versions")),
        ):
            assert re.findall(r"\w+-value", (await scene.ann.get(path)).text) == [values["subject"]], path

    run(check)


def test_a_users_login_admits_no_other_password(run):
    async def check(scene):
        for password, status in ((PASSWORD, 200), (PASSWORD + "x", 401), (PASSWORD, 200)):
            assert (await scene.services.client(scene.registry, basic("root", password)).get("/")).status_code == status

    run(check)


def test_another_site_cannot_use_a_browsers_login(run):
    async def check(scene):
        for headers in ({"Origin": "http://other.example"}, {"Host": "other.example"}):
            assert (await scene.root.put("/config", json=LEVEL, headers=headers)).status_code == 403

    run(check)
