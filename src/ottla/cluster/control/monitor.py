"""Tests what a broker depends on, tells the cluster, and decides when another broker should lead in its place.

A fault that all brokers share is only reported: giving up partitions would stop the requests that still work.

Probes are larger than a packet, because a link with the wrong MTU passes lease renewals and loses records. The store is
probed only while real work fails or is slow, since its requests cost money.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from typing import Final, Protocol

from ottla.cluster.control.access_settings import AUTHORIZER, access_settings, disagreements
from ottla.cluster.control.reports import Report, can_another_lead, publish_report, read_reports, withdraw_report
from ottla.cluster.database import DatabaseSession
from ottla.cluster.errors import ClusterError, DatabaseError, DatabaseFull, ServiceError, StoreError, StoreFull
from ottla.cluster.services import Services, restore_marker
from ottla.cluster.store_owner import Claimant, StoreClaim, verify_owner
from ottla.config.broker_config import BrokerConfig
from ottla.config.replication import REPLICATION_FACTORS
from ottla.health import MAX_LISTED, Health, Problem, ProblemKind

PACKETS_PROBE_BYTES: Final = 16 << 10
FULL_PROBE_BYTES: Final = 1 << 20
"""The size of real work, which must pass before a broker takes partitions back from one that can lead."""
MAX_PAUSE_ROUNDS: Final = 24
"""The most intervals between two probes of the store that have the same result."""
MARKER_ROUNDS: Final = 12
MAX_CLOCK_SKEW_SECONDS: Final = 5.0
ROUNDS: Final = 4
"""The intervals per lease timeout, for which a claim is valid, and for which a fault is tolerated."""
MIN_FAILURES: Final = 3
"""In a row, before partitions move. Two are common in a store that refuses some requests of every broker."""
BRIEF_PROBLEM_CHARACTERS: Final = 400
"""With one problem of this many ASCII characters, a report fits a packet."""
DATA_CONNECTIONS: Final = 3
"""For commits, loads and maintenance."""
ABSENCE_FACTOR: Final = 4
MAX_ABSENCE_ROUNDS: Final = 120
PROBE_SUBJECT: Final = "probe"
"""Tells a failed probe of the database from failures of real work, whose subject is the broker."""

_log = logging.getLogger(__name__)


class MonitoredBroker(Protocol):
    @property
    def is_member(self) -> bool: ...

    @property
    def cap_bytes(self) -> int | None: ...

    def problems(self) -> list[str]: ...

    def on_storage_failure(self, reason: str) -> None: ...

    async def find_unreachable_peers(self) -> list[str]: ...


class _Pause:
    """Spaces out a probe that keeps being called for: the rounds between two of them double."""

    def __init__(self) -> None:
        self._rounds = 0
        self._remaining = 0

    def is_over(self) -> bool:
        """Count one round."""
        self._remaining -= 1
        return self._remaining < 0

    def extend(self) -> None:
        self._remaining = self._rounds = min(2 * self._rounds + 1, MAX_PAUSE_ROUNDS)

    def shorten(self) -> None:
        self._rounds = max(self._rounds - 1, 0)


class Monitor:
    """Keep all methods whose names begin with `run_` running.

    `session` takes reports and claims. `other_session` takes the probes of the database and reads the peers' reports,
    which need large packets and could break the first connection. `probe_cache` runs on a thread and raises `OSError`.
    """

    def __init__(
        self,
        config: BrokerConfig,
        services: Services,
        session: DatabaseSession,
        other_session: DatabaseSession,
        *,
        health: Health,
        member: MonitoredBroker,
        probe_cache: Callable[[], None],
    ) -> None:
        self._node_id = config.node_id
        self._access_settings = access_settings(config)
        self._factors = {name: config.integer(name) for name in REPLICATION_FACTORS}
        self._services = services
        self._session = session
        self._other_session = other_session
        self._health = health
        self._member = member
        self._probe_cache = probe_cache
        self._limits = services.database.limits
        self._interval = self._limits.round_seconds
        self._claimant = Claimant(services, session, round(self._limits.report_seconds * 1000))
        self._claim: StoreClaim | None = None
        self._store_failures = 0
        self._probe_pause = _Pause()
        self._marker_rounds = 0
        self._faults: Counter[tuple[ProblemKind, str]] = Counter()
        """What is failing, and how often it has failed in a row."""
        self._has_successor = False
        self._rounds_alone = 0
        """The number of reports in a row that found no other broker that can lead."""
        self._outdone_since: float | None = None
        """Since when this broker has had a fault while another can lead."""
        self._database_failure: ServiceError | None = None
        self._report_seconds = 0.0
        self._has_reported = False
        self._clock_warning: str | None = None
        self._absence_rounds = 0
        self._returned_at = -math.inf

    async def claim_store(self) -> None:
        """Make a new claim, which outdates all copies of the database. Raises `NotOwner` or `ServiceError`."""
        await verify_owner(self._services, self._session)
        self._claim = await self._claimant.claim()

    async def read_peers(self) -> dict[int, Report]:
        """Raises `DatabaseError`."""
        async with self._other_session.use_briefly() as connection:
            return {node: report for node, report in (await read_reports(connection)).items() if node != self._node_id}

    async def sign_off(self, *, trusts_database: bool) -> None:
        """Withdraw the report, and make a last claim that covers all of this broker's commits."""
        if self._has_reported:
            with suppress(ClusterError):
                async with self._session.use_briefly() as connection:
                    await withdraw_report(connection, self._node_id)
                if trusts_database:
                    await self.claim_store()

    # -- probes --
    # Each kind has its own task. A link that loses large packets makes several of them hang, and if they took turns,
    # the failures that let the broker step aside would take over a minute.

    async def run_database_probes(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            fault = await self._database_fault()
            self._note(ProblemKind.DATABASE, fault, PROBE_SUBJECT)
            if fault is None:  # the reports of a few brokers exceed a packet too
                with suppress(DatabaseError):
                    self.compare_access_settings(await self.read_peers())

    async def run_store_probes(self) -> None:
        """Raises `NotOwner`."""
        while True:
            await asyncio.sleep(self._interval)
            with suppress(DatabaseError):  # the lease keeper logs outages
                self._note(ProblemKind.STORE, await self._store_fault())

    async def run_cache_probes(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            self._note(ProblemKind.CACHE, await self._cache_fault())

    async def run_peer_probes(self) -> None:
        """Warn of peers that miss two probes in a row. It is no outage, because the fault may be the peer's."""
        suspects: list[str] = []
        while True:
            await asyncio.sleep(self._interval)
            previous, suspects = suspects, await self._member.find_unreachable_peers() if self._member.is_member else []
            if peers := ", ".join(peer for peer in suspects if peer in previous):
                message = (
                    f"cannot reach {peers}, which transactions and share groups need; if it is running, open that "
                    "port (ottla.cluster.peer.port)"
                )
                self._health.report(Problem(ProblemKind.PEER, "broker", message), _log)
            else:
                self._health.resolve(ProblemKind.PEER, "broker")

    async def _database_fault(self) -> str | None:
        try:
            await self._other_session.probe(PACKETS_PROBE_BYTES, self._limits.query_seconds)
        except DatabaseError as error:
            return f"cannot exchange {PACKETS_PROBE_BYTES >> 10} KiB with the database: {error}"
        return None

    async def _store_fault(self) -> str | None:
        """Read the claim, and write one if no other broker has. Probe too if real work has failed or is slow."""
        store, seconds = self._services.store, self._limits.probe_seconds
        failures, should_probe = store.failure_count, self._should_probe_store()
        try:
            previous, self._claim = self._claim, await verify_owner(self._services, self._session, seconds)
            if self._claim in (None, previous) or should_probe:
                self._claim = await self._claimant.claim(seconds)
            if should_probe:
                await store.probe(f"probe-{self._node_id}", PACKETS_PROBE_BYTES, seconds)
                self._store_failures = failures
                self._probe_pause.extend()
            await self._check_marker()
        except StoreError as error:
            return str(error)
        return None

    def _should_probe_store(self) -> bool:
        """Work can fail for ever although the probes pass, as it does for an archived object."""
        store = self._services.store
        if (ProblemKind.STORE, "broker") in self._faults:
            return True
        if not self._probe_pause.is_over():
            return False
        is_suspect = store.failure_count != self._store_failures or store.is_slow
        if not is_suspect:
            self._probe_pause.shorten()
        return is_suspect

    async def _check_marker(self) -> None:
        """A running broker does not need the marker, but no other could start without it."""
        self._marker_rounds += 1
        if self._marker_rounds >= MARKER_ROUNDS and not self._services.store.is_in_database:
            await restore_marker(self._services, self._session)
            self._marker_rounds = 0

    async def _cache_fault(self) -> str | None:
        try:
            async with asyncio.timeout(self._limits.probe_seconds):
                await asyncio.to_thread(self._probe_cache)
        except OSError as error:
            return f"cannot write to the cache: {str(error) or 'timed out'}"
        return None

    def _note(self, kind: ProblemKind, fault: str | None, subject: str = "broker") -> None:
        """Record a test's result. The second failure in a row is an outage.

        Only a failure can make the broker step aside. Time alone cannot, because a slow test may be about to pass.
        """
        if fault is None:
            self._faults.pop((kind, subject), None)
            self._health.resolve(kind, subject)
            self._update_outdone()
            return
        if (kind, subject) in self._faults:
            self._health.report(Problem(kind, subject, fault, is_outage=True), _log)
        self._faults[kind, subject] += 1
        self._update_outdone()
        if self._faults[kind, subject] >= MIN_FAILURES and self._is_outdone():
            self._outdone_since = None
            self._member.on_storage_failure(fault)

    def _update_outdone(self) -> None:
        is_full = isinstance(self._database_failure, DatabaseFull | StoreFull)  # peers notice only when they write
        if not (self._faults and self._has_successor and self._member.is_member) or is_full:
            self._outdone_since = None
        elif self._outdone_since is None:
            self._outdone_since = time.monotonic()

    def _is_outdone(self) -> bool:
        """Whether another broker has stayed healthy for so long that it would have noticed if it shared the fault."""
        tolerated_seconds = self._limits.tolerated_seconds
        return self._outdone_since is not None and time.monotonic() - self._outdone_since >= tolerated_seconds

    # -- reports --

    async def run_reports(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            await self.report()

    async def report(self) -> None:
        """Publish this broker's state and ask whether a peer can lead, if the database is available."""
        previous, failure = self._database_failure, self._services.database.lasting_failure()
        self._database_failure = failure
        if failure is None or failure is not previous:  # otherwise a slow retry is still running
            self._note(ProblemKind.DATABASE, None if failure is None else str(failure))
        report = self._new_report()
        self._has_reported = True
        # A report shows only when it has committed, and must last until the next one has.
        valid_seconds = self._limits.report_seconds + 2 * self._report_seconds
        started_at = time.monotonic()
        try:
            async with self._session.use_briefly() as connection:
                sent_at = time.time()
                published_at = await publish_report(connection, self._node_id, report, valid_seconds)
            self._report_seconds = time.monotonic() - started_at
            self._check_clock(sent_at - published_at, time.time() - published_at)
            async with self._session.use_briefly() as connection:
                self._has_successor = await can_another_lead(connection, self._node_id)
        except DatabaseError:
            self._has_successor, self._outdone_since = False, None
            return
        self._rounds_alone = 0 if self._has_successor else self._rounds_alone + 1
        self._update_outdone()

    def _new_report(self) -> Report:
        problems, settings = self._problems_to_report(), self._access_settings
        if (ProblemKind.DATABASE, PROBE_SUBJECT) in self._faults:
            # Only a broker that can still report steps aside, and its link may now lose all that exceeds a packet.
            problems, settings = _shortened(problems), {AUTHORIZER: settings[AUTHORIZER]}
        return Report(
            can_lead=not self._member.problems() and not self._faults,
            problems=problems,
            access_settings=settings,
            replication_factors=self._factors,
            store_address=self._services.store.address,
            cap_bytes=self._member.cap_bytes,
            clock_warning=self._clock_warning,
        )

    def _problems_to_report(self) -> list[str]:
        """A failed probe of the database comes first, because it is the likely cause of the others."""
        problems = self._health.problems()
        causes = [one.message for one in problems if one.kind == ProblemKind.DATABASE and one.subject == PROBE_SUBJECT]
        outages = [message for message in self._health.outages() if message not in causes]
        warnings = [one.message for one in problems if not one.is_outage and one.kind != ProblemKind.CLOCK]
        return causes + outages + warnings[:MAX_LISTED]

    def compare_access_settings(self, peers: dict[int, Report]) -> None:
        """Warn for as long as a peer authorizes differently."""
        if differences := "; ".join(disagreements(self._access_settings, peers)):
            self._health.report(Problem(ProblemKind.ACCESS, "broker", differences), _log)
        else:
            self._health.resolve(ProblemKind.ACCESS, "broker")

    def _check_clock(self, at_least: float, at_most: float) -> None:
        """Take the bounds of how many seconds this broker's clock is ahead of the database's."""
        seconds = max(at_least, -at_most)
        if seconds <= MAX_CLOCK_SKEW_SECONDS:
            self._clock_warning = None
            self._health.resolve(ProblemKind.CLOCK, "broker")
            return
        self._clock_warning = (
            f"the clock is {seconds:.0f} s {'ahead of' if at_least > 0 else 'behind'} the database's, so transactions "
            "and records can expire early when partitions move; synchronise the clocks of all hosts"
        )
        self._health.report(Problem(ProblemKind.CLOCK, "broker", self._clock_warning), _log)

    # -- returning after a fault --

    async def wait_until_fit(self) -> None:
        """Return when a broker that gave up its partitions should take some again.

        A fault that shows only under load, such as too small a disk, passes the probes. So each repetition lengthens
        the absence, unless a probe has seen the fault end or no other broker can lead.
        """
        is_repeated = time.monotonic() - self._returned_at < MAX_ABSENCE_ROUNDS * self._interval
        shortest = ROUNDS // 2
        self._absence_rounds = (
            min(self._absence_rounds * ABSENCE_FACTOR, MAX_ABSENCE_ROUNDS) if is_repeated else shortest
        )
        await asyncio.sleep(shortest * self._interval)
        for _ in range(shortest, self._absence_rounds):
            if self._faults or not self._has_successor:
                break
            await asyncio.sleep(self._interval)
        pause = _Pause()
        while not self._is_last_resort():
            if not self._faults and pause.is_over():
                if await self._can_work():
                    break
                pause.extend()
            await asyncio.sleep(self._interval)
        self._returned_at = time.monotonic()

    def _is_last_resort(self) -> bool:
        """Whether no other broker can lead, so that staying out helps nobody.

        This one can still serve reads and small writes, or delete old records from a store that is nearly full. Only
        without a cache can it do nothing. It stays not ready while it has a fault.
        """
        return self._rounds_alone >= ROUNDS and (ProblemKind.CACHE, "broker") not in self._faults

    async def _can_work(self) -> bool:
        try:
            await self._other_session.probe(PACKETS_PROBE_BYTES)
            await self._services.store.probe(
                f"probe-{self._node_id}", FULL_PROBE_BYTES, self._limits.entry_probe_seconds
            )
            async with AsyncExitStack() as stack:
                for _ in range(DATA_CONNECTIONS):
                    session = stack.enter_context(closing(self._services.database.session()))
                    await stack.enter_async_context(session.use())
        except ServiceError as error:
            _log.warning("not joining the cluster yet: %s", error)
            return False
        return True


def _shortened(problems: list[str]) -> list[str]:
    """Keep the beginning of the first problem, and say where the others are."""
    first = [problem[:BRIEF_PROBLEM_CHARACTERS] for problem in problems[:1]]
    return [*first, "more in the broker's log"] if len(problems) > 1 else first
