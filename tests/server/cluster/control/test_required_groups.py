"""Required groups and reports of losses, with the leader and the two coordinators on three brokers."""

import asyncio
import os
import time

import pytest

from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC
from tests.server.cluster.control.harness import clustered
from tests.support import share
from tests.support.group_wire import commit, committed
from tests.support.polling import until
from tests.support.transactions import KIP_890, WireProducer, find_coordinators, retrying

SETTINGS = share.SETTINGS | {
    "log.initial.task.delay.ms": "600000",
    "offsets.retention.check.interval.ms": "100",
    "transaction.state.log.replication.factor": "1",
}


async def three_owners(nodes, required=""):
    """Return the share group `t`, and the brokers. The topic `t` has four expired segments of ten records."""
    groups = await nodes.start(1, SETTINGS)
    configs = {"ottla.required.groups": required, "segment.ms": "1", "retention.ms": "1000"}
    queue = await share.Queue.create(groups.wire, name="t", configs=configs)
    leader, store = await asyncio.gather(nodes.start(2, SETTINGS), nodes.start(3, SETTINGS))
    for topic, node in ((OFFSETS_TOPIC, groups), ("t", leader), (SHARE_GROUP_STATE_TOPIC, store)):
        await nodes.move(topic, node)
    for age_seconds in (40, 30, 20, 10):
        await leader.wire.append("t", *[os.urandom(1000)] * 10, timestamp_ms=int(time.time() - age_seconds) * 1000)
    return queue, groups, leader, store


async def start_after_retention(nodes):
    await until(lambda: any(node.led("t") for node in nodes.running))
    (leader,) = [node for node in nodes.running if node.led("t")]
    await leader.control.leadership.log.leadership.maintenance.apply_retention()
    return leader.broker.partition("t", 0).offsets().log_start_offset


async def until_start_is(nodes, offset):
    async def has_moved():
        return await start_after_retention(nodes) >= offset

    await until(has_moved)
    assert await start_after_retention(nodes) == offset


def missed(node):
    tallies = node.broker.coordinators.unread.losses.tallies
    return {(loss.group_id, loss.cause): tally.records for loss, tally in tallies.items()}


@pytest.mark.parametrize("victim", range(3), ids=["group coordinator", "leader", "share coordinator"])
@clustered
async def test_a_backlog_outlasts_the_crash_of_any_broker(nodes, victim):
    queue, *brokers = await three_owners(nodes, "g,t")
    groups, leader, _ = brokers
    await leader.wire.delete_records("t", 2)
    await queue.start_at({0: 15})
    assert await start_after_retention(nodes) == await committed(groups.wire.peer, "g", "t") == 2
    assert [one.subject for one in leader.broker.health.problems() if one.kind == "backlog"] == ["t:g", "t:t"]
    assert not await commit(groups.wire.peer, "g", "t", 0, 25)
    assert await start_after_retention(nodes) == 10

    await queue.start_at({0: 40})
    await nodes.crash(brokers[victim])
    if brokers[victim] is not leader:
        assert await start_after_retention(nodes) == 10
    await nodes.expire(brokers[victim])
    await until_start_is(nodes, 20)
    assert all(cause == "DeleteRecords" for node in nodes.running for _, cause in missed(node))


@clustered
async def test_a_required_group_gets_its_start_while_the_leader_is_down(nodes):
    queue, groups, leader, _ = await three_owners(nodes, "new,overtaken")
    await queue.start_at({0: 40})
    assert not await commit(groups.wire.peer, "overtaken", "t", 0, 3)
    await leader.wire.delete_records("t", 12)
    await until(lambda: missed(leader))
    assert missed(leader) == {("new", "DeleteRecords"): 12, ("overtaken", "DeleteRecords"): 9}
    await nodes.crash(leader)
    assert [await committed(groups.wire.peer, one, "t") for one in ("new", "overtaken")] == [12, 12]


@clustered
async def test_the_leader_reports_the_losses_of_groups_on_other_brokers(nodes):
    queue, groups, leader, _ = await three_owners(nodes)
    await queue.start_at({0: 15})
    assert not await commit(groups.wire.peer, "g", "t", 0, 3)
    assert await start_after_retention(nodes) == 40
    assert missed(leader) == {("g", "retention.ms"): 37, ("t", "retention.ms"): 25}


@clustered
async def test_the_coordinator_counts_the_records_after_expired_offsets_on_another_broker(nodes):
    _, groups, _, _ = await three_owners(nodes)
    await retrying(find_coordinators, groups.wire.peer)
    producer = await retrying(WireProducer(nodes.routed(), KIP_890).init)
    for is_commit in (False, True):
        await retrying(producer.write, b"value")
        await retrying(producer.end, is_commit)
    await retrying(producer.init)  # waits for the marker
    assert not await commit(groups.wire.peer, "g", "t", 0, 3, version=4, retention_time_ms=1)
    await until(lambda: missed(groups))
    assert missed(groups) == {("g", "offsets.retention.minutes"): 38}
