"""Several real brokers in the test's event loop, each behind its own proxy to PostgreSQL."""

import asyncio
import functools
import inspect
from contextlib import AsyncExitStack
from dataclasses import replace

from ottla.cli.common.cluster_services import existing_cluster
from ottla.client import Admin
from ottla.common.config.broker_config import BrokerConfig
from ottla.model import TopicPartition
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from ottla.server.cluster.tools.health import read_health
from ottla.server.cluster.tools.recovery import accept_loss
from ottla.server.server import Server
from tests.server.cluster.proxy import Proxy
from tests.server.cluster.routing import RoutedConnection
from tests.support.polling import until
from tests.support.wire import broker_at

SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "ottla.cluster.lease.ms": "60000",
}
LARGE = bytes(300_000)
"""A value that goes to the store instead of the database."""
SHORT_LEASE_MS = 4000
"""Short enough to wait for, but a broker that gets no CPU for 2 s keeps serving."""
SHORT_LEASE = {"ottla.cluster.lease.ms": str(SHORT_LEASE_MS)}


class Node:
    def __init__(self, server, proxy, wire):
        self.server, self.proxy, self.wire = server, proxy, wire
        self.broker, self.control = server.broker, server.control
        self.lease = self.control.leadership.lease
        self.id = self.broker.node_id

    def change_produce_wait(self, seconds):
        self.control.leadership.limits = replace(self.control.leadership.limits, produce_seconds=seconds)

    def led(self, topic):
        return [one.topic_partition.partition for one in self.broker.partitions_of(topic) if one.is_led]


class Nodes:
    def __init__(self, folder, postgres, services):
        self.postgres, self.services = postgres, services
        self.running = []
        self.limits = {}
        """The fields of `Limits` that differ for the brokers and commands that start from now on."""
        self.cleanup = AsyncExitStack()
        self._folder = folder
        self._starts = 0

    async def start(self, node_id, settings=None, *, proxy=None):
        self._starts += 1
        proxy = proxy or self.cleanup.enter_context(Proxy(self.postgres.port))
        own = {
            "node.id": str(node_id),
            "log.dirs": str(self._folder / str(self._starts)),
            "ottla.cluster.database": proxy.route(self.services["ottla.cluster.database"]),
        }
        server = Server(BrokerConfig.from_properties(SETTINGS | self.services | own | (settings or {})))
        # These brokers have a long lease only to outlast a busy machine, so it must not stretch their other limits.
        lease_ms = server.config.integer("ottla.cluster.lease.ms")
        round_seconds = self.limits.get("round_seconds", 1 if lease_ms <= SHORT_LEASE_MS else None)
        limits = Limits.for_lease(lease_ms, stretch=1, round_seconds=round_seconds)
        server._engine.limits = replace(limits, **self.limits)
        await server.start()
        node = Node(server, proxy, await self.cleanup.enter_async_context(broker_at(server.address)))
        self.running.append(node)
        return node

    async def start_all(self, count, settings=None):
        return await asyncio.gather(*(self.start(node_id, settings) for node_id in range(1, count + 1)))

    async def stop(self, node):
        self.running.remove(node)
        await node.server.stop(0.5)

    async def crash(self, node):
        """End a broker without any further write to the database."""
        node.proxy.cut()
        node.control._fail(ClusterError("crashed by the test"))
        await self.stop(node)

    async def expire(self, node):
        """Do what the peers would do at the end of the lease."""
        await self.sql(f"update ottla.lease set fenced = true where node_id = {node.id}")
        for other in self.running:
            other.control._keeper.watch_now()

    async def sql(self, statement):
        return await asyncio.to_thread(self.postgres.sql, statement, self.services["ottla.cluster.database"])

    async def tool(self, work, *arguments, **options):
        """Run a function of `cluster.tools`."""
        async with existing_cluster(self.services) as services:
            services.database.limits = replace(COMMAND_LIMITS, **self.limits)
            return await work(services, *arguments, **options)

    async def accept_loss(self):
        return await self.tool(accept_loss, lambda _: lambda _: None, print, is_deep=False)

    async def admin(self, node):
        return await self.cleanup.enter_async_context(Admin(node.server.address))

    def routed(self):
        connection = RoutedConnection(lambda: [node.server.address for node in self.running])
        self.cleanup.push_async_callback(connection.close)
        return connection

    async def move(self, topic, node):
        """Make `node` the leader of the topic's first partition."""
        results = await (await self.admin(node)).replicas.reassign({TopicPartition(topic, 0): [node.id]})
        assert not any(results.values())
        await until(lambda: 0 in node.led(topic))


async def until_reported(nodes, text):
    async def is_reported():
        return text in "".join((await nodes.tool(read_health)).problems)

    await until(is_reported, text)


def clustered(test):
    """Run an asynchronous test that takes the `nodes` fixture."""

    async def run(nodes, **named):
        async with nodes.cleanup:
            try:
                await test(nodes, **named)
            finally:
                for node in list(nodes.running):
                    await nodes.crash(node)

    wrapper = functools.wraps(test)(lambda **named: asyncio.run(run(**named)))
    wrapper.__signature__ = inspect.signature(test)
    return wrapper
