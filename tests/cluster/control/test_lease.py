"""A broker that is fenced, or may have been, neither changes the metadata nor serves."""

import asyncio

import pytest

from ottla.cluster.control import leases
from ottla.cluster.control.leases import LeaseKeeper
from ottla.errors import NotLeaderOrFollower
from ottla.protocol.messages.metadata import MetadataRequest
from tests.cluster.control.harness import clustered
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
