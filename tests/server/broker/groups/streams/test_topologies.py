"""Topology validation and internal topics."""

import pytest

from ottla.acls import Acl, Operation, Permission, Resource
from ottla.client import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.common.protocol.messages.streams_group_heartbeat import CopartitionGroup, Subtopology, TopicInfo, Topology
from ottla.errors import GroupIdNotFound, InvalidRequest, StreamsInvalidTopology, TopicAuthorizationFailed
from ottla.server.broker.groups.streams import layout
from ottla.server.broker.groups.streams.status import StatusCode
from tests.support.streams import NO_DELAYS, Member, describe, prepare, settle, subtopology, topology
from tests.support.wire import on_broker

AUTHORIZER = {
    **NO_DELAYS,
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


@on_broker(NO_DELAYS)
async def test_internal_topics_are_sized_created_and_recreated(broker):
    await prepare(broker, t=2, u=3)
    chain = topology(
        subtopology(reads={"second": 0}, writes=["joined", "fixed"]),
        subtopology(reads={"first": 0}, writes=["second"]),
        subtopology("t", writes=["first"]),
        subtopology("u", reads={"joined": 0}, stores=["log"], joined=True),
        subtopology(reads={"fixed": 5}),
    )
    member = Member(broker, "a", chain)
    await settle(member)
    found = broker.running.server.broker.find_topic
    expected = {"first": 2, "second": 2, "joined": 3, "log": 3, "fixed": 5}
    assert {name: len(found(name).partitions) for name in expected} == expected
    async with Admin(broker.address) as admin:
        (configs,) = (await admin.describe_configs([ConfigResource.topic("log")])).values()
        assert configs["cleanup.policy"].value == "compact"
        await admin.delete_topics(["log"])
    await member.beat()
    assert (list(member.statuses), member.active) == ([StatusCode.MISSING_INTERNAL_TOPICS], set())
    await settle(member)
    assert (member.statuses, len(member.active)) == ({}, 14)


@on_broker(NO_DELAYS)
async def test_topic_problems_are_reported_until_they_are_fixed(broker):
    await prepare(broker, t=2, u=3)
    replicated = Subtopology(source_topics=["t"], state_changelog_topics=[TopicInfo(name="l", replication_factor=3)])
    for wanted, code, detail in [
        (subtopology("t", "u", joined=True), StatusCode.INCORRECTLY_PARTITIONED_TOPICS, "t has 2, u has 3"),
        (subtopology("t", reads={"r": 4}, joined=True), StatusCode.INCORRECTLY_PARTITIONED_TOPICS, "r has 4"),
        (subtopology("t", stores=["u"]), StatusCode.INCORRECTLY_PARTITIONED_TOPICS, "needs 2"),
        (replicated, StatusCode.MISSING_INTERNAL_TOPICS, "failed to create l ("),
        (subtopology(reads={"r": 2**31 - 1}), StatusCode.MISSING_INTERNAL_TOPICS, "failed to create r ("),
        (subtopology("late"), StatusCode.MISSING_SOURCE_TOPICS, "late"),
    ]:
        member = Member(broker, "a", topology(wanted), group=detail)
        await settle(member)
        assert detail in member.statuses[code]
        assert ((await describe(broker, detail)).group_state, member.active) == ("NotReady", set())
    await broker.create("late")
    await member.beat()
    assert (member.statuses, member.active) == ({}, {"0_0"})


@pytest.mark.slow
@on_broker(NO_DELAYS)
async def test_an_invalid_topology_creates_no_group(broker, monkeypatch):
    monkeypatch.setattr(layout, "MAX_TASKS", 3)
    await prepare(broker, t=2)
    for invalid in [
        topology(subtopology()),
        topology(subtopology("a b")),
        topology(subtopology("t", stores=["__consumer_offsets"])),
        topology(subtopology(reads={"unwritten": 0})),
        topology(subtopology(reads={"loop": 0}, writes=["loop"])),
        topology(subtopology(reads={"r": -1})),
        topology(Subtopology(source_topics=["t"], state_changelog_topics=[TopicInfo(name="l", partitions=2)])),
        topology(Subtopology(source_topics=["t"], copartition_groups=[CopartitionGroup(source_topics=[-1])])),
        Topology(subtopologies=[subtopology("absent")] * 2),
        topology(*(subtopology("absent") for _ in range(1001))),
        topology(subtopology(*["t"] * 10_001)),
        topology(subtopology("t"), subtopology("t")),
    ]:
        assert (await Member(broker, "a", invalid).send()).error_code == StreamsInvalidTopology.code
    with pytest.raises(GroupIdNotFound):
        await describe(broker)


@on_broker(NO_DELAYS)
async def test_a_later_member_needs_the_same_topology_or_an_older_epoch(broker):
    await prepare(broker, t=2)
    await Member(broker, "a", topology(subtopology("t"), epoch=1)).beat()
    for changed in topology(subtopology("u"), epoch=1), topology(subtopology("t"), epoch=2):
        with pytest.raises(InvalidRequest):
            await Member(broker, "b", changed).beat()
    stale = Member(broker, "b", topology(subtopology("u")))
    await stale.beat()
    assert list(stale.statuses) == [StatusCode.STALE_TOPOLOGY]


@on_broker(AUTHORIZER)
async def test_internal_topics_need_the_members_permissions(broker):
    await prepare(broker, t=2)
    member = Member(broker, "a")
    async with Admin(broker.address) as admin:
        only_alter = Acl("User:*", Operation.ALTER, Resource.CLUSTER, "kafka-cluster")
        await admin.acls.create([only_alter, Acl("User:*", Operation.DESCRIBE, Resource.TOPIC, "log")])
        await settle(member)
        assert "CREATE permission" in member.statuses[StatusCode.MISSING_INTERNAL_TOPICS]
        await admin.acls.create([Acl("User:*", Operation.CREATE, Resource.TOPIC, "log")])
        await settle(member)
        assert len(member.active) == 2
        await admin.acls.create([Acl("User:*", Operation.DESCRIBE, Resource.TOPIC, "log", permission=Permission.DENY)])
    assert (await Member(broker, "b").send()).error_code == TopicAuthorizationFailed.code
    with pytest.raises(TopicAuthorizationFailed):
        await describe(broker)
