"""The console has the checks of the commands: a page shows a likely mistake, and a form stops at one."""

import asyncio
import json

import pytest

from ottla.acls import Acl, Operation, Permission, Resource
from ottla.client import TopicPartition, sync
from ottla.client.registry import Schema
from ottla.common.schemas.wire import frame
from ottla.times import ExactTime
from tests.server.console.support import confirm, field_errors, submit, text_of, visiting, with_registry
from tests.support.web import request, serve_with_http

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
VISIT = {
    "type": "record",
    "name": "Visit",
    "fields": [
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "n", "type": "int"},
    ],
}


@pytest.fixture
def broker(ottla_broker):
    """The topic `t` has three records in each of two partitions, and the group `g` has read one of each."""
    ottla_broker.create_topic("t", partitions=2)
    for partition in (0, 0, 0, 1, 1, 1):
        ottla_broker.produce("t", "v", partition=partition)
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", {TopicPartition("t", 0): 1, TopicPartition("t", 1): 1})
    return ottla_broker


def test_a_page_shows_a_doubtful_position_without_naming_options(broker):
    async def check():
        async with visiting(broker.address) as client:
            for page, problem in (
                ("/groups/reset?id=g&to=offset&at=2", "each partition has its own offsets"),
                ("/groups/reset?id=g&to=forward&at=9&partition=0", "would skip its unread records"),
                ("/groups/reset?id=g&to=time&at=2162-05-04", "is in the future"),
                ("/groups/reset?id=g&to=time&at=2", "first days of 1970"),
                ("/topics/t?from=time&at=2162-05-04", "is in the future"),
                ("/topics/t?from=time&at=0226-05-04", "in the year 226"),
                ("/topics/t?from=offset&at=9", "t-0 has offsets 0 to 3, so reading begins at 3"),
                ("/groups/reset?id=g&to=offset&at=2&partition=0", None),
                ("/topics/t?from=time&at=-1h", None),
            ):
                text = text_of((await client.get(page)).text)
                assert ("Likely mistake" in text, " --" in text) == (problem is not None, False), page
                assert (problem or "") in text

    asyncio.run(check())


DOUBTFUL_FORMS = pytest.mark.parametrize(
    ("path", "fields", "problem"),
    [
        ("/topics/t/settings/retention.ms", {"value": "86400"}, "after 86.4 seconds"),
        ("/topics-create", {"name": "new", "settings": "retention.bytes=10"}, "less than 1 MiB"),
        ("/topics/_schemas/produce", {"key": "k", "value": "v"}, "can lose the registry's schemas"),
    ],
)


@pytest.mark.slow
@DOUBTFUL_FORMS
def test_a_form_stops_at_a_doubt_until_it_is_confirmed(broker, path, fields, problem):
    broker.create_topic("_schemas", partitions=1)

    def changes():
        return [len(broker.requests(api)) for api in ("IncrementalAlterConfigs", "CreateTopics", "Produce")]

    async def check():
        async with visiting(broker.address) as client:
            before = changes()
            page = (await client.get(path)).text
            assert 'name="anyway"' not in page
            stopped = await submit(client, path, **fields)
            assert (stopped.status_code, problem in text_of(stopped.text), changes()) == (400, True, before)
            assert 'name="anyway"' in stopped.text
            assert (await confirm(client, stopped)).status_code == 200
            assert changes() != before

    asyncio.run(check())


@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"})
def test_a_mistyped_grant_stops_the_form(ottla_broker):
    async def check():
        async with visiting(ottla_broker.address) as client:
            done = await submit(client, "/acls/create", principal="ann", resource="TOPIC", name="pay*")
            assert (done.status_code, "an ACL may never match" in text_of(done.text)) == (400, True)

    asyncio.run(check())


@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"})
def test_a_workers_grants_are_not_marked_but_a_denial_without_effect_is(ottla_broker):
    async def marks():
        async with visiting(ottla_broker.address) as client:
            return (await client.get("/acls")).text.count("May never match")

    grants = [
        Acl("User:billing", operation, resource, "billing")
        for operation in (Operation.READ, Operation.WRITE)
        for resource in (Resource.TOPIC, Resource.GROUP)
    ]
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create(grants)
        assert asyncio.run(marks()) == 0
        admin.acls.create([grants[-1]._replace(permission=Permission.DENY)])
        assert asyncio.run(marks()) == 1


@pytest.mark.slow
def test_an_edit_is_doubted_only_for_what_was_typed(ottla_broker):
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number = registry.register("t-value", schema := Schema(json.dumps(VISIT)))
        payload = registry.parse(schema).encode({"at": ExactTime(1772619300000000), "n": 1})
    ottla_broker.produce("t", frame(number, payload), partition=0)

    async def check():
        path = "/topics/t/records/0/0/resend"
        async with visiting(ottla_broker.address, registry=with_registry(ottla_broker.registry_url)) as client:
            assert (await submit(client, path, value='{"at": 1772619300000000, "n": 2}')).status_code == 200
            stopped = await submit(client, path, value='{"at": 1772619301000000, "n": 2}')
            assert ("implausible" in field_errors(stopped)["value"], 'name="anyway"' in stopped.text) == (True, True)

    asyncio.run(check())
    assert len(ottla_broker.records("t")) == 2


@pytest.mark.slow
def test_finding_the_type_of_a_group_is_no_failure_of_a_client(tmp_path):
    with serve_with_http(tmp_path) as server, sync.Admin(server.address) as admin:
        admin.create_topic("t")
        admin.groups.commit("g", {TopicPartition("t", 0): 0})
        admin.groups.describe(["g"])
        assert "GROUP_ID_NOT_FOUND" not in request(server, "/clients").text
        admin.groups.describe(["missing"])
        assert request(server, "/clients").text.count("GROUP_ID_NOT_FOUND") == 1
