"""Share groups: their start offsets and settings."""

import json

import pytest

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.model import TopicPartition
from ottla.testing import EmbeddedBroker
from tests.support.polling import TIMEOUT_SECONDS, wait_until
from tests.toolkit.mirror.harness import ORDERS, Pair, append, commit

WORKERS = ConfigResource.group("workers")
LIMIT = "share.delivery.count.limit"
WAIT_MS = TIMEOUT_SECONDS * 1000


def start_at(broker, offset, group="workers", key=ORDERS):
    with sync.Admin(broker.address) as admin:
        assert admin.share_groups.alter_offsets(group, {key: offset}) == {key: None}


def start_of(broker, group="workers", key=ORDERS):
    with sync.Admin(broker.address) as admin:
        found = admin.share_groups.offsets(group).get(key)
    return found and found.start_offset


def configure(broker, settings):
    with sync.Admin(broker.address) as admin:
        assert admin.alter_configs({WORKERS: settings}) == {WORKERS: None}


def setting(broker, name):
    with sync.Admin(broker.address) as admin:
        return admin.describe_configs([WORKERS])[WORKERS][name].value


def work(broker, count):
    """Accept that many jobs, and return their offsets."""
    with sync.ShareConsumer(broker.address, group="workers") as consumer:
        consumer.subscribe("orders")
        records = [consumer.next_record(WAIT_MS) for _ in range(count)]
        for record in records:
            consumer.accept(record)
    return [record.offset for record in records]


def test_workers_continue_with_the_first_unfinished_job_after_a_promotion(orders):
    start_at(orders.source, 0)
    orders.copy()
    assert work(orders.source, 1) == [0]
    assert orders.promote().err == "groups whose offsets were copied: 1 (workers)\n"
    assert work(orders.target, 2) == [1, 2]


def test_a_lost_source_leaves_the_last_copied_start_offset_which_a_reset_can_change(orders):
    with orders.following():
        for offset in (2, 1):
            start_at(orders.source, offset)
            wait_until(lambda offset=offset: start_of(orders.target) == offset)
    orders.source.stop(crash=True)
    orders.promote("--force", "--source-property", "default.api.timeout.ms=1")
    assert orders.ottla("groups", "reset", "workers", "--to", "+1", "-b", orders.target.address).code == 0
    assert work(orders.target, 1) == [2]


def test_a_start_offset_does_not_pass_the_end_of_the_copy(orders):
    orders.copy()
    append(orders.source, b"d", b"e")
    start_at(orders.source, 5)
    orders.promote("--force")
    assert start_of(orders.target) == 3


def test_only_selected_groups_and_topics_are_copied(orders):
    orders.source.create_topic("logs", 1)
    logs = TopicPartition("logs", 0)
    for group, key in (("workers", ORDERS), ("workers", logs), ("trial", ORDERS)):
        start_at(orders.source, 0, group, key)
    orders.target.create_topic("logs", 1)
    orders.copy("--topic", "orders", "--exclude-group", "trial")
    target = orders.target
    assert (start_of(target), start_of(target, key=logs), start_of(target, "trial")) == (0, None, None)


@pytest.mark.parametrize("reset", ["latest", "earliest"])
def test_a_partition_without_a_stored_start_offset_skips_no_job(orders, reset):
    start_at(orders.source, -1)
    configure(orders.source, {"share.auto.offset.reset": reset})
    orders.copy()
    assert ("no start offset of share group workers in orders-0" in orders.promote().err) == (reset == "latest")
    assert start_of(orders.target) == 0


def test_a_group_with_members_on_the_target_keeps_its_offsets_until_they_leave(orders):
    start_at(orders.source, 0)
    orders.copy()
    start_at(orders.source, 1)
    with sync.ShareConsumer(orders.target.address, group="workers") as consumer:
        consumer.subscribe("orders")
        for _ in range(3):
            consumer.accept(consumer.next_record(WAIT_MS))
        for result in (orders.run(), orders.try_to_promote()):
            assert (result.code, "stop its workers on the target" in result.err) == (1, True)
    assert "group workers was further on the target" in orders.copy().err
    orders.target.restart()
    start_at(orders.source, 2)
    orders.promote()
    assert work(orders.target, 1) == [2]


def test_an_unchanged_group_is_not_written_again(orders):
    start_at(orders.source, 1)
    configure(orders.source, {"share.delivery.count.limit": "3"})
    orders.copy()
    orders.target.clear_requests()
    orders.copy()
    assert not orders.target.requests("AlterShareGroupOffsets") + orders.target.requests("IncrementalAlterConfigs")


def test_a_setting_that_was_chosen_on_the_target_is_kept_with_a_warning(orders):
    start_at(orders.source, 0)
    configure(orders.source, {LIMIT: "3"})
    configure(orders.target, {LIMIT: "7"})
    for command in (orders.copy, orders.promote):
        assert f"keeps {LIMIT}=7 on the target, although the source has 3" in command().err
        assert setting(orders.target, LIMIT) == "7"


def test_a_running_copier_follows_a_setting_that_an_earlier_run_has_copied(orders):
    start_at(orders.source, 0)
    configure(orders.source, {LIMIT: "3"})
    orders.copy()
    configure(orders.source, {"share.isolation.level": "read_committed"})
    with orders.following():
        wait_until(lambda: setting(orders.target, "share.isolation.level") == "read_committed")
        configure(orders.source, {LIMIT: "4"})
        wait_until(lambda: setting(orders.target, LIMIT) == "4")


@pytest.mark.slow
def test_the_groups_own_settings_are_copied_as_far_as_the_target_accepts_them(ottla):
    with EmbeddedBroker({"group.share.max.delivery.count.limit": 20}) as source, EmbeddedBroker() as target:
        source.create_topic("orders", 1)
        start_at(source, 0)
        copied = {"errors.deadletterqueue.topic.name": "dlq.orders", "share.isolation.level": "read_committed"}
        configure(source, copied | {"share.delivery.count.limit": "20"})
        configure(target, {"share.record.lock.duration.ms": "50000"})
        pair = Pair(source, target, ottla)
        result = pair.run()
        assert (result.code, "the target refuses share.delivery.count.limit=20" in result.err) == (1, True)
        kept = copied | {"share.record.lock.duration.ms": "50000"}
        assert {name: setting(target, name) for name in kept} == kept
        configure(target, {"share.delivery.count.limit": "10"})
        pair.promote()


@pytest.mark.parametrize(
    ("side", "request_name", "error", "remedy"),
    [
        ("source", "DescribeShareGroupOffsets", "UNSUPPORTED_VERSION", "older than Kafka 4.1"),
        ("source", "DescribeShareGroupOffsets", "GROUP_AUTHORIZATION_FAILED", "ottla mirror grant"),
        ("target", "AlterShareGroupOffsets", "GROUP_AUTHORIZATION_FAILED", "ottla mirror grant"),
    ],
)
def test_a_queue_that_cannot_be_copied_fails_every_command(orders, side, request_name, error, remedy):
    start_at(orders.source, 1)
    getattr(orders, side).faults.error(request_name, error, times=None)
    for result in (orders.run(), orders.try_to_promote()):
        assert (result.code, remedy in result.err) == (1, True)
    assert orders.ottla("mirror", "status", "-b", orders.target.address).code == 1
    orders.promote("--exclude-group", "workers")


def test_a_consumer_group_of_the_same_id_on_the_target_is_named(orders):
    orders.copy()
    commit(orders.target, "workers", 0)
    start_at(orders.source, 1)
    assert "the target has another type of group with this id" in orders.try_to_promote().err


@pytest.mark.slow
def test_a_target_that_cannot_store_share_state_is_named_without_a_wait(orders):
    start_at(orders.source, 1)
    with EmbeddedBroker({"share.coordinator.state.topic.replication.factor": 3}) as target:
        pair = Pair(orders.source, target, orders.ottla)
        dry = pair.run("--dry-run", "--json")
        preview = json.loads(dry.out)["preview"]
        assert dry.code == 1
        assert (preview["groups"], [one["name"] for one in preview["not_copied"]]) == ([], ["workers"])
        assert "lower the target's share.coordinator.state.topic.replication.factor" in pair.run().err


@pytest.mark.parametrize(
    ("side", "request_name"), [("source", "DescribeShareGroupOffsets"), ("target", "AlterShareGroupOffsets")]
)
def test_any_other_failure_keeps_the_mirrors_read_only(orders, side, request_name):
    orders.copy()
    start_at(orders.source, 1)
    getattr(orders, side).faults.error(request_name, "UNKNOWN_SERVER_ERROR", times=None)
    result = orders.try_to_promote()
    assert (result.code, "share group workers was not copied" in result.err) == (1, True)


def test_status_fails_for_start_offsets_that_are_missing_or_old(orders):
    def status():
        result = orders.ottla("mirror", "status", "-b", orders.target.address)
        assert result.code == bool(result.err)
        return result.err

    orders.copy()
    start_at(orders.source, 1)
    assert "no offset for the group workers" in status()
    orders.copy()
    assert status() == ""
    start_at(orders.source, 2)
    assert "another offset than the source for the group workers" in status()
