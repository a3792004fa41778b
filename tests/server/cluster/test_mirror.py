"""A cluster as the target of a mirror."""

from contextlib import aclosing

import pytest

from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.protocol.mirror import CopiedPartition
from ottla.model import EARLIEST_TIMESTAMP, TopicPartition
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror.side import Copy, Side
from tests.cli.harness import Ottla
from tests.common.security.support import asynchronous
from tests.server.cluster.brokers import Cluster
from tests.server.metrics.harness import monitored
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import broker_at
from tests.toolkit.mirror.crashes import check_copy_through_crashes
from tests.toolkit.mirror.harness import Pair

ORDERS = TopicPartition("orders", 0)


def test_the_copy_survives_crashes_of_the_source_the_copier_and_a_broker(tmp_path, cluster_settings):
    with Cluster(tmp_path, cluster_settings, node_ids=(1, 2)) as cluster:

        def crash():
            cluster.kill()
            cluster.start()

        check_copy_through_crashes(tmp_path, cluster.addresses, crash)


@pytest.mark.slow
def test_keys_are_erased_before_and_after_the_promotion(tmp_path, cluster_settings, capsys, monkeypatch):
    ottla = Ottla(capsys, monkeypatch)
    with (
        EmbeddedBroker() as source,
        Cluster(tmp_path, cluster_settings, "log.cleaner.backoff.ms=100", node_ids=(1, 2)) as cluster,
    ):

        def erase(key):
            result = ottla("topics", "erase", "orders", "--key", key, "-b", cluster.addresses)
            assert result.code == 0, result.err
            return ottla("consume", "orders", "--until", "end", "-b", cluster.addresses).out

        source.create_topic("orders", 2, configs={"cleanup.policy": "compact", "min.compaction.lag.ms": 3_600_000})
        for partition in (0, 1):
            for key, value in [("ann", "first"), ("bob", "second"), ("eve", "kept"), ("ann", None)]:
                source.produce("orders", value, key=key, partition=partition)
        pair = Pair(source, cluster, ottla)
        pair.copy()
        assert "first" not in erase("ann")
        pair.promote()
        left = erase("bob")
        assert (left.count("second"), left.count("kept")) == (0, 2)


@asynchronous
async def test_every_broker_discards_its_block_of_producer_ids(tmp_path, cluster_settings):
    async with (
        monitored(tmp_path / "1", cluster_settings) as first,
        monitored(tmp_path / "2", {**cluster_settings, "node.id": "2"}) as second,
        aclosing(Side(first.address)) as one,
        aclosing(Side(second.address)) as other,
    ):
        assert await other.admin.acquire_producer_id() == 0
        await one.raise_producer_ids(0)
        assert await other.admin.acquire_producer_id() == 2**40


@pytest.mark.parametrize("waits_for_sealing", [False, True])
@asynchronous
async def test_gaps_that_roll_segments_survive_the_loss_of_the_cache(tmp_path, cluster_settings, waits_for_sealing):
    start, later = 5_000_000_000, 8_000_000_000
    async with monitored(tmp_path / "1", cluster_settings) as broker, aclosing(Side(broker.address)) as side:
        await side.raise_producer_ids(0)
        topic = await side.admin.create_topic("orders", configs={"ottla.mirror": MirrorMark("a", "b").format()})
        records = memoryview(batch(b"a", base_offset=start) + batch(b"b", base_offset=later))
        copy = Copy(topic.topic_id, CopiedPartition(expected_end=0, source_start=start), records)
        assert (await side.send({ORDERS: copy}, deadline=None))[ORDERS].log_start == start
        if waits_for_sealing:  # otherwise the records are usually still in the WAL
            await until(lambda: broker._engine.log.led(ORDERS).sealed)
    async with monitored(tmp_path / "2", cluster_settings) as broker, broker_at(broker.address) as wire:
        assert (await wire.list_offset("orders", EARLIEST_TIMESTAMP)).offset == start
        assert await wire.read_all("orders", start=start) == [(start, b"a"), (later, b"b")]
