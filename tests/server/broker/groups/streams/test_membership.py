"""Members of streams groups: reconciliation, timeouts, offsets, restarts and administration."""

import asyncio
import json
import random
import subprocess
import sys

import pytest

from ottla.client import Admin
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla.common.protocol.messages.streams_group_heartbeat import Endpoint, KeyValue, TaskIds, TaskOffset
from ottla.errors import (
    FencedInstanceId,
    FencedMemberEpoch,
    GroupIdNotFound,
    GroupMaxSizeReached,
    GroupSubscribedToTopic,
    InvalidRequest,
    NonEmptyGroup,
    StaleMemberEpoch,
    UnknownMemberId,
    UnreleasedInstanceId,
    UnsupportedVersion,
)
from ottla.model import TopicPartition
from ottla.server.broker.groups.streams.status import StatusCode
from ottla.testing.clock import ManualClock
from tests.support.streams import NO_DELAYS, NO_TASKS, Member, describe, names, prepare, settle, subtopology, topology
from tests.support.wire import on_broker, open_broker

STANDBY = {**NO_DELAYS, "group.streams.num.standby.replicas": "1"}
BOTH = {"0_0", "0_1"}
FIRST = TopicPartition("t", 0)


async def first_member(broker, **named):
    await prepare(broker, t=2, log=2)
    member = Member(broker, "a", **named)
    await member.beat()
    return member


@on_broker(STANDBY)
async def test_a_task_moves_after_its_revocation_and_changes_roles_in_place(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await b.beat()
    await a.beat()
    await b.beat()
    assert (a.active, a.standby, b.active, b.standby) == ({"0_0"}, {"0_1"}, set(), {"0_0"})
    await a.beat()
    await b.beat()
    assert (b.active, (await describe(broker)).group_state) == ({"0_1"}, "Stable")
    await a.beat(member_epoch=-1)
    await b.beat()
    assert (b.active, b.standby) == (BOTH, set())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@on_broker(STANDBY)
async def test_no_task_has_two_owners_despite_lost_responses(broker, seed):
    await prepare(broker, t=6, log=6)
    rng = random.Random(seed)
    members = [Member(broker, name, process_id=name[0]) for name in ("a1", "a2", "b1", "b2", "c1")]
    running = dict.fromkeys(members, (set(), set()))  # revoked tasks run until the member's next request
    for step in range(180):
        member, chance = (rng.choice(members), rng.random()) if step < 150 else (members[step % 5], 1)
        active, standby = member.active, member.standby
        try:
            if chance < 0.1 and member.epoch:
                await member.beat(member_epoch=-1)
            else:
                await (member.send() if chance < 0.25 else member.beat())
        except FencedMemberEpoch:
            member.reset()
        running[member] = (active | member.active, standby | member.standby) if member.epoch else (set(), set())
        owners = [task for tasks, _ in running.values() for task in tasks]
        hosts = [(one.on_join["process_id"], task) for one, both in running.items() for task in set.union(*both)]
        assert (len(set(owners)), len(set(hosts))) == (len(owners), len(hosts))
    assert (len(owners), len(hosts), (await describe(broker)).group_state) == (6, 12, "Stable")


@on_broker(NO_DELAYS)
async def test_a_lost_assignment_is_sent_again(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await settle(a, b)
    await b.beat(member_epoch=-1)
    await a.send()
    await a.beat()
    assert a.active == BOTH
    assert (await a.beat()).active_tasks is None


@on_broker({**NO_DELAYS, "group.streams.max.size": "1"})
async def test_rejected_heartbeats_change_nothing(broker):
    a = await first_member(broker)
    before = await describe(broker)
    for fields, error in [
        ({"member_epoch": 9}, FencedMemberEpoch),
        ({"member_id": "b" * 32_767}, UnknownMemberId),
        ({"member_id": "b", "member_epoch": -1}, UnknownMemberId),
        ({"member_id": "b", "member_epoch": 0, **NO_TASKS}, GroupMaxSizeReached),
        ({"member_epoch": 0}, InvalidRequest),
        ({"standby_tasks": None}, InvalidRequest),
        ({"standby_tasks": [TaskIds(subtopology_id="0", partitions=[2])]}, InvalidRequest),
        ({"task_offsets": [TaskOffset()] * 2}, InvalidRequest),
    ]:
        assert (await a.send(rack_id="new", shutdown_application=True, **fields)).error_code == error.code
    await a.beat()
    assert (a.statuses, await describe(broker)) == ({}, before)


@on_broker({**NO_DELAYS, "group.coordinator.rebalance.protocols": "classic,consumer"})
async def test_the_protocol_can_be_disabled(broker):
    with pytest.raises(UnsupportedVersion):
        await first_member(broker)


@on_broker({**NO_DELAYS, "group.streams.max.size": "1"})
async def test_a_static_member_restarts_without_a_rebalance(broker):
    old, new = await first_member(broker, instance_id="i"), Member(broker, "new", instance_id="i", process_id="a")
    epoch = old.epoch
    assert (await new.send()).error_code == UnreleasedInstanceId.code
    await old.send(member_epoch=-2, shutdown_application=True)
    await new.beat(user_endpoint=Endpoint(host="other", port=1))
    assert (new.epoch, new.active, new.statuses) == (epoch, BOTH, {})
    assert (await old.send()).error_code == FencedInstanceId.code


@on_broker(
    {"group.streams.initial.rebalance.delay.ms": "3000", "group.streams.assignment.interval.ms": "1000"},
    clock=ManualClock,
)
async def test_assignments_wait_for_the_initial_delay_and_the_interval(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await settle(a, b)
    assert (a.active, list(a.statuses)) == (set(), [StatusCode.ASSIGNMENT_DELAYED])
    broker.running.advance(3)
    assert (await describe(broker)).group_state == "Reconciling"
    await b.beat(member_epoch=-1)
    await a.beat()
    assert (a.active, list(a.statuses)) == ({"0_0"}, [StatusCode.ASSIGNMENT_DELAYED])
    broker.running.advance(1)
    await a.beat()
    assert (a.active, a.statuses) == (BOTH, {})


@on_broker(NO_DELAYS, clock=ManualClock)
async def test_members_that_do_not_revoke_or_heartbeat_are_removed(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await b.beat()
    for _ in range(2):
        assert not (await a.send()).error_code
        broker.running.advance(15)
    await b.beat()
    assert b.active == BOTH
    broker.running.advance(45)
    assert (await describe(broker)).group_state == "Empty"


@on_broker(NO_DELAYS)
async def test_a_shutdown_request_lasts_until_the_group_is_empty(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await b.beat()
    await a.beat(member_epoch=-1, shutdown_application=True)
    await b.beat()
    assert list(b.statuses) == [StatusCode.SHUTDOWN_APPLICATION]
    await b.beat(member_epoch=-1, shutdown_application=True)
    await a.beat()
    assert a.statuses == {}


@on_broker({**NO_DELAYS, "group.streams.rack.aware.assignment.tags": "zone"})
async def test_missing_client_tags_are_reported_from_version_1(broker):
    a = await first_member(broker)
    assert "client.tag.zone" in a.statuses[StatusCode.MISSING_CLIENT_TAGS]
    assert (await a.send(version=0)).status == []
    assert (await a.send(client_tags=[KeyValue(key="zone", value="1")])).status == []


@on_broker(STANDBY)
async def test_endpoints_are_sent_when_they_change(broker):
    a, b = await first_member(broker), Member(broker, "b")
    await settle(a, b)
    await b.beat(user_endpoint=Endpoint(host="b", port=80))
    (hosted,) = (await a.beat()).partitions_by_user_endpoint
    assert hosted.user_endpoint.host == "b"
    rows = [*hosted.active_partitions, *hosted.standby_partitions]
    assert [(row.topic, row.partitions) for row in rows] == [("t", [1]), ("t", [0])]
    assert (await a.beat()).partitions_by_user_endpoint is None


@on_broker(NO_DELAYS)
async def test_an_old_epoch_commits_only_tasks_that_were_owned_throughout(broker):
    a, b = await first_member(broker), Member(broker, "b")
    old = a.epoch
    await settle(a, b)
    assert [await a.commit(number, epoch=old) for number in (0, 1)] == [0, StaleMemberEpoch.code]
    await b.beat(member_epoch=-1)
    await a.beat()
    assert [await a.commit(1, epoch=epoch) for epoch in (a.epoch, old)] == [0, StaleMemberEpoch.code]


@on_broker(NO_DELAYS)
async def test_an_empty_group_changes_its_protocol_and_keeps_its_offsets(broker):
    await prepare(broker, t=2, log=2)
    a = Member(broker, "a")
    assert await Member(broker, "").commit(0, epoch=-1) == 0
    await a.beat()
    await a.beat(member_epoch=-1)
    protocols = [JoinGroupRequestProtocol(name="stream")]
    join = JoinGroupRequest(group_id="g", session_timeout_ms=30_000, protocol_type="consumer", protocols=protocols)
    assert (await broker.request(join, 0)).error_code == 0
    assert (await a.send()).error_code == GroupIdNotFound.code
    async with Admin(broker.address) as admin:
        assert list(await admin.groups.committed("g")) == [FIRST]


def test_a_rebalance_and_a_deletion_survive_restarts(tmp_path):
    async def run(settings):
        async with open_broker(settings) as broker:
            a, b = await first_member(broker), Member(broker, "b")
            await b.beat()
            await a.beat()
            before = await describe(broker)
        async with open_broker(settings) as broker, Admin(broker.address) as admin:
            a.connection = b.connection = broker
            await b.beat()
            assert await describe(broker) == before
            await settle(a, b)
            assert b.active == names(before.members[1].target_assignment.active_tasks) == {"0_1"}
            assert type((await admin.groups.delete(["g"], return_errors=True))["g"]) is NonEmptyGroup
            assert (
                type((await admin.groups.delete_offsets("g", [FIRST], return_errors=True))[FIRST])
                is GroupSubscribedToTopic
            )
            for member in a, b:
                await member.beat(member_epoch=-1)
            assert await admin.groups.delete(["g"], return_errors=True) == {"g": None}
        async with open_broker(settings) as broker, Admin(broker.address) as admin:
            assert await admin.groups.list_groups() == []

    asyncio.run(run({**STANDBY, "log.dirs": str(tmp_path)}))


@pytest.mark.slow
@on_broker(STANDBY)
async def test_the_command_line_shows_tasks_partitions_and_lag(broker):
    async def ottla(*words):
        command = [sys.executable, "-m", "ottla", "groups", *words, "-b", broker.address]
        return await asyncio.to_thread(subprocess.check_output, command, text=True)

    await prepare(broker, t=2, short=1)
    a, b = (Member(broker, name, topology(subtopology("t", "short", stores=["log"]))) for name in "ab")
    await settle(a, b)
    await broker.append("t", b"1", b"2", b"3")
    await a.commit(0)

    (group,) = json.loads(await ottla("describe", "g", "--json"))
    assert (group["type"], group["state"], group["assignor"], group["lag"]) == ("streams", "Stable", "sticky", 2)
    owners = [(row["topic"], row["partition"], row["member_id"]) for row in group["partitions"]]
    assert owners == [("short", 0, "a"), ("t", 0, "a"), ("t", 1, "b")]
    assert (await ottla("members", "g")).split()[-3:] == ["t-1", "0_1", "0_0"]
    first = json.loads(await ottla("members", "g", "--json"))["members"][0]
    assert (first["active_tasks"], first["standby_tasks"]) == (["0_0"], ["0_1"])
