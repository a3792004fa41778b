"""A copy that has lost records below its end is incomplete, and one with legitimate gaps is not."""

import random

import pytest

from ottla.client import ProducerSettings, sync
from ottla.common.records.batch import split_batches, stamp
from ottla.common.records.builder import empty_batch
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.errors import CorruptMessage, UnsupportedVersion
from ottla.toolkit.mirror import promotion, side
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import (
    COMPACTED,
    append,
    commit,
    committed,
    end_transaction,
    replace_segment,
    transact,
    trim,
    values,
)

pytestmark = pytest.mark.slow

DAY = 86_400


def damage(pair, changes):
    """Replace batches of the copy, given by their base offset, with the results of functions."""
    data = b"".join(path.read_bytes() for path in sorted((pair.target.directory / "orders-0").glob("*.log")))
    batches = [changes.get(one.base_offset, intact)(one) for one in split_batches(data)]
    replace_segment(pair.target, b"".join(batches))


def intact(batch):
    return bytes(batch.buffer)


def removed(_):
    return b""


def filled(batch):
    return empty_batch(batch.base_offset, batch.last_offset, 0)


def aborted(batch):
    """What a repair writes if the batch may have been the marker of producer 7."""
    marker = EndTransactionMarker(ControlType.ABORT, 0)
    data = bytearray(end_transaction_batch(marker, producer_id=7, producer_epoch=0, timestamp_ms=batch.max_timestamp))
    stamp(data, batch.base_offset, 0)
    return bytes(data)


def status(pair, *words):
    return pair.ottla("mirror", "status", "-b", pair.target.address, *words)


def assert_lost(pair, offset):
    for result in (status(pair), pair.run("--dry-run"), pair.run(), pair.try_to_promote()):
        assert (result.code, f"has lost the record at offset {offset}," in result.err) == (1, True), result.err


def compact(broker):
    for _ in range(3):
        broker.advance(DAY + 60)


@pytest.mark.parametrize(("offset", "change"), [(0, filled), (1, filled), (1, removed), (1, aborted)])
def test_a_lost_record_makes_the_copy_incomplete_until_it_is_copied_again(orders, offset, change):
    orders.copy()
    damage(orders, {offset: change})
    assert_lost(orders, offset)
    assert orders.ottla("topics", "delete", "orders", "-b", orders.target.address).code == 0
    orders.copy()
    assert status(orders).code == 0
    orders.promote()
    assert values(orders.target) == [b"a", b"b", b"c"]


def test_a_lost_first_segment_is_noticed(orders):
    orders.copy()
    orders.target.stop()
    first = orders.target.directory / "orders-0" / f"{0:020}.log"
    first.with_stem(f"{1:020}").write_bytes(b"".join(map(intact, list(split_batches(first.read_bytes()))[1:])))
    for path in first.parent.glob(f"{first.stem}.*"):
        path.unlink()
    orders.target.restart()
    assert_lost(orders, 0)


@pytest.mark.parametrize("topic", ["orders", "prices"])
def test_a_corrupt_batch_is_lost_before_any_repair(request, topic):
    """Consumers stop at it, even if a later value replaces its record."""
    pair = request.getfixturevalue(topic)
    pair.copy()
    with (pair.target.directory / "orders-0" / f"{0:020}.log").open("r+b") as segment:
        segment.seek(next(split_batches(segment.read())).size_in_bytes - 2)
        segment.write(b"x")
    assert_lost(pair, 0)


def test_a_running_copier_copies_a_deleted_mirror_again_with_its_groups(orders):
    commit(orders.source, "billing", 2)
    orders.copy()
    damage(orders, {1: filled})
    with orders.following() as running:
        running.wait_for("has caught up")
        assert status(orders).code == 1
        assert orders.ottla("topics", "delete", "orders", "-b", orders.target.address).code == 0
        orders.wait_until_identical()
        wait_until(lambda: committed(orders.target, "billing") == (2, -1, ""))  # it is lower while the copy is behind
        wait_until(lambda: status(orders).code == 0)


def test_a_loss_can_be_overlooked_or_accepted(orders):
    orders.copy()
    damage(orders, {1: filled})
    assert status(orders, "--ends-only").code == 0
    assert "has lost the record at offset 1" in orders.promote("--force").err


def test_records_that_arrive_during_the_search_prevent_a_promotion(orders, monkeypatch):
    async def search(*_):
        orders.source.produce("orders", "late")
        return {}

    orders.copy()
    monkeypatch.setattr(promotion, "find_losses", search)
    result = orders.try_to_promote()
    assert (result.code, result.out, "producers still write" in result.err) == (1, "", True)


def test_a_loss_ends_when_the_source_deletes_the_record(orders):
    orders.copy()
    damage(orders, {1: filled})
    trim(orders.source, 2)
    assert status(orders).code == 0


def test_a_copy_whose_broker_stops_at_a_missing_segment_has_lost_records(orders, monkeypatch):
    async def fetch_until_the_gap(self, *arguments):
        if self.address == orders.target.address:
            raise CorruptMessage
        return await fetch(self, *arguments)

    orders.copy()
    fetch = side.Side.fetch
    monkeypatch.setattr(side.Side, "fetch", fetch_until_the_gap)
    assert_lost(orders, 0)


def test_a_copy_that_cannot_be_read_is_not_complete(orders, monkeypatch):
    async def refuse(*_):
        raise UnsupportedVersion

    orders.copy()
    monkeypatch.setattr(side.Side, "fetch", refuse)
    result = status(orders)
    assert (result.code, "cannot be checked for lost records" in result.err) == (1, True)


def test_an_intact_copy_is_checked_without_reading_the_source(orders):
    transact(orders.source, 7, b"committed", commit=True)
    orders.copy()
    orders.source.clear_requests()
    assert status(orders).code == 0
    assert len(orders.source.requests("Fetch")) == 1  # for the last batch


def test_a_commit_that_a_repair_turned_into_an_abort_is_a_loss(orders):
    transact(orders.source, 8, b"aborted", commit=False)
    transact(orders.source, 7, b"committed", commit=True)
    append(orders.source, b"last")
    orders.copy()
    assert status(orders).code == 0
    damage(orders, {6: aborted})
    assert_lost(orders, 6)


@pytest.mark.parametrize("configs", [{}, COMPACTED], ids=["uncompacted", "compacted"])
def test_a_lost_abort_marker_is_a_loss_because_the_next_commit_takes_its_place(pair, configs):
    pair.source.create_topic("orders", 1, configs=configs)
    for sequence, value in enumerate([b"aborted", b"committed"]):
        append(pair.source, value, key=value, producer=(7, 0, sequence), is_transactional=True)
        end_transaction(pair.source, 7, commit=value == b"committed")
    pair.copy()
    damage(pair, {1: removed})
    assert values(pair.target) == [b"aborted", b"committed"]
    assert_lost(pair, 1)


def test_the_search_waits_out_the_sources_quota(orders, monkeypatch):
    send_fetch, throttled = side.send_fetch, []

    async def throttle_once(cluster, *arguments, **options):
        fetched = await send_fetch(cluster, *arguments, **options)
        if "isolation_level" in options and cluster not in throttled:
            throttled.append(cluster)
            return fetched._replace(partitions={}, is_throttled=True)
        return fetched

    transact(orders.source, 7, b"aborted", commit=False)
    orders.copy()
    monkeypatch.setattr(side, "send_fetch", throttle_once)
    monkeypatch.setattr("ottla.client.requests.leaders._can_retry", lambda *_: False)  # as after the API timeout
    assert (status(orders).code, len(throttled)) == (0, 2)


@pytest.fixture
def prices(pair):
    """A compacted topic, in which offsets 1, 3 and 4 decide the value of a key."""
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    for key, value in [("a", "1"), ("a", "2"), ("b", "1"), ("b", None), ("c", "1"), ("last", "1")]:
        pair.source.produce("orders", value, key=key)
    pair.copy()
    return pair


@pytest.mark.parametrize(("lost", "reported"), [([1], 1), ([0, 1], 1), ([3], 3), ([2, 3, 4], 4)])
def test_a_compacted_copy_must_have_the_last_value_of_each_key(prices, lost, reported):
    damage(prices, dict.fromkeys(lost, removed))
    assert_lost(prices, reported)


def test_a_compacted_copy_that_lost_its_last_record_is_incomplete(prices):
    prices.target.stop()
    log = prices.target.directory / "orders-0"
    last = max(log.glob("*.log"))
    last.write_bytes(b"".join(map(intact, list(split_batches(last.read_bytes()))[:-1])))
    (log / f"{6:020}.log").touch()
    prices.target.restart()
    assert "has lost the record at offset 5," in status(prices).err


def test_behind_an_open_transaction_a_compacted_copy_must_have_every_record(pair):
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    append(pair.source, b"open", key=b"a", producer=(7, 0, 0), is_transactional=True)
    for value in (b"lost", b"last"):
        append(pair.source, value, key=value)
    pair.copy()
    damage(pair, {1: removed})
    assert "has lost the record at offset 1," in status(pair).err


def test_a_compacted_copy_may_lack_replaced_and_deleted_values(prices):
    damage(prices, dict.fromkeys([0, 2, 3], removed))
    assert status(prices).code == 0
    prices.promote()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))])
def test_compaction_on_either_side_is_no_loss(pair, monkeypatch, seed):
    monkeypatch.setattr(side, "FETCH_BYTES", 300)
    rng = random.Random(seed)
    pair.source.create_topic("orders", 1, configs=COMPACTED)
    with sync.Producer(pair.source.address, settings=ProducerSettings(transactional_id="loader")) as producer:
        for broker in (pair.target, pair.source, pair.target):
            for _ in range(4):
                pair.source.advance(2)  # the marker starts a new segment, which lets the cleaner at the last one
                producer.begin_transaction()
                for _ in range(rng.randint(3, 8)):
                    producer.enqueue("orders", rng.choice(["v", "v", None]), key=rng.choice("abcdefgh"))
                producer.flush()
                rng.choice([producer.commit_transaction, producer.abort_transaction])()
            pair.copy("--accept-compaction")
            before = len(broker.records("orders", uncommitted=True))
            compact(broker)
            assert len(broker.records("orders", uncommitted=True)) < before
            result = status(pair)
            assert result.code == 0, result.err
