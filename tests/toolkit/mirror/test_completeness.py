"""`status`, `promote` and the dry run agree, and judge from what both clusters hold now."""

import json

import pytest

from ottla.client import sync
from ottla.errors import RequestTimedOut
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror import copier, promotion, status
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.side import Side
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import Pair, append, commit, trim


def run_status(pair, *words):
    return pair.ottla("mirror", "status", "-b", pair.target.address, *words)


def verdicts(pair, *words):
    """Run the three commands. The promotion comes last, since it may succeed."""
    return run_status(pair, *words), pair.run("--dry-run", *words), pair.try_to_promote(*words)


def assert_all_refuse(pair, reason):
    for result in verdicts(pair):
        assert result.code == 1
        assert reason in result.err


def states(pair):
    return {(row["topic"], row["partition"]): row["state"] for row in pair.status()}


def overtake(source):
    append(source, b"d", b"e")
    trim(source, 5)


def recreate(source):
    with sync.Admin(source.address) as admin:
        admin.delete_topic("orders")
    source.create_topic("orders", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("change", "reason"), [(overtake, "deleted offsets 3 to 4"), (recreate, "created it again")])
def test_a_mirror_that_died_without_a_copier_is_stopped(orders, change, reason):
    orders.copy()
    change(orders.source)
    assert states(orders) == {("orders", 0): "stopped"}
    assert_all_refuse(orders, reason)
    assert_all_refuse(orders, "may be the only copy")


def test_replaced_records_are_noticed_while_a_copier_seems_to_run(orders):
    before = orders.source.snapshot()
    orders.source.produce("orders", "d")
    with orders.following():
        orders.wait_until_identical()
    orders.restore_source(before)
    orders.source.produce("orders", "x")
    assert_all_refuse(orders, "the source has lost or replaced records")


def test_a_killed_copier_is_noticed_by_its_silence(orders):
    with orders.following():
        orders.wait_until_identical()
    append(orders.source, b"d")
    assert states(orders) == {("orders", 0): "copying"}
    result = run_status(orders)
    assert result.code == 1
    assert "orders-0: the copy lacks records" in result.err
    orders.target.advance(31)
    assert states(orders) == {("orders", 0): "idle"}


def test_status_waits_for_what_the_source_had_but_not_for_newer_records(orders, monkeypatch):
    with orders.following():
        orders.wait_until_identical()
    orders.source.produce("orders", "d")
    read_status, reads = status.read_status, []

    async def copy_after_the_first_read(*arguments):
        reads.append(await read_status(*arguments))
        if len(reads) == 1:
            with orders.following():
                orders.wait_until_identical()
            orders.source.produce("orders", "e")
        return reads[-1]

    monkeypatch.setattr(status, "CATCH_UP_SECONDS", 90)
    monkeypatch.setattr(status, "read_status", copy_after_the_first_read)
    assert run_status(orders).code == 0
    assert reads[0][0].lag == 1


def grow(source):
    with sync.Admin(source.address) as admin:
        admin.grow_topic("orders", 2)


@pytest.mark.slow
@pytest.mark.parametrize("change", [grow, recreate, lambda source: append(source, b"d")])
def test_what_the_source_did_during_an_interrupted_promotion_is_reported(orders, monkeypatch, change):
    async def fail(*_):
        raise RequestTimedOut

    orders.copy()
    with monkeypatch.context() as patch:
        patch.setattr(promotion.Promotion, "_remove_marks", fail)
        assert orders.try_to_promote().code == 1
    assert run_status(orders).code == 0
    change(orders.source)
    assert run_status(orders).code == 1
    result = orders.try_to_promote()
    assert (result.code, result.out) == (1, "orders promoted\n")


def test_a_copier_that_keeps_failing_does_not_count_as_copying(orders, monkeypatch):
    monkeypatch.setattr(copier, "FAILING_SECONDS", 0)
    fault = orders.source.faults.error("Fetch", "KAFKA_STORAGE_ERROR", times=None)
    with orders.following():
        wait_until(lambda: any("keeps retrying" in (row["problem"] or "") for row in orders.status()))
        fault.remove()
        wait_until(lambda: states(orders) == {("orders", 0): "copying"})


@pytest.mark.slow
def test_late_topics_and_partitions_are_missing(orders):
    orders.copy()
    orders.source.create_topic("refunds", 1)
    grow(orders.source)
    assert states(orders) == {("orders", 0): "copying", ("orders", 1): "missing", ("refunds", 0): "missing"}
    shown, dry_run, promote = verdicts(orders)
    assert (shown.code, dry_run.code, promote.code) == (1, 0, 1)
    assert "refunds: it has no mirror" in promote.err
    orders.copy("--topic", "orders")
    assert orders.ottla("mirror", "status", "-b", orders.target.address, "--topic", "orders").code == 0
    assert [one.code for one in verdicts(orders, "--exclude-topic", "refunds")] == [0, 0, 0]


def test_a_named_source_is_compared_even_without_mirrors(orders):
    source = ("--source", orders.source.address)
    assert [row["state"] for row in orders.status(*source)] == ["missing"]
    assert orders.try_to_promote(*source).code == 1
    orders.copy()
    for _ in range(2):
        orders.promote(*source)


def test_a_topic_created_during_the_promotion_is_reported(orders, monkeypatch):
    orders.copy()
    change_mirrors = Side.change_mirrors

    async def after_creating(side, changes):
        if "refunds" not in orders.source.topics():
            orders.source.create_topic("refunds", 1)
        await change_mirrors(side, changes)

    monkeypatch.setattr(Side, "change_mirrors", after_creating)
    result = orders.try_to_promote()
    assert result.code == 1
    assert "refunds: the source created or grew it during the promotion" in result.err


@pytest.mark.slow
@pytest.mark.parametrize("own_records", [0, 2])
def test_a_topic_whose_name_is_taken_on_the_target(orders, own_records):
    orders.copy()
    for broker, count in ((orders.source, 1), (orders.target, own_records)):
        broker.create_topic("payments", 1)
        for number in range(count):
            broker.produce("payments", f"{number} of {count}")
    assert_all_refuse(orders, "on the target it is not a mirror")
    assert ("delete it there" in orders.run().err) == (not own_records)
    assert "payments" in orders.promote("--force").err


@pytest.fixture
def half_promoted(orders):
    orders.source.create_topic("logs", 1)
    orders.copy()
    orders.promote("--topic", "orders")
    append(orders.target, b"only here")
    return orders


@pytest.mark.slow
def test_a_promoted_topic_is_no_problem(half_promoted):
    advice = half_promoted.copy().err
    assert "promoted" in advice
    assert "delete" not in advice
    assert [one.code for one in verdicts(half_promoted)] == [0, 0, 0]


@pytest.mark.slow
def test_records_that_the_source_received_after_a_promotion_are_a_problem(half_promoted):
    append(half_promoted.source, b"straggler")
    assert_all_refuse(half_promoted, "does not have the source's last records")
    assert "delete" not in half_promoted.run().err


@pytest.mark.parametrize("setting", ["default.replication.factor", "offsets.topic.replication.factor"])
def test_a_dry_run_names_a_replication_factor_that_the_target_refuses(orders, setting):
    commit(orders.source, "billing", 1)
    with EmbeddedBroker({setting: "3"}) as target:
        result = Pair(orders.source, target, orders.ottla).run("--dry-run", "--json")
        assert (result.code, target.topics()) == (1, [])
    (problem,) = json.loads(result.out)["problems"]
    assert setting in problem


def test_a_dry_run_names_records_that_it_may_not_read(orders):
    orders.source.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", times=None)
    result = orders.run("--dry-run")
    assert result.code == 1
    assert "orders-0 (records): they cannot be read on the source" in result.err


def test_a_dry_run_names_timestamps_that_only_an_older_source_accepts(orders, monkeypatch):
    limit = "message.timestamp.after.max.ms"
    orders.source.create_topic("forecasts", 1, configs={limit: 2**63 - 1})
    orders.source.produce("forecasts", "rain", timestamp_ms=wall_ms() + 86_400_000)
    assert "timestamps" not in orders.copy("--dry-run").out
    topic_settings = Side.topic_settings

    async def as_in_kafka_2(side, *arguments):
        found = await topic_settings(side, *arguments)
        return {topic: {name: one[name] for name in one if name != limit} for topic, one in found.items()}

    monkeypatch.setattr(Side, "topic_settings", as_in_kafka_2)
    lines = orders.copy("--dry-run").out
    assert "timestamps\tforecasts\tthe source has timestamps more than 3600000 ms ahead" in lines
    assert "timestamps\torders\tthe source accepts timestamps" in lines


@pytest.mark.slow
def test_status_fails_for_group_offsets_that_were_never_copied(orders):
    orders.copy()
    commit(orders.source, "billing", 1)
    result = run_status(orders)
    assert (result.code, "orders-0: the target has no offset for the group billing" in result.err) == (1, True)
    assert run_status(orders, "--exclude-group", "bill*").code == run_status(orders, "--skip", "groups").code == 0
    orders.copy()
    assert run_status(orders)[::2] == (0, "")
    commit(orders.source, "billing", 2)
    result = run_status(orders)
    assert (result.code, "another offset than the source for the group billing" in result.err) == (1, True)


@pytest.mark.slow
@pytest.mark.parametrize("options", [("--skip", "groups"), ("--exclude-group", "billing")])
def test_status_needs_the_copiers_option_for_groups_that_were_left_out(orders, options):
    commit(orders.source, "billing", 1)
    orders.copy(*options)
    assert (run_status(orders).code, run_status(orders, *options).code) == (1, 0)


def test_status_fails_if_it_may_not_check_the_groups(orders):
    commit(orders.source, "billing", 1)
    orders.copy()
    orders.source.faults.error("OffsetFetch", "GROUP_AUTHORIZATION_FAILED", times=None)
    result = run_status(orders)
    assert (result.code, "group offsets cannot be checked" in result.err) == (1, True)
    assert run_status(orders, "--skip", "groups").code == 0


def test_status_fails_for_a_group_that_a_running_copier_leaves_out(orders, monkeypatch):
    monkeypatch.setattr("ottla.toolkit.mirror.status.GROUP_CATCH_UP_SECONDS", 0)
    commit(orders.source, "billing", 1)
    with orders.following(excluded_groups=["billing"]):
        orders.wait_until_identical()
        result = run_status(orders)
    assert (result.code, "no offset for the group billing" in result.err) == (1, True)


def test_status_fails_without_a_copy(orders):
    result = orders.ottla("mirror", "status", "-b", orders.target.address)
    assert (result.code, "there is no copy" in result.err) == (1, True)


def test_status_fails_for_a_setting_that_has_changed_since_the_last_copy(orders):
    orders.copy()
    assert orders.ottla("configs", "set", "topic", "orders", "retention.ms=-1", "-b", orders.source.address).code == 0
    result = run_status(orders)
    assert (result.code, "the settings of orders differ" in result.err) == (1, True)
    orders.copy()
    assert run_status(orders).code == 0


@pytest.mark.slow
def test_a_pattern_may_match_a_promoted_topic_that_the_source_has_deleted(orders):
    orders.source.create_topic("refunds", 1)
    orders.copy()
    orders.promote("--topic", "refunds")
    assert orders.ottla("topics", "delete", "refunds", "-b", orders.source.address).code == 0
    assert [one.code for one in verdicts(orders, "--topic", "ord*", "--topic", "ref*")] == [0, 0, 0]


def test_a_pattern_that_matches_nothing_fails_status_and_promote_but_no_copy(orders):
    patterns = ("--topic", "ord*", "--topic", "paymnts*")
    results = orders.run(*patterns), *verdicts(orders, *patterns), orders.run("--dry-run", *patterns[2:])
    assert [one.code for one in results] == [0, 1, 0, 1, 1]
    assert all("--topic paymnts* matches no topic" in one.out + one.err for one in results)
    assert orders.is_identical()
    with orders.following(topics=patterns[1::2]) as running:
        running.wait_for("--topic paymnts* matches no topic")
