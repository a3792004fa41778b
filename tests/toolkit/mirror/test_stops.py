"""What stops a copier, and what an operator can get wrong. The copy is kept in each case."""

import asyncio
import struct
import threading
import zlib

import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.records.batch import stamp
from ottla.common.records.builder import empty_batch
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror import copier, pump, resume
from ottla.toolkit.mirror.model import MirrorError, wall_ms
from ottla.toolkit.mirror.side import Side
from tests.cli.harness import DEAD
from tests.support.batches import batch
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import (
    COMPACTED,
    ORDERS,
    Pair,
    append,
    commit,
    committed,
    replace_segment,
    settings,
    trim,
    values,
)

ABC = [b"a", b"b", b"c"]
DAY = 86_400


def assert_stopped(pair, reason, kept=ABC):
    result = pair.run()
    assert (result.code, values(pair.target)) == (1, kept)
    assert reason in result.err
    (row,) = pair.status("--topic", "orders")
    assert row["state"] == "stopped"
    assert reason in row["problem"]
    refused = pair.try_to_promote()
    assert refused.code == 1
    assert reason in refused.err


@pytest.mark.slow
@pytest.mark.parametrize("rewritten", ["", "x", "xy"], ids=["shorter", "as long", "longer"])
def test_a_source_that_lost_records_stops_the_copy(orders, rewritten):
    before = orders.source.snapshot()
    orders.source.produce("orders", "d")
    orders.copy()
    orders.restore_source(before)
    for value in rewritten:
        orders.source.produce("orders", value)
    assert_stopped(orders, "the source has lost or replaced records", [*ABC, b"d"])


@pytest.mark.slow
@pytest.mark.parametrize("configs", [{}, COMPACTED], ids=["uncompacted", "compacted"])
def test_a_batch_that_differs_only_in_its_content_stops_the_copy(pair, configs):
    pair.source.create_topic("orders", 1, configs=configs)
    append(pair.source, b"lost", key=b"k")
    pair.copy()
    replace_segment(pair.source, batch(b"other", key=b"k"))
    assert_stopped(pair, "the source has lost or replaced records", [b"lost"])


def test_a_shorter_source_has_diverged_although_compaction_could_explain_its_missing_batch(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    before = pair.source.snapshot()
    append(pair.source, b"lost", key=b"k")
    pair.copy()
    pair.restore_source(before)
    assert pair.status()[0]["state"] == "stopped"


def test_a_source_with_a_gap_at_the_last_copied_batch_has_diverged(orders):
    orders.copy()
    later = bytearray(batch(b"later"))
    stamp(later, 5, 0)
    replace_segment(orders.source, batch(b"a") + later)
    assert_stopped(orders, "the source has lost or replaced records")


def test_only_durable_copies_count(orders, monkeypatch):
    async def with_an_unflushed_batch(side, *arguments):
        states = await describe(side, *arguments)
        states[ORDERS].high_watermark = 2
        return states

    orders.copy()
    describe = Side.describe
    monkeypatch.setattr(Side, "describe", with_an_unflushed_batch)
    monkeypatch.setattr(copier, "PATIENCE_SECONDS", 0.3)
    result = orders.run()
    assert ("orders-0 are incomplete" in result.err, "another copier" in result.err) == (True, False)
    assert "the copy lacks records" in orders.try_to_promote().err


@pytest.mark.slow
def test_a_run_copies_no_offsets_into_a_log_with_other_records(orders):
    orders.source.create_topic("logs", 1)
    before = orders.source.snapshot()
    orders.source.produce("orders", "d")
    with orders.following() as running:
        orders.wait_until_identical()
        orders.restore_source(before)
        orders.source.produce("orders", "x")
        running.wait_for("orders-0 stopped")
        for key in (ORDERS, ORDERS._replace(topic="logs")):
            commit(orders.source, "billing", 1, key)
        wait_until(lambda: committed(orders.target, "billing", key))
    assert committed(orders.target, "billing") is None


def test_a_running_copier_notices_a_truncation(orders):
    before = orders.source.snapshot()
    for value in "de":
        orders.source.produce("orders", value)
    with orders.following() as running:
        orders.wait_until_identical()
        orders.restore_source(before)
        for value in "xyz":
            orders.source.produce("orders", value)
        (problem,) = running.summary().problems
    assert problem.startswith("orders-0 stopped: the source has lost or replaced records")
    assert values(orders.target) == [*ABC, b"d", b"e"]


def test_a_restore_between_two_fetches_is_noticed(orders, monkeypatch):
    """No request fails, and the restored source repeats its leader epochs."""
    is_held, is_waiting, fetch = threading.Event(), threading.Event(), pump.Pump._fetch

    async def fetch_unless_held(self):
        while is_held.is_set():
            is_waiting.set()
            await asyncio.sleep(0.005)
        return await fetch(self)

    monkeypatch.setattr(pump.Pump, "_fetch", fetch_unless_held)
    before = orders.source.snapshot()
    orders.source.produce("orders", "d")
    with orders.following() as running:
        orders.wait_until_identical()
        is_held.set()
        wait_until(is_waiting.is_set)
        orders.restore_source(before)
        for value in "xy":
            orders.source.produce("orders", value)
        is_held.clear()
        wait_until(lambda: running.has_ended or len(values(orders.target)) > 4)
        assert values(orders.target) == [*ABC, b"d"]
        assert "the source has lost or replaced records" in running.summary().problems[0]


def test_each_fetch_names_the_epoch_of_the_last_copied_batch(orders, monkeypatch):
    """A new leader may lack records although no connection broke, which only this reveals."""
    orders.source.restart()
    orders.source.produce("orders", "d")
    orders.copy()
    add = pump.Pump.add

    def add_with_an_earlier_epoch(self, copy, point):
        assert point.epoch > 0
        add(self, copy, point._replace(epoch=0))

    monkeypatch.setattr(pump.Pump, "add", add_with_an_earlier_epoch)
    assert "the source has lost or replaced records" in orders.run().err


def test_compaction_does_not_hide_an_earlier_divergence(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    before = pair.source.snapshot()
    pair.source.produce("orders", "lost", key="a")
    pair.copy()
    pair.restore_source(before)
    pair.source.produce("orders", "1", key="b")
    assert pair.run().code == 1
    for value in "23":
        pair.source.produce("orders", value, key="b")
        pair.source.advance(60)
    assert pair.source.records("orders")[0].offset > 0
    pair.target.restart()
    assert_stopped(pair, "the source has lost or replaced records", [b"lost"])


def test_retention_overtaking_the_copy_stops_it(orders):
    orders.copy()
    append(orders.source, b"d", b"e")
    orders.source.advance(30 * DAY)
    assert_stopped(orders, "the source deleted offsets 3 to 4 before they were copied")


@pytest.mark.slow
def test_other_partitions_continue_past_a_stopped_one(pair):
    pair.source.create_topic("orders", 2)
    append(pair.source, b"a")
    pair.copy()
    append(pair.source, b"missed")
    trim(pair.source, 2)
    with pair.following() as running:
        running.wait_for("orders-0 stopped")
        append(pair.source, b"b", partition=1)
        pair.target.wait_for_records("orders", 2)
        wait_until(lambda: [row["state"] for row in pair.status()] == ["stopped", "copying"])


@pytest.fixture
def late(pair, monkeypatch):
    """A copy of a compacted topic whose copier returns after two days."""
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    pair.source.produce("orders", "secret", key="a")
    pair.copy()
    for module in (copier, pump, resume):
        monkeypatch.setattr(module, "wall_ms", lambda: wall_ms() + 2 * DAY * 1000)
    return pair


def remove_a_tombstone(broker):
    broker.produce("orders", None, key="a")
    for value in "12":
        broker.advance(DAY + 60)
        broker.produce("orders", value, key="b")
        broker.advance(60)
    assert b"a" not in [record.key for record in broker.records("orders")]


@pytest.mark.slow
def test_a_missed_tombstone_stops_a_compacted_topic(late):
    remove_a_tombstone(late.source)
    assert late.status()[0]["state"] == "stopped"
    assert (late.run("--dry-run").code, late.run("--dry-run", "--accept-compaction").code) == (1, 0)
    for _ in range(2):
        result = late.run()
        assert (result.code, values(late.target)) == (1, [b"secret"])
        assert "more than delete.retention.ms (86400000) behind" in result.err
    late.copy("--accept-compaction")
    assert values(late.target)[-1] == b"2"


def test_a_missed_tombstone_at_the_end_stops_a_compacted_topic(late):
    late.source.stop()
    (late.source.directory / "orders-0" / f"{2:020}.log").touch()  # as if compaction had removed offset 1
    late.source.restart()
    assert "more than delete.retention.ms (86400000) behind" in late.run().err


def test_a_topic_is_as_late_as_its_slowest_partition(pair, monkeypatch):
    pair.source.create_topic("orders", 2, configs=COMPACTED)
    append(pair.source, b"a", key=b"k")
    pair.copy()
    before = settings(pair.target)["ottla.mirror"]
    for module in (copier, pump, resume):
        monkeypatch.setattr(module, "wall_ms", lambda: wall_ms() + 2 * DAY * 1000)
    later = bytearray(batch(b"c", key=b"k"))
    stamp(later, 2, 0)
    replace_segment(pair.source, (pair.source.directory / "orders-0" / f"{0:020}.log").read_bytes() + later)
    assert "more than delete.retention.ms" in pair.run().err
    assert settings(pair.target)["ottla.mirror"] == before


@pytest.mark.slow
def test_a_late_copier_continues_if_nothing_was_compacted_and_its_next_run_is_not_late(late):
    late.source.produce("orders", "1", key="b")
    late.copy()
    remove_a_tombstone(late.source)
    late.copy()


@pytest.mark.slow
@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_deleted_source_topic_keeps_its_copy(orders, is_recreated):
    orders.copy()
    with sync.Admin(orders.source.address) as admin:
        admin.delete_topic("orders")
    if is_recreated:
        orders.source.create_topic("orders", 1)
        append(orders.source, b"1", b"2", b"3", b"4")
    assert_stopped(orders, "created it again" if is_recreated else "the source has deleted the topic")


def test_a_running_copier_copies_nothing_from_a_recreated_topic(orders):
    orders.source.create_topic("logs", 1)
    with orders.following() as running:
        orders.wait_until_identical()
        with sync.Admin(orders.source.address) as admin:
            admin.delete_topic("orders")
        orders.source.create_topic("orders", 1)
        append(orders.source, b"1", b"2", b"3", b"4")
        running.wait_for("created it again")
    assert values(orders.target) == ABC


def test_a_topic_in_jafkas_format_is_reported(orders):
    orders.source.create_topic("old", 1, configs={"ottla.format": "jafka"})
    result = orders.run()
    assert (result.code, orders.target.topics()) == (1, ["orders"])
    assert "old is not copied: a topic in Jafka's format" in result.err


def test_one_cluster_cannot_be_both_sides(orders):
    result = Pair(orders.source, orders.source, orders.ottla).run()
    assert result.code == 1
    assert "the same cluster id" in result.err


def test_swapped_sides_are_refused(orders):
    orders.copy()
    commit(orders.source, "billing", 3)
    commit(orders.target, "billing", 1)
    result = Pair(orders.target, orders.source, orders.ottla).run()
    assert result.code == 1
    assert "source and target are swapped: orders on" in result.err
    assert committed(orders.source, "billing").offset == 3


def test_a_kafka_is_refused_as_the_target(orders):
    with EmbeddedBroker(kafka_version="3.9") as kafka:
        result = Pair(orders.source, kafka, orders.ottla).run()
        assert (result.code, kafka.topics()) == (1, [])
    assert "cannot hold mirrors" in result.err


def test_an_existing_topic_is_never_overwritten(orders):
    orders.source.create_topic("logs", 1)
    orders.target.create_topic("orders", 1)
    orders.target.produce("orders", "mine")
    result = orders.run()
    assert (result.code, orders.target.topics()) == (1, ["orders"])
    assert "the target already has orders" in result.err

    orders.copy("--exclude-topic", "orders")
    result = orders.run()
    assert (result.code, values(orders.target)) == (1, [b"mine"])
    assert "orders is not copied: on the target it is not a mirror" in result.err


def test_a_second_source_is_refused(orders):
    orders.copy()
    with EmbeddedBroker() as other:
        other.create_topic("logs", 1)
        result = Pair(other, orders.target, orders.ottla).run()
        refused = orders.try_to_promote("--source", other.address)
    assert (result.code, refused.code, orders.target.topics()) == (1, 1, ["orders"])
    assert "A target has one source" in result.err


def test_a_copier_changes_nothing_after_the_promotion(orders):
    commit(orders.source, "billing", 1)
    orders.copy()
    orders.promote()
    commit(orders.target, "billing", 3)
    orders.source.create_topic("logs", 1)
    with sync.Admin(orders.source.address) as admin:
        admin.alter_configs({ConfigResource.topic("orders"): {"retention.ms": "1"}})

    with orders.following() as running, pytest.raises(MirrorError, match="it was promoted"):
        running.summary()
    assert orders.target.topics() == ["orders"]
    assert committed(orders.target, "billing").offset == 3


def test_an_unreachable_side_is_named(orders):
    quickly = "default.api.timeout.ms=1"
    result = orders.ottla("mirror", "run", "--source", DEAD, "-b", orders.target.address, "--source-property", quickly)
    assert result.code == 3
    assert "cannot reach the source" in result.err
    assert orders.ottla("mirror", "run", "--source", orders.source.address, "-b", DEAD, "-X", quickly).code == 3
    assert orders.ottla("mirror", "run", "-b", orders.target.address).code == 2


def test_a_backup_gives_up_when_nothing_can_be_copied(orders, monkeypatch):
    monkeypatch.setattr(copier, "PATIENCE_SECONDS", 0.1)
    orders.source.faults.error("Fetch", "KAFKA_STORAGE_ERROR", times=None)
    result = orders.run()
    assert result.code == 1
    assert "orders-0 are incomplete" in result.err


def test_an_old_message_format_stops_the_copy(pair, monkeypatch):
    monkeypatch.setattr(copier, "PATIENCE_SECONDS", 20)
    pair.source.create_topic("orders", 1)
    body = struct.pack(">bbqii", 1, 0, wall_ms(), -1, 3) + b"old"
    replace_segment(pair.source, batch(b"a") + struct.pack(">qiI", 1, len(body) + 4, zlib.crc32(body)) + body)
    for result in (pair.run("--dry-run"), pair.run(), pair.try_to_promote()):
        assert result.code == 1
        assert "offset 1 is in a message format from before Kafka 0.11" in result.err
    assert values(pair.target) == [b"a"]


def test_records_that_the_target_has_lost_are_not_skipped(orders):
    orders.copy()
    replace_segment(orders.target, empty_batch(0, 2, 0))  # as recovery leaves it
    assert_stopped(orders, "the target has lost records", [])


def test_a_tombstone_that_the_target_has_lost_is_not_taken_for_a_compacted_one(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    with sync.Producer(pair.source.address, settings=ProducerSettings(enable_idempotence=False)) as producer:
        producer.send("orders", None, key="a")
    pair.copy()
    replace_segment(pair.target, empty_batch(0, 0, 0))
    assert_stopped(pair, "the target has lost records", [])


def test_a_first_copy_that_wrote_only_fillers_continues(orders):
    trim(orders.source, 1)
    fault = orders.source.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", times=None)
    assert "the mirror lacks a permission on the source" in orders.run().err
    fault.remove()
    replace_segment(orders.target, empty_batch(0, 0, 0))
    trim(orders.source, 2)
    orders.copy()
    assert orders.is_identical()
