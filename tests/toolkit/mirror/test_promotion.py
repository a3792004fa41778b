"""`ottla mirror promote`, and the producers that follow it."""

import json

import pytest

from ottla.client import ProducerSettings, sync
from ottla.errors import PolicyViolation, RequestTimedOut
from ottla.server.registry.ids import MIN_GAP
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror import promotion
from ottla.toolkit.mirror.side import Side
from tests.support.registry import Api, avro
from tests.toolkit.mirror.harness import Pair, append, commit, committed, settings, transact, values

QUICKLY = ("--source-property", "default.api.timeout.ms=1")


def send(broker, value, transactional_id=None):
    with sync.Producer(broker.address, settings=ProducerSettings(transactional_id=transactional_id)) as producer:
        if transactional_id is None:
            producer.send("orders", value)
        else:
            with producer.transaction():
                producer.send("orders", value)


def is_writable(broker):
    return append(broker, b"probe").error_code != PolicyViolation.code


def test_a_promoted_topic_is_an_ordinary_one(orders):
    orders.copy()
    assert not is_writable(orders.target)
    commit(orders.source, "billing", 3)

    assert orders.promote().out == "orders promoted\n"
    assert "ottla.mirror" not in settings(orders.target)
    assert committed(orders.target, "billing").offset == 3
    assert append(orders.target, b"d").base_offset == 3
    assert "nothing to promote" in orders.promote().err


def test_a_mirror_that_is_recreated_after_the_check_is_not_promoted(orders, monkeypatch):
    prepare = promotion.Promotion._prepare

    async def prepare_and_recreate(self, *arguments):
        await prepare(self, *arguments)
        mark = settings(orders.target)["ottla.mirror"]
        with sync.Admin(orders.target.address) as admin:
            admin.delete_topic("orders")
        orders.target.create_topic("orders", configs={"ottla.mirror": mark})

    orders.copy()
    commit(orders.source, "billing", 3)
    monkeypatch.setattr(promotion.Promotion, "_prepare", prepare_and_recreate)
    result = orders.try_to_promote()
    assert (result.code, committed(orders.target, "billing")) == (1, None), result.err
    assert not is_writable(orders.target)


def test_a_pattern_that_matches_no_topic_is_refused(orders):
    orders.copy()
    result = orders.try_to_promote("--topic", "odrers*")
    assert result.code == 1
    assert "the target has no topic that matches" in result.err


def test_a_new_producer_is_not_taken_for_one_of_the_source(pair, monkeypatch):
    monkeypatch.setattr("ottla.toolkit.mirror.copier.PATIENCE_SECONDS", 20)
    pair.source.create_topic("orders", 1)
    send(pair.source, b"old")
    pair.copy()
    pair.promote()
    send(pair.target, b"new")
    assert values(pair.target) == [b"old", b"new"]


def test_a_block_of_ids_from_before_the_mirror_is_discarded(pair):
    assert pair.ottla("ready", "-b", pair.target.address).code == 0
    pair.source.create_topic("orders", 1)
    for _ in range(3):
        send(pair.source, b"old")
    assert "restart it before the promotion" in pair.copy().err
    pair.promote()
    send(pair.target, b"new")
    assert values(pair.target)[3:] == [b"new"]


@pytest.mark.parametrize("transactional_id", [None, "loader"])
def test_a_target_with_producers_of_its_own_is_refused(pair, transactional_id):
    pair.source.create_topic("logs", 1)
    pair.target.create_topic("orders", 1)
    send(pair.target, b"mine", transactional_id)
    for words in ((), ("--dry-run",)):
        result = pair.run(*words)
        assert (result.code, pair.target.topics()) == (1, ["orders"])
        assert "the target has producers of its own" in result.err


@pytest.mark.slow
def test_a_standby_of_a_promoted_standby_has_ids_of_its_own(orders):
    orders.copy()
    orders.promote()
    with EmbeddedBroker() as third:
        second = Pair(orders.target, third, orders.ottla)
        second.copy()
        send(orders.target, b"second")
        second.copy()
        second.promote()
        send(third, b"third")
        assert values(third) == [*values(orders.target), b"third"]


def test_the_target_moves_on_when_the_source_uses_its_range_of_ids(orders):
    """As a Kafka does that runs on the directory of a promoted Ottla."""
    append(orders.source, b"old", producer=(2**40, 0, 0))
    append(orders.source, b"schema", producer=(2**62, 0, 0))
    orders.copy()
    orders.promote()
    send(orders.target, b"new")
    assert values(orders.target)[3:] == [b"old", b"schema", b"new"]


@pytest.mark.slow
def test_the_target_never_moves_into_a_range_of_ids_that_it_has_copied(orders):
    for producer_id in (2 * 2**40, 2**40):
        append(orders.source, b"old", producer=(producer_id, 0, 0))
        orders.copy()
    orders.promote()
    send(orders.target, b"new")
    assert values(orders.target)[3:] == [b"old", b"old", b"new"]


@pytest.mark.slow
def test_topics_can_be_promoted_one_after_another(orders):
    orders.source.create_topic("logs", 1)
    with orders.following():
        orders.wait_until_identical()
        orders.promote("--topic", "orders")
        send(orders.target, b"d", "loader")
        orders.source.create_topic("metrics", 1)
        for topic in ("logs", "metrics"):
            orders.source.produce(topic, "later")
            orders.wait_until_identical(topic)
    assert [row["topic"] for row in orders.status()] == ["logs", "metrics"]


@pytest.mark.slow
def test_a_running_copier_ends_with_the_promotion(orders):
    with orders.following() as running:
        orders.wait_until_identical()
        orders.promote()
        assert running.summary().is_promoted


def test_a_running_copier_ends_with_the_promotion_of_a_lost_source(orders):
    with orders.following() as running:
        orders.wait_until_identical()
        orders.source.stop(crash=True)
        orders.promote("--force", *QUICKLY)
        assert running.summary().is_promoted


def add_a_partition(source):
    with sync.Admin(source.address) as admin:
        admin.grow_topic("orders", 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda source: append(source, b"d"), "orders-0: the copy lacks records"),
        (add_a_partition, "orders: the source has more partitions"),
    ],
)
def test_an_incomplete_copy_is_not_promoted(orders, change, reason):
    orders.copy()
    change(orders.source)
    result = orders.try_to_promote()
    assert (result.code, is_writable(orders.target)) == (1, False)
    assert reason in result.err
    orders.copy()
    orders.promote()


def test_a_source_that_still_receives_records_is_not_promoted(orders, monkeypatch):
    source_ends = promotion.source_ends

    async def then_produce(*arguments):
        ends = await source_ends(*arguments)
        orders.source.produce("orders", "d")
        return ends

    monkeypatch.setattr(promotion, "source_ends", then_produce)
    with orders.following():
        orders.wait_until_identical()
        assert "producers still write to the source" in orders.try_to_promote().err


def test_records_that_arrive_during_the_promotion_are_reported(orders, monkeypatch):
    orders.copy()
    change_mirrors = Side.change_mirrors

    async def after_producing(side, changes):
        orders.source.produce("orders", "late")
        await change_mirrors(side, changes)

    monkeypatch.setattr(Side, "change_mirrors", after_producing)
    result = orders.try_to_promote()
    assert result.code == 1
    assert "received records during the promotion, which were not copied: orders-0" in result.err


def test_an_open_transaction_needs_force_and_no_later_commit_exposes_it(orders):
    transact(orders.source, 0, b"open")
    orders.copy()
    assert "the source has an open transaction" in orders.try_to_promote().err

    aborted = json.loads(orders.promote("--force", "--json").out)["aborted_transactions"]
    assert aborted == [{"topic": "orders", "partition": 0, "producer_id": 0, "start_offset": 3}]
    send(orders.target, b"new", "loader")
    orders.target.wait_for_records("orders", 4)
    assert values(orders.target)[3:] == [b"new"]


def test_a_lost_source_needs_force_which_says_what_may_be_missing(orders):
    orders.copy()
    orders.source.stop(crash=True)
    refused = orders.try_to_promote(*QUICKLY)
    assert (refused.code, is_writable(orders.target)) == (3, False)
    assert "use --force if it is lost" in refused.err

    result = orders.promote("--force", *QUICKLY)
    assert "may be missing" in result.err
    assert "a transaction that the source committed may be aborted or missing" in result.err
    assert is_writable(orders.target)


def test_force_lists_the_missing_offsets_and_caps_group_offsets(orders):
    orders.copy()
    append(orders.source, b"d", b"e")
    commit(orders.source, "billing", 5)
    assert "orders-0 lacks the source's offsets 3 to 4" in orders.promote("--force").err
    assert committed(orders.target, "billing").offset == 3


@pytest.mark.slow
@pytest.mark.parametrize("step", ["_wait_for_leaders", "_abort_transactions", "_remove_marks"])
def test_an_interrupted_promotion_is_completed_by_the_next(orders, monkeypatch, step):
    transact(orders.source, 0, b"open")
    orders.copy()

    async def fail(*_):
        raise RequestTimedOut

    with monkeypatch.context() as patch:
        patch.setattr(promotion.Promotion, step, fail)
        assert orders.try_to_promote("--force").code == 1
    assert not is_writable(orders.target)
    assert "run `ottla mirror promote` again" in orders.run().err

    commit(orders.source, "billing", 2)
    orders.promote()
    append(orders.target, b"new")
    assert values(orders.target)[3:] == [b"new"]
    assert committed(orders.target, "billing").offset == 2


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("--force",)], ids=["switch", "forced"])
def test_only_a_forced_promotion_leaves_a_gap_in_the_schema_ids(pair, words):
    Api(pair.source.registry_url).register("copied", avro("copied"))
    pair.copy()
    registry = Api(pair.target.registry_url)
    assert registry.get("/subjects") == ["copied"]
    pair.promote(*words)
    schema_id = registry.register("new", avro("new"))
    assert schema_id > MIN_GAP if words else schema_id == 2
