"""Single faults that only separate hosts can show, because the kernel must not know of them."""

import asyncio
import os
import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from tests.server.cluster.hosts.network import LARGE
from tests.server.cluster.hosts.site import bootstrap, running_site
from tests.support.polling import wait_until
from tests.support.wire import broker_at

pytestmark = [pytest.mark.soak, pytest.mark.postgres, pytest.mark.seaweedfs, pytest.mark.jvm, pytest.mark.timeout(600)]
STALLED = "select true from pg_stat_activity where wait_event = 'ClientWrite'"


def client(*brokers, **settings):
    named = {name.replace("_", "."): value for name, value in settings.items()}
    return {"bootstrap.servers": bootstrap(brokers), "log_level": 0, **named}


def write(brokers, count, seconds):
    """Send records of 100 kB, ten at a time, and return how many were acknowledged in time."""
    producer = Producer(client(*brokers, enable_idempotence=True, batch_size=50_000))
    errors, deadline = [], time.monotonic() + seconds
    while len(errors) < count and time.monotonic() < deadline:
        for _ in range(10):
            producer.produce("t", os.urandom(100_000), on_delivery=lambda error, _: errors.append(error))
        producer.flush(max(deadline - time.monotonic(), 0))
    producer.purge()
    return errors.count(None)


def fill_and_restart(site, **settings):
    """Leave b1 running with an empty cache, and with sealed segments that exceed a socket's buffer."""
    site.start("b1")
    site.administer(lambda admin: admin.create_topic("t", partitions=1, configs={"segment.bytes": "4000000"}))
    assert write(["b1"], 80, 60) == 80
    wait_until(lambda: site.sql("select count(*) from ottla.segment") != "0")
    site.brokers["b1"].stop()
    site.settings |= settings
    site.start("b1")


def reader_of(*brokers):
    reader = Consumer(client(*brokers, group_id="g", enable_auto_commit=False))
    wait_until(lambda: reader.get_watermark_offsets(TopicPartition("t", 0), 60), ignoring=KafkaException)
    return closing(reader)


@pytest.mark.parametrize(("fate", "has_pooler"), [("vanishes", False), ("pauses", False), ("pauses", True)])
def test_a_broker_that_is_lost_during_a_download_does_not_stop_producers(tmp_path, fate, has_pooler):
    """PostgreSQL keeps the snapshot of a result that it cannot send, so nothing is vacuumed and the cap fills."""
    with running_site(tmp_path, has_pooler=has_pooler) as site, ExitStack() as faults:
        fill_and_restart(site, **{"ottla.cluster.max.total.bytes": "20000000", "ottla.size.cap.policy": "delete"})
        with reader_of("b1") as reader, site.network.dropping(["db1"], ["b1"], "quota over 300 kbytes"):
            reader.assign([TopicPartition("t", 0, 0)])
            wait_until(lambda: site.sql(STALLED))
            faults.enter_context(site.network.cut(["b1"]) if fate == "vanishes" else site.paused("b1"))
        site.start("b2")
        wait_until(lambda: site.health()["brokers"][0]["state"] == "offline")
        wait_until(lambda: not site.sql(STALLED), "the end of its session", seconds=15)
        assert write(["b2"], 600, 150) == 600, site.health()


@pytest.mark.parametrize("store", ["database", "s3"])
@pytest.mark.parametrize("direction", ["uploads", "downloads"])
def test_a_broker_whose_link_loses_large_packets_stays_out_until_it_is_repaired(tmp_path, store, direction):
    with running_site(tmp_path, store=store) as site:
        fill_and_restart(
            site, **{"auto.leader.rebalance.enable": "false", "ottla.cluster.inline.bytes.per.second": "0"}
        )
        site.start("b2")
        ends = [["b1"], ["db1" if store == "database" else "store"]]
        with (
            reader_of("b1", "b2") as reader,
            site.network.dropping(*ends[:: 1 if direction == "uploads" else -1], LARGE),
        ):
            reader.assign([TopicPartition("t", 0, 0)])
            assert write(["b1", "b2"], 10, 60) == 10
            assert not reader.poll(60).error()
            for _ in range(30):
                assert not site.is_ready("b1")
                time.sleep(1)
            assert any(problem.startswith("broker 1: ") for problem in site.health()["problems"])
        wait_until(lambda: site.is_ready("b1") and not site.health()["problems"])


def test_a_broker_that_cannot_download_new_metadata_gives_up_its_partitions(tmp_path):
    """This is the slowest case: each probe of the database waits for a read of the metadata on the same connection."""

    async def create_large_topic():
        async with broker_at(bootstrap(["b2"])) as wire:
            await wire.create("large", partitions=50)

    with running_site(tmp_path, store="database") as site:
        fill_and_restart(site, **{"auto.leader.rebalance.enable": "false"})
        site.start("b2")
        with reader_of("b1", "b2") as reader, site.network.dropping(["db1"], ["b1"], LARGE):
            reader.assign([TopicPartition("t", 0, 0)])  # so that the store's probes hang too
            asyncio.run(create_large_topic())
            wait_until(lambda: site.health()["brokers"][0]["state"] == "offline", "b1 to step aside", seconds=60)
            assert not reader.poll(60).error()
