"""PostgreSQL on a small file system, which producers fill to its last block."""

import asyncio
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from ottla.cluster.data import maintenance, reserve
from ottla.cluster.tools.health import read_health
from tests.cluster.control.harness import Nodes, clustered, until_reported
from tests.cluster.services import Postgres
from tests.support.polling import until

DISK_BYTES = 200 << 20
SMALL, LARGE = 16_000, 900_000
PROMPT = {"log.retention.check.interval.ms": "500", "ottla.cluster.delete.delay.ms": "0"}


@contextmanager
def small_disk(path):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", path], check=False).returncode:
        pytest.skip("needs the right to mount a file system")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


@pytest.fixture
def nodes(tmp_path, store_url, monkeypatch):
    """The whole data directory is on the small disk, except PostgreSQL's log."""
    monkeypatch.setattr(maintenance, "COLLECT_INTERVAL_MS", 500)
    monkeypatch.setattr("ottla.cluster.control.monitor.MAX_INTERVAL_SECONDS", 0.5)
    with Postgres() as server:
        url, data, original = server.create_database(), server.directory / "data", server.directory / "original"
        server.stop()
        data.rename(original)
        data.mkdir()
        with small_disk(data):
            (data / "pg_wal").symlink_to((original / "pg_wal").rename(server.directory / "pg_wal"))
            subprocess.run(["cp", "-aT", original, data], check=True)
            server.start()
            yield Nodes(tmp_path, server, {"ottla.cluster.database": url, "ottla.cluster.store": store_url} | PROMPT)
            server.stop()


def free_bytes(nodes):
    return shutil.disk_usage(nodes.postgres.directory / "data").free


class Application:
    """Writes numbered records with librdkafka, which retries for as long as the database is full."""

    def __init__(self, nodes, size_bytes):
        self._nodes, self.size_bytes = nodes, size_bytes
        self._servers = {"bootstrap.servers": ",".join(node.server.address for node in nodes.running)}
        self._producer = Producer(self._servers | {"enable.idempotence": True, "batch.size": 100_000})
        self._admin = AdminClient(self._servers)
        self._counts = {"old": 0, "new": 0}

    async def create_topics(self, partitions):
        self._partitions = partitions
        await finished(self._admin.create_topics([NewTopic(name, partitions, 1) for name in self._counts]))

    async def expire(self, setting, value):
        entry = ConfigEntry(setting, str(value), incremental_operation=AlterConfigOpType.SET)
        topic = ConfigResource("topic", "old", incremental_configs=[entry])
        await finished(self._admin.incremental_alter_configs([topic]))

    async def delete(self):
        self._producer.purge()
        await finished(self._admin.delete_topics(["old"]))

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
        await until(lambda: free_bytes(self._nodes) > reserve.MIN_BYTES // 2, "the reserve")

    async def verify(self, topic):
        consumer = Consumer(self._servers | {"group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(self._partitions)])
        records = await asyncio.to_thread(consumer.consume, self._counts[topic], 60)
        await asyncio.to_thread(consumer.close)
        places = {int(record.key()): (record.offset(), record.partition()) for record in records}
        assert places == {number: divmod(number, self._partitions) for number in range(self._counts[topic])}


async def finished(futures):
    await asyncio.gather(*map(asyncio.wrap_future, futures.values()))


async def start(nodes, size_bytes, partitions=2):
    await nodes.start_all(2)
    application = Application(nodes, size_bytes)
    await application.create_topics(partitions)
    return application


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (LARGE, SMALL),
        *(pytest.param(*sizes, marks=pytest.mark.soak) for sizes in [(SMALL, LARGE), (SMALL, SMALL), (LARGE, LARGE)]),
    ],
)
@pytest.mark.usefixtures("database_store")
@clustered
async def test_retention_frees_a_full_database(nodes, before, after):
    application = await start(nodes, before)
    leases = [node.lease.incarnation_id for node in nodes.running]
    await application.fill("old")
    await nodes.sql("checkpoint")  # with no space at all, this would crash the server
    await application.expire("retention.bytes", 10 << 20)
    application.size_bytes = after
    await application.write("new", 40)
    await application.verify("new")
    await until(lambda: not any(node.server.readiness_problems() for node in nodes.running))
    assert [node.lease.incarnation_id for node in nodes.running] == leases
    await application.fill("new")  # the reserve is still there for the next time


@pytest.mark.usefixtures("database_store")
@clustered
async def test_brokers_and_the_server_restart_on_a_full_disk_and_notice_added_space(nodes):
    application = await start(nodes, LARGE)
    await application.fill("old")
    await asyncio.to_thread(nodes.postgres.stop)
    await asyncio.to_thread(nodes.postgres.start)
    await nodes.crash(first := nodes.running[0])
    await nodes.expire(first)
    restarted = await nodes.start(first.id)
    await until_reported(nodes, f"{first.id}: the database's disk has filled up")
    assert not restarted.led("new"), "a handover cannot finish while a write waits"
    await until(lambda: free_bytes(nodes) > reserve.MIN_BYTES // 2)

    remount = ["mount", "-o", f"remount,size={2 * DISK_BYTES}", nodes.postgres.directory / "data"]
    await asyncio.to_thread(subprocess.run, remount, check=True)
    await application.write("old", 20)
    await application.verify("old")

    async def is_healthy():
        return not (await nodes.tool(read_health)).problems

    await until(is_healthy)
    assert int(await nodes.sql("select pg_relation_size('ottla.reserve')")) == reserve.MIN_BYTES


@pytest.mark.soak
@pytest.mark.usefixtures("database_store")
@clustered
async def test_retention_frees_a_database_that_is_full_of_unsealed_records(nodes, caplog):
    application = await start(nodes, SMALL, partitions=60)
    await application.fill("old")
    await application.write("old", 50, unless=lambda: "waiting writes keep" in caplog.text)
    assert "waiting writes keep" in caplog.text
    await application.expire("retention.ms", 1000)
    await application.write("new", 40)
    await application.verify("new")


@pytest.mark.soak
@pytest.mark.parametrize("size_bytes", [SMALL, LARGE])
@pytest.mark.usefixtures("database_store")
@clustered
async def test_deleting_a_topic_frees_a_full_database(nodes, size_bytes):
    application = await start(nodes, size_bytes)
    await application.fill("old")
    await application.delete()
    await application.write("new", 60)
    await application.verify("new")


@pytest.mark.soak
@pytest.mark.usefixtures("seaweedfs")
@clustered
async def test_records_go_to_the_object_store_while_the_database_is_full(nodes, caplog):
    application = await start(nodes, SMALL)
    for topic in ("old", "new"):  # too little for any partition to be sealed
        await application.write(topic, 110)
        await application.verify(topic)
    assert "disk is full" in caplog.text
