"""`ottla mirror run`: records, offsets and settings."""

import json

import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.records.compression import Codec
from ottla.model import MAX_TIMESTAMP, TopicPartition
from ottla.testing import EmbeddedBroker
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import (
    COMPACTED,
    ORDERS,
    Pair,
    append,
    bounds,
    end_transaction,
    settings,
    transact,
    trim,
    values,
)

DAY = 86_400


def test_records_keep_their_offsets_timestamps_and_headers(pair):
    pair.source.create_topic("orders", 3)
    for number, codec in enumerate(Codec):
        append(pair.source, b"a", b"b", key=b"k", headers=(("h", b"v"),), codec=codec, partition=number % 2)
    append(pair.source, bytes(500_000), timestamp_ms=7)
    pair.copy()
    pair.target.restart(crash=True)
    append(pair.source, b"later")

    assert json.loads(pair.copy("--json").out)["copied_bytes"] < 100
    assert pair.is_identical()
    assert len(values(pair.target)) == 2 * len(Codec) + 2


def test_both_isolation_levels_read_as_on_the_source(orders):
    transact(orders.source, 1, b"committed", commit=True)
    transact(orders.source, 2, b"aborted", commit=False)
    transact(orders.source, 3, b"open")
    append(orders.source, b"behind")
    orders.copy()
    assert orders.is_identical()
    assert values(orders.target) == [b"a", b"b", b"c", b"committed"]

    end_transaction(orders.source, 3, commit=True)
    orders.copy()
    orders.target.restart(crash=True)
    assert values(orders.target)[3:] == [b"committed", b"open", b"behind"]


@pytest.mark.slow
@pytest.mark.parametrize("start", [3, 4, 6], ids=["at a batch", "within a batch", "at the end"])
def test_a_trimmed_topic_starts_where_its_source_does(orders, start):
    append(orders.source, b"d", b"e", b"f")
    trim(orders.source, start)
    orders.copy()
    assert bounds(orders.target) == (start, 6)

    append(orders.source, b"g")
    orders.copy()
    assert orders.is_identical()


def test_the_copy_follows_a_later_trim(orders):
    orders.copy()
    trim(orders.source, 2)
    orders.copy()
    assert bounds(orders.target) == (2, 3)


def write_and_compact(broker, *records):
    for key, value in records:
        broker.produce("orders", value, key=key)
    broker.advance(2)
    broker.produce("orders", "last", key="roll")
    broker.advance(60)


def test_gaps_of_a_compacted_topic_are_filled_and_searches_skip_them(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    write_and_compact(pair.source, ("a", "1"), ("b", "1"), ("c", "1"), ("c", "2"), ("a", "2"))
    records = pair.source.records("orders")
    assert [record.offset for record in records] == [1, 3, 4, 5]
    pair.copy()

    assert pair.is_identical()
    with sync.Admin(pair.source.address) as source, sync.Admin(pair.target.address) as target:
        for time in (0, MAX_TIMESTAMP, *(record.timestamp_ms for record in records)):
            assert target.list_offsets({ORDERS: time})[ORDERS][:2] == source.list_offsets({ORDERS: time})[ORDERS][:2]


def test_the_target_compacts_its_copy_and_the_copier_continues(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    write_and_compact(pair.source, ("a", "1"), ("a", "2"), ("b", "1"))
    pair.copy()
    write_and_compact(pair.source, ("a", "3"), ("b", "2"))
    pair.copy()
    assert len(values(pair.target)) > len(values(pair.source))

    pair.target.advance(600)
    assert pair.is_identical()
    pair.source.produce("orders", "4", key="a")
    pair.copy()
    assert values(pair.target)[-1] == b"4"


def roll_and_compact(broker, end_offset):
    """Leave an empty active segment, and let the tombstones before it expire."""
    broker.stop()
    (broker.directory / "orders-0" / f"{end_offset:020}.log").touch()
    broker.restart()
    for _ in range(3):
        broker.advance(60)


@pytest.mark.slow
def test_the_copy_reaches_the_end_when_compaction_has_removed_the_last_batches(pair):
    configs = COMPACTED | {"delete.retention.ms": 1000, "max.compaction.lag.ms": 1000}
    pair.source.create_topic("orders", 1, configs=configs)
    pair.source.produce("orders", "1", key="a")
    pair.source.produce("orders", None, key="b")
    roll_and_compact(pair.source, 2)
    assert values(pair.source) == [b"1"]
    pair.copy()
    assert bounds(pair.target) == (0, 2)
    pair.promote()


def test_the_copier_continues_after_the_target_has_removed_its_last_tombstone(pair):
    configs = COMPACTED | {"delete.retention.ms": 1000, "max.compaction.lag.ms": 1000}
    pair.source.create_topic("orders", 1, configs=configs)
    with sync.Producer(pair.source.address, settings=ProducerSettings(enable_idempotence=False)) as producer:
        for key, value in (("a", "1"), ("b", None)):
            producer.send("orders", value, key=key)
    pair.copy()
    roll_and_compact(pair.target, 2)
    assert values(pair.target) == [b"1"]
    pair.source.produce("orders", "2", key="c")
    pair.copy("--accept-compaction")
    assert values(pair.target) == [b"1", b"2"]


def test_a_mirror_outlives_its_retention_until_it_is_promoted(orders):
    orders.copy()
    orders.target.advance(30 * DAY)
    assert values(orders.target) == [b"a", b"b", b"c"]
    orders.promote()
    orders.target.advance(DAY)
    assert values(orders.target) == []


def test_inherited_settings_are_copied_and_others_reported(ottla):
    with (
        EmbeddedBroker({"log.retention.hours": -1}) as source,
        EmbeddedBroker({"log.cleanup.policy": "compact"}) as target,
    ):
        source.create_topic("orders", 1, configs={"max.message.bytes": 5000, "unclean.leader.election.enable": True})
        result = Pair(source, target, ottla).copy()
        expected = {
            "retention.ms": "-1",
            "cleanup.policy": "delete",
            "max.message.bytes": "5000",
            "unclean.leader.election.enable": "false",
        }
        assert settings(target).items() >= expected.items()
        assert "unclean.leader.election.enable=true does not apply to Ottla and is not copied: orders" in result.err


def test_only_selected_topics_are_copied(pair):
    for name in ("orders", "orders-eu", "orders-test", "logs"):
        pair.source.create_topic(name, 1)
    pair.copy("--topic", "orders*", "--exclude-topic", "*-test")
    assert pair.target.topics() == ["orders", "orders-eu"]


def test_a_misspelled_topic_is_refused(orders):
    result = orders.run("--topic", "odrers", "--topic", "orders")
    assert (result.code, orders.target.topics()) == (1, [])
    assert "the source has no topic odrers" in result.err


@pytest.mark.slow
def test_new_topics_partitions_and_settings_are_followed(pair):
    with pair.following():
        pair.source.create_topic("orders", 1)
        pair.source.produce("orders", "a")
        pair.wait_until_identical()
        with sync.Admin(pair.source.address) as admin:
            admin.grow_topic("orders", 2)
            admin.alter_configs({ConfigResource.topic("orders"): {"retention.ms": "-1"}})
        pair.source.produce("orders", "b", partition=1)
        pair.wait_until_identical()
        wait_until(lambda: settings(pair.target)["retention.ms"] == "-1")
        assert bounds(pair.target, TopicPartition("orders", 1)) == (0, 1)


def test_a_mirror_that_is_deleted_on_the_target_is_copied_again(orders):
    with orders.following():
        orders.wait_until_identical()
        with sync.Admin(orders.target.address) as admin:
            admin.delete_topic("orders")
        orders.wait_until_identical()


def test_the_source_receives_only_requests_that_read(orders):
    orders.copy()
    orders.promote()
    reading = {"ApiVersions", "Metadata", "Fetch", "ListOffsets", "ListGroups"}
    changes = [one for one in orders.source.requests() if one.api not in reading and "Describe" not in one.api]
    assert {one.api for one in changes} == {"Produce"}
    assert not any(one.topics for one in changes), "it only asks an Ottla for its range of producer ids"


@pytest.mark.slow
def test_leaders_may_move_on_both_sides(ottla):
    with EmbeddedBroker(brokers=3) as source, EmbeddedBroker(brokers=2) as target:
        pair = Pair(source, target, ottla)
        source.create_topic("orders", 4)
        with pair.following():
            for number in range(4):
                source.produce("orders", "before", partition=number)
                pair.wait_until_identical()
                source.move_leader("orders", number)
                target.move_leader("orders", 3 - number)
                source.produce("orders", "after", partition=number)
            pair.wait_until_identical()
        pair.promote()


@pytest.mark.slow
@pytest.mark.parametrize("api", ["Produce", "Fetch"])
def test_lost_responses_duplicate_nothing(orders, api):
    with orders.following():
        orders.wait_until_identical()
        fault = (orders.target if api == "Produce" else orders.source).faults.drop_response(api, times=2)
        for value in "de":
            orders.source.produce("orders", value)
        wait_until(lambda: fault.hits == 2)
        orders.source.produce("orders", "f")
        orders.wait_until_identical()


def test_the_copier_waits_for_a_full_disk(orders):
    with orders.following() as copier:
        orders.wait_until_identical()
        fault = orders.target.faults.disk_full()
        orders.source.produce("orders", "d")
        copier.wait_for("retrying after an error on the target")
        fault.remove()
        orders.wait_until_identical()


@pytest.mark.slow
def test_two_copiers_make_one_copy(orders):
    with orders.following() as first, orders.following() as second:
        first.wait_for("caught up")
        second.wait_for("caught up")
        for number in range(20):
            orders.source.produce("orders", str(number))
        orders.wait_until_identical()


def test_a_source_from_before_topic_ids_is_copied(ottla):
    with EmbeddedBroker(kafka_version="2.1") as source, EmbeddedBroker() as target:
        pair = Pair(source, target, ottla)
        source.create_topic("orders", 1)
        for value in "ab":
            source.produce("orders", value)
            pair.copy()
        assert values(target) == [b"a", b"b"]
        pair.promote()


def test_a_backup_of_nothing_fails(orders):
    result = orders.run("--topic", "typo*")
    assert result.code == 1
    assert "the source has no selected topic" in result.err
