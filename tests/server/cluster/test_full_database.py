"""PostgreSQL on a small file system, which producers fill to its last block unless the cluster has a cap."""

import asyncio
import os
import subprocess
from contextlib import contextmanager

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.server.cluster.tools.health import read_health
from tests.server.cluster.control.harness import Nodes, clustered, until_reported
from tests.server.cluster.services import Postgres
from tests.support.polling import until

pytestmark = pytest.mark.postgres

DISK_BYTES = 120 << 20
SMALL, LARGE = 16_000, 900_000


@contextmanager
def small_disk(path):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", path], check=False).returncode:
        pytest.skip("needs the right to mount a file system")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


@pytest.fixture
def nodes(tmp_path, store_url):
    """The whole data directory is on the small disk, except PostgreSQL's log."""
    with Postgres() as server:
        url, data, original = server.create_database(), server.directory / "data", server.directory / "original"
        server.stop()
        data.rename(original)
        data.mkdir()
        with small_disk(data):
            (data / "pg_wal").symlink_to((original / "pg_wal").rename(server.directory / "pg_wal"))
            subprocess.run(["cp", "-aT", original, data], check=True)
            server.start()
            nodes = Nodes(tmp_path, server, {"ottla.cluster.database": url, "ottla.cluster.store": store_url})
            nodes.limits["round_seconds"] = 0.5
            yield nodes
            server.stop()


class Application:
    """Writes numbered records with librdkafka, which retries for as long as the database is full."""

    def __init__(self, nodes, size_bytes):
        self._nodes, self.size_bytes = nodes, size_bytes
        self._servers = {"bootstrap.servers": ",".join(node.server.address for node in nodes.running)}
        self._producer = Producer(self._servers | {"enable.idempotence": True, "batch.size": 100_000})
        self._admin = AdminClient(self._servers)
        self._counts = {"t": 0}

    async def create_topics(self, partitions):
        self._partitions = partitions
        await finished(self._admin.create_topics([NewTopic(name, partitions, 1) for name in self._counts]))

    async def write(self, topic, megabytes, *, unless=lambda: False):
        for _ in range(megabytes):
            for _ in range(1_000_000 // self.size_bytes):
                number = self._counts[topic]
                self._producer.produce(topic, os.urandom(self.size_bytes), str(number), number % self._partitions)
                self._counts[topic] += 1
            await until(lambda: not self._producer.flush(0) or unless(), "the acknowledgements")
            if len(self._producer):
                return

    async def fill(self, topic):
        def is_refused():
            return any("is full" in "".join(node.server.readiness_problems()) for node in self._nodes.running)

        await self.write(topic, DISK_BYTES >> 20, unless=is_refused)
        assert is_refused()

    async def verify(self, topic):
        consumer = Consumer(self._servers | {"group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(self._partitions)])
        records = await asyncio.to_thread(consumer.consume, self._counts[topic], 60)
        await asyncio.to_thread(consumer.close)
        places = {int(record.key()): (record.offset(), record.partition()) for record in records}
        assert places == {number: divmod(number, self._partitions) for number in range(self._counts[topic])}


async def finished(futures):
    await asyncio.gather(*map(asyncio.wrap_future, futures.values()))


async def start(nodes, size_bytes, settings=None):
    await nodes.start_all(2, settings)
    application = Application(nodes, size_bytes)
    await application.create_topics(2)
    return application


@pytest.mark.parametrize("size_bytes", [LARGE, pytest.param(SMALL, marks=pytest.mark.soak)])
@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_full_disk_is_reported_loses_nothing_and_recovers_with_added_space(nodes, size_bytes):
    async def is_healthy():
        return not (await nodes.tool(read_health)).problems

    application = await start(nodes, size_bytes)
    await application.fill("t")
    await until_reported(nodes, "is full")
    remount = ["mount", "-o", f"remount,size={3 * DISK_BYTES}", nodes.postgres.directory / "data"]
    await asyncio.to_thread(subprocess.run, remount, check=True)
    await application.write("t", 10)
    await application.verify("t")
    await until(is_healthy)


@pytest.mark.parametrize("size_bytes", [SMALL, pytest.param(LARGE, marks=pytest.mark.soak)])
@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_cap_keeps_the_disk_from_filling(nodes, size_bytes, caplog):
    nodes.limits["short_delete_delay_ms"] = 0
    cap = {"ottla.cluster.max.total.bytes": str(DISK_BYTES // 8), "ottla.size.cap.policy": "delete"}
    application = await start(nodes, size_bytes, cap)
    await application.write("t", DISK_BYTES >> 20)
    assert "is full" not in caplog.text
