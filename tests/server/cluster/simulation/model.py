"""Brokers on simulated time. Their decisions are the real ones; their requests and the database are imitated.

Each generator of `Broker` stands for one task of `Monitor`, `LeaseKeeper`, `ControlPlane` or `Committer`, and yields
the seconds for which it waits.
"""

import heapq
import itertools
import math
from collections import Counter
from typing import NamedTuple

from ottla.server.cluster.control.fitness import Check, Failure, Fitness, Verdict
from ottla.server.cluster.control.probe_schedule import ProbeSchedule
from ottla.server.cluster.control.serving import Moment, Serving
from ottla.server.cluster.control.silence import Beat, Silence
from tests.server.cluster.simulation.faults import attempt

PARTITIONS = 12
RESPONSE_SECONDS = 0.1
"""A broker can pause between a commit and its response."""
PATHS = {
    "database": {"database"},
    "large packets": {"database", "large packets"},
    "store": {"store"},
    "uploads": {"store", "uploads"},
    "cache": {"cache"},
}
"""The services whose faults affect each kind of request."""


class Absence(NamedTuple):
    node: int
    began_at: float
    reason: str
    ended_at: float = math.inf


class Broker:
    def __init__(self, world, node, has_uploads):
        self.world, self.node, self.limits = world, node, world.limits[node]
        self.fitness, self.silence = Fitness(self.limits), Silence(self.limits)
        self.serving, self.schedule = Serving(self.limits), ProbeSchedule(self.limits)
        self.lease, self.confirmed_commits, self.has_trouble = None, 0, False
        self.is_connected = True
        """Whether the lease has a connection. A failed query closes it."""
        self.upload_failure, self.discarded_at, self.owes_upload = None, -math.inf, False
        self.join()
        self.tasks = [
            self.keep_lease(),
            self.probe_database(),
            self.probe(Check.STORE_PROBE, "store", self.limits.probe_seconds),
            self.probe(Check.CACHE_PROBE, "cache", self.limits.probe_seconds),
            self.report(),
            self.return_when_fit(),
            *([self.commit(), self.upload(), self.probe_uploads()] if has_uploads else []),
        ]

    def request(self, path, limit_seconds):
        """Return the failure, if any."""
        world = self.world
        faults = [one for one in world.faults if one.service in PATHS[path] and one.is_active(self.node, world.now)]
        seconds, mode = attempt(faults, world.rng, limit_seconds)
        yield seconds
        self.has_trouble |= "database" in PATHS[path] and (mode is not None or seconds > limit_seconds / 3)
        return mode and Failure(f"{path}: {mode}", is_refusal=mode == "refuse")

    def query(self):
        return self.request("database", self.limits.query_seconds)

    def lease_query(self):
        """Connecting has a longer limit than the query. A slow database accepts connections promptly."""
        world = self.world
        is_hanging = any(
            (one.service, one.mode) == ("database", "hang") and one.is_active(self.node, world.now)
            for one in world.faults
        )
        seconds = self.limits.connect_seconds if is_hanging and not self.is_connected else None
        failure = yield from self.request("database", seconds or self.limits.lease_query_seconds)
        self.is_connected = failure is None
        if failure:
            self.silence.note_outage()
        return failure

    def note(self, check, failure):
        if failure is None:
            return self.fitness.note_pass(check)
        self.fitness.note_failure(check, failure, self.world.now)
        if self.fitness.verdict(self.world.now) is Verdict.GIVE_WAY:
            self.end_lease(failure.reason)

    def join(self):
        self.lease = self.world.grant_lease(self)
        self.serving.note_renewal(0, self.world.now, -math.inf)
        self.fitness.note_joined(self.world.now)

    def end_lease(self, reason):
        self.lease = None
        self.fitness.note_lease_ended(self.world.now)
        self.world.absences.append(Absence(self.node, self.world.now, reason))

    def moment(self):
        return Moment(self.world.now, self.confirmed_commits)

    def keep_lease(self):
        world = self.world
        while True:
            yield self.limits.watch_seconds
            if (lease := self.lease) is None:
                continue
            asked = self.moment()
            if (yield from self.lease_query()) or lease != self.lease:
                continue
            if lease not in world.beats:
                self.end_lease("fenced")
            else:
                if self.serving.note_look(world.beats[lease].number, asked, self.moment()):
                    self.silence.note_own_renewal(world.now)
                for overdue in self.silence.find_overdue(list(world.beats.values()), world.now):
                    world.fence(overdue.lease_id)
                    world.owners[overdue.lease_id].check_not_serving(overdue.lease_id)
                if world.now >= self.serving.renew_at:
                    yield from self.renew(lease)

    def renew(self, lease):
        world, sent_at = self.world, self.world.now
        if (yield from self.lease_query()) or not world.renew(lease):
            return
        beat, working_at = world.beats[lease].number, world.rng.choice([-math.inf, world.now])
        yield RESPONSE_SECONDS
        if lease == self.lease:
            self.serving.note_renewal(beat, sent_at, working_at)
            self.silence.note_own_renewal(world.now)
        if lease not in world.beats:
            self.check_not_serving(lease)

    def commit(self):
        """Commits of records renew the lease in passing."""
        while True:
            yield self.world.rng.uniform(0, 2 * self.limits.renewal_seconds)
            if (lease := self.lease) is None:
                continue
            if not (yield from self.request("large packets", self.limits.query_seconds)) and self.world.renew(lease):
                yield RESPONSE_SECONDS
                self.confirmed_commits += 1

    @property
    def is_serving(self):
        return self.lease is not None and self.world.now < self.serving.until

    def check_not_serving(self, fenced_lease):
        assert not (self.lease == fenced_lease and self.is_serving), "a stale read"

    def probe_database(self):
        while True:
            yield self.limits.round_seconds
            if self.fitness.is_failing(Check.DATABASE_PROBE):
                self.note(Check.DATABASE_PROBE, (yield from self.request("large packets", self.limits.query_seconds)))
            elif failure := (yield from self.query()) or (yield from self.probe_database_if_due()):
                self.note(Check.DATABASE_PROBE, failure)
                self.world.start(self, self.publish())

    def probe_database_if_due(self):
        is_suspect, self.has_trouble = self.is_suspect(), False
        if self.schedule.begin_round(self.world.now, is_suspect=is_suspect):
            return (yield from self.request("large packets", self.limits.query_seconds))

    def is_suspect(self):
        return self.has_trouble or not all(self.peer_reports())

    def peer_reports(self):
        """Return whether each peer with a current report can lead."""
        reports = (report for node, report in self.world.reports.items() if node != self.node)
        return [can_lead for can_lead, expires_at in reports if self.world.now < expires_at]

    def probe_uploads(self):
        while True:
            yield self.limits.round_seconds
            if self.owes_upload and self.lease is not None:
                failure = yield from self.request("uploads", self.limits.transfer_seconds)
                self.owes_upload &= failure is not None and not failure.is_refusal

    def probe(self, check, path, limit_seconds):
        while True:
            yield self.limits.round_seconds
            self.note(check, (yield from self.request(path, limit_seconds)))

    def report(self):
        world, counted = self.world, None
        while True:
            yield self.limits.round_seconds
            if self.upload_failure is None or self.upload_failure is not counted:
                self.note(Check.UPLOADS, counted := self.upload_failure)
            if world.now - self.discarded_at >= self.limits.upload_seconds:
                self.note(Check.DISCARDS, None)
            yield from self.publish()

    def publish(self):
        can_lead, can_peer_lead = self.is_serving and not self.fitness.has_fault and not self.owes_upload, None
        if not (yield from self.query()):
            self.world.reports[self.node] = can_lead, self.world.now + self.limits.report_seconds
            if not (yield from self.query()):
                can_peer_lead = any(self.peer_reports())
        self.fitness.note_peers(can_peer_lead, self.world.now)

    def upload(self):
        """Producers keep sending large records, and repeat those that are discarded."""
        world, limits = self.world, self.limits
        while True:
            yield limits.round_seconds
            lease, silent_at, failing_at = self.lease, world.now + limits.upload_seconds, math.inf
            while self.node in world.leaders and lease == self.lease is not None:
                is_silent = any(
                    (one.service, one.mode) == ("store", "hang") and one.is_active(self.node, world.now)
                    for one in world.faults
                )
                seconds = min(limits.transfer_seconds, max(silent_at - world.now, 0) if is_silent else math.inf)
                self.upload_failure = failure = yield from self.request("uploads", seconds)
                if failure is None:
                    self.owes_upload = False
                    break
                failing_at = min(failing_at, world.now + limits.upload_seconds)
                if world.now >= min(failing_at, silent_at if is_silent else math.inf) and lease == self.lease:
                    self.give_up_upload(failure, is_silent)
                    break
                yield 1
            self.upload_failure = None

    def give_up_upload(self, failure, is_silent):
        self.discarded_at = self.world.now
        self.owes_upload |= not failure.is_refusal
        if not is_silent:
            self.note(Check.DISCARDS, failure)

    def return_when_fit(self):
        world = self.world
        while True:
            yield self.limits.watch_seconds
            if self.lease is not None:
                continue
            if (old := world.lease_of(self)) is not None and not (yield from self.query()):
                world.fence(old)
            if (yield from self.is_fit()):
                while (yield from self.query()) or (yield from self.request("store", self.limits.request_seconds)):
                    yield self.limits.watch_seconds
                self.join()

    def is_fit(self):
        verdict = self.fitness.verdict(self.world.now)
        if verdict is not Verdict.PROBE_ENTRY:
            return verdict is Verdict.RETURN
        failure = yield from self.request("large packets", self.limits.statement_seconds)
        failure = failure or (yield from self.request("uploads", self.limits.entry_probe_seconds))
        if failure is None or failure.is_refusal:
            return True
        self.fitness.note_failed_entry(self.world.now)
        return False


class World:
    """`leaders` has the node id of each partition's leader, and `absences` all leases that have ended."""

    def __init__(self, rng, limits, faults, uploaders, broker_type=Broker):
        """For each broker, `limits` has its limits, and `uploaders` says whether its records go to the store."""
        self.rng, self.limits, self.faults, self.now = rng, limits, faults, 0.0
        self.beats, self.owners, self.reports = {}, {}, {}
        self.leaders, self.absences = [None] * PARTITIONS, []
        self._numbers = itertools.count()
        self.brokers = [broker_type(self, node, has_uploads) for node, has_uploads in enumerate(uploaders)]
        self._stalls = [fault for fault in faults if fault.service == "process"]
        self._due = [
            (rng.uniform(0, broker.limits.renewal_seconds), next(self._numbers), broker.node, task)
            for broker in self.brokers
            for task in broker.tasks
        ]
        heapq.heapify(self._due)

    def start(self, broker, task):
        heapq.heappush(self._due, (self.now, next(self._numbers), broker.node, task))

    def run_until(self, end):
        while self._due[0][0] < end:
            self.now, _, node, task = heapq.heappop(self._due)
            is_stalled = any(stall.is_active(node, self.now) for stall in self._stalls)
            due_at = self.now + (self.rng.uniform(0, 1) if is_stalled else next(task, math.inf))
            heapq.heappush(self._due, (due_at, next(self._numbers), node, task))
        self.now = end

    def lease_of(self, broker):
        return next((lease for lease in self.beats if self.owners[lease] is broker), None)

    def grant_lease(self, broker):
        self.beats.pop(self.lease_of(broker), None)
        lease = next(self._numbers)
        self.beats[lease], self.owners[lease] = Beat(lease, 0, round(broker.limits.lease_seconds * 1000)), broker
        self.absences = [
            one._replace(ended_at=min(one.ended_at, self.now)) if one.node == broker.node else one
            for one in self.absences
        ]
        self._balance()
        return lease

    def renew(self, lease):
        if (beat := self.beats.get(lease)) is not None:
            self.beats[lease] = beat._replace(number=beat.number + 1)
        return beat is not None

    def fence(self, lease):
        self.beats.pop(lease, None)
        self._balance()

    def _balance(self):
        live = sorted(self.owners[lease].node for lease in self.beats) or [None]
        self.leaders = [live[number % len(live)] for number in range(PARTITIONS)]

    @property
    def is_balanced(self):
        counts = Counter(self.leaders)
        return all(counts[one.node] == PARTITIONS // len(self.brokers) and one.is_serving for one in self.brokers)
