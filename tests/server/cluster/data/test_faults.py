"""Faults of the data plane."""

import asyncio
from contextlib import ExitStack
from unittest.mock import AsyncMock

import pytest

from ottla.errors import NotLeaderOrFollower
from ottla.server.cluster.data import writer
from ottla.server.cluster.errors import ClusterError, CommitsLost, DatabaseError, DatabaseFull
from tests.server.cluster.data.harness import LARGE, TP, durable, on_loop, settled
from tests.server.cluster.proxy import Proxy
from tests.server.cluster.services import Postgres
from tests.support.polling import until


@pytest.fixture
def proxy(postgres):
    with Proxy(postgres.port) as proxy:
        yield proxy


async def assert_survives(ticket, successor):
    is_present = successor.log.offsets(TP).high_watermark > ticket.last_offset
    assert is_present or not (await settled(ticket)).is_durable, "an acknowledged record was lost"


@on_loop
async def test_a_fence_races_a_commit(cluster):
    old = await cluster.start(TP)
    # Stop the commit between its look at the lease and its insert.
    await cluster.sql(
        """create function stall() returns trigger language plpgsql
           as 'begin perform pg_advisory_xact_lock(1); return new; end'"""
    )
    await cluster.sql("create trigger stall before insert on wal for each row execute function stall()")
    async with cluster.services.database.session().use(60) as connection:
        await connection.execute("select pg_advisory_lock(1)")
        ticket = old.append(b"racing")
        await cluster.until_exists("pg_locks where locktype = 'advisory' and not granted")

        async def take_over():
            await cluster.fence(old)
            return await cluster.start(TP)

        takeover = asyncio.create_task(take_over())
        while not takeover.done() and await connection.fetchval("select count(*) < 2 from pg_locks where not granted"):
            await asyncio.sleep(0.005)
        await connection.execute("select pg_advisory_unlock(1)")
    await assert_survives(ticket, await takeover)
    assert isinstance((await settled(old.append(b"zombie"))).error, NotLeaderOrFollower)
    assert old.events == ["fenced"]


@pytest.mark.parametrize("step", ["appended", "uploaded", "commit sent"])
@on_loop
async def test_a_broker_dies_between_the_steps_of_a_write(cluster, proxy, step):
    old = await cluster.start(TP, database_url=proxy.route(cluster.database_url))
    await old.write(b"first")
    await until(lambda: old.log.confirmed_seq)
    stored, release = old.hold_next_upload()
    ticket = old.append(LARGE)
    if step != "appended":
        await stored.wait()
    proxy.requests.clear()
    if step == "commit sent":
        release.set()
        await until(old.log.leadership.writer._lock.locked)
    visible = old.log.offsets(TP).high_watermark
    new = await cluster.fail_over(old)
    proxy.restore()  # the commit arrives after the fence
    await assert_survives(ticket, new)
    await new.write(b"second")
    assert visible == 1
    assert await (await cluster.fail_over(new)).values() == [b"first", b"second"]


@on_loop
async def test_the_reply_to_a_commit_is_lost(cluster, proxy):
    node = await cluster.start(TP, database_url=proxy.route(cluster.database_url))
    await node.write(b"0")
    proxy.responses.clear()
    ticket = node.append(b"1")
    await cluster.until_exists("wal where seq = 2")
    assert not ticket.is_durable
    proxy.cut()
    proxy.restore()
    await durable(ticket)
    await node.write(b"2")
    assert await (await cluster.fail_over(node)).values() == [b"0", b"1", b"2"]


class Replicated:
    """A primary and its standby behind one address, with a link between them that can be cut."""

    def __init__(self, stack, cluster):
        self.cluster = cluster
        self.primary = stack.enter_context(Postgres())
        self.standby = stack.enter_context(Postgres(primary=self.primary))
        self.address = stack.enter_context(Proxy(self.primary.port))
        self.primary.require_standby()
        cluster.database_url = self.address.route(self.primary.create_database())

    def cut_standby(self):
        self.standby.sql("alter system set primary_conninfo = ''")
        self.standby.sql("select pg_reload_conf()")
        while self.standby.sql("select pid from pg_stat_wal_receiver"):
            pass

    def promote_standby(self):
        self.primary.stop()
        self.standby.promote()
        self.address.target_port = self.standby.port
        self.cluster.session.close()


@pytest.fixture
def replicated(cluster):
    with ExitStack() as stack:
        yield Replicated(stack, cluster)


@on_loop
async def test_a_commit_that_missed_the_standby_is_not_acknowledged(cluster, replicated):
    node = await cluster.start(TP)
    await node.write(b"0")
    replicated.cut_standby()
    ticket = node.append(b"1")
    waiting = "pg_stat_activity where wait_event = 'SyncRep' and application_name = 'ottla'"
    await cluster.until_exists(waiting)
    await cluster.sql(f"select pg_cancel_backend(pid) from {waiting}")  # as a timeout does; the commit becomes visible
    await cluster.until_exists("wal where seq = 2")
    while not ticket.is_durable and not await cluster.count(waiting):
        await asyncio.sleep(0.005)
    replicated.promote_standby()
    await durable(ticket)
    await assert_survives(ticket, await cluster.fail_over(node))


@on_loop
async def test_the_promotion_of_an_asynchronous_standby_is_detected(cluster, replicated):
    node = await cluster.start(TP)
    await node.write(b"replicated")
    replicated.primary.sql("alter system reset synchronous_standby_names")
    replicated.primary.sql("select pg_reload_conf()")
    replicated.cut_standby()
    await node.write(b"lost")
    replicated.promote_standby()
    ticket = await settled(node.append(b"after the gap"))
    assert node.events == ["regression"] and not ticket.is_durable, "the loss went unnoticed"


@pytest.mark.usefixtures("database_store")
@on_loop
async def test_a_segment_whose_upload_a_failover_lost_does_not_replace_the_wal(cluster):
    node = await cluster.start(TP)
    await node.write(b"only copy")
    stored, release = node.hold_next_upload()
    sealing = asyncio.create_task(node.seal())
    await stored.wait()
    await cluster.sql("delete from chunk where object_key like '%/%'")
    release.set()
    (outcome,) = await asyncio.gather(sealing, return_exceptions=True)
    assert isinstance(outcome, CommitsLost), "the loss went unnoticed"
    assert await (await cluster.fail_over(node)).values() == [b"only copy"]


@on_loop
async def test_a_delayed_commit_cannot_take_the_number_of_one_that_passes_it_in_a_full_database(cluster):
    node = await cluster.start(TP)
    lease_writer, errors, numbers = node.log.leadership.writer, [DatabaseFull("full"), DatabaseError("no response")], []

    async def attempt(seq):
        numbers.append(seq)
        raise errors.pop()

    with pytest.raises(DatabaseFull):
        await lease_writer._commit(attempt)
    assert numbers == [1, 1]
    assert await cluster.sql(writer._APPEND, node.lease, 1, [b""], [None], b"") is None
    await node.write(b"next")


@on_loop
async def test_a_number_is_not_skipped_while_a_delayed_commit_is_taking_it(cluster):
    node = await cluster.start(TP)
    lease_writer = node.log.leadership.writer
    async with lease_writer._services.database.session().transaction() as delayed:
        await delayed.execute(writer._APPEND, node.lease, 1, [b""], [None], b"")
        skipping = asyncio.create_task(lease_writer._skip_number(1))
        await cluster.until_exists("pg_locks where not granted")
    assert not await skipping, "the records would be committed again"


@on_loop
async def test_a_commit_is_not_repeated_if_a_full_database_hides_its_outcome(cluster):
    """The first attempt may still arrive, so the same records could be committed under two numbers."""
    node = await cluster.start(TP)
    await cluster.sql(
        """create function refuse() returns trigger language plpgsql
           as 'begin if new.beat > old.beat then raise disk_full; end if; return new; end'"""
    )
    await cluster.sql("create trigger refuse before update on lease for each row execute function refuse()")
    attempt = AsyncMock(side_effect=[DatabaseError("no response"), DatabaseFull("full")])
    with pytest.raises(ClusterError, match="the outcome of a commit is unknown") as failure:
        await node.log.leadership.writer._commit(attempt)
    assert not isinstance(failure.value, DatabaseError), "callers retry such an error"


@on_loop
async def test_an_upload_is_delayed_during_collection(cluster):
    node = await cluster.start(TP)
    await node.write(b"packed")
    stored, release = node.hold_next_upload()
    ticket = node.append(LARGE)
    await stored.wait()
    await node.jobs.pack()  # commits an object with a higher number
    await node.jobs.collector.find_orphans()
    await node.jobs.collector.collect()
    release.set()
    await durable(ticket)
    assert await (await cluster.fail_over(node)).values() == [b"packed", LARGE]


@on_loop
async def test_a_handover_begins_during_an_upload(cluster):
    old, new = await cluster.start(TP), await cluster.start()
    stored, release = old.hold_next_upload()
    ticket = old.append(LARGE)
    await stored.wait()
    resigned = old.log.resign(TP)
    with pytest.raises(NotLeaderOrFollower):
        old.append(b"too late")
    await cluster.sql("select 1")  # lets a handover that does not wait complete
    if not resigned.is_durable:
        release.set()
    await durable(resigned)
    await new.lead(TP)
    await new.write(b"next")
    release.set()
    await until(lambda: old.log.confirmed_seq)
    assert await (await cluster.fail_over(new)).values() == [LARGE, b"next"]
    assert ticket.is_durable


@on_loop
async def test_five_retries_follow_a_seal_and_a_crash(cluster):
    def send(node):
        return [node.append(b"v", producer_id=7, producer_epoch=0, base_sequence=number) for number in range(5)]

    old = await cluster.start(TP)
    await durable(send(old)[-1])
    await old.seal()
    retries = send(await cluster.fail_over(old))
    assert [(one.is_duplicate, one.is_durable, one.base_offset) for one in retries] == [
        (True, True, n) for n in range(5)
    ]
