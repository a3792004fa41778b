"""Gathers the facts that `Fitness` decides on, reports them to the cluster and to `Health`, and acts on the verdict."""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Final, Protocol

from ottla._version import __version__
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.replication import REPLICATION_FACTORS
from ottla.common.health.health import MAX_LISTED, Health, Problem, ProblemKind
from ottla.server.broker.metadata.image import BrokerImage
from ottla.server.cluster.control.access_settings import AUTHORIZER, access_settings, disagreements
from ottla.server.cluster.control.fitness import Check, Failure, Fitness, Verdict
from ottla.server.cluster.control.probe_schedule import ProbeSchedule
from ottla.server.cluster.control.probes import Probes, failure_of_write
from ottla.server.cluster.control.reports import Report, can_another_lead, publish_report, read_reports, withdraw_report
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError, DatabaseError, ServiceError, StoreError, StoreRefused, StoreSilent
from ottla.server.cluster.services import Services

MAX_CLOCK_SKEW_SECONDS: Final = 5.0
BRIEF_PROBLEM_CHARACTERS: Final = 400
"""With one problem of this many ASCII characters, a report fits a packet."""
_PROBLEMS: Final = {
    Check.DATABASE_PROBE: (ProblemKind.DATABASE, "probe"),
    Check.STORE_PROBE: (ProblemKind.STORE, "broker"),
    Check.CACHE_PROBE: (ProblemKind.CACHE, "broker"),
    Check.COMMITS: (ProblemKind.DATABASE, "broker"),
    Check.UPLOADS: (ProblemKind.STORE, "uploads"),
    Check.DISCARDS: (ProblemKind.STORE, "discards"),
}
"""The kind and the subject under which `Health` knows each check."""
_NO_UPLOAD: Final = (ProblemKind.STORE, "since a discard")
_ADVISORY_KINDS: Final = (ProblemKind.CERTIFICATE, ProblemKind.BACKLOG, ProblemKind.QUEUE_BLOCKED)
"""Warnings that leave a cluster healthy. Its clients may accept the certificate, and only they can finish records."""
_NO_REPORT: Final = (ProblemKind.DATABASE, "report")

_log = logging.getLogger(__name__)


class MonitoredBroker(Protocol):
    @property
    def is_member(self) -> bool: ...

    @property
    def successor(self) -> BrokerImage | None: ...

    @property
    def cap_bytes(self) -> int | None: ...

    @property
    def cap_policy(self) -> str | None: ...

    def problems(self) -> list[str]: ...

    def end_lease(self, reason: str) -> None: ...

    async def find_unreachable_peers(self, *, is_large: bool) -> list[str]: ...

    def new_object(self) -> AbstractContextManager[str]:
        """Reserve an object key under the lease of a member."""


class Monitor:
    """Keep all methods whose names begin with `run_` running, and tell `fitness` when a lease begins or ends.

    `session` takes reports and claims. `large_session` takes the probes of the database and reads the peers' reports,
    which need large packets and could break the first connection. `probe_cache` runs on a thread and raises `OSError`.
    """

    def __init__(
        self,
        config: BrokerConfig,
        services: Services,
        session: DatabaseSession,
        large_session: DatabaseSession,
        *,
        health: Health,
        member: MonitoredBroker,
        probe_cache: Callable[[], None],
    ) -> None:
        self.fitness = Fitness(services.database.limits)
        self.probes = Probes(config.node_id, services, session, large_session, probe_cache)
        self._node_id = config.node_id
        self._access_settings = access_settings(config)
        self._factors = {name: config.integer(name) for name in REPLICATION_FACTORS}
        self._services = services
        self._limits = services.database.limits
        self._session = session
        self._large_session = large_session
        self._health = health
        self._member = member
        self._write_error: ServiceError | None = None
        self._discarded_at = -math.inf
        self._uploads_at_discard = 0
        self._database_schedule = ProbeSchedule(self._limits)
        self._trouble_count = 0
        self._is_report_due = asyncio.Event()
        self._report_seconds = 0.0
        self._has_reported = False
        self._clock_warning: str | None = None

    async def read_peers(self) -> dict[int, Report]:
        """Raises `DatabaseError`."""
        async with self._large_session.use_briefly() as connection:
            return {node: report for node, report in (await read_reports(connection)).items() if node != self._node_id}

    async def sign_off(self, *, trusts_database: bool) -> None:
        """Withdraw the report, and make a last claim that covers all of this broker's commits."""
        if self._has_reported and self._member.successor is None:
            with suppress(ClusterError):
                async with self._session.use_briefly() as connection:
                    await withdraw_report(connection, self._node_id)
                if trusts_database:
                    await self.probes.claim_store()

    async def wait_until_fit(self) -> None:
        """Return when a broker whose lease has ended should join again."""
        while (verdict := self.fitness.verdict(time.monotonic())) is not Verdict.RETURN:
            if verdict is Verdict.PROBE_ENTRY:
                if (failure := await self.probes.entry()) is None:
                    return
                _log.warning("not joining the cluster yet: %s", failure.reason)
                self.fitness.note_failed_entry(time.monotonic())
            await asyncio.sleep(self._limits.watch_seconds)

    # -- checks --
    # Each kind of probe has its own task. A link that loses large packets makes several of them hang, and if they took
    # turns, the failures that let the broker give way would take over a minute.

    async def run_database_probes(self) -> None:
        while True:
            await asyncio.sleep(self._limits.round_seconds)
            if self.fitness.is_failing(Check.DATABASE_PROBE):
                self._note(Check.DATABASE_PROBE, await self.probes.database())
            elif (failure := await self._find_new_database_fault()) is not None:
                self._note(Check.DATABASE_PROBE, failure)
                self._is_report_due.set()

    async def _find_new_database_fault(self) -> Failure | None:
        """Read the peers' reports, and probe if that is due, or if this broker or a peer has trouble.

        If all links lose large packets, a busy broker notices first. Its idle peers must find and report the same fault
        before it gives way to them. For the same reason, a new fault is reported at once.
        """
        try:
            peers = await self.read_peers()
        except DatabaseError as error:  # the reports of a few brokers exceed a packet too
            return Failure(str(error))
        self.compare_access_settings(peers)
        earlier_count, self._trouble_count = self._trouble_count, self._services.database.trouble_count
        is_suspect = self._trouble_count > earlier_count or not all(peer.can_lead for peer in peers.values())
        is_due = self._database_schedule.begin_round(time.monotonic(), is_suspect=is_suspect)
        return await self.probes.database() if is_due else None

    async def run_store_probes(self) -> None:
        """Raises `NotOwner`."""
        while True:
            await asyncio.sleep(self._limits.round_seconds)
            with suppress(DatabaseError):  # the lease keeper logs outages
                failure = await self.probes.store(is_failing=self.fitness.is_failing(Check.STORE_PROBE))
                self._note(Check.STORE_PROBE, failure)

    async def run_upload_probes(self) -> None:
        """End the outage that a discard began. A load balancer sends no records to a broker that is not ready."""
        while True:
            await asyncio.sleep(self._limits.round_seconds)
            if not self._health.is_reported(*_NO_UPLOAD) or not self._member.is_member:
                continue
            if self._services.store.record_upload_count > self._uploads_at_discard:
                failure = None
            else:
                with self._member.new_object() as key:
                    failure = await self.probes.upload(key)
            if failure is None or failure.is_refusal:
                self._health.resolve(*_NO_UPLOAD)
            else:
                self._report_no_upload(failure.reason)

    async def run_cache_probes(self) -> None:
        while True:
            await asyncio.sleep(self._limits.round_seconds)
            self._note(Check.CACHE_PROBE, await self.probes.cache())

    async def run_peer_probes(self) -> None:
        """Warn of peers that miss two probes in a row. It is no outage, because the fault may be the peer's."""
        schedule = ProbeSchedule(self._limits)
        suspects: list[str] = []
        while True:
            await asyncio.sleep(self._limits.round_seconds)
            previous = suspects
            is_large = schedule.begin_round(time.monotonic(), is_suspect=bool(previous))
            suspects = await self._member.find_unreachable_peers(is_large=is_large) if self._member.is_member else []
            if peers := ", ".join(peer for peer in suspects if peer in previous):
                message = (
                    f"cannot reach {peers}, which transactions and share groups need; if it is running, open that "
                    "port (ottla.cluster.peer.port)"
                )
                self._health.report(Problem(ProblemKind.PEER, "broker", message), _log)
            else:
                self._health.resolve(ProblemKind.PEER, "broker")

    def note_discard(self, error: StoreError) -> None:
        """Warn of the discard, and begin an outage that lasts until an upload succeeds.

        A refusal begins none. If the store limits the size of objects, all brokers would stay not ready for good,
        although they can store smaller batches.
        """
        message = f"discarded the records that waited for an upload, so their producers must send them again: {error}"
        self._health.report(Problem(*_PROBLEMS[Check.DISCARDS], message), _log)
        self._discarded_at = time.monotonic()
        if not isinstance(error, StoreRefused):
            self._uploads_at_discard = self._services.store.record_upload_count
            self._report_no_upload(str(error))
        if not isinstance(error, StoreSilent):  # the probes judge that, and the silence may be over already
            self._note_failure(Check.DISCARDS, failure_of_write(error))

    def _report_no_upload(self, reason: str) -> None:
        message = f"no upload has succeeded since records were discarded: {reason}"
        self._health.report(Problem(*_NO_UPLOAD, message, is_outage=True), _log)

    def _check_writes(self) -> None:
        """Look at the writes that are being repeated. Each of their attempts counts once."""
        previous, error = self._write_error, self._services.database.lasting_failure()
        self._write_error = error
        is_upload = isinstance(error, StoreError) and not self._services.store.is_in_database
        failing, passing = (Check.UPLOADS, Check.COMMITS) if is_upload else (Check.COMMITS, Check.UPLOADS)
        self._note(passing, None)
        if error is None or error is not previous:
            self._note(failing, None if error is None else failure_of_write(error))
        if time.monotonic() - self._discarded_at >= self._limits.upload_seconds:
            self._note(Check.DISCARDS, None)

    def _note(self, check: Check, failure: Failure | None) -> None:
        """Record a check's result. The second failure in a row is an outage."""
        if failure is None:
            self.fitness.note_pass(check)
            self._health.resolve(*_PROBLEMS[check])
            return
        if self.fitness.is_failing(check):
            self._health.report(Problem(*_PROBLEMS[check], failure.reason, is_outage=True), _log)
        self._note_failure(check, failure)

    def _note_failure(self, check: Check, failure: Failure) -> None:
        now = time.monotonic()
        self.fitness.note_failure(check, failure, now)
        if self.fitness.verdict(now) is Verdict.GIVE_WAY:
            self._member.end_lease(failure.reason)

    # -- reports --

    async def run_reports(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.round_seconds):
                    await self._is_report_due.wait()
            self._is_report_due.clear()
            await self.report()

    async def report(self) -> None:
        """Publish this broker's state and ask whether a peer can lead, if the database is available.

        There is one report for each node id, so a broker that has a successor publishes none. It still checks its
        writes and asks about its peers. If the successor has died, `Fitness` needs both facts to let it join again.
        """
        self._check_writes()
        try:
            if self._member.successor is None:
                await self._publish_report()
            async with self._session.use_briefly() as connection:
                can_peer_lead = await can_another_lead(connection, self._node_id)
        except DatabaseError as error:
            can_peer_lead = None
            self._health.report(Problem(*_NO_REPORT, f"cannot report this broker's state: {error}"), _log)
        else:
            self._health.resolve(*_NO_REPORT)
        self.fitness.note_peers(can_peer_lead, time.monotonic())

    async def _publish_report(self) -> None:
        """Raises `DatabaseError`."""
        report = self._new_report()
        self._has_reported = True
        # A report shows only when it has committed, and must last until the next one has.
        valid_seconds = self._limits.report_seconds + 2 * self._report_seconds
        started_at = time.monotonic()
        async with self._session.use_briefly() as connection:
            sent_at = time.time()
            published_at = await publish_report(connection, self._node_id, report, valid_seconds)
        self._report_seconds = time.monotonic() - started_at
        self._check_clock(sent_at - published_at, time.time() - published_at)

    def _new_report(self) -> Report:
        problems, settings = self._problems_to_report(), self._access_settings
        warnings = self._warnings_to_report()
        if self.fitness.is_failing(Check.DATABASE_PROBE):
            # Only a broker that can still report gives way, and its link may now lose all that exceeds a packet.
            problems, settings = _shortened(problems), {AUTHORIZER: settings[AUTHORIZER]}
            warnings = []
        has_fault = self.fitness.has_fault or self._health.is_reported(*_NO_UPLOAD)
        return Report(
            can_lead=not self._member.problems() and not has_fault,
            problems=problems,
            access_settings=settings,
            replication_factors=self._factors,
            store_address=self._services.store.address,
            cap_bytes=self._member.cap_bytes,
            clock_warning=self._clock_warning,
            warnings=warnings,
            cap_policy=self._member.cap_policy,
            version=__version__,
        )

    def _warnings_to_report(self) -> list[str]:
        warnings = (one for one in self._health.problems() if not one.is_outage)
        return [one.message for one in warnings if one.kind in _ADVISORY_KINDS][:MAX_LISTED]

    def _problems_to_report(self) -> list[str]:
        """A failed probe of the database comes first, because it is the likely cause of the others."""
        # The failure of an earlier report is left out, because it is over once this one arrives.
        # `ottla cluster health` finds shared addresses by itself.
        left_out = (_NO_REPORT, (ProblemKind.ADDRESS, "cluster"))
        problems = [one for one in self._health.problems() if (one.kind, one.subject) not in left_out]
        causes = [one.message for one in problems if (one.kind, one.subject) == _PROBLEMS[Check.DATABASE_PROBE]]
        outages = [message for message in self._health.outages() if message not in causes]
        reported_separately = (ProblemKind.CLOCK, *_ADVISORY_KINDS)
        warnings = [one.message for one in problems if not one.is_outage and one.kind not in reported_separately]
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


def _shortened(problems: list[str]) -> list[str]:
    """Keep the beginning of the first problem, and say where the others are."""
    first = [problem[:BRIEF_PROBLEM_CHARACTERS] for problem in problems[:1]]
    return [*first, "more in the broker's log"] if len(problems) > 1 else first
