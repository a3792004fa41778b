"""Each request in `permission_table`, in each version, passes with only its permissions and fails without any one.

One connection sends them all while its ACLs change, so a decision that outlives its ACL fails too.
"""

import re

import pytest

from ottla.acls import CLUSTER_NAME, OPERATIONS, Acl, Operation, Resource
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.testing.clock import ManualClock
from tests.common.security.support import SASL, plain_login
from tests.server.dialects.kafka.handlers import permission_table as table
from tests.server.dialects.kafka.handlers.permission_table import (
    GROUP,
    NAMES,
    NEW_TOPIC,
    OPEN,
    TABLE,
    TOPIC,
    TRANSACTION,
    Targets,
)
from tests.support import share
from tests.support.acls import AUTHORIZER, Needs, replace_acls, stored
from tests.support.group_wire import commit
from tests.support.polling import until
from tests.support.share import build, call
from tests.support.streams import subtopology, topology
from tests.support.transactions import find_coordinators, retrying
from tests.support.wire import on_broker, read_response

ALICE = "User:alice"
SETTINGS = {
    **SASL,
    **AUTHORIZER,
    **share.SETTINGS,
    "ottla.scram.initial.users": "SCRAM-SHA-256=[name=alice,password=secret]",
    "super.users": "User:bob",
    "delegation.token.secret.key": "key",
    "transaction.state.log.num.partitions": "1",
    "group.consumer.assignment.interval.ms": "0",
}
ROUTES = {key: Router().find(key) for key in SERVED_APIS}
SERVED_VERSIONS = {key: range(route.min_version, route.max_version + 1) for key, route in ROUTES.items()}
REFUSAL = re.compile(r"(?<!config_)error_code=(29|30|31|53|65)\b")
"""The errors that end in AUTHORIZATION_FAILED. CreateTopics also has one that only withholds the settings."""


def needs_of(row):
    return Needs(row.needs, ALICE, NAMES)


def versions_of(row):
    return [version for version in SERVED_VERSIONS[ApiKey[row.api]] if version in row.versions]


class Scene:
    """A broker with something to protect. Bob is its super user, and alice sends the requests under test."""

    def __init__(self, wire_broker, alice):
        self.bob, self.alice, self.broker = wire_broker, alice, wire_broker.running.broker

    @classmethod
    async def create(cls, wire_broker, member=""):
        scene = cls(wire_broker, await wire_broker.connect())
        await plain_login(wire_broker.peer, "bob")
        await plain_login(scene.alice)
        await retrying(find_coordinators, wire_broker)
        scene.restore_topics()
        await wire_broker.append(TOPIC, table.VALUE.encode(), timestamps=[wire_broker.wall_ms()])
        await call(wire_broker, "CREATE_DELEGATION_TOKEN")
        await until(scene._begin_transaction)
        await until(lambda: scene._join(member) if member else scene._commit())
        return scene

    async def _begin_transaction(self):
        producer = await self.bob.request(InitProducerIdRequest(**table.in_transaction(None)), 5)
        added = table.in_transaction(None) | {"producer_epoch": producer.producer_epoch}
        added |= {"producer_id": producer.producer_id, "topics": self.targets([TOPIC]).each_topic()}
        response = await call(self.bob, "ADD_PARTITIONS_TO_TXN", transactions=[added])
        return not producer.error_code and not re.search(r"error_code=[^0]", repr(response))

    async def _commit(self):
        return await commit(self.bob.peer, GROUP, TOPIC, 0, 1) == 0

    async def _join(self, member):
        """Return whether the member has been assigned both topics."""
        kind, both = member.split()[-1].upper(), self.targets([OPEN, TOPIC])
        fields = table.COMMON | (table.streams_member(both) if kind == "STREAMS" else table.subscription(both))
        await call(self.bob, f"{kind}_GROUP_HEARTBEAT", **fields)
        (group,) = (await call(self.bob, f"{kind}_GROUP_DESCRIBE", group_ids=[GROUP])).groups
        if not group.members or (kind != "STREAMS" and len(group.members[0].assignment.topic_partitions) < 2):
            return False
        if member.startswith("former"):
            await call(self.bob, f"{kind}_GROUP_HEARTBEAT", **table.COMMON, member_epoch=-1)
        return True

    def restore_topics(self):
        """Undo what a permitted request has created or deleted."""
        image, metadata = self.broker.image, self.broker.metadata
        if missing := [TopicSpec(name) for name in (TOPIC, OPEN, f"{OPEN}-new") if image.topic(name) is None]:
            metadata.create_topics(missing)

    def targets(self, topics):
        ids = {name: self.broker.image.topic(name).topic_id for name in topics}
        groups, transactions = ([OPEN if name == OPEN else one for name in topics] for one in (GROUP, TRANSACTION))
        return Targets(ids, groups, transactions)

    async def send(self, row, version, topics=(TOPIC,)):
        """Return whether the request was refused, and whether its response has the text that the row guards."""
        if self.broker.image.topic(NEW_TOPIC):
            await call(self.bob, "DELETE_TOPICS", topics=[{"name": NEW_TOPIC}], timeout_ms=5000)
        self.restore_topics()
        if row.api == "SHARE_ACKNOWLEDGE":  # it continues a session
            opened = await call(self.alice, "SHARE_FETCH", **table.COMMON)
            assert not opened.error_code or REFUSAL.search(repr(opened))
        api = API[ApiKey[row.api]]
        known = {field.name for field in api.request.SCHEMA.fields if version in field.versions}
        common = {name: value for name, value in table.COMMON.items() if name in known}
        request = build(api.request, common | row.fields(self.targets(topics)))
        correlation_id = self.alice.send(request, version)
        data = await self.alice.receive()
        self.response = read_response(data, api.response, version, correlation_id)
        return bool(REFUSAL.search(repr(self.response))), bool(row.reveals) and row.reveals.encode() in data


def test_every_version_of_every_api_is_in_the_table():
    listed = {(ApiKey[row.api], version) for row in TABLE for version in versions_of(row)}
    assert listed == {(key, version) for key in SERVED_APIS for version in SERVED_VERSIONS[key]}


def test_every_declared_permission_is_in_the_table():
    acls = [(ApiKey[row.api], acl) for row in TABLE for need in needs_of(row).choices for acl in need]
    declared = {(key, one.operation, one.resource) for key, api in SERVED_APIS.items() for one in api.permissions}
    assert declared - {(key, acl.operation, acl.resource) for key, acl in acls} == set()


@pytest.mark.parametrize("row", TABLE, ids=str)
@on_broker(SETTINGS, clock=ManualClock)
async def test_a_request_needs_exactly_its_permissions(wire_broker, row):
    scene, needs, versions = await Scene.create(wire_broker, row.member), needs_of(row), versions_of(row)

    async def check_refusals(topics, *, stores_nothing=False):
        for acls in needs.insufficient():
            replace_acls(scene.broker, acls)
            before = stored(scene.broker)
            for version in versions:
                is_refused, reveals = await scene.send(row, version, topics)
                assert (is_refused or row.is_filtered) and not reveals, (acls[0], version, scene.response)
            assert not stores_nothing or stored(scene.broker) == before, (
                f"a refused request had an effect, with {acls[0]}"
            )

    await check_refusals([TOPIC], stores_nothing=not row.is_filtered)
    await check_refusals([OPEN, TOPIC])  # a permitted name does not carry the next one along
    await check_refusals([TOPIC, OPEN])
    for acls in needs.sufficient():
        replace_acls(scene.broker, acls)
        for version in versions:
            is_refused, reveals = await scene.send(row, version)
            assert (row.is_filtered or not is_refused) and reveals == bool(row.reveals), (acls, version, scene.response)
    await check_refusals([TOPIC])  # the permission has been used, and is revoked


@pytest.mark.parametrize(
    ("api", "resource", "fields", "member"),
    [
        ("METADATA", Resource.TOPIC, {"topics": [{"name": TOPIC}], "include_topic_authorized_operations": True}, ""),
        ("DESCRIBE_TOPIC_PARTITIONS", Resource.TOPIC, {"topics": [{"name": TOPIC}]}, ""),
        ("DESCRIBE_CLUSTER", Resource.CLUSTER, {"include_cluster_authorized_operations": True}, ""),
        ("DESCRIBE_GROUPS", Resource.GROUP, {"groups": [GROUP], "include_authorized_operations": True}, ""),
        (
            "SHARE_GROUP_DESCRIBE",
            Resource.GROUP,
            {"group_ids": [GROUP], "include_authorized_operations": True},
            "share",
        ),
    ],
    ids=["metadata", "topic partitions", "cluster", "groups", "share groups"],
)
@on_broker(SETTINGS, clock=ManualClock)
async def test_authorized_operations_follow_the_acls(wire_broker, api, resource, fields, member):
    """The registry grants access by those of Metadata, whose encoded topics are cached for all clients."""
    scene, name = await Scene.create(wire_broker, member), NAMES.get(resource, CLUSTER_NAME)
    describe = [Acl(ALICE, Operation.DESCRIBE, one, "*") for one in (Resource.TOPIC, Resource.GROUP)]
    describe.append(Acl(ALICE, Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME))

    async def reported(peer):
        bits = int(re.search(r"authorized_operations=(\d+)", repr(await call(peer, api, **fields)))[1])
        return {operation for operation in Operation if bits >> operation & 1}

    supported = set(OPERATIONS[resource]) - ({Operation.DELETE} if resource is Resource.CLUSTER else set())
    for operation in sorted(supported):
        replace_acls(scene.broker, [*describe, Acl(ALICE, operation, resource, name)])
        implied = {Operation.DESCRIBE_CONFIGS} if operation is Operation.ALTER_CONFIGS else set()
        assert await reported(scene.bob) == supported
        assert await reported(scene.alice) == {operation, Operation.DESCRIBE} | implied
    if resource is Resource.CLUSTER:  # nothing is reported without DESCRIBE
        replace_acls(scene.broker, [Acl(ALICE, Operation.CREATE, resource, name)])
        assert await reported(scene.alice) == set()


@on_broker(SETTINGS, clock=ManualClock)
async def test_a_pattern_subscribes_only_to_topics_that_the_member_may_describe(wire_broker):
    scene = await Scene.create(wire_broker)
    replace_acls(scene.broker, Needs(f"READ group, DESCRIBE topic:{OPEN}", ALICE, NAMES).sufficient()[0])
    fields = table.COMMON | table.subscription(scene.targets([])) | {"subscribed_topic_regex": f"{OPEN}|{TOPIC}"}

    async def assigned():
        wire_broker.running.advance(0.001)
        assignment = (await call(scene.alice, "CONSUMER_GROUP_HEARTBEAT", **fields)).assignment
        return [scene.broker.topic_name(topic.topic_id) for topic in assignment.topic_partitions]

    assert await until(assigned) == [OPEN]


@on_broker(SETTINGS, clock=ManualClock)
async def test_a_streams_member_creates_internal_topics_only_if_it_may(wire_broker):
    scene = await Scene.create(wire_broker, "streams")
    fields = table.COMMON | table.streams_member(scene.targets([]))
    fields |= {"group_id": OPEN, "topology": topology(subtopology(TOPIC, stores=[NEW_TOPIC]))}
    needs = Needs(f"READ group:*, DESCRIBE topic:*, {table.CREATE}", ALICE, NAMES)
    for acls, is_created in ((needs.insufficient()[-1], False), (needs.sufficient()[0], True)):
        replace_acls(scene.broker, acls)
        assert (await call(scene.alice, "STREAMS_GROUP_HEARTBEAT", **fields)).error_code == 0
        assert bool(scene.broker.image.topic(NEW_TOPIC)) == is_created
