"""The metadata log is synced under any flush policy, except by test brokers."""

from ottla.server.storage.fs.files import LocalFileSystem
from ottla.testing.faults.disk import ScratchDisk
from tests.simulation.scripted import simulated


@simulated({"ottla.flush.policy": "os"})
async def test_a_power_cut_undoes_no_acknowledged_change_of_topics(world, client):
    await client.delete(await client.create("deleted", 1, {}))
    await client.create("kept", 1, {})
    world.machine.cut_power()
    assert await world.machine.start() is None
    assert [topic.name for topic in (await client.call("METADATA", topics=None)).topics] == ["kept"]


def test_only_the_disk_of_a_test_broker_is_temporary():
    assert ScratchDisk().is_temporary() and not LocalFileSystem().is_temporary()
