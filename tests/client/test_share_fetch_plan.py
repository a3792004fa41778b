"""How a queue's worker divides its free places among several brokers."""

import asyncio
from itertools import permutations
from types import SimpleNamespace

import pytest

from ottla.client.share.fetch_plan import BUSY_WAIT_MS, IDLE_WAIT_MS, SessionFacts, plan_fetch
from ottla.client.share.group_setup import GroupSetup
from ottla.client.share.locks import Locks
from ottla.client.share.session import OVERDUE_SECONDS, ShareSessionHandler
from tests.simulation.applications.scripted import staged


def plan_in_turn(places, order, had_records=()):
    """Let idle sessions plan one after another. The number of each is the time of its last fetch."""
    facts = {number: SessionFacts(0, True, number, number in had_records) for number in order}
    plans = {}
    for number in order:
        plans[number] = plan_fetch(places, number, [one for key, one in facts.items() if key != number], IDLE_WAIT_MS)
        if count := plans[number].max_records:
            facts[number] = facts[number]._replace(reserved=count, is_waiting=False)
    return {number: plan for number, plan in sorted(plans.items()) if plan.max_records}


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("places", [1, 2, 3, 4, 16])
def test_the_fetches_together_ask_for_the_free_places_and_are_short_while_a_broker_has_none(places, order):
    plans = plan_in_turn(places, order)
    assert list(plans) == [0, 1, 2][:places]
    assert sum(plan.max_records for plan in plans.values()) == places
    assert {plan.max_wait_ms for plan in plans.values()} == {BUSY_WAIT_MS if places < 3 else IDLE_WAIT_MS}


def test_a_single_broker_gets_all_places():
    assert plan_in_turn(16, [0]) == {0: (16, IDLE_WAIT_MS)}


def test_a_turn_does_not_wait_while_another_broker_probably_has_jobs():
    assert plan_in_turn(1, [0, 1], had_records=[1]) == {0: (1, 1)}


@staged
async def test_a_broker_that_hangs_outside_a_fetch_is_left_out_too(script):
    """The other sessions would otherwise keep their fetches short for its sake."""
    locks, frozen = Locks(), SimpleNamespace(connection_to=lambda *_: asyncio.Future())
    session = ShareSessionHandler(frozen, 1, "g", "m", locks, [], GroupSetup(frozen, "g"))
    locks.demand, session.partitions = 1, {("t", 0)}
    task = asyncio.create_task(session.run())
    await asyncio.sleep(OVERDUE_SECONDS)
    assert session.is_healthy
    await asyncio.sleep(OVERDUE_SECONDS)
    assert not session.is_healthy
    task.cancel()
