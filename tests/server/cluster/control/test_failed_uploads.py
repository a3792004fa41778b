"""Records that cannot be uploaded are discarded, so that they are stored only once, and the broker keeps its lease."""

import asyncio
import threading
from dataclasses import replace

import pytest

from ottla.common.health.health import ProblemKind
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.errors import NotLeaderOrFollower, OutOfOrderSequenceNumber
from ottla.model import ProducerIdentity, TopicPartition
from ottla.server.cluster.control.probes import ENTRY_PROBE_BYTES
from ottla.server.cluster.data.uploader import upload
from ottla.server.cluster.errors import StoreError, StoreRefused
from ottla.server.cluster.store import folder
from tests.server.cluster.control.harness import LARGE, clustered, until_reported
from tests.support.batches import batch, writable_batch
from tests.support.polling import until
from tests.support.wire import produce_request

pytestmark = pytest.mark.usefixtures("frequent_checks")


@pytest.fixture
def store_url(tmp_path):
    (tmp_path / "store").mkdir()
    return (tmp_path / "store").as_uri()


async def produce(wire, value, **producer):
    request = produce_request({"t": {0: batch(value, **producer)}})
    request.timeout_ms = 600_000
    return (await wire.request(request, 12)).responses[0].partition_responses[0].error_code


async def leader_and_peer(nodes):
    leader = await nodes.start(1)
    await leader.wire.create("t")
    await leader.wire.append("t", b"first")
    return leader, await nodes.start(2, {"auto.leader.rebalance.enable": "false"})


def fail_uploads(patch, node, error):
    async def fail(*_, **__):
        raise type(error)(str(error))

    patch.setattr(node.control._services.store, "put", fail)


@clustered
async def test_a_refused_upload_is_a_problem_that_names_its_cause_and_moves_nothing(nodes, monkeypatch):
    nodes.limits["upload_seconds"] = 2
    leader, _ = await leader_and_peer(nodes)
    lease_id, epoch = leader.lease.incarnation_id, leader.broker.partition("t", 0).leader_epoch
    with monkeypatch.context() as patch:
        fail_uploads(patch, leader, StoreRefused("the object is too large"))
        writing = asyncio.create_task(produce(leader.wire, LARGE))
        await until_reported(nodes, "the object is too large")
        assert await writing == NotLeaderOrFollower.code
        await until(lambda: leader.led("t"))
        assert await leader.wire.append("t", b"small") == 1
        await until(lambda: not leader.server.readiness_problems())
    await leader.wire.append("t", LARGE)
    assert await leader.wire.read_all("t") == [(0, b"first"), (1, b"small"), (2, LARGE)]
    assert (leader.lease.incarnation_id, leader.broker.partition("t", 0).leader_epoch) == (lease_id, epoch + 1)
    await until(lambda: not leader.broker.health.problems())


@clustered
async def test_a_broker_whose_uploads_fail_while_its_probes_pass_gives_way(nodes, monkeypatch):
    nodes.limits |= {"upload_seconds": 0.5, "absences_seconds": (600,), "report_seconds": 100}
    leader, peer = await leader_and_peer(nodes)
    await until(lambda: leader.control._monitor.fitness._can_peer_lead)
    fail_uploads(monkeypatch, leader, StoreError("the connection failed"))
    assert await produce(leader.wire, LARGE) == NotLeaderOrFollower.code
    await until(lambda: peer.led("t"))
    assert await peer.wire.read_all("t") == [(0, b"first")]


@clustered
async def test_a_broker_that_may_only_read_the_store_gives_way_although_that_is_a_refusal(nodes, monkeypatch):
    nodes.limits |= {"absences_seconds": (600,), "report_seconds": 100}
    leader, peer = await leader_and_peer(nodes)
    store = leader.control._services.store

    async def refuse(*_, **__):
        store.failure_count += 1
        raise StoreRefused("access denied")

    for write in ("put", "replace", "probe"):
        monkeypatch.setattr(store, write, refuse)
    assert await produce(leader.wire, LARGE) == NotLeaderOrFollower.code
    await until(lambda: peer.led("t"))
    await until_reported(nodes, "access denied")


@clustered
async def test_uploads_that_succeed_at_their_second_attempt_move_nothing(nodes, monkeypatch):
    """As when the link to the store turns slow: all running uploads time out, and then complete one after another."""
    nodes.limits |= {"tolerated_seconds": 0, "report_seconds": 100}
    leader, _ = await leader_and_peer(nodes)
    lease_id, services, monitor = leader.lease.incarnation_id, leader.control._services, leader.control._monitor
    await until(lambda: monitor.fitness._can_peer_lead)
    turns = {}

    async def put(key, *_, **__):
        if key not in turns:
            turns[key] = asyncio.Event()
            raise StoreError("timed out")
        await turns[key].wait()

    monkeypatch.setattr(services.store, "put", put)
    uploads = {key: asyncio.create_task(upload(services, key, b"")) for key in "abcd"}
    await until(lambda: len(turns) == len(uploads))
    for key, uploading in uploads.items():
        await monitor.report()
        turns[key].set()
        await uploading
    assert leader.lease.incarnation_id == lease_id


@clustered
async def test_a_write_that_arrives_while_its_partition_is_handed_back_is_refused(nodes, monkeypatch):
    nodes.limits |= {"upload_seconds": 0, "round_seconds": 2.5}
    node = await nodes.start(1)
    await node.wire.create("t")
    fail_uploads(monkeypatch, node, StoreRefused("the object is too large"))
    assert await produce(node.wire, LARGE, producer=(7, 0, 0)) == NotLeaderOrFollower.code
    assert await produce(node.wire, b"second", producer=(7, 0, 1)) == NotLeaderOrFollower.code
    assert await node.wire.peer.is_ended()


@pytest.mark.parametrize("first", [0, 17], ids=["new producer", "expired producer"])
@pytest.mark.parametrize("discards", [1, 2])
@clustered
async def test_a_batch_cannot_overtake_a_discarded_one_however_late_it_arrives(nodes, monkeypatch, first, discards):
    """The log does not know this producer, so it would accept the batch, and then reject the retry of the first."""
    nodes.limits["upload_seconds"] = 0
    node = await nodes.start(1)
    await node.wire.create("t")
    with monkeypatch.context() as patch:
        fail_uploads(patch, node, StoreRefused("the object is too large"))
        for producer_id in range(7, 7 + discards):
            assert await produce(node.wire, LARGE, producer=(producer_id, 0, first)) == NotLeaderOrFollower.code
            await until(lambda: node.led("t"))
    later = [memoryview(writable_batch(b"v", producer=(7, 0, first + number))) for number in (1, 2)]
    await node.wire.append("t", b"other")
    assert not node.broker.append_together(node.broker.partition("t", 0), later)
    for _ in range(2):
        assert await produce(node.wire, b"second", producer=(7, 0, first + 1)) == OutOfOrderSequenceNumber.code
    for number, value in enumerate([LARGE, b"second"]):
        assert await produce(node.wire, value, producer=(7, 0, first + number)) == 0
    assert await node.wire.read_all("t") == [(0, b"other"), (1, LARGE), (2, b"second")]


@clustered
async def test_a_retry_that_may_have_gone_to_another_broker_is_not_awaited_for_ever(nodes):
    node = await nodes.start(1)
    await node.wire.create("t")
    node.control.expect_retry(TopicPartition("t", 0), ProducerIdentity(7, 0), 0, node.broker.clock.wall_ms())
    assert await produce(node.wire, b"much later", producer=(7, 0, 50)) == 0


@clustered
async def test_a_discarded_batch_is_not_awaited_in_a_new_topic_of_the_same_name(nodes, monkeypatch):
    nodes.limits["upload_seconds"] = 0
    node = await nodes.start(1)
    fail_uploads(monkeypatch, node, StoreRefused("the object is too large"))
    await node.wire.create("t")
    assert await produce(node.wire, LARGE, producer=(7, 0, 0)) == NotLeaderOrFollower.code
    await until(lambda: node.led("t"))
    await node.wire.request(DeleteTopicsRequest(topic_names=["t"], timeout_ms=60_000), 5)
    await node.wire.create("t")
    await until(lambda: node.led("t"))
    assert await produce(node.wire, b"much later", producer=(7, 0, 50)) == 0


@pytest.mark.parametrize("proof", ["a probe", "records"])
@clustered
async def test_after_a_discard_a_broker_is_not_ready_until_an_upload_succeeds(nodes, monkeypatch, tmp_path, proof):
    nodes.limits |= {"upload_seconds": 0, "transfer_seconds": 0.2}
    node = await nodes.start(1)
    await node.wire.create("t")
    store, probes, max_bytes = node.control._services.store, node.control._monitor.probes, 0
    put = store.put

    async def hang_if_large(key, data, **options):
        await (asyncio.Future() if len(data) > max_bytes else put(key, data, **options))

    fail_uploads(monkeypatch, node, StoreError("timed out"))
    assert await produce(node.wire, LARGE) == NotLeaderOrFollower.code
    assert node.server.readiness_problems()
    monkeypatch.setattr(store, "put", hang_if_large)
    await until(lambda: node.led("t"))
    await node.wire.append("t", b"needs no upload")
    await until_reported(nodes, "did not accept 1 MiB")
    assert node.server.readiness_problems() and not node.control._monitor._new_report().can_lead

    if proof == "records":
        max_bytes = 2 * len(LARGE)
        await node.wire.append("t", LARGE)
    else:
        max_bytes, probes._limits = ENTRY_PROBE_BYTES, replace(probes._limits, transfer_seconds=60)
    await until(lambda: not node.server.readiness_problems())
    assert ENTRY_PROBE_BYTES not in [path.stat().st_size for path in (tmp_path / "store").glob("*/*/*")]


@clustered
async def test_a_folder_that_hangs_stores_nothing_twice_and_is_not_taken_for_the_cache(nodes, monkeypatch):
    nodes.limits |= {"upload_seconds": 1, "probe_seconds": 0.2}
    node, is_over = await nodes.start(1), threading.Event()
    await node.wire.create("t")
    lease_id, store, hanging = node.lease.incarnation_id, node.control._services.store, []
    nodes.cleanup.callback(is_over.set)
    monkeypatch.setattr(folder, "_check_marker", lambda *_: hanging.append(1) or is_over.wait())
    others = [asyncio.create_task(store.replace(f"other-{number}", b"")) for number in range(64)]

    assert await produce(node.wire, LARGE) == NotLeaderOrFollower.code
    assert len(hanging) == folder.FOLDER_THREADS
    await until(lambda: any(one.kind == ProblemKind.STORE and one.is_outage for one in node.broker.health.problems()))

    async def has_a_cache():
        return await node.control._monitor.probes.cache() is None

    await until(has_a_cache)
    is_over.set()
    await asyncio.gather(*others)
    node.control._services.database.limits = replace(node.control._limits, upload_seconds=600)
    await until(lambda: node.led("t"))
    assert await node.wire.append("t", LARGE) == 0
    assert node.lease.incarnation_id == lease_id
