"""`ottla cluster import` and `export`."""

import asyncio
import itertools
import os
import shutil
import stat
import sys
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.internal.framing import encode_metadata_record
from ottla.model import LATEST_TIMESTAMP
from ottla.server.broker.metadata.records import ConfigRecord, PartitionChangeRecord
from ottla.server.cluster.data import restore
from ottla.server.cluster.errors import ClusterError, StoreError
from ottla.server.cluster.tools import exporter, importer
from ottla.server.cluster.tools.export_directory import exporting_to
from ottla.server.engines.stopped_broker import open_stopped_broker
from ottla.server.server import StartError
from ottla.server.storage.logdir.directory import EXPORT_MARKER, LOCK_FILE
from tests.interop.brokers import KafkaBroker
from tests.server.cluster.brokers import Node
from tests.server.cluster.tools.harness import contents, files_of, fill, kafka_directories, serve
from tests.server.storage.logdir.golden import KEEP_TRANSACTIONS_OPEN
from tests.support.ports import free_ports
from tests.support.wire import broker_at

MORE_CASES = ("plain", "unclean", "metadata", "older", "groups", "two-nodes", "timestamps", "upgrade-levels-3.9-iv0")
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
"""For a directory with ACLs, which a cluster broker refuses to ignore."""


@pytest.fixture
def source(tmp_path):
    serve(tmp_path / "source", fill)
    return tmp_path / "source"


@contextmanager
def failing_after(count, module, name):
    real, calls = getattr(module, name), itertools.count()

    async def transfer(*arguments):
        if next(calls) >= count:
            raise StoreError("the store is down")
        return await real(*arguments)

    with patch.object(module, name, transfer):
        yield


@pytest.mark.parametrize(
    "case",
    [
        "transactions",
        "compacted",
        "torn",
        "multi-dir",
        *(pytest.param(one, marks=pytest.mark.soak) for one in MORE_CASES),
    ],
)
def test_kafkas_directories_survive_import_and_export(case, tmp_path, tool, cluster_settings):
    directories = kafka_directories(case, tmp_path / "source")
    files = files_of(tmp_path / "source")
    expected = serve(directories, contents, is_read_only=True)

    tool("import", *directories.split(","))
    assert files_of(tmp_path / "source") == files
    assert not tool("check", "--deep")["findings"]
    settings = cluster_settings | KEEP_TRANSACTIONS_OPEN | {"node.id": "7"} | (AUTHORIZER if case == "metadata" else {})
    assert serve(tmp_path / "cache", contents, settings) == expected

    tool("export", tmp_path / "out", "--node-id", 5)
    assert serve(tmp_path / "out", contents, {"node.id": "5"}, is_read_only=True) == expected


def test_an_open_transaction_and_its_offsets_commit_after_moving_both_ways(tmp_path, tool, cluster_settings):
    (port,) = free_ports(1)
    small = ("offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1")
    single, back = Node(tmp_path / "single", port, *small), Node(tmp_path / "back", port)
    clustered = Node(tmp_path / "clustered", port, *map("=".join, cluster_settings.items()))
    client = {"bootstrap.servers": single.address, "reconnect.backoff.max.ms": 200, "log_level": 0}
    producer = Producer(client | {"transactional.id": "t", "transaction.timeout.ms": 300_000})
    consumer = Consumer(client | {"group.id": "g", "enable.auto.commit": False})

    @contextmanager
    def running(node):
        node.start()
        try:
            yield
        finally:
            node.stop()

    def send(value):
        producer.produce("orders", value)
        assert producer.flush(60) == 0

    with running(single):
        producer.init_transactions(60)
        producer.begin_transaction()
        send(b"single")
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, 1)], consumer.consumer_group_metadata(), 60)
    tool("import", single.data)
    with running(clustered):
        send(b"cluster")
        assert "still running: 1" in tool("export", back.data, code=1)
    tool("export", back.data)
    with running(back):
        send(b"back")
        producer.commit_transaction(60)
        consumer.assign([TopicPartition("orders", 0, 0)])
        messages = consumer.consume(3, 60)
        assert [one.value() for one in messages] == [b"single", b"cluster", b"back"]
        assert messages[0].leader_epoch() < messages[1].leader_epoch() < messages[2].leader_epoch()
        assert consumer.committed([TopicPartition("orders", 0)], 60)[0].offset == 1
        consumer.close()


@pytest.mark.jvm
def test_kafka_and_ottla_both_continue_an_export(tmp_path, tool, cluster_settings):
    async def write(broker):
        await fill(broker, **{"min.insync.replicas": "2"})
        await broker.create("empty")
        await broker.delete_records("orders", 1)
        return await contents(broker)

    async def verify(broker):
        assert await contents(broker) == expected
        assert await broker.append("orders", b"c") == 2

    async def verify_kafka():
        async with broker_at(kafka.address) as broker, asyncio.timeout(60):
            for _, topic, _, number in expected:
                while (await broker.list_offset(topic, LATEST_TIMESTAMP, partition=number)).error_code:
                    await asyncio.sleep(0.2)
            await verify(broker)

    expected = serve(tmp_path / "cache", write, cluster_settings)
    kafka = KafkaBroker(tmp_path / "kafka", "log.retention.ms=-1")
    tool("export", kafka.data)
    serve(shutil.copytree(kafka.data, tmp_path / "copy"), verify)
    kafka.start()
    try:
        asyncio.run(verify_kafka())
    finally:
        kafka.kill()


def test_an_import_resumes_and_notices_changes_to_its_source(source, tmp_path, tool, cluster_settings):
    with failing_after(3, importer, "upload_segment"):
        assert "the store is down" in tool("import", source, code=3)
    with pytest.raises(StartError, match="incomplete"):
        serve(tmp_path / "cache", contents, cluster_settings)
    assert "incomplete" in tool("export", tmp_path / "out", code=1)
    segment_bytes = next(source.glob("orders-0/*.log")).stat().st_size
    serve(source, lambda broker: broker.append("orders", b"later"))

    assert tool("import", source)["reused_bytes"] == 2 * segment_bytes
    assert serve(tmp_path / "cache", contents, cluster_settings) == serve(source, contents)
    assert "already contains cluster" in tool("import", source, code=1)


def test_an_import_that_another_has_replaced_commits_nothing(source, tool, sql):
    async def upload_while_fenced(*arguments):
        await asyncio.to_thread(sql, "update lease set fenced = true")
        return await upload(*arguments)

    upload = importer.upload_segment
    with patch.object(importer, "upload_segment", upload_while_fenced):
        assert "has replaced this one" in tool("import", source, code=1)
    assert sql("select count(*) from segment") == "0"


def test_an_export_resumes_and_replaces_damaged_files(source, tmp_path, tool):
    out = tmp_path / "out"
    tool("import", source)
    with failing_after(3, exporter, "download_segment"):
        tool("export", out, code=3)
    with pytest.raises(StartError, match="incomplete export"):
        serve(out, contents)
    damaged = next(out.glob("*/*.log"))
    damaged.write_bytes(bytes(damaged.stat().st_size))

    assert tool("export", out)["reused_bytes"] == 2 * damaged.stat().st_size
    assert serve(out, contents) == serve(source, contents)
    assert "is not empty" in tool("export", out, code=1)


def test_an_export_resumes_after_restoring_the_tails(tmp_path, tool, cluster_settings):
    serve(tmp_path / "cache", fill, cluster_settings)
    with patch.object(exporter, "write_broker_files", side_effect=OSError("disk full")):
        tool("export", tmp_path / "out", code=1)
    tool("export", tmp_path / "out")
    assert serve(tmp_path / "out", contents) == serve(tmp_path / "cache", contents, cluster_settings)


def test_an_export_is_never_completed_after_a_broker_has_run(source, tmp_path, tool, cluster_settings):
    async def run_broker(*_):
        await asyncio.to_thread(serve, tmp_path / "cache", contents, cluster_settings)
        return {}

    tool("import", source)
    with patch.object(exporter, "download_tails", run_broker):
        assert "a broker started during the export" in tool("export", tmp_path / "out", code=1)
    assert "brokers have run since" in tool("export", tmp_path / "out", code=1)


def test_an_unusable_source_changes_nothing(source, tmp_path, tool, sql):
    assert "found no meta.properties" in tool("import", tmp_path / "missing", code=1)
    node = Node(tmp_path / "running", *free_ports(1))
    node.start()
    try:
        assert "in use" in tool("import", node.data, code=1)
    finally:
        node.kill()
    shutil.rmtree(source / "orders-3")
    assert "orders-3 is missing, and had records" in tool("import", source, code=1)
    assert sql("select count(*) from pg_tables where schemaname = 'ottla'") == "0"


def test_a_source_that_has_lost_its_oldest_segment_is_refused(tmp_path, tool):
    async def fill_three_segments(broker):
        await broker.create("orders", configs={"segment.bytes": str(1 << 20)})
        for _ in range(3):
            await broker.append("orders", bytes(600_000))

    serve(tmp_path / "source", fill_three_segments)
    for file in (tmp_path / "source/orders-0").glob(f"{0:020}.*"):
        file.unlink()
    assert "orders-0 has missing or damaged records" in tool("import", tmp_path / "source", code=1)


@pytest.mark.parametrize("elsewhere", ["tiered storage", "other brokers have replicas of orders-2"])
def test_a_source_that_may_have_records_elsewhere_is_refused(source, elsewhere):
    """Only Kafka writes such metadata."""

    async def open_logs():
        async with open_stopped_broker(BrokerConfig.from_properties({"log.dirs": str(source)})) as stopped:
            (topic,) = stopped.metadata.topics()
            if elsewhere == "tiered storage":
                record = ConfigRecord(
                    resource_type=2, resource_name="orders", name="remote.storage.enable", value="TRUE"
                )
            else:
                record = PartitionChangeRecord(topic_id=topic.topic_id, partition_id=2, replicas=[1, 2])
            stopped.metadata.replay(encode_metadata_record(record, 0))
            stopped.open_logs(converts_jafka=False)

    with pytest.raises(ClusterError, match=elsewhere):
        asyncio.run(open_logs())


def test_an_export_leaves_a_directory_alone_that_another_export_is_filling(source, tmp_path, tool):
    out = tmp_path / "out"
    tool("import", source)
    with exporting_to(str(out), "another cluster"):
        files = files_of(out)
        assert "in use by another process" in tool("export", out, code=1)
        assert files_of(out) == files


def test_an_export_does_not_advise_giving_up_a_tail_that_cannot_be_read_for_now(tmp_path, tool, cluster_settings):
    serve(tmp_path / "cache", fill, cluster_settings | {"ottla.cluster.inline.bytes.per.second": "0"})
    with failing_after(0, restore, "download_range"):
        error = tool("export", tmp_path / "out", code=3)
    assert "the store is down" in error and "accept-loss" not in error


def test_jafka_topics_are_converted_on_request(source, tmp_path, tool, cluster_settings):
    serve(source, partial(fill, topic="old", **{"ottla.format": "jafka"}))
    assert "--convert-jafka" in tool("import", source, code=1)
    tool("import", source, "--convert-jafka")
    assert serve(tmp_path / "cache", contents, cluster_settings) == serve(source, contents)
    assert serve(tmp_path / "cache", lambda broker: broker.append("old", b"c"), cluster_settings) == 2


def test_an_import_keeps_nothing_that_its_source_no_longer_has(source, tool, sql):
    with patch.object(importer._Import, "activate", side_effect=StoreError("interrupted")):
        tool("import", source, code=3)
    sql("update segment set checksums = 'else' where number = 0")
    sql("update segment set base_offset = 7, end_offset = 9 where number = 1")
    tool("import", source)
    assert sql("select count(*), max(end_offset) from segment") == "6|2"
    assert not tool("check", "--deep")["findings"]


@pytest.mark.parametrize("damage", ["segment", "tail"])
def test_an_export_of_damaged_data_fails(source, tmp_path, tool, sql, cluster_settings, damage):
    tool("import", source)
    if damage == "segment":
        sql("delete from segment where number = 0")
    else:
        serve(tmp_path / "cache", lambda broker: broker.append("orders", b"c"), cluster_settings)
        sql("update wal set inline_bytes = set_byte(inline_bytes, 15, 9)")  # the batch's own checksum omits its epoch
    error = tool("export", tmp_path / "out", code=1)
    assert "orders-0" in error and ("fails its checksum" in error) == (damage == "tail")


def test_an_import_fences_the_attempts_before_it(source, tool, sql):
    for _ in range(2):
        with failing_after(0, importer, "upload_segment"):
            tool("import", source, code=3)
    assert sql("select count(*), count(*) filter (where fenced) from lease") == "2|1"


@pytest.mark.skipif(sys.platform != "linux", reason="other systems sync with other calls")
def test_an_export_is_synced_before_it_counts_as_complete(source, tmp_path, tool, cluster_settings, monkeypatch):
    def state_of(path):
        """`path` may be a descriptor."""
        found = os.stat(path)
        is_directory = stat.S_ISDIR(found.st_mode)
        return found.st_ino, frozenset(os.listdir(path)) if is_directory else found.st_size

    def note_sync(descriptor):
        synced[(out / EXPORT_MARKER).exists()].append(state_of(descriptor))

    out, synced = tmp_path / "out", {True: [], False: []}
    tool("import", source)
    serve(tmp_path / "cache", lambda broker: broker.append("orders", b"c"), cluster_settings)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, note_sync)
    tool("export", out)

    written = [path for path in out.rglob("*") if path.name != LOCK_FILE]
    assert [path for path in written if state_of(path) not in synced[True]] == []
    assert synced[True][0] == (out.stat().st_ino, {EXPORT_MARKER, LOCK_FILE})
    assert synced[False][-2:] == [state_of(out), state_of(tmp_path)]
