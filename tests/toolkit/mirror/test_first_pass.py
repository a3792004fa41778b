"""A first copy outlives the retention of its source, and no partition starves."""

import asyncio
import json
from contextlib import contextmanager

import pytest

from ottla.client.requests.single_fetch import send_fetch
from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror import copier, pump
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import Pair, append, bounds, end_transaction, settings, transact, trim, values

pytestmark = pytest.mark.slow


@contextmanager
def held_after_one_batch(pair, monkeypatch):
    """Run a copier that copies one batch of `orders`. Yields it, and a function that lets it continue."""
    fetch, state = pump.Pump._fetch, {"fetches": 0, "is_held": True}

    async def fetch_once(self):
        state["fetches"] += 1
        while state["fetches"] > 1 and state["is_held"]:
            await asyncio.sleep(0.005)
        return await fetch(self)

    with monkeypatch.context() as patch:
        patch.setattr(pump, "PARTITION_BYTES", 1)
        patch.setattr(pump.Pump, "_fetch", fetch_once)
        with pair.following() as running:
            wait_until(lambda: "orders" in pair.target.topics() and bounds(pair.target)[1])
            yield running, lambda: state.update(is_held=False)


def mark(pair):
    return json.loads(settings(pair.target)["ottla.mirror"])


@pytest.mark.parametrize("start", [2, 4, 5], ids=["at a batch", "within a batch", "at the end"])
def test_a_running_first_copy_skips_what_has_expired(orders, monkeypatch, start):
    append(orders.source, b"d", b"e")
    with held_after_one_batch(orders, monkeypatch) as (running, release):
        trim(orders.source, start)
        release()
        running.wait_for(f"deleted offsets 1 to {start - 1} during the first copy")
        wait_until(lambda: bounds(orders.target) == (start, 5))
        assert orders.is_identical()
        wait_until(lambda: not mark(orders)["is_first_pass"])


def test_an_interrupted_first_copy_continues_but_a_later_one_stops(orders, monkeypatch):
    with held_after_one_batch(orders, monkeypatch):
        trim(orders.source, 2)
    assert orders.status()[0]["state"] != "stopped"
    assert "the copy lacks records" in orders.try_to_promote().err
    orders.copy("--dry-run")
    orders.copy()
    assert (bounds(orders.target), values(orders.target)) == ((2, 3), [b"c"])
    append(orders.source, b"d", b"e")
    trim(orders.source, 5)
    assert "before they were copied" in orders.run().err


@pytest.mark.parametrize("is_marker_expired", [True, False])
def test_a_transaction_that_spans_the_skipped_offsets_blocks_no_consumer(pair, monkeypatch, is_marker_expired):
    pair.source.create_topic("orders", 1)
    transact(pair.source, 7, b"copied")
    transact(pair.source, 7, b"expired", sequence=1, commit=True if is_marker_expired else None)
    start = bounds(pair.source)[1]
    if not is_marker_expired:
        transact(pair.source, 7, b"kept", sequence=2)
        end_transaction(pair.source, 7, commit=True)
    append(pair.source, b"last")
    with held_after_one_batch(pair, monkeypatch):
        trim(pair.source, start)
    pair.copy()
    assert values(pair.target) == [b"kept"] * (not is_marker_expired) + [b"last"]
    assert json.loads(pair.promote("--json").out)["aborted_transactions"] == []


def test_busy_partitions_do_not_starve_a_large_batch_without_a_fetch_session(ottla, monkeypatch):
    """The idle partition puts its topic first in a request, and with it the busy one."""
    monkeypatch.setattr(copier, "MAX_FETCH_BYTES", 1000)
    with EmbeddedBroker({"max.incremental.fetch.session.cache.slots": "0"}) as source, EmbeddedBroker() as target:
        source.create_topic("busy", 2)
        source.create_topic("large", 1)
        for _ in range(3):
            source.produce("large", "x" * 5000)

        async def fetch_after_a_write(*arguments, **options):
            source.produce("busy", "x", partition=1)
            return await send_fetch(*arguments, **options)

        monkeypatch.setattr(pump, "send_fetch", fetch_after_a_write)
        pair = Pair(source, target, ottla)
        with pair.following():
            pair.wait_until_identical("large")
