"""The data plane behind a whole broker: startup refusals, and requests that wait for the services."""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest

from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from ottla.errors import KafkaStorageError, RequestTimedOut
from ottla.model import EARLIEST_TIMESTAMP
from ottla.server.server import Server, StartError
from tests.server.cluster.brokers import LONG_LEASE
from tests.server.cluster.data.harness import LARGE, TP
from tests.server.cluster.proxy import Proxy
from tests.support.polling import until
from tests.support.wire import broker_at


@asynccontextmanager
async def broker(directory, settings):
    own = {"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": str(directory)}
    server = Server(BrokerConfig.from_properties(own | LONG_LEASE | settings))
    await server.start()
    try:
        async with broker_at(server.address) as client:
            yield client, server._engine
    finally:
        await server.stop()


async def start_and_stop(directory, settings):
    async with broker(directory, settings):
        pass


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"ottla.cluster.store": ""}, "ottla.cluster.store: required"),
        ({"ottla.cluster.database": ""}, "ottla.cluster.database: required"),
        ({"ottla.flush.policy": "os"}, "ottla.flush.policy"),
        ({"listeners": "PLAINTEXT://127.0.0.1:0,LITE://127.0.0.1:0"}, "cannot redirect"),
    ],
)
def test_settings_that_a_cluster_cannot_honour_are_refused(cluster_settings, settings, message):
    with pytest.raises(ConfigError, match=message):
        BrokerConfig.from_properties(cluster_settings | settings)


def test_a_missing_extra_is_named(cluster_settings, monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(ConfigError, match=r"\[cluster\]"):
        BrokerConfig.from_properties(cluster_settings)


def test_a_single_broker_imports_nothing_of_the_cluster():
    program = """
import asyncio, sys, ottla.cli.serve.command
from ottla.testing import running_broker
async def main():
    async with running_broker():
        print({"asyncpg", "obstore", "ottla.server.cluster"} & set(sys.modules))
asyncio.run(main())
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"


def test_data_directories_and_caches_are_never_confused(tmp_path, postgres, database_url, cluster_settings):
    async def scenario():
        await start_and_stop(tmp_path / "single", {})
        before = set(tmp_path.rglob("*"))
        with pytest.raises(StartError, match="not a cluster broker's cache"):
            await start_and_stop(tmp_path / "single", cluster_settings)
        assert set(tmp_path.rglob("*")) == before
        assert not postgres.sql("select to_regnamespace('ottla')", database_url)
        async with broker(tmp_path / "cache", cluster_settings):
            with pytest.raises(StartError, match="in use by another broker"):
                await start_and_stop(tmp_path / "cache", cluster_settings | {"node.id": "2"})
        with pytest.raises(StartError, match="is the cache of a cluster broker"):
            await start_and_stop(tmp_path / "cache", {})

    asyncio.run(scenario())


def test_a_new_broker_serves_sealed_records_once_the_store_responds(tmp_path, cluster_settings, seaweedfs, store_url):
    async def scenario(proxy):
        async with broker(tmp_path / "old", cluster_settings) as (client, engine):
            await client.create("t", configs={"segment.bytes": "1048576", "retention.ms": "-1"})
            for _ in range(7):
                await client.append("t", LARGE)
            await until(lambda: len(engine.log.led(TP).sealed) == 2)
        settings = cluster_settings | {"ottla.cluster.store": proxy.route(store_url)}
        async with broker(tmp_path / "new", settings) as (client, _):
            await client.append("t", b"tail")
            proxy.cut()
            assert (await client.fetch("t", 0, max_wait_ms=30_000)).error_code == KafkaStorageError.code
            assert (await client.list_offset("t", 0)).error_code == KafkaStorageError.code
            assert await client.read_all("t", start=6) == [(6, LARGE), (7, b"tail")]
            proxy.restore()
            assert (await client.list_offset("t", 0)).offset == 0
            assert LARGE in bytes((await client.fetch("t", 3, max_wait_ms=30_000)).records)

    with Proxy(seaweedfs.port) as proxy:
        asyncio.run(scenario(proxy))


def test_delete_records_waits_for_its_commit_and_spares_later_records(tmp_path, cluster_settings):
    async def delete_all(peer, timeout_ms):
        topic = DeleteRecordsTopic(name="t", partitions=[DeleteRecordsPartition(partition_index=0, offset=-1)])
        row = (
            (await peer.request(DeleteRecordsRequest(topics=[topic], timeout_ms=timeout_ms), 2)).topics[0].partitions[0]
        )
        return row.error_code, row.low_watermark

    async def scenario():
        async with broker(tmp_path, cluster_settings) as (client, engine):
            await client.create("t")
            await client.append("t", b"old")
            async with engine.log.leadership.writer._lock:  # a slow commit
                appending = asyncio.create_task(client.append("t", b"new"))
                await until(lambda: engine.log.offsets(TP).log_end_offset == 2)
                deleting = asyncio.create_task(delete_all(await client.connect(), 30_000))
                await until(lambda: engine.log.led(TP).start_change)
                assert await delete_all(await client.connect(), 10) == (RequestTimedOut.code, -1)
            assert await asyncio.gather(deleting, appending) == [(0, 1), 1]
            assert (await client.list_offset("t", EARLIEST_TIMESTAMP)).offset == 1

    asyncio.run(scenario())
