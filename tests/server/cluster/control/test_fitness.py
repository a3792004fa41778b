"""The edges of the decisions on who leads. `simulation/` checks what they achieve together."""

import pytest

from ottla.server.cluster.control.fitness import Check, Failure, Fitness, Verdict
from ottla.server.cluster.limits import Limits

BROKEN = Failure("it is broken")


def member(can_peer_lead=True):
    fitness = Fitness(Limits.for_lease(10_000))
    fitness.note_joined(0)
    fitness.note_peers(can_peer_lead, 0)
    return fitness


def fail(fitness, *times, check=Check.STORE_PROBE, failure=BROKEN):
    for now in times:
        fitness.note_failure(check, failure, now)
    return fitness.verdict(times[-1])


@pytest.mark.parametrize(
    ("times", "verdict"),
    [((1, 2, 11), Verdict.GIVE_WAY), ((1, 2, 10.9), Verdict.LEAD), ((1, 100), Verdict.LEAD)],
)
def test_a_broker_gives_way_after_three_failures_that_span_a_lease(times, verdict):
    assert fail(member(), *times) is verdict


def test_time_alone_moves_nothing_while_a_slow_check_may_still_pass():
    fitness = member()
    fail(fitness, 1, 2, 3)
    assert fitness.verdict(100) is Verdict.LEAD


def test_a_pass_forgives_earlier_failures():
    fitness = member()
    fail(fitness, 1, 2)
    fitness.note_pass(Check.STORE_PROBE)
    assert fail(fitness, 20, 30) is Verdict.LEAD


@pytest.mark.parametrize("interruption", [False, None])
def test_a_peer_must_have_been_able_to_lead_throughout(interruption):
    fitness = member()
    fitness.note_peers(interruption, 5)
    assert fail(fitness, 1, 2, 20) is Verdict.LEAD
    fitness.note_peers(True, 21)
    assert (fail(fitness, 28, 29, 30), fail(fitness, 31)) == (Verdict.LEAD, Verdict.GIVE_WAY)


def test_only_the_failures_since_a_peer_can_lead_count():
    """The peer's probe passed in a pause of a shared hang, and its next one has not timed out yet."""
    fitness = member(can_peer_lead=False)
    fail(fitness, 12.5, 25)
    fitness.note_peers(True, 36)
    assert (fail(fitness, 37.5, 50), fail(fitness, 62.5)) == (Verdict.LEAD, Verdict.GIVE_WAY)


@pytest.mark.parametrize(("is_refusal", "verdict"), [(False, Verdict.GIVE_WAY), (True, Verdict.LEAD)])
def test_one_upload_that_is_given_up_suffices_unless_the_store_refused_it(is_refusal, verdict):
    assert fail(member(), 50, check=Check.DISCARDS, failure=Failure("no", is_refusal)) is verdict


def test_absences_grow_until_a_lease_has_lasted_five_minutes():
    fitness, now, absences = member(), 0, []
    for lasts_seconds in (1, 1, 1, 1, 299, 300, 1):
        left_at = now = now + lasts_seconds
        for _ in range(2):  # from the metadata, and from the lease's row
            fitness.note_lease_ended(now)
        while fitness.verdict(now) is Verdict.STAY_OUT:
            now += 1
        fitness.note_joined(now)
        absences.append(now - left_at)
    assert absences == [5, 20, 80, 300, 300, 5, 20]


@pytest.mark.parametrize(
    ("check", "verdict"), [(Check.STORE_PROBE, Verdict.RETURN), (Check.CACHE_PROBE, Verdict.STAY_OUT)]
)
def test_a_failing_broker_is_the_last_resort_if_it_has_a_cache(check, verdict):
    fitness = member()
    fitness.note_lease_ended(0)
    assert fail(fitness, 100, check=check) is Verdict.STAY_OUT
    fitness.note_peers(False, 100)
    assert (fitness.verdict(109), fitness.verdict(110)) == (Verdict.STAY_OUT, verdict)
