"""Brokers join, stop, crash and lose their services."""

import asyncio

import pytest

from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest
from ottla.common.protocol.messages.list_groups import ListGroupsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.sync_group import SyncGroupRequest
from ottla.common.protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla.errors import CoordinatorLoadInProgress, NotLeaderOrFollower, RebalanceInProgress, RequestTimedOut
from ottla.model import TopicPartition
from ottla.server.dialects.kafka.handlers.produce_fast_path import TIMEOUT_FACTOR
from ottla.server.server import StartError
from ottla.server.storage_interface import Ticket
from tests.server.cluster.control.harness import SHORT_LEASE, SHORT_LEASE_MS, clustered
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.transactions import find_coordinators
from tests.support.wire import broker_at, fetch_request, produce_request


async def spread(nodes, *counts):
    await until(lambda: sorted(len(node.led("t")) for node in nodes.running) == list(counts))


@pytest.mark.parametrize("replication_factor", [1, 2])
@clustered
async def test_leadership_follows_joins_stops_and_crashes(nodes, replication_factor):
    first, second = await nodes.start_all(2)
    await (await nodes.admin(first)).create_topic("t", partitions=6, replication_factor=replication_factor)

    async def append_everywhere(offset, *counts):
        await spread(nodes, *counts)
        for node in nodes.running:
            for number in node.led("t"):
                assert await node.wire.append("t", b"%d" % number, partition=number) == offset

    await append_everywhere(0, 3, 3)
    third = await nodes.start(3)
    await append_everywhere(1, 2, 2, 2)
    await nodes.stop(first)
    await nodes.crash(second)
    await nodes.expire(second)
    await append_everywhere(2, 6)

    assert await third.wire.read_all("t", partition=4) == [(offset, b"4") for offset in range(3)]
    described = await third.wire.request(MetadataRequest(topics=None), 9)
    assert (described.controller_id, [one.node_id for one in described.brokers]) == (3, [3])
    partitions = described.topics[0].partitions
    assert {(len(one.replica_nodes), *one.isr_nodes) for one in partitions} == {(replication_factor, 3)}


@clustered
async def test_the_old_leader_redirects_produce_and_a_waiting_fetch(nodes):
    old, new = await nodes.start_all(2)
    topic_id = await old.wire.create("t")
    await old.wire.append("t", b"v")
    waiting = asyncio.create_task(old.wire.fetch("t", 1, max_wait_ms=60_000))

    await nodes.move("t", new)

    assert (await waiting).error_code == NotLeaderOrFollower.code
    fetch = fetch_request({"t": {0: 0}})
    fetch.topics[0].topic_id = topic_id
    fetched, produced = (
        await old.wire.request(fetch, 16),
        await old.wire.request(produce_request({"t": {0: batch(b"w")}}), 12),
    )
    for result in (fetched.responses[0].partitions[0], produced.responses[0].partition_responses[0]):
        hint = result.current_leader
        assert (result.error_code, hint.leader_id, hint.leader_epoch) == (NotLeaderOrFollower.code, 2, 1)
    for response in (fetched, produced):
        assert [f"{one.host}:{one.port}" for one in response.node_endpoints] == [new.server.address]


@clustered
async def test_a_reassignment_is_listed_until_the_leader_has_drained_and_can_be_cancelled(nodes, monkeypatch):
    leader, _ = await nodes.start_all(2)
    admin, partition, log = await nodes.admin(leader), TopicPartition("t", 0), leader.control.leadership.log
    await admin.create_topic("t")
    await leader.wire.append("t", b"v")
    resign, drained = log.resign, Ticket(leader.server._offload, 0, 0, 0, 0, False)
    monkeypatch.setattr(log, "resign", lambda _: drained)

    await admin.replicas.reassign({partition: [2]})
    assert list(await admin.replicas.reassignments()) == [partition]
    assert await admin.replicas.elect_leaders([partition], return_errors=True) == {partition: None}
    assert await admin.replicas.reassign({partition: None}, return_errors=True) == {partition: None}
    resign(partition).on_done(drained.settle)

    assert await leader.wire.append("t", b"w") == 1
    assert not await admin.replicas.reassignments()


@clustered
async def test_only_a_stopped_broker_can_be_unregistered_and_its_replicas_are_replaced(nodes):
    first, second, _ = await nodes.start_all(3)
    await (await nodes.admin(first)).create_topic("t", partitions=3, replication_factor=2)
    assert (await first.wire.request(UnregisterBrokerRequest(broker_id=2), 0)).error_code
    await nodes.stop(second)
    described = await first.wire.request(DescribeClusterRequest(include_fenced_brokers=True), 2)
    assert {one.broker_id: one.is_fenced for one in described.brokers} == {1: False, 2: True, 3: False}
    assert not (await first.wire.request(UnregisterBrokerRequest(broker_id=2), 0)).error_code
    assert [sorted(one.isr) for one in first.broker.image.topic("t").partitions] == [[1, 3]] * 3


@clustered
async def test_a_node_id_is_refused_while_its_broker_runs_and_reused_after_a_crash(nodes):
    first = await nodes.start(1, SHORT_LEASE)
    await first.wire.create("t")
    with pytest.raises(StartError, match=r"a running broker has node\.id 1"):
        await nodes.start(1, SHORT_LEASE)
    await first.wire.append("t", b"v")
    await nodes.crash(first)
    assert await (await nodes.start(1, SHORT_LEASE)).wire.append("t", b"w") == 1


@pytest.mark.parametrize("partitions", [1, 2], ids=["fast path", "general path"])
@clustered
async def test_a_database_outage_gives_retriable_errors_and_fences_nobody(nodes, partitions):
    first, _ = both = await nodes.start_all(2, SHORT_LEASE)
    await first.wire.create("t", partitions=4)
    await spread(nodes, 2, 2)
    await until(first.lease.is_valid)
    leases, numbers = [node.lease.incarnation_id for node in both], first.led("t")[:partitions]
    request = produce_request({"t": dict.fromkeys(numbers, batch(b"v", producer=(7, 0, 0)))})
    request.timeout_ms = round(SHORT_LEASE_MS / TIMEOUT_FACTOR) + 100

    async def produce(socket):
        return {one.error_code for one in (await socket.request(request, 12)).responses[0].partition_responses}

    for node in both:
        node.proxy.cut()
    socket = await first.wire.connect()
    assert await produce(socket) == {RequestTimedOut.code}
    assert "cannot renew the lease" in first.server.readiness_problems()[0]
    first.change_produce_wait(0)
    assert await produce(socket) == {NotLeaderOrFollower.code}
    first.change_produce_wait(10)
    assert await socket.is_ended()
    for node in both:
        node.proxy.restore()

    await until(lambda: not any(node.server.readiness_problems() for node in both))
    request.timeout_ms = 9000
    assert await produce(first.wire) == {0}
    assert await first.wire.read_all("t", partition=numbers[0]) == [(0, b"v")]
    assert [node.lease.incarnation_id for node in both] == leases


@pytest.mark.parametrize("cause", ["fenced", "storage"])
@clustered
async def test_a_broker_that_loses_its_lease_joins_again(nodes, cause):
    first, _ = await nodes.start_all(2, SHORT_LEASE)
    await (await nodes.admin(first)).create_topic("t", partitions=2, replication_factor=2)
    await first.wire.append("t", b"v")
    old = first.lease.incarnation_id
    if cause == "fenced":
        await nodes.expire(first)
    else:
        first.control.on_storage_failure("cannot write to the cache")
    await until(lambda: first.lease.incarnation_id != old and first.led("t") == [0])
    async with broker_at(first.server.address) as wire:  # a longer absence has ended the first connection
        assert await wire.append("t", b"w") == 1


@clustered
async def test_backpressure_holds_produce_requests(nodes, monkeypatch):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"v")
    relieved = Ticket(node.server._offload, 0, 0, 0, 0, False)
    monkeypatch.setattr(node.control.leadership.log, "backpressure", lambda: None if relieved.is_durable else relieved)
    held = asyncio.create_task(node.wire.append("t", b"w"))
    await until(lambda: node.control.leadership._waiters)
    assert node.broker.partition("t", 0).offsets().log_end_offset == 1
    await (await node.wire.connect()).request(MetadataRequest(), 9, client_id="x" * 500)  # reuses the receive buffer
    relieved.settle()
    await held
    assert await node.wire.read_all("t") == [(0, b"v"), (1, b"w")]


@clustered
async def test_a_loading_coordinator_responds_as_clients_expect(nodes, monkeypatch):
    old = await nodes.start(1)
    await find_coordinators(old.wire)
    new = await nodes.start(2, {"auto.leader.rebalance.enable": "false"})
    monkeypatch.setattr(new.control.leadership.log, "lead", lambda *_: Ticket(new.server._offload, 0, 0, 0, 0, False))
    await nodes.stop(old)
    member = {"group_id": "g", "member_id": "m", "generation_id": 1}
    requests = (ListGroupsRequest(), HeartbeatRequest(**member), SyncGroupRequest(**member))
    codes = [(await new.wire.request(request, 3)).error_code for request in requests]
    assert codes == [CoordinatorLoadInProgress.code, 0, RebalanceInProgress.code]
