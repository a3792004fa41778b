"""Short-lived brokers, and what a client sees on them."""

import asyncio
import tarfile

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import NotLeaderOrFollower
from ottla.model import LATEST_TIMESTAMP
from ottla.server.server import Server
from tests.server.cluster.brokers import LONG_LEASE
from tests.support.pages import ROOT
from tests.support.polling import until
from tests.support.wire import batches_of, broker_at

SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0",
    "log.initial.task.delay.ms": "3600000",
    "log.cleaner.backoff.ms": "3600000",
    **LONG_LEASE,
}


def serve(directory, work, settings=None, **options):
    """Start a broker, return `await work(broker)` and stop it."""

    async def run():
        server = Server(
            BrokerConfig.from_properties(SETTINGS | {"log.dirs": str(directory)} | (settings or {})), **options
        )
        await server.start()
        try:
            async with broker_at(server.address) as broker:
                return await work(broker)
        finally:
            await server.stop()

    return asyncio.run(run())


def kafka_directories(case, folder):
    with tarfile.open(ROOT / f"tests/golden/directories/{case}.tar.gz") as archive:
        archive.extractall(folder, filter="fully_trusted")
    return ",".join(str(path) for path in sorted(folder.glob("kafka-logs*")) if "controller" not in path.name)


def files_of(folder):
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in folder.rglob("*")}


async def contents(broker):
    """Return the ids, offsets, records and aborted transactions of all topics that are not internal."""
    metadata = await broker.request(MetadataRequest(topics=None), 12)
    return {
        (metadata.cluster_id, topic.name, topic.topic_id, number): await _log(broker, topic.name, number)
        for topic in metadata.topics
        if not topic.is_internal
        for number in range(len(topic.partitions))
    }


async def _log(broker, topic, number):
    async def fetch(offset, isolation_level):
        wanted = FetchPartition(partition=number, fetch_offset=offset, partition_max_bytes=1 << 24)
        topics = [FetchTopic(topic=topic, partitions=[wanted])]
        request = FetchRequest(topics=topics, isolation_level=isolation_level, min_bytes=1, max_wait_ms=100)
        (row,) = (await broker.request(request, 11)).responses[0].partitions
        assert row.error_code == 0
        return row

    async def is_loaded():
        row = await broker.list_offset(topic, LATEST_TIMESTAMP, partition=number)
        return row.error_code != NotLeaderOrFollower.code

    async with asyncio.timeout(60):
        await until(is_loaded, f"{topic}-{number} is loaded")
        start, end = await broker.bounds(topic, number)
        offset, stable, records, aborted = start, end, [], set()
        while offset < end:
            row = await fetch(offset, 0)
            stable = row.last_stable_offset
            if offset < stable and any(batch.is_transactional for batch in batches_of(row)):
                aborted |= {
                    (one.producer_id, one.first_offset) for one in (await fetch(offset, 1)).aborted_transactions
                }
            for batch in batches_of(row):
                records += [(one.offset, one.key, one.value) for one in batch.records() if one.offset >= start]
                offset = batch.next_offset
    return start, end, stable, records, aborted


async def fill(broker, topic="orders", **configs):
    await broker.create(topic, partitions=6, configs=configs)
    for number in range(6):
        await broker.append(topic, b"a", b"b", partition=number)
