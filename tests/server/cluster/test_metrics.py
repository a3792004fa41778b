"""Metrics of a cluster, where a group's coordinator does not lead all of the group's partitions."""

import os
import time

from ottla.client import Admin, OffsetAndMetadata, Producer, TopicPartition
from tests.common.security.support import asynchronous
from tests.server.cluster.brokers import LONG_LEASE
from tests.server.metrics.harness import Samples, monitored


@asynchronous
async def test_each_series_is_reported_once_and_lag_covers_remote_partitions(tmp_path, cluster_settings, monkeypatch):
    for limit in ("lag.LOOKUP_SECONDS", "remote_logs.TIMEOUT_SECONDS"):  # a scrape omits what takes longer
        monkeypatch.setattr(f"ottla.server.metrics.{limit}", 60)
    settings = {**cluster_settings, **LONG_LEASE, "offsets.topic.num.partitions": "1"}
    async with (
        monitored(tmp_path / "1", settings) as first,
        monitored(tmp_path / "2", {**settings, "node.id": "2"}) as second,
        Admin(second.address) as admin,
    ):
        await admin.create_topic("orders", partitions=4, configs={"ottla.required.groups": "late"})
        async with Producer(second.address) as producer:
            for number in range(4):
                for hours in (2, 1):
                    timestamp_ms = int(time.time() - hours * 3600) * 1000
                    await producer.enqueue("orders", os.urandom(300_000), partition=number, timestamp_ms=timestamp_ms)
        before_any_group = Samples((await first.metrics.render() + await second.metrics.render()).decode())
        await admin.groups.commit("g", {TopicPartition("orders", number): OffsetAndMetadata(1) for number in range(4)})
        samples = Samples((await first.metrics.render() + await second.metrics.render()).decode())
    assert 0 not in samples("kafka_topic_partitions", topic="orders")
    assert samples("kafka_topic_partition_current_offset", topic="orders") == [2] * 4
    assert before_any_group("kafka_consumergroup_lag") == [2] * 4
    assert samples("kafka_consumergroup_lag", consumergroup="late") == [2] * 4
    assert samples("kafka_consumergroup_lag", consumergroup="g") == [1] * 4
    hours = [round(seconds / 3600) for seconds in samples("ottla_consumergroup_lag_seconds")]
    assert sorted(hours) == [1] * 4 + [2] * 4
    assert min(samples("ottla_cluster_commit_duration_seconds_count")) > 0
    assert min(samples("ottla_cluster_upload_duration_seconds_count")) > 0


@asynchronous
async def test_a_cap_is_reported_with_its_usage(tmp_path, cluster_settings, database_store):
    settings = {**cluster_settings, **LONG_LEASE, "ottla.cluster.max.total.bytes": "5000000"}
    async with monitored(tmp_path, settings) as server:
        async with Admin(server.address) as admin, Producer(server.address) as producer:
            await admin.create_topic("orders")
            await producer.send_and_wait("orders", os.urandom(1000))
        await server.control.leadership.log.leadership.maintenance.cap.check()
        samples = Samples((await server.metrics.render()).decode())
    assert samples("ottla_log_cap_bytes") == [5_000_000]
    assert 1000 < samples("ottla_log_cap_used_bytes")[0] < samples("ottla_cluster_cap_occupied_bytes")[0]
