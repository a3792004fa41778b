"""Data planes on real services. The test takes the place of the control plane and runs the periodic jobs itself."""

import asyncio
import functools
from dataclasses import replace
from uuid import uuid4

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.records.reading import decode
from ottla.model import IsolationLevel, ProducerIdentity, TopicId, TopicPartition, TxnMarker
from ottla.server.broker.runtime.loop import LoopOffload
from ottla.server.cluster.data import history, manifest, pager
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.log import ClusterLog
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.ownership import Assignment, assign_partitions
from ottla.server.cluster.services import open_services
from ottla.server.storage_interface import Pending, ReadLimit
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.engines.conformance import bytes_of
from tests.support.batches import writable_batch
from tests.support.polling import until

TP, OTHER = TopicPartition("t", 0), TopicPartition("t", 1)
BUDGET = "ottla.cluster.inline.bytes.per.second"
LARGE = b"x" * 300_000
"""Too large to be committed inline."""


def on_loop(test):
    """Run a coroutine test on the event loop of its `cluster` fixture."""
    return functools.wraps(test)(lambda **fixtures: fixtures["cluster"].run(test(**fixtures)))


def use_small_pages(patch):
    """Keep one segment row in memory, and the others in pages of three."""
    for module in (manifest, pager):
        patch.setattr(module, "RESIDENT_ROWS", 1)
    for module in (history, pager):
        patch.setattr(module, "PAGE_ROWS", 3)


def transactional(producer_id):
    return {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}


def topic_id(partition):
    return TopicId(partition.topic.encode().ljust(16)[:16])


async def settled(ticket):
    done = asyncio.Event()
    ticket.on_done(done.set)
    async with asyncio.timeout(60):
        await done.wait()
    return ticket


async def durable(ticket):
    if (await settled(ticket)).error is not None:
        raise ticket.error
    return ticket


async def completed(operation, *arguments):
    while True:
        try:
            return operation(*arguments)
        except Pending as pending:
            await durable(pending.ticket)


class Node:
    """One broker's data plane. `events` lists what it reported about its lease."""

    def __init__(self, cluster, services, settings):
        self.cluster, self.services, self.store = cluster, services, services.store
        self.lease = uuid4()
        self.events, self.expected_retries = [], []
        self.cache = CacheDirectory(str(cluster.directory / self.lease.hex), cluster.offload)
        self.cache.open()
        config = BrokerConfig.from_properties({"ottla.cluster.delete.delay.ms": "0", **settings})
        self.log = ClusterLog(config, cluster.clock, cluster.offload, services, self.cache)
        self.log.attach(self.lease, self)
        self.jobs = self.log.leadership.maintenance

    def on_fenced(self):
        self.events.append("fenced")

    def on_regression(self, reason):
        self.events.append("regression")

    def on_storage_failure(self, reason):
        self.events.append(reason)

    def on_discarded(self, partitions, error):
        self.events.append((set(partitions), str(error)))

    def on_cache_lost(self, partitions):
        self.events.append(set(partitions))

    def expect_retry(self, *retry):
        self.expected_retries.append(retry)

    def change_limits(self, **changes):
        self.services.database.limits = replace(self.services.database.limits, **changes)

    async def lead(self, *partitions):
        self.cluster.epoch += 1
        self.epoch = self.cluster.epoch
        async with self.cluster.session.use() as connection:
            await assign_partitions(
                connection, [Assignment(topic_id(one), one.partition, self.lease, self.epoch) for one in partitions]
            )
        for partition in partitions:
            self.log.create(partition, topic_id(partition), self.cluster.config)
        for ticket in [self.log.lead(partition, self.epoch) for partition in partitions]:
            await durable(ticket)

    def append(self, value, partition=TP, *, key=None, timestamp_ms=None, **producer):
        records = writable_batch(value, key=key, timestamp_ms=timestamp_ms or self.cluster.clock.wall_ms(), **producer)
        return self.log.begin_append(partition, records, self.epoch)

    async def write(self, *values, partition=TP, **options):
        for value in values:
            await durable(self.append(value, partition, **options))

    def end_transaction(self, producer_id, *, is_commit):
        return self.log.append_marker(TP, TxnMarker(ProducerIdentity(producer_id, 0), is_commit, 0, 1), self.epoch)

    async def seal(self, partition=TP):
        self.log.log(partition).roll()
        await self.jobs.seal()

    async def values(self, partition=TP):
        """Return what a read_committed consumer gets from the start of the log."""
        offsets = self.log.offsets(partition)
        offset, end, values = offsets.log_start_offset, offsets.last_stable_offset, []
        while offset < end:
            result = self.log.read(partition, offset, ReadLimit(1 << 20, end, True))
            if result.pending is not None:
                await durable(result.pending)
                continue
            assert result.size_bytes, f"a consumer is stuck at offset {offset}"
            decoded = decode(
                bytes_of(result),
                offset,
                end,
                isolation_level=IsolationLevel.READ_COMMITTED,
                last_stable_offset=end,
                aborted_transactions=result.aborted_transactions,
            )
            assert decoded.next_fetch_offset > offset, f"a consumer cannot decode the batch at offset {offset}"
            values += [record.value for record in decoded.records]
            offset = decoded.next_fetch_offset
        return values

    def hold_next_upload(self):
        """Delay the response to the next PUT. Returns an event for its arrival in the store and one to release it."""
        stored, release, put = asyncio.Event(), asyncio.Event(), self.store.put

        async def held(key, data, **options):
            self.store.put = put
            await put(key, data, **options)
            stored.set()
            await release.wait()

        self.store.put = held
        return stored, release


class Cluster:
    def __init__(self, runner, directory, database_url, store_url):
        self.run, self.directory = runner.run, directory
        self.database_url, self.store_url = database_url, store_url
        self.offload = LoopOffload(runner.get_loop())
        self.clock, self.config, self.epoch = ManualClock(START_WALL_MS), LogConfig(), -1
        self.nodes = []
        self.limits = {}
        """The fields of `Limits` that differ for the nodes that start from now on."""
        self.services = None

    async def start(self, *partitions, database_url=None, store_url=None, settings=None):
        """Start a node with an empty cache that leads the partitions."""
        if self.services is None:
            self.services = await open_services(self.database_url, self.store_url)
            self.session = self.services.database.session()
        limits = replace(COMMAND_LIMITS, **self.limits)
        services = await open_services(database_url or self.database_url, store_url or self.store_url, limits=limits)
        node = Node(self, services, settings or {})
        self.nodes.append(node)
        await self.sql("insert into lease (id, node_id) values ($1, $2)", node.lease, len(self.nodes))
        await node.lead(*partitions)
        services.store.requests.clear()
        return node

    async def fence(self, node):
        await self.sql("update lease set fenced = true where id = $1", node.lease)

    async def fail_over(self, node, *partitions):
        """Stop a node without draining it, and return its successor."""
        await node.log.close()
        node.services.database.close()
        await self.fence(node)
        return await self.start(*(partitions or [TP]))

    async def sql(self, statement, *arguments):
        async with self.session.use() as connection:
            return await connection.fetchval(statement, *arguments)

    async def count(self, rows):
        return await self.sql(f"select count(*) from {rows}")

    async def until_exists(self, rows):
        await until(lambda: self.count(rows), rows)

    async def objects(self):
        return [found.key async for page in self.services.store.list(self.services.key_prefix) for found in page]

    async def close(self):
        for node in self.nodes:
            await node.log.close()
            node.services.database.close()
            node.cache.close()
        if self.services is not None:
            self.services.database.close()
        self.offload.close()
