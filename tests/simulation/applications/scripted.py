"""`staged`: runs a scripted test of the real client against the real broker, on simulated time."""

from inspect import Signature, signature

from ottla.client import Admin, Consumer, GroupSettings, Producer
from tests.simulation.applications.members import PROTOCOLS
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.process import Application
from tests.simulation.applications.stage import Stage
from tests.simulation.settings import SHARD_COUNTS
from tests.simulation.world import World


class Script(Application):
    """The process in which a test runs."""

    def run(self, test):
        return self.loop.create_task(test, context=self.context)

    async def fill(self, topic, count, *, partitions=1):
        """Create a topic, with the numbers below `count` in its first partition."""
        async with Admin(PLAIN_ADDRESS) as admin:
            await admin.create_topic(topic, partitions=partitions)
        await self.append(topic, count)

    async def append(self, topic, count, *, partition=0):
        async with Producer(PLAIN_ADDRESS, clock=self.loop) as producer:
            for number in range(count):
                await producer.enqueue(topic, b"%d" % number, partition=partition)

    def consumer(
        self, protocol, *, reset="earliest", address=PLAIN_ADDRESS, cluster=None, isolation_level=None, **settings
    ):
        """Return a consumer of group `g`, with default settings."""
        group = GroupSettings(group_id="g", **PROTOCOLS[protocol], **{"enable_auto_commit": True} | settings)
        return Consumer(address, group=group, auto_offset_reset=reset, cluster=cluster, isolation_level=isolation_level)


def staged(test):
    """Decorate `async def test(script, ...)`."""

    async def scenario(stage, arguments):
        with stage.patched():
            assert await stage.world.machine.start() is None
            script = Script(stage, "script")
            await script.run(test(script, **arguments))
            await stage.world.machine.stop()

    def run(**arguments):
        world = World(0, settings=dict.fromkeys(SHARD_COUNTS, 1))
        world.has_metrics = False
        stage = Stage(world, settings={})
        world.run(lambda _: scenario(stage, arguments))

    run.__signature__ = Signature(list(signature(test).parameters.values())[1:])  # for pytest's parameters
    return run
