"""Faults that raise no error: links that lose all packets or the large ones, services that hang, and wrong clocks."""

import asyncio
import logging
import time
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiokafka import AIOKafkaProducer

from ottla.common.health.health import Problem, ProblemKind
from ottla.model import LATEST_TIMESTAMP, TopicPartition
from ottla.server.cluster.control.fitness import Failure
from ottla.server.cluster.control.peers import OVERDUE_SECONDS
from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from ottla.server.cluster.store.database_store import DatabaseStore
from ottla.server.cluster.tools.health import read_health
from tests.server.cluster.control.harness import LARGE, clustered, until_reported
from tests.server.cluster.proxy import Proxy
from tests.support.polling import until

STORE = "ottla.cluster.store"
AUTHORIZER_CLASS = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


def hangs(node, seconds=COMMAND_LIMITS.awaited_seconds):
    """Let the limit pass for all that the broker waits for, and return the resulting problems."""
    for _ in range(seconds + 1):
        node.broker.health.waits.tick()
    return "; ".join(one.message for one in node.broker.health.problems() if one.kind == ProblemKind.HANG)


@clustered
async def test_aiokafka_outlasts_a_coordinator_lookup_at_a_broker_without_a_lease(nodes, database_store):
    """Its transactional producer fails for good if the connection closes instead of a response."""
    node = await nodes.start(1)
    await node.wire.create("t")
    producer = AIOKafkaProducer(bootstrap_servers=node.server.address, transactional_id="x")
    nodes.cleanup.push_async_callback(producer.stop)
    lookup = producer.client.coordinator_lookup

    async def first_lookup(*arguments):
        producer.client.coordinator_lookup, expires_at = lookup, node.lease.expires_at
        node.lease.expires_at, node.control.leadership.has_lapsed = 0, True
        try:
            return await lookup(*arguments)
        finally:
            node.lease.expires_at, node.control.leadership.has_lapsed = expires_at, False

    producer.client.coordinator_lookup = first_lookup
    await producer.start()
    async with producer.transaction():
        assert (await producer.send_and_wait("t", b"v")).offset == 0


@clustered
async def test_no_broker_yields_to_one_whose_lease_has_expired(nodes, database_store, monkeypatch):
    first, second = await nodes.start_all(2)
    monkeypatch.setattr(second.control, "on_renewed", lambda _: None)
    second.lease.expires_at = 0
    await second.control._monitor.report()
    assert not (await first.control._monitor.read_peers())[2].can_lead


@clustered
async def test_a_write_that_hangs_is_an_outage_although_the_probes_pass(nodes, database_store, monkeypatch):
    node, released, put = await nodes.start(1), asyncio.Event(), DatabaseStore.put
    await node.wire.create("t")

    async def hang(*arguments, **options):
        await released.wait()
        await put(*arguments, **options)

    monkeypatch.setattr(DatabaseStore, "put", hang)
    writing = asyncio.create_task(node.wire.append("t", LARGE))
    await until(lambda: "an upload to the store has not finished" in hangs(node))
    assert node.server.readiness_problems()
    async with node.control.leadership.log.leadership.writer._session.use():
        released.set()
        await until(lambda: "a commit to the database has not finished" in hangs(node))
    await writing
    await until(lambda: not node.server.readiness_problems())


@clustered
async def test_an_archived_object_is_a_problem_of_its_partition_and_causes_few_probes(
    nodes, database_store, frequent_checks, monkeypatch
):
    async def refuse(store, *_):
        store.failure_count += 1
        raise StoreError("the server responded with InvalidObjectState")

    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"old")
    led, monitor = node.control.leadership.log.led(TopicPartition("t", 0)), node.control._monitor
    led.log.roll()
    await until(lambda: led.sealed_end == 1)
    led.evict(1)
    store, probe = node.control._services.store, AsyncMock()
    with monkeypatch.context() as patch:
        patch.setattr(DatabaseStore, "get_range", refuse)
        patch.setattr(store, "probe", probe)
        assert (await node.wire.fetch("t", 0, max_wait_ms=60_000)).error_code
        await until(lambda: not hangs(node) and not node.server.readiness_problems())  # a poll may be running
        (problem,) = node.broker.health.problems()
        assert problem.subject == TopicPartition("t", 0)
        assert all(text in problem.message for text in ("t-0", led.sealed[0].object_key, "InvalidObjectState"))
        for _ in range(100):
            store.failure_count += 1
            assert await monitor.probes.store() is None
        assert 0 < probe.await_count < 30
        assert all(call.args[1] <= 16 << 10 for call in probe.await_args_list)
    assert not (await node.wire.fetch("t", 0, max_wait_ms=60_000)).error_code
    assert not node.broker.health.problems()


async def stays_out_until_repaired(nodes, faulty, healthy, proxy, reason, short_limits):
    """`short_limits` are undone with the repair, because a busy machine might never meet them."""
    await until(lambda: len(healthy.led("t")) == 2)
    await until_reported(nodes, reason)
    assert await faulty.control._monitor.probes.entry() is not None
    assert faulty.server.readiness_problems() and not faulty.control.is_member
    short_limits.undo()
    proxy.restore()
    await until(lambda: faulty.led("t") and not faulty.server.readiness_problems())


@pytest.mark.parametrize("direction", ["requests", "responses"])
@clustered
async def test_a_broker_that_loses_large_packets_of_the_database_yields(
    nodes, database_store, frequent_checks, direction
):
    nodes.limits["report_seconds"] = 100  # or on a busy machine it would return as the last resort
    faulty, healthy = await nodes.start_all(2)
    await healthy.wire.create("t", partitions=2)
    many_problems = Problem(ProblemKind.COMPACTION, "broker", "\0 too much for a packet; " * 400)
    for node in (faulty, healthy):
        node.broker.health.report(many_problems, logging.getLogger(__name__))
        await node.control._monitor.report()
    probe = faulty.control._monitor._large_session.probe
    limits = nodes.cleanup.enter_context(pytest.MonkeyPatch.context())
    limits.setattr(faulty.control._monitor._large_session, "probe", lambda size, *_: probe(size, 0.2))
    faulty.proxy.lose_large_packets(getattr(faulty.proxy, direction))

    async def knows_its_successor():
        await faulty.control._monitor.report()
        return faulty.control._monitor.fitness._can_peer_lead

    await until(knows_its_successor)
    await stays_out_until_repaired(nodes, faulty, healthy, faulty.proxy, "16 KiB with the database", limits)


@pytest.mark.parametrize(("hanging", "failing"), [("store", "database"), ("database", "cache")])
@clustered
async def test_a_probe_that_hangs_does_not_delay_the_verdict_of_another(
    nodes, database_store, frequent_checks, monkeypatch, hanging, failing
):
    faulty, healthy = await nodes.start_all(2)
    await healthy.wire.create("t", partitions=2)
    has_begun = asyncio.Event()

    async def hang(**_):
        has_begun.set()
        await asyncio.Future()

    monkeypatch.setattr(faulty.control._monitor.probes, hanging, hang)
    await has_begun.wait()
    monkeypatch.setattr(faulty.control._monitor.probes, failing, AsyncMock(return_value=Failure("it is broken")))
    await until(lambda: len(healthy.led("t")) == 2)


@pytest.mark.parametrize("direction", ["requests", "responses"])
@clustered
async def test_reports_keep_their_connection_while_large_packets_are_lost(
    nodes, database_store, frequent_checks, direction
):
    """A new one might not open, because a TLS handshake needs large packets."""
    users = ";".join(f"User:CN=service-{number},OU=platform,O=example" for number in range(40))
    settings = {"authorizer.class.name": AUTHORIZER_CLASS, "super.users": f"User:ANONYMOUS;{users}"}
    faulty, _ = await nodes.start_all(2, settings)
    monitor = faulty.control._monitor
    faulty.broker.health.report(Problem(ProblemKind.COMPACTION, "broker", "x" * 2000), logging.getLogger(__name__))
    faulty.proxy.largest_packet_bytes = 1150
    faulty.proxy.lose_large_packets(getattr(faulty.proxy, direction))
    await until(lambda: any("16 KiB" in problem for problem in faulty.server.readiness_problems()))
    await monitor.report()
    process_id = monitor._session.process_id
    await monitor.report()
    assert monitor.fitness._can_peer_lead and monitor._session.process_id == process_id
    cause, hint = (one for one in (await nodes.tool(read_health)).problems if one.startswith("broker 1: "))
    assert "16 KiB with the database" in cause and hint == "broker 1: more in the broker's log"
    faulty.proxy.restore()


@clustered
async def test_a_broker_that_loses_large_packets_of_the_store_yields(nodes, seaweedfs, frequent_checks):
    nodes.limits |= {"slow_transfer_seconds": 0.5, "report_seconds": 100}
    proxy = nodes.cleanup.enter_context(Proxy(seaweedfs.port))
    faulty, healthy = await asyncio.gather(nodes.start(1, {STORE: proxy.route(nodes.services[STORE])}), nodes.start(2))
    await healthy.wire.create("t", partitions=2)
    (partition,) = await until(lambda: faulty.led("t"))
    proxy.lose_large_packets(proxy.requests)
    store, limits = faulty.control._services.store, nodes.cleanup.enter_context(pytest.MonkeyPatch.context())
    probe = store.probe
    limits.setattr(store, "probe", lambda key, size, _: probe(key, size, 0.5))
    writing = asyncio.create_task(faulty.wire.append("t", LARGE, partition=partition))
    await stays_out_until_repaired(nodes, faulty, healthy, proxy, "did not respond", limits)
    await asyncio.gather(writing, return_exceptions=True)


@clustered
async def test_deletions_that_hang_do_not_keep_a_broker_out(nodes, seaweedfs, monkeypatch):
    nodes.limits["entry_probe_seconds"] = 0.5
    node = await nodes.start(1)
    monkeypatch.setattr(node.control._services.store, "delete", lambda _: asyncio.Future())

    async def may_enter():
        return await node.control._monitor.probes.entry() is None

    await until(may_enter)


@clustered
async def test_the_last_broker_returns_to_a_store_that_accepts_only_small_objects(
    nodes, database_store, frequent_checks, monkeypatch
):
    """Otherwise no broker would serve reads, or delete old records to make room."""

    async def refuse(*_):
        raise StoreError("no space left")

    node = await nodes.start(1)
    store = node.control._services.store
    monkeypatch.setattr(store, "probe", refuse)
    store.failure_count += 1
    await until(lambda: "no space left" in node.server.readiness_problems())
    node.control.on_storage_failure("a write to the cache failed")
    await until(lambda: node.control.is_member)
    assert "no space left" in node.server.readiness_problems()


@clustered
async def test_a_link_that_loses_large_packets_makes_a_peer_unreachable(nodes, database_store):
    sender, receiver = await nodes.start_all(2)
    watched = await until(lambda: sender.control._keeper.watched.get(receiver.control.metadata.lease_id))
    proxy = nodes.cleanup.enter_context(Proxy(watched.peer.port))
    watched.peer = watched.peer._replace(port=proxy.port)
    await until(lambda: sender.broker.image.broker(2))

    async def is_reachable():
        return not await sender.control.find_unreachable_peers()

    await until(is_reachable)
    proxy.lose_large_packets(proxy.requests)
    network = sender.control.network
    network._limits = replace(network._limits, peer_seconds=0.2)
    assert await sender.control.find_unreachable_peers() == [f"broker 2 at 127.0.0.1:{proxy.port}"]


@clustered
async def test_a_slow_lookup_does_not_make_a_peer_unreachable(nodes, database_store, slow_lookups):
    nodes.limits |= {"round_seconds": 60, "peer_seconds": 2.5}
    sender, receiver = await nodes.start_all(2)
    watched = await until(lambda: sender.control._keeper.watched.get(receiver.control.metadata.lease_id))
    watched.peer, slow_lookups.seconds = watched.peer._replace(host=slow_lookups.name), 2.6
    await until(lambda: sender.broker.image.broker(2))
    assert await sender.control.find_unreachable_peers() == []


@clustered
async def test_a_peer_with_an_invalid_host_name_is_only_unreachable(nodes, database_store):
    nodes.limits["round_seconds"] = 60
    sender, receiver = await nodes.start_all(2)
    watched = await until(lambda: sender.control._keeper.watched.get(receiver.control.metadata.lease_id))
    watched.peer = watched.peer._replace(host="broker..invalid")
    await until(lambda: sender.broker.image.broker(2))
    assert await sender.control.find_unreachable_peers() == [f"broker 2 at broker..invalid:{watched.peer.port}"]


@clustered
async def test_a_longer_lease_lengthens_the_handshake_with_a_peer(nodes, database_store):
    nodes.limits["peer_seconds"] = Limits.for_lease(30_000).peer_seconds
    control = (await nodes.start(1)).control
    assert control.network._settings(control._peer, bytes(16)).connect_timeout_ms == 12_000


@clustered
async def test_requests_that_a_peer_keeps_losing_are_a_problem_although_its_probe_passes(
    nodes, database_store, monkeypatch
):
    sender, receiver = await nodes.start_all(2)
    await sender.wire.create("t", partitions=2)
    (number,) = await until(lambda: receiver.led("t"))

    async def ask():
        reply = asyncio.Future()
        sender.broker.peers.list_offset(LATEST_TIMESTAMP, TopicPartition("t", number), reply.set_result)
        return await reply == 0

    with monkeypatch.context() as patch:
        patch.setattr(sender.control.network, "send", lambda _node, _request, done: done(None))
        assert not await ask()
        assert "a request to broker 2 (ListOffsetsRequest) has not finished" in hangs(sender, OVERDUE_SECONDS)
    await until(ask)
    assert "a request to broker 2" not in hangs(sender, OVERDUE_SECONDS)


@pytest.mark.parametrize(("seconds", "words"), [(600, "ahead of"), (-600, "behind")])
@clustered
async def test_health_warns_of_a_wrong_clock(nodes, database_store, frequent_checks, monkeypatch, seconds, words):
    await nodes.start(1)

    async def warnings():
        health = await nodes.tool(read_health)
        assert health.problems == []
        return health.warnings

    async def is_corrected():
        return not await warnings()

    with monkeypatch.context() as patch:
        wrong = SimpleNamespace(time=lambda: time.time() + seconds, monotonic=time.monotonic)
        patch.setattr("ottla.server.cluster.control.monitor.time", wrong)
        (warning,) = await until(warnings)
    assert warning.startswith("broker 1: the clock is ") and f"s {words} the database's" in warning
    await until(is_corrected)


@clustered
@pytest.mark.parametrize("kind", [ProblemKind.CERTIFICATE, ProblemKind.BACKLOG, ProblemKind.QUEUE_BLOCKED])
async def test_health_only_warns_of_a_problem_that_depends_on_clients(nodes, database_store, frequent_checks, kind):
    node = await nodes.start(1)
    node.broker.health.add_check(lambda: [Problem(kind, "subject", "the message")])

    async def mention():
        health = await nodes.tool(read_health)
        return "the message" in str(health) and (health.problems, health.warnings)

    assert await until(mention) == ([], ["broker 1: the message"])
