"""The decisions on who leads keep their promises, and the simulation notices rules that do not."""

import math
from dataclasses import replace

import pytest

from ottla.server.cluster.control.fitness import Check, Failure
from ottla.server.cluster.control.silence import Silence
from tests.server.cluster.simulation import promises
from tests.server.cluster.simulation.model import Broker


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 3000), marks=pytest.mark.soak)], ids=str)
@pytest.mark.parametrize("promise", promises.PROMISES, ids=lambda promise: promise.__name__)
@pytest.mark.timeout(1800)
def test_the_promise_holds(promise, seeds):
    for seed in seeds:
        try:
            promise(seed)
        except AssertionError as error:
            error.add_note(f"with the seed {seed}")
            raise


class ReturnsAtOnceAfterAFence(Broker):
    """The rule of release 0.8.0."""

    def is_fit(self):
        if next(one for one in reversed(self.world.absences) if one.node == self.node).reason == "fenced":
            return True
        return (yield from super().is_fit())


class EndsItsLeaseAfterAFailedUpload(Broker):
    """The rule of release 0.8.0."""

    def give_up_upload(self, failure, is_silent):
        self.end_lease(failure.reason)


class TakesARefusalForItsOwnFault(Broker):
    def note(self, check, failure):
        super().note(check, failure and Failure(failure.reason))


class IgnoresItsCache(Broker):
    def note(self, check, failure):
        super().note(check, None if check is Check.CACHE_PROBE else failure)


class AssumesAHealthyPeer(Broker):
    def __init__(self, world, *arguments):
        super().__init__(world, *arguments)
        world.reports[None] = True, math.inf


class CountsFromTheResponse(Broker):
    def __init__(self, world, *arguments):
        super().__init__(world, *arguments)
        note = self.serving.note_renewal
        self.serving.note_renewal = lambda beat, sent_at, _: note(beat, sent_at, world.now)


class GrantsNoGrace(Broker):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.silence = Silence(replace(self.limits, grace_seconds=0))


class ProbesOnlyForItsOwnTrouble(Broker):
    def is_suspect(self):
        return self.has_trouble


class NeverRepeatsItsEntryProbe(Broker):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        note = self.fitness.note_failed_entry
        self.fitness.note_failed_entry = lambda now: note(math.inf)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broker_type", "promise", "symptom"),
    [
        (ReturnsAtOnceAfterAFence, promises.a_broker_that_fails_repeatedly_costs_less_each_time, "too soon"),
        (EndsItsLeaseAfterAFailedUpload, promises.a_shared_fault_moves_no_partition, "partitions moved"),
        (TakesARefusalForItsOwnFault, promises.a_shared_fault_moves_no_partition, "uploads: refuse"),
        (IgnoresItsCache, promises.a_broker_that_cannot_work_gives_way_and_stays_out, "still leads"),
        (AssumesAHealthyPeer, promises.a_broker_returns_early_if_no_other_can_lead, "still absent"),
        (CountsFromTheResponse, promises.a_broker_that_pauses_never_serves_after_its_fence, "a stale read"),
        (GrantsNoGrace, promises.a_database_that_hangs_again_and_again_fences_nobody, "fenced"),
        (ProbesOnlyForItsOwnTrouble, promises.a_shared_fault_moves_no_partition, "large packets"),
        (NeverRepeatsItsEntryProbe, promises.balance_returns_after_any_faults, "the leaders are"),
    ],
    ids=lambda value: getattr(value, "__name__", value),
)
def test_the_simulation_notices_a_wrong_rule(broker_type, promise, symptom):
    with pytest.raises(AssertionError, match=symptom):
        for seed in range(200):
            promise(seed, broker_type)
