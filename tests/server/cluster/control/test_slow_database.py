"""A broker keeps its lease and its clients while the database is slow, and sends them away once it is replaced."""

import asyncio
import math
import time
from contextlib import asynccontextmanager

import pytest

from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.errors import NotLeaderOrFollower
from ottla.server.dialects.kafka.handlers.produce_fast_path import start_commit_timeout
from tests.server.cluster.control.harness import SHORT_LEASE, clustered
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import ACKS_ALL, produce_request

pytestmark = pytest.mark.usefixtures("database_store")


@pytest.fixture(autouse=True)
def frequent_questions(nodes):
    nodes.limits["watch_seconds"] = 0.1


def patient_request():
    request = produce_request({"t": {0: batch(b"v")}})
    request.timeout_ms = 600_000
    return request


async def stall_with_a_pending_write(nodes, monkeypatch):
    """Return two brokers and the write's correlation id. The leader's lease has expired, and it has asked its peer."""
    leader = await nodes.start(1)
    await leader.wire.create("t")
    await leader.wire.append("t", b"first")
    peer = await nodes.start(2, {"auto.leader.rebalance.enable": "false"})
    await until(lambda: all(len(node.control._keeper.watched) == 2 for node in nodes.running))
    answers, ask = [], leader.control.network.is_disowned

    async def record_answer():
        answers.append(await ask())
        return answers[-1]

    monkeypatch.setattr(leader.control.network, "is_disowned", record_answer)
    async with leader.control._keeper._session.use():  # or a renewal that is on its way would end the expiry
        leader.proxy.requests.clear()
    sent = leader.wire.peer.send(patient_request(), 12)
    await until(lambda: leader.broker.partition("t", 0).offsets().log_end_offset == 2)
    leader.control.on_renewed(0)
    await until(lambda: len(answers) >= 2)
    return leader, peer, sent


@clustered
async def test_a_broker_that_is_not_replaced_keeps_the_clients_whose_writes_may_still_commit(nodes, monkeypatch):
    leader, _, sent = await stall_with_a_pending_write(nodes, monkeypatch)
    leader.proxy.restore()
    response = await leader.wire.peer.receive_response(ProduceResponse, 12, sent)
    assert response.responses[0].partition_responses[0].base_offset == 1


@clustered
async def test_a_broker_without_the_database_learns_from_a_peer_that_it_was_replaced(nodes, monkeypatch):
    leader, _, _ = await stall_with_a_pending_write(nodes, monkeypatch)
    await nodes.expire(leader)
    assert await leader.wire.peer.is_ended()
    leader.change_produce_wait(600)
    response = await (await leader.wire.connect()).request(patient_request(), 12)
    assert response.responses[0].partition_responses[0].error_code == NotLeaderOrFollower.code
    leader.proxy.restore()
    await until(lambda: leader.lease.is_valid() and not leader.control.leadership.has_lapsed)


@clustered
async def test_a_broker_that_has_given_up_its_partitions_sends_its_clients_away_too(nodes, monkeypatch):
    """librdkafka would go on asking it for a producer id, which it may be unable to allocate."""
    node = await nodes.start(1)
    monkeypatch.setattr(node.control._monitor, "wait_until_fit", asyncio.Future)
    node.control.on_storage_failure("a write to the cache failed")
    await until(lambda: node.control._keeper._lease_id is None)
    node.control.on_renewed(0)
    assert await node.wire.peer.is_ended()
    with pytest.raises((EOFError, ConnectionError)):
        await (await node.wire.connect()).request(InitProducerIdRequest(transactional_id=None), 4)


@clustered
async def test_a_pending_write_gets_almost_as_long_as_librdkafka_waits_for_it(nodes):
    broker = (await nodes.start(1)).broker
    before = broker.clock.monotonic()
    timer = start_commit_timeout(broker, 30_000, lambda: None)
    assert before + 54 <= timer.deadline <= broker.clock.monotonic() + 54


@clustered
async def test_a_commit_of_records_renews_the_lease(nodes):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"first")
    keeper, writer = node.control._keeper, node.control.leadership.log.leadership.writer
    keeper._renew = lambda _: asyncio.sleep(0)
    async with keeper._session.use():
        expires_at, started_at = node.lease.expires_at, time.monotonic()
    keeper.watch_now()
    await until(lambda: keeper._serving._unchanged.at > started_at)
    writer._renewed_at = -math.inf
    await node.wire.append("t", b"second")
    await until(lambda: node.lease.expires_at > expires_at)


@clustered
async def test_a_beat_whose_commit_was_not_confirmed_does_not_renew_the_lease(nodes):
    """A renewal that hung on a former primary appears there after a restart, when the broker has long been replaced."""
    node = await nodes.start(1)
    await node.wire.create("t")
    keeper, database = node.control._keeper, node.control._services.database
    keeper._renew = lambda _: asyncio.sleep(0)

    async def look():
        for _ in range(2):  # the first may have begun already
            watched_at = keeper._silence._looked_at
            keeper.watch_now()
            await until(lambda before=watched_at: keeper._silence._looked_at > before)

    await look()
    expires_at, keeper.failure = node.lease.expires_at, "no response"
    await nodes.sql("update ottla.lease set beat = beat + 1")
    await look()
    assert (node.lease.expires_at, keeper.failure) == (expires_at, "no response")
    database.confirmed_commits += 1
    await look()
    assert node.lease.expires_at > expires_at and keeper.failure is None


@clustered
async def test_renewals_do_not_wait_for_reports(nodes):
    node = await nodes.start(1, SHORT_LEASE)
    async with node.control._monitor._session.use(600):
        for _ in range(2):
            expires_at = node.lease.expires_at
            await until(lambda before=expires_at: node.lease.expires_at > before)


@clustered
async def test_a_broker_that_cannot_commit_counts_no_silence_of_its_peers(nodes):
    """It can still read, and would otherwise fence them all when a stall of the database ends."""
    watcher, silent = await nodes.start_all(2)
    keeper, lease_id = watcher.control._keeper, silent.control.metadata.lease_id
    await until(lambda: lease_id in keeper.watched)
    await nodes.crash(silent)
    keeper._renew = lambda _: asyncio.sleep(0)

    async def look():
        started_at = time.monotonic()
        keeper.watch_now()
        await until(lambda: keeper._serving._unchanged.at > started_at)
        return next(seconds for beat, seconds in keeper._silence.seconds.items() if beat.lease_id == lease_id)

    await look()
    keeper._serving._beat = math.inf
    keeper._silence.note_own_renewal(-math.inf)
    assert await look() == await look()
    keeper._silence.note_own_renewal(time.monotonic())
    assert await look() < await look()


def appended(node):
    return node.broker.partition("t", 0).offsets().log_end_offset


@asynccontextmanager
async def running_commit(node, seconds):
    """Keep the commit of one record from ending, and let it seem this old. Yields another connection."""
    leadership, before = node.control.leadership.log.leadership, appended(node)
    watch = leadership.commit_watch
    watch._monotonic = lambda: 0
    async with leadership.writer._lock:
        writing = asyncio.create_task(node.wire.request(patient_request(), 12))
        await until(lambda: appended(node) > before and watch._start_times)
        watch._monotonic = lambda: seconds
        yield await node.wire.connect()
    await writing


async def impatient_leader(nodes):
    nodes.limits["produce_seconds"] = 0
    node = await nodes.start(1)
    await node.wire.create("t")
    await until(lambda: node.led("t"))
    return node


@pytest.mark.parametrize("acks", [1, ACKS_ALL])
@clustered
async def test_a_commit_that_hangs_does_not_collect_a_producers_attempts(nodes, acks):
    node = await impatient_leader(nodes)
    async with running_commit(node, seconds=60) as connection:
        response = await connection.request(produce_request({"t": {0: batch(b"v")}}, acks=acks), 12)
        assert response.responses[0].partition_responses[0].error_code == NotLeaderOrFollower.code
    assert await node.wire.append("t", b"next") == 1


@clustered
async def test_a_late_commit_fails_no_write_within_its_timeout_and_holds_none_without_acks(nodes):
    node = await impatient_leader(nodes)
    async with running_commit(node, seconds=60) as connection:
        held = asyncio.create_task(connection.request(patient_request(), 12))
        await until(lambda: node.control.leadership._waiters)
        (await node.wire.connect()).send(produce_request({"t": {0: batch(b"no acks")}}, acks=0), 12)
        await until(lambda: appended(node) == 2)
    assert (await held).responses[0].partition_responses[0].base_offset == 2


@clustered
async def test_only_a_commit_that_is_much_slower_than_the_previous_one_is_late(nodes):
    node = await impatient_leader(nodes)
    for seconds, is_late in [(1, False), (8, True), (8, False), (16, False), (130, True), (30, True), (0, False)]:
        async with running_commit(node, seconds):
            assert (node.control.leadership.log.late_commit() is not None) == is_late, seconds
