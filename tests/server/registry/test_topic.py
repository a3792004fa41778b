"""The stored format, and topics that another registry wrote.

Each line of the fixtures is a key and, after a tab, its value. written.txt is what releases have stored, and must stay
readable. confluent.txt is composed in Confluent's format, with what an old topic may contain.
"""

import asyncio
import json
from contextlib import aclosing
from pathlib import Path

import pytest

from ottla.client.admin.admin import Admin as AsyncAdmin
from ottla.client.admin.configs import ConfigResource
from ottla.server.registry.app import Registry
from ottla.server.registry.storage.kafka_topic import KafkaTopic
from ottla.testing import EmbeddedBroker
from tests.server.registry.topics import compact
from tests.support.polling import until, wait_until
from tests.support.registry import CITY, CITY_WITH_DEFAULT, WEIGHT, Api, avro, json_schema, protobuf

GOLDEN = Path(__file__).parents[2] / "golden/registry"
COMPACTED = {"cleanup.policy": "compact"}


def load(broker, name):
    broker.create_topic("_schemas", configs=COMPACTED)
    for line in (GOLDEN / name).read_text(encoding="utf-8").splitlines():
        key, _, value = line.partition("\t")
        broker.produce("_schemas", value or None, key=key)


def stored(broker):
    return [b"\t".join(filter(None, (one.key, one.value))).decode() for one in broker.records("_schemas")]


def describe(api):
    paths = ("/schemas?deleted=true", "/contexts", "/config", "/config/:.x:é", "/mode/a")
    return [api.get(path.replace("é", "%C3%A9")) for path in paths]


def restart_registry(broker):
    broker.restore(broker.snapshot())


def test_the_stored_format_is_pinned(api, broker):
    api.set_level("", "FULL")
    api.register("a", avro("A", CITY))
    references = [{"name": "A", "subject": "a", "version": 1}]
    api.register("b", {**avro("B", {"name": "a", "type": "A"}), "references": references})
    api.register(":.x:%C3%A9", protobuf("p", "int32 weight = 1;"))
    api.ok("PUT", "/config/:.x:%C3%A9", {"compatibility": "NONE", "normalize": True})
    api.ok("DELETE", "/subjects/b/versions/1")
    api.set_mode("a", "READONLY")
    api.register("c", json_schema("C", {"a": "string"}))
    api.set_mode("c", "READWRITE")
    api.purge("c")
    assert stored(broker) == (GOLDEN / "written.txt").read_text(encoding="utf-8").splitlines()

    before = describe(api)
    broker.reset()
    load(broker, "written.txt")
    assert describe(api) == before
    assert api.register("d", avro("D")) == 4


def test_a_topic_is_taken_over_as_it_is(api, broker):
    load(broker, "confluent.txt")
    assert api.get("/subjects") == [":.x:s", "cyclic", "lax", "old", "ruled", "spaced"]
    assert api.get("/config") == {"compatibilityLevel": "FULL"}
    assert api.get("/mode/hidden") == {"mode": "READONLY"}
    assert api.get("/schemas/ids/45")["schema"] == '"int"'
    assert api.get("/schemas/ids/1?subject=s")["schemaType"] == "XML"
    assert api.register("spaced", avro("R")) == 41
    assert api.get("/schemas/ids/41")["schema"].startswith('{ "name"')
    assert api.register("spaced", avro("R", CITY_WITH_DEFAULT)) == 47
    assert api.get("/subjects/spaced/versions") == [3, 4]
    assert api.register(":.x:new", avro("R")) == 3


def test_a_stored_schema_that_does_not_compile_is_still_served(api, broker):
    load(broker, "confluent.txt")
    lax = api.get("/schemas/ids/42")
    assert api.register("lax", {"schemaType": "PROTOBUF", "schema": lax["schema"]}) == 42
    for subject, body in (("lax", protobuf("p", "")), ("cyclic", avro("C"))):
        assert api.error("POST", f"/subjects/{subject}/versions", body, saying="version 1 of subject") == 42201
        api.set_level(subject, "NONE")
        api.register(subject, body)


@pytest.mark.parametrize(
    ("lax", "following"),
    [
        (avro("R", CITY | {"default": None}), avro("R", CITY_WITH_DEFAULT)),
        (json_schema("R", {"a": "string"}, required=True), json_schema("R", {"a": "string"})),
    ],
    ids=["Avro", "JSON"],
)
@pytest.mark.parametrize("is_imported", [False, True], ids=["taken over", "imported"])
def test_a_schema_that_only_another_registry_accepts_stays_usable(api, broker, lax, following, is_imported):
    if is_imported:
        api.set_mode("s", "IMPORT")
        api.register("s", lax | {"id": 7})
        api.set_mode("s", "READWRITE")
    else:
        broker.create_topic("_schemas", configs=COMPACTED)
        key = '{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}'
        broker.produce("_schemas", json.dumps(lax | {"id": 7}), key=key)
    respelled = lax | {"schema": json.dumps(json.loads(lax["schema"]), indent=1)}
    assert api.register("s", respelled) == api.ok("POST", "/subjects/s", respelled)["id"] == 7
    assert api.register("s", following) == 8
    api.register("other", following)
    assert api.error("POST", "/subjects/other/versions", lax) == 42201


def test_stored_rules_and_unknown_fields_are_not_dropped(api, broker):
    load(broker, "confluent.txt")
    ruled = api.get("/schemas/guids/00000000-0000-0000-0000-00000000002b")
    assert api.register("unruled", avro("R")) != ruled["id"]
    api.register("ruled", avro("R", CITY_WITH_DEFAULT))
    assert api.get("/subjects/ruled/versions/2")["ruleSet"] == ruled["ruleSet"]
    api.ok("DELETE", "/subjects/ruled/versions/1")
    assert any('"deleted":true' in line and '"ts":1700000000000' in line for line in stored(broker))
    assert api.get("/schemas/ids/43") == ruled | {"deleted": True}


def test_deletions_and_ids_survive_compaction(api, broker):
    load(broker, "confluent.txt")
    api.purge("old")
    wait_until(lambda: any('"ottlaRetiredId":46' in line for line in stored(broker)), "the purged id to be recorded")
    compact(broker)
    assert not [line for line in stored(broker) if '"purged"' in line or '"subject":"old","version":1,"id"' in line]
    restart_registry(broker)
    assert api.get("/subjects?deletedOnly=true") == ["hidden"]
    assert api.register("new", avro("New")) == 47

    api.purge("new")
    compact(broker)
    assert not [line for line in stored(broker) if '"id":47' in line]
    restart_registry(broker)
    assert api.register("new", avro("Newer")) == 48


@pytest.mark.parametrize(
    ("partitions", "policy", "text"),
    [(1, "delete", "policy=delete"), (1, "compact,delete", "policy=compact,delete"), (2, "compact", "2 partitions")],
)
def test_a_topic_that_could_lose_schemas_is_refused(partitions, policy, text):
    with EmbeddedBroker() as broker:  # once its registry runs, a broker refuses such a policy
        broker.create_topic("_schemas", partitions, configs={"cleanup.policy": policy})
        api = Api(broker.registry_url)
        assert api.error("POST", "/subjects/s/versions", avro("R"), saying=text) == 50001
        broker.reset()
        assert api.register("s", avro("R")) == 1


def test_a_harmful_change_of_the_topic_is_logged_without_a_request(caplog):
    async def test():
        async with AsyncAdmin(broker.address) as admin, aclosing(Registry(KafkaTopic(admin))) as registry:
            await registry.store.catch_up()
            await admin.alter_configs({ConfigResource.topic("_schemas"): {"cleanup.policy": "delete"}})
            following = asyncio.create_task(registry.follow())
            await until(lambda: "cleanup.policy=delete" in caplog.text)
            following.cancel()

    with EmbeddedBroker() as broker:
        load(broker, "written.txt")
        asyncio.run(test())


def test_a_schema_above_the_topics_limit_is_refused(api, broker):
    broker.create_topic("_schemas", configs=COMPACTED | {"max.message.bytes": 500})
    assert api.error("POST", "/subjects/s/versions", avro("R" * 500), saying="max.message.bytes") == 42209
    assert api.register("s", avro("R")) == 1


def test_a_stopped_broker_or_full_disk_fails_clearly_and_ids_stay_readable(api, broker):
    api.register("s", avro("R", WEIGHT))
    broker.stop(crash=True)
    assert api.error("GET", "/subjects", saying="stopped") == 50001
    assert api.error("GET", "/schemas/ids/2") == 50001
    assert api.get("/schemas/ids/1")["version"] == 1
    broker.start()
    with broker.faults.disk_full():
        assert api.error("POST", "/subjects/t/versions", avro("Lost"), saying="KAFKA_STORAGE_ERROR") == 50001
        assert api.get("/subjects") == ["s"]
    assert api.register("t", avro("T")) == 2
