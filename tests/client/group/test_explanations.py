"""A member that is refused, or whose subscription matches nothing, says why."""

import asyncio
import logging

import pytest

from ottla.client import ClusterSettings, Consumer, GroupSettings, Producer, ProducerSettings, ShareConsumer
from ottla.errors import InconsistentGroupProtocol, InvalidSessionTimeout, InvalidTransactionTimeout
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


def member(**settings):
    return Consumer(
        PLAIN_ADDRESS,
        group=GroupSettings(group_id="g", **{"enable_auto_commit": True} | settings),
        auto_offset_reset="earliest",
    )


@staged
async def test_a_member_that_shares_no_assignor_is_told_which_to_add(script, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "ottla.server.broker.groups.member_log")
    monkeypatch.setattr(logging.getLogger("ottla.server.broker.groups.member_log"), "handlers", [caplog.handler])
    await script.fill("t", 1)
    async with member(assignors=["roundrobin"]) as old, member() as new:
        await old.subscribe("t")
        await old.next_record()
        await new.subscribe("t")
        advice = "range, cooperative-sticky, and the group uses roundrobin; add that to GroupSettings.assignors"
        with pytest.raises(InconsistentGroupProtocol, match=advice):
            await new.next_record(30_000)
    line = next(record for record in caplog.records if "member refused" in record.message)
    assert (line.offered, line.expected) == ("consumer: cooperative-sticky, range", "consumer: roundrobin")


@staged
async def test_a_refused_timeout_is_named_with_the_brokers_setting(script):
    await script.fill("t", 1)
    async with member(session_timeout_ms=2_000_000) as consumer:
        await consumer.subscribe("t")
        with pytest.raises(InvalidSessionTimeout, match=r"session_timeout_ms is 2000000.*group\.max\.session"):
            await consumer.next_record(30_000)
    settings = ProducerSettings(transactional_id="x", transaction_timeout_ms=2_000_000)
    with pytest.raises(InvalidTransactionTimeout, match=r"transaction_timeout_ms is 2000000.*transaction\.max"):
        await Producer(PLAIN_ADDRESS, settings=settings).__aenter__()


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["eager", "consumer"])
@pytest.mark.parametrize(
    ("pattern", "is_mistake"),
    [("^orders", True), ("orders-*", True), ("orders-??", True), ("orders.*", False), ("tenant-.*", False)],
)
@staged
async def test_a_pattern_draws_a_warning_only_if_it_narrowly_misses_a_topic(script, protocol, pattern, is_mistake):
    await script.fill("orders-eu", 1)
    async with script.consumer(protocol) as consumer:
        await consumer.subscribe(pattern=pattern)
        await consumer.next_record(10_000)
    assert ["not even 'orders-eu'" in warning for warning in script.warnings] == ([True] if is_mistake else [])


@pytest.mark.parametrize("protocol", ["eager", "consumer"])
@staged
async def test_a_pattern_that_matches_only_inside_a_name_draws_no_warning(script, protocol):
    for topic in ("orders", "shop.orders.eu", "backorders.eu"):
        await script.fill(topic, 1)
    async with script.consumer(protocol) as consumer:
        await consumer.subscribe(pattern=r"orders\..*")
        await consumer.next_record(10_000)
    assert script.warnings == []


@staged
async def test_a_share_consumer_names_a_topic_that_does_not_exist(script):
    await script.fill("orders", 1)
    async with ShareConsumer(PLAIN_ADDRESS, group="s") as consumer:
        await consumer.subscribe("orders", "ordres")
        await asyncio.sleep(5)
    assert script.warnings == ["the subscribed topic 'ordres' does not exist; it will be read once it is created"]


@pytest.mark.parametrize("kind", [Consumer, ShareConsumer])
@staged
async def test_a_consumer_that_creates_its_topic_does_not_warn_of_it(script, kind):
    group = GroupSettings(group_id="g", enable_auto_commit=True) if kind is Consumer else "g"
    async with kind(PLAIN_ADDRESS, group=group, cluster=ClusterSettings(allow_auto_create_topics=True)) as consumer:
        await consumer.subscribe("new")
        assert await consumer.next_record(5_000) is None
    assert script.warnings == []
