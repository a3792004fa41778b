"""Tests what a broker depends on, tells the cluster, and decides when another broker should lead in its place.

A fault that all brokers share is only reported: giving up partitions would stop the requests that still work.

Probes are larger than a packet, because a link with the wrong MTU passes lease renewals and loses records. Those of the
store are small while all is well, since its requests cost money.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from typing import Final, Protocol

from ottla.cluster.control.access_settings import access_settings, disagreements
from ottla.cluster.control.leases import QUERY_SECONDS
from ottla.cluster.control.reports import Report, publish_report, read_reports, withdraw_report
from ottla.cluster.database import DatabaseSession
from ottla.cluster.errors import ClusterError, DatabaseError, DatabaseFull, ServiceError, StoreError, StoreFull
from ottla.cluster.services import Services
from ottla.cluster.store_owner import Claimant, StoreClaim, verify_owner
from ottla.config.broker_config import BrokerConfig
from ottla.config.replication import REPLICATION_FACTORS
from ottla.health import MAX_LISTED, Health, Problem, ProblemKind

MAX_INTERVAL_SECONDS: Final = 2.5
PROBE_SECONDS: Final = 8.0
PACKETS_PROBE_BYTES: Final = 16 << 10
FULL_PROBE_BYTES: Final = 1 << 20
"""The size of real work, which must pass before a fault counts as ended."""
MAX_CLOCK_SKEW_SECONDS: Final = 5.0
ROUNDS: Final = 4
"""The intervals per lease timeout, for which a claim is valid, and for which a fault is tolerated."""
REPORT_ROUNDS: Final = 4
"""The intervals after which the report of a crashed broker expires."""
DATA_CONNECTIONS: Final = 3
"""For commits, loads and maintenance."""
ABSENCE_FACTOR: Final = 4
MAX_ABSENCE_ROUNDS: Final = 120
_OVERDUE: Final = (ProblemKind.HANG, ProblemKind.LOAD)

_log = logging.getLogger(__name__)


class MonitoredBroker(Protocol):
    @property
    def is_member(self) -> bool: ...

    @property
    def cap_bytes(self) -> int | None: ...

    def problems(self) -> list[str]: ...

    def on_storage_failure(self, reason: str) -> None: ...

    async def find_unreachable_peers(self) -> list[str]: ...


class Monitor:
    """Keep `run_probes`, `run_peer_probes` and `run_reports` running.

    `session` is the one that renews the lease, so that a broker can report whenever it can hold partitions.
    `other_session` takes the probes of the database, which must not delay a renewal.
    `probe_cache` runs on a thread and raises `OSError`.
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
        self._interval = min(config.integer("ottla.cluster.lease.ms") / 1000 / ROUNDS, MAX_INTERVAL_SECONDS)
        self._claimant = Claimant(services, session, round(self._interval * ROUNDS * 1000))
        self._claim: StoreClaim | None = None
        self._store_failures = 0
        self._passes_small_requests = True
        self._faults: dict[tuple[ProblemKind, str], str] = {}
        self._has_successor = False
        self._is_database_full = False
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
        async with self._session.use(QUERY_SECONDS) as connection:
            return {node: report for node, report in (await read_reports(connection)).items() if node != self._node_id}

    async def sign_off(self, *, trusts_database: bool) -> None:
        """Withdraw the report, and make a last claim that covers all of this broker's commits."""
        if self._has_reported:
            with suppress(ClusterError):
                async with self._session.use(QUERY_SECONDS) as connection:
                    await withdraw_report(connection, self._node_id)
                if trusts_database:
                    await self.claim_store()

    # -- probes --

    async def run_probes(self) -> None:
        """Raises `NotOwner`."""
        while True:
            await asyncio.sleep(self._interval)
            self._note(ProblemKind.DATABASE, await self._database_fault(), "probe")
            with suppress(DatabaseError):  # the lease keeper logs outages
                self._note(ProblemKind.STORE, await self._store_fault())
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
            await self._other_session.probe(PACKETS_PROBE_BYTES, QUERY_SECONDS)
        except DatabaseError as error:
            return f"cannot exchange {PACKETS_PROBE_BYTES >> 10} KiB with the database: {error}"
        return None

    async def _store_fault(self) -> str | None:
        """Read the claim, and write one if no other broker has. Test more if real work has failed or is overdue."""
        failures, has_claim = self._services.store.failure_count, False
        try:
            previous, self._claim = self._claim, await verify_owner(self._services, self._session, PROBE_SECONDS)
            is_suspect = failures != self._store_failures or (ProblemKind.STORE, "broker") in self._faults
            if self._claim in (None, previous) or is_suspect:
                self._claim = await self._claimant.claim(PROBE_SECONDS)
            has_claim = True
            if is_suspect or any(problem.kind in _OVERDUE for problem in self._health.problems()):
                await self._probe_store()
        except StoreError as error:
            return str(error)
        finally:
            self._passes_small_requests = has_claim
        self._store_failures = failures
        return None

    async def _probe_store(self) -> None:
        await self._services.store.probe(f"probe-{self._node_id}", FULL_PROBE_BYTES, PROBE_SECONDS)

    async def _cache_fault(self) -> str | None:
        try:
            async with asyncio.timeout(PROBE_SECONDS):
                await asyncio.to_thread(self._probe_cache)
        except OSError as error:
            return f"cannot write to the cache: {str(error) or 'timed out'}"
        return None

    def _note(self, kind: ProblemKind, fault: str | None, subject: str = "broker") -> None:
        """Record a probe's result. The second failure in a row is an outage."""
        if fault is None:
            self._faults.pop((kind, subject), None)
            self._health.resolve(kind, subject)
            return
        if (kind, subject) in self._faults:
            self._health.report(Problem(kind, subject, fault, is_outage=True), _log)
        self._faults[kind, subject] = fault

    # -- reports --

    async def run_reports(self) -> None:
        rounds = 0
        while True:
            await asyncio.sleep(self._interval)
            await self.report()
            may_yield = self._has_successor and self._member.is_member and not self._is_database_full
            rounds = rounds + 1 if self._faults and may_yield else 0
            if rounds >= ROUNDS:
                self._member.on_storage_failure(next(iter(self._faults.values())))

    async def report(self) -> None:
        """Publish this broker's state and read that of its peers, if the database is available."""
        failure = self._services.database.lasting_failure()
        self._is_database_full = isinstance(failure, DatabaseFull | StoreFull)  # peers notice only when they write
        self._note(ProblemKind.DATABASE, None if failure is None else str(failure))
        warnings = [
            one.message for one in self._health.problems() if not one.is_outage and one.kind != ProblemKind.CLOCK
        ]
        can_lead = not self._member.problems() and not self._faults
        problems = self._health.outages() + warnings[:MAX_LISTED]
        address = self._services.store.address
        report = Report(
            can_lead,
            problems,
            self._access_settings,
            self._factors,
            address,
            self._member.cap_bytes,
            self._clock_warning,
        )
        self._has_reported = True
        try:
            async with self._session.use(QUERY_SECONDS) as connection:
                sent_at = time.time()
                published_at = await publish_report(connection, self._node_id, report, self._interval * REPORT_ROUNDS)
            self._check_clock(sent_at - published_at, time.time() - published_at)
            peers = await self.read_peers()
        except DatabaseError:
            self._has_successor = False
            return
        self._has_successor = any(peer.can_lead for peer in peers.values())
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
        while not self._is_last_resort() and (self._faults or not await self._can_work()):
            await asyncio.sleep(self._interval)
        self._returned_at = time.monotonic()

    def _is_last_resort(self) -> bool:
        """Whether no other broker can lead, and this one fails only the large probe of the store.

        The store may be nearly full, and only a member deletes old records. The broker stays not ready meanwhile.
        """
        has_only_store_fault = self._faults.keys() == {(ProblemKind.STORE, "broker")}
        return has_only_store_fault and self._passes_small_requests and not self._has_successor

    async def _can_work(self) -> bool:
        try:
            await self._other_session.probe(FULL_PROBE_BYTES)
            await self._probe_store()
            async with AsyncExitStack() as stack:
                for _ in range(DATA_CONNECTIONS):
                    session = stack.enter_context(closing(self._services.database.session()))
                    await stack.enter_async_context(session.use())
        except ServiceError:
            return False
        return True
