"""What must hold for every seed. Each function draws a cluster and its faults, runs it, and raises `AssertionError`."""

import operator
from random import Random

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.limits import Limits
from tests.server.cluster.simulation.faults import SHARED_KINDS, SINGLE_KINDS, SLOW_KINDS, Fault, draw_spans
from tests.server.cluster.simulation.model import Broker, World

DEFAULT_LEASE_MS = BrokerConfig.from_properties({}).integer("ottla.cluster.lease.ms")
BEGIN = 30
GIVING_WAY_SECONDS = 75
"""With the default lease. The slowest case is an upload that hangs three times while all probes pass."""
RECOVERY_SECONDS = 420


class Scene:
    def __init__(self, seed, broker_type):
        self.rng = rng = Random(seed)
        self.limits = Limits.for_lease(rng.choice([DEFAULT_LEASE_MS, DEFAULT_LEASE_MS, 10_000, 30_000]))
        self.nodes = frozenset(range(rng.randint(2, 4)))
        self.uploaders = [node == 0 or rng.random() < 0.5 for node in self.nodes]
        self.own_limits = {}
        """Of the brokers that have another lease."""
        self._broker_type = broker_type

    def fault(self, kinds, nodes, seconds, *, is_intermittent, begin=BEGIN):
        spans = draw_spans(self.rng, begin, seconds, is_intermittent=is_intermittent)
        return Fault(*self.rng.choice(kinds), frozenset(nodes), spans)

    def run(self, faults, seconds):
        limits = [self.own_limits.get(node, self.limits) for node in sorted(self.nodes)]
        world = World(self.rng, limits, faults, self.uploaders, self._broker_type)
        world.run_until(BEGIN + seconds)
        return world


def a_shared_fault_moves_no_partition(seed, broker_type=Broker):
    """The manual states a rare exception, for brief hangs that recur. The seed 4178 shows it."""
    scene = Scene(seed, broker_type)
    seconds = scene.rng.uniform(3, 200)
    fault = scene.fault(SHARED_KINDS, scene.nodes, seconds, is_intermittent=scene.rng.random() < 0.5)
    world = scene.run([fault], seconds + 60 * scene.limits.stretch)
    assert not world.absences, f"partitions moved: {world.absences[0]} in {fault}"


def a_database_that_hangs_again_and_again_fences_nobody(seed, broker_type=Broker):
    """An outage may end between two brokers' attempts to connect. The earlier attempt then hangs until its limit."""
    scene = Scene(seed, broker_type)
    spans = [(begin, begin + scene.rng.uniform(1, 10)) for begin in range(BEGIN, BEGIN + 200, 20)]
    world = scene.run([Fault("database", "hang", scene.nodes, spans)], 200)
    assert not [one for one in world.absences if one.reason == "fenced"], f"fenced: {world.absences}"


def a_slow_service_moves_no_partition(seed, broker_type=Broker):
    scene = Scene(seed, broker_type)
    nodes = scene.rng.choice([scene.nodes, [0]])
    fault = scene.fault(SLOW_KINDS, nodes, 150, is_intermittent=scene.rng.random() < 0.5)
    world = scene.run([fault], 180)
    assert not world.absences, f"partitions moved: {world.absences[0]} in {fault}"


def a_broker_that_cannot_work_gives_way_and_stays_out(seed, broker_type=Broker):
    scene = Scene(seed, broker_type)
    seconds = GIVING_WAY_SECONDS * scene.limits.stretch
    fault = scene.fault(SINGLE_KINDS, [0], 10 * seconds, is_intermittent=False)
    world = scene.run([fault], seconds)
    for _ in range(20):
        assert 0 not in world.leaders and None not in world.leaders, f"it still leads at {world.now} in {fault}"
        world.run_until(world.now + 10)


def a_broker_that_fails_repeatedly_costs_less_each_time(seed, broker_type=Broker):
    """It fails soon after each return, and seems healthy as soon as it has lost its partitions."""
    scene = Scene(seed, broker_type)
    fault = Fault(*scene.rng.choice(SINGLE_KINDS), frozenset([0]), [])
    world, away_seconds = scene.run([fault], 0), []
    for _ in range(4):
        began_at = world.now + scene.rng.uniform(0, 60)
        fault.spans[:] = [(began_at, began_at + 1000)]
        while 0 in world.leaders:
            assert world.now < began_at + 1000, f"it still leads in {fault}"
            world.run_until(world.now + 1)
        left_at = world.now
        fault.spans[:] = [(began_at, left_at)]
        while 0 not in world.leaders:
            assert world.now < left_at + RECOVERY_SECONDS, f"it never returned after {fault}"
            world.run_until(world.now + 1)
        away_seconds.append(world.now - left_at)
    least = [3, 15, 60, 240]
    assert all(map(operator.ge, away_seconds, least, strict=False)), f"it returned too soon: {away_seconds} in {fault}"


def balance_returns_after_any_faults(seed, broker_type=Broker):
    scene = Scene(seed, broker_type)
    rng, faults = scene.rng, []
    for _ in range(rng.randint(1, 5)):
        nodes = rng.sample(sorted(scene.nodes), rng.randint(1, len(scene.nodes)))
        kinds, begin = SINGLE_KINDS + SLOW_KINDS + [("uploads", "refuse")], BEGIN + rng.uniform(0, 100)
        faults.append(scene.fault(kinds, nodes, rng.uniform(3, 200), is_intermittent=rng.random() < 0.5, begin=begin))
    world = scene.run(faults, 300 + RECOVERY_SECONDS)
    assert world.is_balanced, f"the leaders are {world.leaders} after {faults}"
    assert not any(broker.fitness.has_fault or broker.owes_upload for broker in world.brokers)


def a_broker_returns_early_if_no_other_can_lead(seed, broker_type=Broker):
    scene = Scene(seed, broker_type)
    stalls = Fault("process", "hang", frozenset([0]), [(begin, begin + 45) for begin in (30, 120, 210)])
    kinds = [kind for kind in SINGLE_KINDS if kind[0] != "uploads"]
    fault = scene.fault(kinds, scene.nodes - {0}, 500, is_intermittent=False, begin=256)
    world = scene.run([stalls, fault], 256 - BEGIN + 20 + 10 * scene.limits.stretch)
    assert 0 in world.leaders, f"it is still absent in {fault}"


def a_broker_that_pauses_never_serves_after_its_fence(seed, broker_type=Broker):
    """The brokers check this themselves, in every run. These pauses end just before or after the fence."""
    scene = Scene(seed, broker_type)
    lease = scene.limits.lease_seconds
    begins = [BEGIN + lease * (3 * number + scene.rng.random()) for number in range(4)]
    spans = [(begin, begin + lease * scene.rng.uniform(0.7, 1.3)) for begin in begins]
    scene.run([Fault("process", "hang", frozenset([0]), spans)], 12 * lease)


def brokers_with_different_leases_fence_only_one_that_pauses(seed, broker_type=Broker):
    """As in a rolling upgrade or a rollback. Each broker is judged by its own lease."""
    scene = Scene(seed, broker_type)
    scene.limits, scene.own_limits[1] = map(Limits.for_lease, scene.rng.sample([DEFAULT_LEASE_MS, 10_000], 2))
    world = scene.run([Fault("process", "hang", frozenset([0]), [(BEGIN, BEGIN + 20)])], 0)
    world.run_until(BEGIN + 0.5 * scene.limits.lease_seconds)
    assert 0 in world.leaders
    world.run_until(BEGIN + scene.limits.lease_seconds + 2)
    assert 0 not in world.leaders, "it still leads"
    world.run_until(BEGIN + 60)
    assert world.is_balanced and [one.node for one in world.absences] == [0]


PROMISES = [
    brokers_with_different_leases_fence_only_one_that_pauses,
    a_broker_that_pauses_never_serves_after_its_fence,
    a_shared_fault_moves_no_partition,
    a_database_that_hangs_again_and_again_fences_nobody,
    a_slow_service_moves_no_partition,
    a_broker_that_cannot_work_gives_way_and_stays_out,
    a_broker_that_fails_repeatedly_costs_less_each_time,
    a_broker_returns_early_if_no_other_can_lead,
    balance_returns_after_any_faults,
]
