"""The log says who joins or leaves a group and why, in every protocol, and when offsets expire."""

import pytest

from ottla.server.broker.groups.classic.requests import LeavingMember
from ottla.server.broker.groups.member_log import LEFT, NEW_MEMBER, TIMEOUTS, replacing
from tests.server.broker.groups.consumer_harness import ConsumerHarness
from tests.server.broker.groups.harness import GroupHarness
from tests.support import group_wire, streams
from tests.support.polling import until
from tests.support.share import Queue, on_manual_clock
from tests.support.turns import start


@pytest.fixture
def events(caplog):
    """Returns the (event, protocol, member, reason) logged since the last call."""
    caplog.set_level("INFO", "ottla")

    def take():
        records = [one for one in caplog.records if one.name.endswith("member_log")]
        caplog.clear()
        return [(one.msg.removeprefix("member "), one.protocol, one.member, one.reason) for one in records]

    return take


def test_joins_and_removals_of_classic_members_are_logged_with_reasons(events):
    harness = GroupHarness()
    leader, leaving, silent, stuck = members = harness.stable_group(4)
    assert events() == [("joined", "classic", one.member_id, NEW_MEMBER) for one in members]
    harness.pass_time(11, leader, leaving, stuck)
    leaving.leave()
    leader.join()
    harness.pass_time(61, stuck)
    harness.pass_time(61, leader)
    assert events() == [
        ("left", "classic", silent.member_id, TIMEOUTS["session"]),
        ("left", "classic", leaving.member_id, LEFT),
        ("left", "classic", stuck.member_id, TIMEOUTS["rejoin"]),
        ("left", "classic", leader.member_id, TIMEOUTS["sync"]),
    ]


def test_a_static_member_restarts_and_is_removed(events, caplog):
    harness = GroupHarness()
    (old,) = harness.stable_group(1, instance_id="pod")
    new = harness.member(instance_id="pod").join()
    assert events()[1:] == [("joined", "classic", new.member_id, replacing(old.member_id))]
    start(harness.coordinator.leave("g", [LeavingMember("", "pod", "x" * 1000)]), list)
    record = caplog.records[0]
    assert (record.group, record.instance, record.client, record.host) == ("g", "pod", "client", "127.0.0.1")
    assert (record.reason, record.client_reason) == ("an administrator removed it", "x" * 255)


def test_joins_and_removals_in_a_consumer_group_are_logged_with_reasons(events):
    harness = ConsumerHarness()
    harness.topic("t", 2)
    first = harness.consumer("a", "t").join()
    static = harness.consumer("b", "t", instance_id="pod").join()
    harness.beat(first, static)
    classic = harness.member().join()
    classic.leave()
    static.leave(-2)
    harness.consumer("c", "t", instance_id="pod").join()
    first.join().leave()
    harness.advance(46)
    assert events() == [
        ("joined", "consumer", "a", NEW_MEMBER),
        ("joined", "consumer", "b", NEW_MEMBER),
        ("joined", "classic", classic.member_id, NEW_MEMBER),
        ("left", "classic", classic.member_id, LEFT),
        ("left", "consumer", "b", "it is restarting, and keeps its assignment for its session timeout"),
        ("joined", "consumer", "c", replacing("b")),
        ("joined", "consumer", "a", "it starts over, after a restart or because it was fenced"),
        ("left", "consumer", "a", LEFT),
        ("left", "consumer", "c", TIMEOUTS["session"]),
    ]


@on_manual_clock()
async def test_joins_and_removals_of_share_and_streams_members_are_logged(broker, events):
    queue = await Queue.create(broker)
    await streams.prepare(broker, t=1)
    for member_id in "ab":
        await queue.heartbeat(member_id)
        await streams.Member(broker, member_id).beat()
    await queue.heartbeat("a", -1)
    await streams.Member(broker, "a").beat(member_epoch=-1)
    broker.running.advance(46)
    found = events()
    for protocol in ("share", "streams"):
        assert [one for one in found if one[1] == protocol] == [
            ("joined", protocol, "a", NEW_MEMBER),
            ("joined", protocol, "b", NEW_MEMBER),
            ("left", protocol, "a", LEFT),
            ("left", protocol, "b", TIMEOUTS["session"]),
        ]


@on_manual_clock()
async def test_the_reasons_of_clients_reach_the_log(broker, events, caplog):
    queue = await Queue.create(broker)
    member = {"group_id": "g", "group_instance_id": "pod", "session_timeout_ms": 10_000, "protocol_type": "consumer"}
    member["rebalance_timeout_ms"] = 60_000
    protocols = [group_wire.JoinGroupRequestProtocol(name="range", metadata=b"")]
    (await broker.connect()).send(group_wire.JoinGroupRequest(**member, protocols=protocols, reason="starting"), 9)
    await until(lambda: "member joined" in caplog.text)
    await queue.call("LEAVE_GROUP", group_id="g", members=[{"group_instance_id": "pod", "reason": "stuck"}])
    assert [one.client_reason for one in caplog.records if one.name.endswith("member_log")] == ["starting", "stuck"]


def test_expired_offsets_and_the_deleted_group_are_logged(events, caplog):
    harness = GroupHarness(offsets_retention_minutes="20")
    harness.commit(("t", 0, 1), ("t", 1, 1), ("u", 0, 1))
    harness.advance(601)
    assert not caplog.records
    harness.advance(601)
    expired, deleted = caplog.records
    assert (expired.msg, expired.group, expired.partitions, expired.topics) == (
        "committed offsets expired",
        "g",
        3,
        "t,u",
    )
    assert (deleted.msg, deleted.group) == ("deleted a group without members or offsets", "g")
