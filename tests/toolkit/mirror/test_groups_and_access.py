"""Group offsets, ACLs and quotas."""

import asyncio
import threading
from contextlib import aclosing

import pytest

from ottla.acls import ANONYMOUS, CLUSTER_NAME, Acl, AclFilter, Operation, Resource
from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.groups import Groups
from ottla.client.admin.users import QuotaEntity
from ottla.client.group.offsets import OffsetAndMetadata
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror.access import AccessCopier
from ottla.toolkit.mirror.model import Selection
from ottla.toolkit.mirror.pump import Pump
from ottla.toolkit.mirror.settings import copy_settings
from ottla.toolkit.mirror.side import Side
from tests.support.acls import AS_SUPER_USER, AUTHORIZER
from tests.support.polling import until, wait_until
from tests.toolkit.mirror.harness import ORDERS, Pair, commit, committed, settings

ANN = Acl("User:ann", Operation.READ, Resource.TOPIC, "orders")
BOB = Acl("User:bob", Operation.READ, Resource.GROUP, "billing")
LOGS = Acl("User:ann", Operation.READ, Resource.TOPIC, "logs")


def test_offsets_keep_their_metadata_and_lose_their_epoch(orders):
    commit(orders.source, "billing", OffsetAndMetadata(2, 7, "note"))
    commit(orders.source, "ahead", 100)
    commit(orders.source, "test-1", 1)
    orders.copy("--exclude-group", "test-*")
    assert committed(orders.target, "billing") == (2, -1, "note")
    assert committed(orders.target, "ahead").offset == 3
    assert committed(orders.target, "test-1") is None


@pytest.mark.slow
def test_a_running_copier_follows_commits_and_resets(orders):
    with orders.following():
        for offset in (3, 1):
            commit(orders.source, "billing", offset)
            wait_until(lambda expected=(offset, -1, ""): committed(orders.target, "billing") == expected)


@pytest.mark.slow
def test_a_group_waits_at_the_end_of_a_copy_that_is_behind_and_then_catches_up(orders, monkeypatch):
    may_write, write = threading.Event(), Pump._write

    async def write_when_allowed(self, shipments):
        await until(may_write.is_set)
        await write(self, shipments)

    monkeypatch.setattr(Pump, "_write", write_when_allowed)
    commit(orders.source, "billing", 2)
    with orders.following():
        assert wait_until(lambda: committed(orders.target, "billing")).offset == 0
        may_write.set()
        wait_until(lambda: committed(orders.target, "billing").offset == 2)


@pytest.mark.slow
def test_a_group_that_consumes_the_standby_keeps_its_offsets_only_while_it_has_members(orders):
    commit(orders.source, "billing", 1)
    orders.copy()
    with sync.Consumer(orders.target.address, group="billing", enable_auto_commit=False) as consumer:
        consumer.subscribe("orders")
        assert consumer.next_batch(60_000).records[0].offset == 1
        consumer.commit({ORDERS: 3})
        assert "group billing has members on the target" in orders.copy().err
        assert committed(orders.target, "billing").offset == 3

    assert "group billing was further on the target" in orders.promote().err
    assert committed(orders.target, "billing").offset == 1


def test_a_promotion_warns_of_consumers_that_remain_on_the_source(orders):
    commit(orders.source, "billing", 1)
    orders.copy()
    with sync.Consumer(orders.source.address, group="billing", enable_auto_commit=False) as consumer:
        consumer.subscribe("orders")
        assert consumer.next_batch(60_000)
        assert "still have members on the source" in orders.promote().err


def test_a_promotion_copies_a_group_that_the_source_fails_to_list(orders, monkeypatch):
    commit(orders.source, "billing", 1)
    orders.copy()
    commit(orders.source, "billing", 3)
    list_groups = Groups.list_groups

    async def on_the_target_only(groups):
        is_source = orders.source.address in map(str, groups._cluster.brokers.values())
        return [] if is_source else await list_groups(groups)

    monkeypatch.setattr(Groups, "list_groups", on_the_target_only)
    orders.promote()
    assert committed(orders.target, "billing").offset == 3


def test_offsets_that_cannot_be_copied_fail_a_backup_and_a_promotion(orders):
    commit(orders.source, "billing", 1)
    orders.target.faults.error("OffsetCommit", "GROUP_AUTHORIZATION_FAILED", times=None)
    for result in (orders.run(), orders.try_to_promote()):
        assert result.code == 1
        assert "the offsets of group billing were not copied" in result.err
    assert orders.status()[0]["state"] == "copying"


@pytest.mark.slow
def test_status_fails_for_as_long_as_offsets_do_not_follow(orders):
    def status():
        return orders.ottla("mirror", "status", "-b", orders.target.address)

    commit(orders.source, "billing", 1)
    fault = orders.target.faults.error("OffsetCommit", "GROUP_AUTHORIZATION_FAILED", times=None)
    with orders.following():
        wait_until(lambda: "the offsets of group billing were not copied" in status().err)
        orders.source.produce("orders", "d")
        orders.wait_until_identical()
        result = status()
        assert result.code == 1
        assert "orders\tcopying" in result.out
        fault.remove()
        wait_until(lambda: status().code == 0)
    assert committed(orders.target, "billing").offset == 1


@pytest.fixture
def guarded(ottla):
    """A pair with authorizers, and an admin client of each."""
    with (
        EmbeddedBroker(AS_SUPER_USER) as source,
        EmbeddedBroker(AS_SUPER_USER) as target,
        sync.Admin(source.address) as source_admin,
        sync.Admin(target.address) as target_admin,
    ):
        source.create_topic("orders", 1)
        yield Pair(source, target, ottla), source_admin, target_admin


def test_acls_and_quotas_follow_the_source_and_the_target_keeps_its_own(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, LOGS])
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1000, "consumer_byte_rate": 2000}})
    target.acls.create([BOB])
    with pair.following(topics=["orders"]):
        wait_until(lambda: target.acls.describe() == [ANN, BOB] and target.users.quotas() == source.users.quotas())
        source.acls.delete([AclFilter()])
        source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": None}})
        wait_until(lambda: target.acls.describe() == [BOB] and target.users.quotas() == source.users.quotas())


def test_a_source_that_responds_after_the_promotion_changes_nothing(guarded):
    pair, source, target = guarded
    pair.copy()
    pair.promote()
    source.acls.create([ANN])
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1000}})
    target.alter_configs({ConfigResource.topic("orders"): {"retention.ms": "-1"}})

    async def finish_a_pass():
        async with aclosing(Side(pair.source.address)) as one, aclosing(Side(pair.target.address)) as other:
            await copy_settings(one, other, ["orders"])
            await AccessCopier(one, other, Selection()).copy()

    asyncio.run(finish_a_pass())
    assert (settings(pair.target)["retention.ms"], target.acls.describe(), target.users.quotas()) == ("-1", [], {})


@pytest.mark.parametrize("is_copied_again", [False, True])
def test_what_was_revoked_while_no_copier_ran_does_not_survive(guarded, is_copied_again):
    pair, source, target = guarded
    source.acls.create([ANN, BOB])
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1000}})
    target.acls.create([LOGS])
    target.users.alter_quotas({QuotaEntity("bob"): {"producer_byte_rate": 2000}})
    pair.copy()
    pair.target.restart()
    source.acls.delete([AclFilter()])
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": None}})
    status = pair.ottla("mirror", "status", "-b", pair.target.address)
    assert (status.code, "ACLs differ" in status.err, "quotas differ" in status.err) == (1, True, True)
    if is_copied_again:
        pair.copy()
        assert pair.ottla("mirror", "status", "-b", pair.target.address).code == 0
    pair.promote()
    assert (target.acls.describe(), list(target.users.quotas())) == ([LOGS], [QuotaEntity("bob")])


def test_the_target_keeps_an_acl_that_it_had_before_the_source_revoked_the_same_one(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, BOB])
    target.acls.create([BOB])
    pair.copy()
    pair.copy()
    source.acls.delete([AclFilter(principal="User:bob")])
    assert "ACLs that the source lacks or has revoked, for User:bob" in pair.promote().err
    assert target.acls.describe() == [ANN, BOB]


def test_an_acl_that_the_target_grants_again_after_a_revocation_is_its_own(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, BOB])
    pair.copy()
    source.acls.delete([AclFilter(principal="User:bob")])
    pair.copy()
    target.acls.create([BOB])
    pair.copy()
    assert target.acls.describe() == [ANN, BOB]


def test_acls_that_were_copied_without_a_record_count_as_copied(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, BOB])
    pair.copy("--skip", "acls")
    target.acls.create([ANN, BOB])  # as the copier of 0.14.0 did
    pair.copy()
    source.acls.delete([AclFilter(principal="User:bob")])
    pair.copy()
    assert target.acls.describe() == [ANN]


def test_the_target_keeps_its_acls_although_the_first_copy_had_none_to_add(guarded):
    pair, source, target = guarded
    source.acls.create([BOB])
    target.acls.create([BOB])
    pair.copy()
    pair.copy()
    source.acls.delete([AclFilter()])
    pair.copy()
    assert target.acls.describe() == [BOB]


def test_acls_without_a_record_count_as_copied_although_the_quotas_have_one(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, BOB])
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1000}})
    pair.copy("--skip", "acls")
    target.acls.create([ANN, BOB])  # as the copier of 0.14.0 did
    pair.copy()
    source.acls.delete([AclFilter(principal="User:bob")])
    pair.copy()
    assert target.acls.describe() == [ANN]


def test_the_acls_of_a_promoted_cluster_are_its_own_when_it_mirrors_another_source(guarded):
    pair, source, target = guarded
    source.acls.create([ANN])
    pair.copy()
    pair.promote()
    with EmbeddedBroker(AS_SUPER_USER) as other, sync.Admin(other.address) as admin:
        other.create_topic("logs", 1)
        admin.acls.create([BOB])
        Pair(other, pair.target, pair.ottla).copy()
    assert set(target.acls.describe()) == {ANN, BOB}


def test_the_acls_of_a_topic_that_is_left_out_stay_as_they_are(guarded):
    pair, source, target = guarded
    source.acls.create([ANN, LOGS])
    pair.copy()
    source.acls.delete([AclFilter()])
    pair.copy("--exclude-topic", "logs")
    assert target.acls.describe() == [LOGS]


@pytest.mark.slow
def test_a_target_without_an_authorizer_is_not_promoted_unnoticed(ottla):
    with EmbeddedBroker(AS_SUPER_USER) as source, EmbeddedBroker() as target, sync.Admin(source.address) as admin:
        pair = Pair(source, target, ottla)
        source.create_topic("orders", 1)
        admin.acls.create([ANN])
        dry_run = pair.run("--dry-run")
        assert (dry_run.code, "the target has no authorizer" in dry_run.out) == (1, True)
        for result in (pair.run(), pair.try_to_promote()):
            assert result.code == 1
            assert "the target has no authorizer" in result.err
        pair.promote("--skip", "acls")


def allow(resource, name, *operations):
    return [Acl(ANONYMOUS, Operation[one], resource, name) for one in operations]


@pytest.mark.slow
def test_the_permissions_in_the_guide_are_sufficient(guarded):
    pair, source, target = guarded
    pair.source.produce("orders", "a")
    commit(pair.source, "billing", 1)
    source.share_groups.alter_offsets("workers", {ORDERS: 1})
    source.alter_configs({ConfigResource.group("workers"): {"share.delivery.count.limit": "3"}})
    source.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1000}})
    source.acls.create(
        allow(Resource.TOPIC, "*", "READ", "DESCRIBE_CONFIGS")
        + allow(Resource.GROUP, "*", "DESCRIBE", "DESCRIBE_CONFIGS")
        + allow(Resource.CLUSTER, CLUSTER_NAME, "DESCRIBE", "DESCRIBE_CONFIGS")
    )
    target.acls.create(
        allow(Resource.TOPIC, "*", "CREATE", "READ", "DESCRIBE_CONFIGS", "ALTER_CONFIGS")
        + allow(Resource.GROUP, "*", "READ", "ALTER_CONFIGS")
        + allow(Resource.TRANSACTIONAL_ID, "*", "DESCRIBE")
        + allow(Resource.CLUSTER, CLUSTER_NAME, "CLUSTER_ACTION", "ALTER", "ALTER_CONFIGS")
    )
    for broker in (pair.source, pair.target):
        broker.stop()
    with (
        EmbeddedBroker(AUTHORIZER | {"log.dirs": pair.source.directory}) as source,
        EmbeddedBroker(AUTHORIZER | {"log.dirs": pair.target.directory}) as target,
    ):
        restricted = Pair(source, target, pair.ottla)
        restricted.copy()
        restricted.promote()
        assert committed(target, "billing").offset == 1
        with sync.Admin(target.address) as admin:
            assert admin.share_groups.offsets("workers")[ORDERS].start_offset == 1


OPEN = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}


def test_a_copied_acl_that_hides_a_mirror_is_reported(ottla):
    with EmbeddedBroker(AS_SUPER_USER) as source, EmbeddedBroker(OPEN) as target, sync.Admin(source.address) as admin:
        pair = Pair(source, target, ottla)
        source.create_topic("orders", 1)
        admin.acls.create([ANN])
        pair.copy()
        for result in (pair.run(), pair.try_to_promote(), ottla("mirror", "status", "-b", target.address)):
            assert result.code == 1
            assert "the target's ACLs hide" in result.err


@pytest.mark.slow
def test_groups_that_the_source_hides_are_not_left_behind_unnoticed(ottla):
    with EmbeddedBroker(OPEN) as source, EmbeddedBroker() as target, sync.Admin(source.address) as admin:
        pair = Pair(source, target, ottla)
        source.create_topic("orders", 1)
        commit(source, "billing", 0)
        admin.acls.create([BOB, Acl("User:bob", Operation.ALL, Resource.CLUSTER, CLUSTER_NAME)])
        assert "listing all needs Describe" in pair.run("--dry-run").out
        assert "grant Describe on the source's cluster" in pair.run().err
        skipped = ("--skip", "acls", "--skip", "quotas")
        for result in (pair.run("--dry-run", *skipped), pair.try_to_promote(*skipped)):
            assert result.code == 1
            assert "the source shows this user no groups" in result.err


def test_the_targets_quotas_do_not_limit_copies(orders):
    orders.source.produce("orders", bytes(500_000))
    with sync.Admin(orders.target.address) as admin:
        admin.users.alter_quotas({QuotaEntity("<default>"): {"producer_byte_rate": 1}})
    with orders.following():
        orders.wait_until_identical()
        orders.source.produce("orders", "this would wait for days")
        orders.wait_until_identical()


@pytest.mark.slow
def test_status_shows_a_missing_permission_until_it_is_granted(orders):
    fault = orders.source.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", times=None)
    with orders.following():
        wait_until(lambda: any("lacks a permission on the source" in (row["problem"] or "") for row in orders.status()))
        fault.remove()
        orders.wait_until_identical()
        wait_until(lambda: orders.status()[0]["state"] == "copying")
