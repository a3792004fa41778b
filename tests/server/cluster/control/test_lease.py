"""A broker that is fenced, or may have been, neither changes the metadata nor serves."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import NotLeaderOrFollower
from ottla.server.broker.metadata.records import BrokerRegistrationChangeRecord
from ottla.server.cluster.control import leases
from ottla.server.cluster.control.halt import halt, resume
from ottla.server.cluster.control.leases import LeaseKeeper
from ottla.server.cluster.control.metadata_log import Proposal, read_batches
from ottla.server.cluster.database.schema import HALTED, IMPORTING
from ottla.server.cluster.errors import ClusterError, CommitsLost, CorruptData
from ottla.server.cluster.tools.stopped import fence_stopped_brokers
from tests.server.cluster.control.harness import clustered
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import produce_request

pytestmark = pytest.mark.usefixtures("database_store")


@pytest.fixture
def unaware(monkeypatch):
    """Brokers neither renew their leases nor look at them, as in the moment after a pause."""

    async def do_nothing(*_):
        pass

    monkeypatch.setattr(LeaseKeeper, "_keep", do_nothing)


@clustered
async def test_a_fenced_broker_appends_no_metadata(nodes, unaware):
    async def metadata_end():
        return await nodes.sql("select metadata_end from ottla.cluster")

    node = await nodes.start(1)
    before = await metadata_end()
    await nodes.expire(node)
    creation = asyncio.create_task(node.wire.create("t"))
    await until(lambda: creation.done() or node.control.metadata.lease_id is None)
    assert await metadata_end() == before
    creation.cancel()


@clustered
async def test_a_broker_whose_lease_has_run_out_serves_nothing(nodes, unaware):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"v")
    node.lease.expires_at = 0
    node.change_produce_wait(0)
    with pytest.raises(NotLeaderOrFollower):
        node.broker.partition("t", 0).check_leader()
    socket = await node.wire.connect()
    response = await socket.request(produce_request({"t": {0: batch(b"w")}}), 12)
    assert response.responses[0].partition_responses[0].error_code == NotLeaderOrFollower.code
    assert await socket.is_ended(), "a later batch could overtake the refused one"
    with pytest.raises((EOFError, ConnectionError)):
        await (await node.wire.connect()).request(MetadataRequest(), 9)


@clustered
async def test_a_lease_that_was_renewed_after_the_last_look_is_not_fenced(nodes, unaware):
    node = await nodes.start(1)
    await nodes.sql("update ottla.lease set beat = 7")
    async with node.control._session.use() as connection:
        fenced = [await leases._fence_if_silent(connection, node.control.metadata.lease_id, beat) for beat in (6, 7)]
    assert fenced == [False, True]


@clustered
async def test_a_renewal_that_finds_commits_lost_halts_the_cluster(nodes, unaware):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"v")
    await nodes.sql("delete from ottla.wal")
    await node.control._keeper._renew(node.control.metadata.lease_id)
    assert node.control.failure.done() and "0 of this broker's 1 commits" in node.control.failure.result()

    async def is_halted():
        return await nodes.sql("select state from ottla.cluster") == HALTED

    await until(is_halted)


@clustered
async def test_a_renewal_that_finds_the_lease_fenced_ends_it(nodes, unaware):
    node = await nodes.start(1)
    expires_at = node.lease.expires_at
    await nodes.expire(node)
    await node.control._keeper._renew(node.control.metadata.lease_id)
    assert (node.lease.incarnation_id, node.lease.expires_at) == (None, expires_at)


def fencing(node):
    metadata = node.control.metadata
    record = BrokerRegistrationChangeRecord(broker_id=node.id, broker_epoch=metadata._broker_epoch, fenced=1)
    return Proposal(metadata._state, metadata.end_offset, [record])


@asynccontextmanager
async def rolled_back(node):
    """A connection whose changes the broker never sees."""
    async with node.control._services.database.session().use() as connection:
        await connection.execute("begin; set local idle_in_transaction_session_timeout = 0; lock table cluster")
        yield connection
        await connection.execute("rollback")


@clustered
async def test_fencing_a_broker_in_the_metadata_fences_its_lease(nodes, unaware):
    node = await nodes.start(1)
    async with rolled_back(node) as connection:
        assert await fencing(node).append(connection, None)
        assert await connection.fetchval("select fenced from lease")


@clustered
async def test_a_proposal_is_not_appended_after_another(nodes, unaware):
    node = await nodes.start(1)
    outdated = fencing(node)
    await node.wire.create("t")
    async with rolled_back(node) as connection:
        assert not await outdated.append(connection, None)


@clustered
async def test_a_gap_in_the_metadata_is_not_skipped(nodes, unaware):
    node = await nodes.start(1)
    async with rolled_back(node) as connection:
        await connection.execute("delete from metadata where base_offset = 0")
        with pytest.raises(CorruptData):
            await read_batches(connection, 0)


@pytest.mark.parametrize(
    "loss",
    ["update cluster set metadata_end = metadata_end - 1", "update metadata set attempt_id = gen_random_uuid()"],
    ids=["shorter", "rewritten"],
)
@clustered
async def test_a_database_with_another_history_is_noticed(nodes, unaware, loss):
    node = await nodes.start(1)
    async with rolled_back(node) as connection:
        await connection.execute(loss)
        with pytest.raises(CommitsLost):
            await node.control.metadata._is_behind(connection)


@clustered
async def test_a_halt_fences_brokers_that_have_not_noticed_it(nodes):
    await nodes.stop(await nodes.start(1))
    await nodes.sql("update ottla.lease set fenced = false")
    await nodes.tool(lambda services: halt(services.database.session()))
    assert await nodes.sql("select bool_and(fenced) from ottla.lease") == "t"


@clustered
async def test_offline_commands_refuse_a_running_broker_and_fence_a_silent_one(nodes, monkeypatch):
    async def find_silent(_):
        return silent

    def fence(services):
        return fence_stopped_brokers(services.database.session(), "the export")

    node, silent = await nodes.start(1), set()
    lease_id = node.control.metadata.lease_id
    monkeypatch.setattr("ottla.server.cluster.tools.stopped.find_silent_leases", find_silent)
    with pytest.raises(ClusterError, match="still running: 1"):
        await nodes.tool(fence)
    silent.add(lease_id)
    await nodes.tool(fence)
    assert await nodes.sql(f"select fenced from ottla.lease where id = '{lease_id}'") == "t"


def resume_cluster(services):
    return resume(services, services.database.session())


@clustered
async def test_resuming_fences_all_brokers_and_completes_no_import(nodes):
    await nodes.crash(await nodes.start(1))
    assert await nodes.sql("select fenced from ottla.lease") == "f"
    await nodes.tool(resume_cluster)
    assert await nodes.sql("select fenced from ottla.lease") == "t"
    await nodes.sql(f"update ottla.cluster set state = '{IMPORTING}'")
    with pytest.raises(ClusterError, match="brokers can run once that is complete"):
        await nodes.tool(resume_cluster)


@clustered
async def test_a_lease_that_is_given_up_is_fenced(nodes, unaware):
    node = await nodes.start(1)
    lease_id = node.control.metadata.lease_id
    await node.control._keeper.release()
    assert await nodes.sql(f"select fenced from ottla.lease where id = '{lease_id}'") == "t"
