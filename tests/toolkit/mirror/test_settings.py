"""A wrong retention or cleanup policy would delete a copy's records."""

import asyncio
from contextlib import aclosing
from unittest.mock import AsyncMock

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import PolicyViolation
from ottla.model import TopicPartition
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror.settings import copy_settings, failures_of
from ottla.toolkit.mirror.side import Side
from tests.toolkit.mirror.harness import Pair, commit, committed, settings, values

TOPIC = ConfigResource.topic("orders")
DAY = 86_400


def set_retention(broker, value):
    with sync.Admin(broker.address) as admin:
        assert not any(admin.alter_configs({TOPIC: {"retention.ms": value}}).values())


def require(broker, groups):
    with sync.Admin(broker.address) as admin:
        assert not any(admin.alter_configs({TOPIC: {REQUIRED_GROUPS: groups}}).values())


def copy_once(pair, prepare=lambda source, target: None):
    """Return the failures."""

    async def run():
        async with aclosing(Side(pair.source.address)) as source, aclosing(Side(pair.target.address)) as target:
            await source.refresh()
            await target.refresh()
            prepare(source, target)
            return failures_of(await copy_settings(source, target, ["orders"]))

    return asyncio.run(run())


def test_a_topic_that_was_promoted_meanwhile_keeps_its_settings(orders):
    orders.copy()
    orders.promote()
    set_retention(orders.target, "-1")
    assert copy_once(orders) == []
    assert settings(orders.target)["retention.ms"] == "-1"


def test_a_topic_that_was_promoted_meanwhile_keeps_its_required_groups(orders):
    require(orders.source, "billing")
    orders.copy()
    orders.promote()
    require(orders.target, "billing,audit")
    assert copy_once(orders) == []
    assert set(settings(orders.target)[REQUIRED_GROUPS].split(",")) == {"billing", "audit"}


def test_the_defaults_of_a_served_backup_are_not_copied(orders):
    def serve_backup(source, target):
        source.is_backup_of = lambda _: True

    orders.copy()
    set_retention(orders.target, "-1")
    assert copy_once(orders, serve_backup) == []
    assert settings(orders.target)["retention.ms"] == "-1"


def test_a_setting_that_the_target_refuses_is_a_failure(orders):
    def refuse(source, target):
        target.admin.alter_configs = AsyncMock(return_value={TOPIC: PolicyViolation("too long")})

    orders.copy()
    set_retention(orders.source, "-1")
    (failure,) = copy_once(orders, refuse)
    assert "too long" in failure


def test_a_chosen_value_does_not_depend_on_the_targets_brokers(ottla):
    with EmbeddedBroker() as source, EmbeddedBroker({"log.retention.ms": -1}) as target:
        source.create_topic("orders", 1, configs={"retention.ms": -1})
        pair = Pair(source, target, ottla)
        pair.copy()
        set_retention(target, None)
        assert copy_once(pair) == []
        with sync.Admin(target.address) as admin:
            assert admin.describe_configs([TOPIC])[TOPIC]["retention.ms"].source is ConfigSource.TOPIC


def test_required_groups_follow_the_source(orders):
    orders.copy()
    for groups in ("billing,audit", "audit", None):
        require(orders.source, groups)
        assert copy_once(orders) == []
        assert settings(orders.target).get(REQUIRED_GROUPS) == groups


def test_required_groups_that_were_set_for_a_migration_from_kafka_stay(orders):
    def act_as_kafka(source, target):
        source.next_producer_id = AsyncMock(return_value=None)

    orders.copy()
    require(orders.target, "billing")
    assert copy_once(orders, act_as_kafka) == []
    assert settings(orders.target)[REQUIRED_GROUPS] == "billing"


def test_a_promoted_standby_keeps_records_until_their_required_group_has_read_them(orders):
    require(orders.source, "billing")
    commit(orders.source, "billing", 1)
    orders.copy()
    orders.target.advance(8 * DAY)
    orders.promote()
    orders.target.advance(8 * DAY)
    assert orders.is_identical()
    assert committed(orders.target, "billing").offset == 1
    commit(orders.target, "billing", len(values(orders.source)))
    orders.target.advance(DAY)
    assert values(orders.target) == []


def test_a_target_with_a_registry_follows_the_policy_and_the_log_start_of_the_sources_schemas(pair):
    schemas = TopicPartition("_schemas", 0)
    assert pair.target.registry_url
    pair.source.create_topic("_schemas", 1)
    for value in "abc":
        pair.source.produce("_schemas", value, key=value)
    pair.copy()
    with sync.Admin(pair.source.address) as admin:
        admin.alter_configs({ConfigResource.topic("_schemas"): {"cleanup.policy": "compact,delete"}})
        admin.delete_records({schemas: 2})
    pair.source.produce("_schemas", "d", key="d")
    pair.copy()
    assert settings(pair.target, "_schemas")["cleanup.policy"] == "compact,delete"
    assert values(pair.target, "_schemas") == values(pair.source, "_schemas")
