"""A response without records below the source's end proves nothing. Kafka sends one if its remote tier is slow."""

from dataclasses import replace

import pytest

from ottla.client.requests import single_fetch as fetch
from ottla.errors import KafkaStorageError
from ottla.toolkit.mirror import pump, side
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import append, bounds, replace_segment, trim, values

UNREADABLE = "returns no records from offset"


@pytest.fixture
def withheld(orders, monkeypatch):
    """The offsets at which the source, which poses as a Kafka, returns nothing."""
    offsets, next_producer_id, create = set(), side.Side.next_producer_id, side.Side.__init__

    async def send_fetch(cluster, connection, plan, **options):
        fetched = await fetch.send_fetch(cluster, connection, fetch.without_session(dict(plan.positions)), **options)
        for key, position in plan.positions:
            if connection.address == orders.source.address and position.offset in offsets:
                fetched.partitions[key].records = None
        return fetched

    async def as_kafka(self):
        return None if self.address == orders.source.address else await next_producer_id(self)

    def impatient(self, address, settings=None):
        create(self, address, replace(settings or side.ClusterSettings(), api_timeout_ms=4000))

    for module in (side, pump):
        monkeypatch.setattr(module, "send_fetch", send_fetch)
    monkeypatch.setattr(side.Side, "next_producer_id", as_kafka)
    monkeypatch.setattr(side.Side, "__init__", impatient)
    return offsets


def test_a_copy_with_a_hole_that_the_source_does_not_serve_is_not_promoted(orders, withheld):
    orders.copy()
    (segment,) = (orders.target.directory / "orders-0").glob("*.log")
    data = segment.read_bytes()
    replace_segment(orders.target, data[: len(data) // 3] + data[len(data) // 3 * 2 :])
    withheld.add(1)
    result = orders.try_to_promote()
    assert (result.code, f"{UNREADABLE} 1" in result.err) == (1, True), result.err


def test_an_intact_copy_whose_last_batch_cannot_be_compared_has_not_diverged(orders, withheld):
    orders.copy()
    withheld.add(2)
    result = orders.ottla("mirror", "status", "-b", orders.target.address)
    assert (result.code, f"{UNREADABLE} 2" in result.err) == (1, True), result.err
    assert "replaced records" not in result.err


def test_a_copier_reports_records_that_do_not_come_and_copies_them_later(orders, withheld):
    orders.copy()
    withheld.add(3)
    orders.source.produce("orders", "d")
    with orders.following() as copier:
        copier.wait_for(f"{UNREADABLE} 3")
        withheld.clear()
        orders.wait_until_identical()
    assert values(orders.target) == [b"a", b"b", b"c", b"d"]


@pytest.mark.slow
def test_a_tail_that_cannot_be_read_is_not_skipped(orders, withheld, monkeypatch):
    async def fail(self, offsets):
        found = await batches_at(self, offsets)
        failed.extend(key for key, (_, offset) in offsets.items() if offset == 3)
        return found | {key: KafkaStorageError() for key, (_, offset) in offsets.items() if offset == 3}

    orders.copy()
    withheld.add(3)
    orders.source.produce("orders", "d")
    batches_at, failed = side.Side.batches_at, []
    monkeypatch.setattr(side.Side, "batches_at", fail)
    with orders.following():
        wait_until(lambda: len(failed) > 1 or bounds(orders.target)[1] > 3)
        assert bounds(orders.target) == (0, 3)


def test_a_first_batch_that_begins_before_the_sources_start_is_awaited(orders, withheld):
    append(orders.source, b"d", b"e")
    trim(orders.source, 4)
    withheld.add(4)
    with orders.following() as copier:
        copier.wait_for(f"{UNREADABLE} 4")
        withheld.clear()
        wait_until(lambda: copier.has_ended or orders.is_identical())
    assert values(orders.target) == [b"e"]


def test_a_lagging_high_watermark_does_not_explain_an_empty_response(orders, withheld, monkeypatch):
    orders.copy()
    withheld.add(2)
    withholding = side.send_fetch

    async def send_fetch(*arguments, **options):
        fetched = await withholding(*arguments, **options)
        for row in fetched.partitions.values():
            if not row.records:
                row.high_watermark = 2
        return fetched

    monkeypatch.setattr(side, "send_fetch", send_fetch)
    result = orders.ottla("mirror", "status", "-b", orders.target.address)
    assert (result.code, f"{UNREADABLE} 2" in result.err) == (1, True), result.err


@pytest.mark.slow
@pytest.mark.parametrize(("is_tiered", "code"), [("false", 0), ("true", 1)])
def test_an_older_server_may_lack_a_compacted_topics_last_batch_unless_it_is_tiered(
    orders, withheld, monkeypatch, is_tiered, code
):
    orders.copy()
    withheld.add(2)
    topic_settings = side.Side.topic_settings

    async def compacted(self, topics, names=None):
        found = await topic_settings(self, topics, names)
        for settings in found.values():
            if policy := settings.get("cleanup.policy"):
                settings["cleanup.policy"] = replace(policy, value="compact")
                settings["redpanda.remote.read"] = replace(policy, value=is_tiered)
        return found

    monkeypatch.setattr(
        side, "has_topic_ids_in_produce", lambda connection: connection.address != orders.source.address
    )
    monkeypatch.setattr(side.Side, "topic_settings", compacted)
    result = orders.ottla("mirror", "status", "-b", orders.target.address)
    assert (result.code, f"{UNREADABLE} 2" in result.err) == (code, bool(code)), result.err
