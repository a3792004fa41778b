"""Renewing this broker's lease, and fencing the leases of brokers that have stopped renewing theirs.

No clocks are compared. A peer fences a broker after watching its `beat` stand still for the whole timeout
(`silence.py`), and the broker stops serving before that can happen (`serving.py`).
"""

import asyncio
import logging
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol
from uuid import UUID

from ottla.server.broker.metadata.image import MetadataView
from ottla.server.cluster.control.peer_identity import PeerIdentity
from ottla.server.cluster.control.serving import Moment, Serving
from ottla.server.cluster.control.silence import Beat, Silence
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.database.stalled_sessions import end_stalled_sessions, ending_stalled_sessions
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.limits import Limits

_POLL_SECONDS: Final = 0.1

_RENEW: Final = """update lease set beat = beat + 1
    where id = (select id from lease where id = $1 for no key update skip locked) returning beat, fenced, seq"""
"""A commit that holds the row renews the lease itself. See `data/writer.py`."""

_log = logging.getLogger(__name__)


class LeaseHolder(Protocol):
    """The broker whose lease is kept."""

    @property
    def confirmed_seq(self) -> int:
        """The number of the last data commit that the database confirmed, also after its lease has ended."""

    def on_renewed(self, expires_at: float) -> None: ...

    def on_fenced(self) -> None: ...

    def on_regression(self, reason: str) -> None: ...

    def on_peers_fenced(self, leases: Collection[UUID]) -> None:
        """These leases are fenced, but the metadata still shows their brokers as live."""


@dataclass(slots=True)
class WatchedLease:
    """An unfenced lease. Those of offline tools have no `peer`."""

    beat: int
    peer: PeerIdentity | None
    was_renewed: bool = False


class LeaseKeeper:
    """Holds one lease at a time. Keep `run` running. Nothing else may use `session`, or renewals would wait for it."""

    def __init__(self, session: DatabaseSession, view: MetadataView, holder: LeaseHolder) -> None:
        self.watched: dict[UUID, WatchedLease] = {}
        self.failure: str | None = None
        """The latest error since the lease was last renewed."""
        self._session = session
        self._view = view
        self._holder = holder
        self._limits = session.database.limits
        self._lease_id: UUID | None = None
        self._released_id: UUID | None = None
        self._serving = Serving(self._limits)
        self._silence = Silence(self._limits)
        self._is_due = asyncio.Event()

    async def acquire(self, lease_id: UUID, peer: PeerIdentity) -> None:
        """Create a lease and start renewing it. Raises `DatabaseError`."""
        sent_at = time.monotonic()
        # The insert waits for the cluster's row, which a paused broker may have locked. `run` cannot end that broker's
        # session meanwhile, because it waits for this one.
        async with ending_stalled_sessions(self._session.database):
            async with self._session.use() as connection:
                await connection.execute(
                    "insert into lease (id, node_id, timeout_ms, peer) values ($1, $2, $3, $4)",
                    *(lease_id, self._view.node_id, round(self._limits.lease_seconds * 1000), peer.to_json()),
                )
            self._lease_id = lease_id
            self._note_own_renewal(0, sent_at)
        self.watch_now()

    async def release(self) -> None:
        """Stop renewing the lease and fence it. Raises `DatabaseError`, and may then be called again.

        Only this broker knows how many commits were confirmed to it, so this is the last chance to notice a loss.
        """
        self._released_id, self._lease_id = self._lease_id or self._released_id, None
        if self._released_id is None:
            return
        confirmed = self._holder.confirmed_seq
        async with ending_stalled_sessions(self._session.database):  # as in `acquire`, for a lock on the lease's row
            async with self._session.use_briefly() as connection:
                fence = "update lease set fenced = true where id = $1 returning seq"
                seq = await connection.fetchval(fence, self._released_id)
            self._released_id = None
            if seq is not None and seq < confirmed:
                self._report_regression(seq, confirmed)

    def watch_now(self) -> None:
        self._is_due.set()

    async def run(self) -> None:
        while True:
            self._is_due.clear()
            if self._lease_id is not None:
                await self._keep(self._lease_id)
            else:  # a stalled session may keep this broker from joining
                with suppress(DatabaseError):
                    async with self._session.use_briefly() as connection:
                        await end_stalled_sessions(connection, self._limits)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.watch_seconds):
                    await self._is_due.wait()

    async def _keep(self, lease_id: UUID) -> None:
        try:
            # Before the query, so that a broker that registers meanwhile is not mistaken for a fenced one.
            registered = {UUID(bytes=one.incarnation_id) for one in self._view.brokers() if not one.is_fenced}
            async with self._session.use(self._limits.lease_query_seconds) as connection:
                await self._watch(connection, lease_id)
            if lease_id != self._lease_id:
                return
            if lease_id not in self.watched:  # its release checks for lost commits
                self._holder.on_fenced()
                return
            if fenced := registered - self.watched.keys():
                self._holder.on_peers_fenced(fenced)
            if time.monotonic() >= self._serving.renew_at:
                await self._renew(lease_id)
        except DatabaseError as error:
            if self.failure is None:
                _log.warning("the database is unavailable, retrying: %s", error)
            self.failure = str(error)
            self._silence.note_outage()

    async def _renew(self, lease_id: UUID) -> None:
        confirmed = self._holder.confirmed_seq
        async with self._session.use(self._limits.lease_query_seconds) as connection:
            # First, because one of this broker's own may lock its lease.
            await end_stalled_sessions(connection, self._limits)
            sent_at = time.monotonic()
            row = await connection.fetchrow(_RENEW, lease_id)
        if row is None or lease_id != self._lease_id:
            return
        if row["seq"] < confirmed:
            self._report_regression(row["seq"], confirmed)
        elif row["fenced"]:
            self._holder.on_fenced()
        else:
            self._note_own_renewal(row["beat"], sent_at)

    def _report_regression(self, seq: int, confirmed: int) -> None:
        self._holder.on_regression(f"the database has {seq} of this broker's {confirmed} commits")

    def _note_own_renewal(self, beat: int, sent_at: float) -> None:
        assert self._session.progress is not None
        self._serving.note_renewal(beat, sent_at, self._session.progress.working_at)
        self._announce_renewal()

    def _announce_renewal(self) -> None:
        if self.failure is not None:
            _log.info("the database is available again")
        self.failure = None
        self._silence.note_own_renewal(time.monotonic())
        self._holder.on_renewed(self._serving.until)

    def _now(self) -> Moment:
        return Moment(time.monotonic(), self._session.database.confirmed_commits)

    async def _watch(self, connection: Connection, own_id: UUID) -> None:
        asked = self._now()
        rows = await connection.fetch(
            "select id, beat, timeout_ms, case when id <> all($1::uuid[]) then peer end from lease where not fenced",
            list(self.watched),
        )
        answered = self._now()
        own_beat = next((row["beat"] for row in rows if row["id"] == own_id), 0)
        if own_id == self._lease_id and self._serving.note_look(own_beat, asked, answered):
            self._announce_renewal()
        watched = {}
        for lease_id, beat, _, peer in rows:
            if (known := self.watched.get(lease_id)) is None:
                watched[lease_id] = WatchedLease(beat, PeerIdentity.from_json(peer) if peer else None)
            else:
                watched[lease_id] = known if known.beat == beat else WatchedLease(beat, known.peer, was_renewed=True)
        beats = [Beat(lease_id, beat, timeout_ms) for lease_id, beat, timeout_ms, _ in rows]
        for overdue in self._silence.find_overdue(beats, answered.at):
            if await _fence_if_silent(connection, overdue.lease_id, overdue.number):
                del watched[overdue.lease_id]
        self.watched = watched


async def read_beat(session: DatabaseSession, lease_id: UUID) -> int | None:
    """Return how often a lease has been renewed, or None if it is fenced. Raises `DatabaseError`."""
    async with session.use_briefly() as connection:
        beat: int | None = await connection.fetchval("select beat from lease where id = $1 and not fenced", lease_id)
    return beat


async def find_silent_leases(session: DatabaseSession) -> set[UUID]:
    """Return the unfenced leases that are not renewed within their timeout. Raises `DatabaseError`.

    A lease's broker may be running on another copy of this database, which only its next claim on the store reveals.
    So a short lease is watched for longer than its timeout: for as long as its broker's claims are valid.
    """

    async def read() -> set[tuple[UUID, int, int]]:
        async with session.use() as connection:
            rows = await connection.fetch("select id, beat, timeout_ms from lease where not fenced")
        return {(lease, beat, timeout_ms) for lease, beat, timeout_ms in rows}

    def watched_seconds(timeout_ms: int) -> float:
        limits = Limits.for_lease(timeout_ms)
        return max(limits.lease_seconds, limits.report_seconds)

    unchanged, started = await read(), time.monotonic()
    while any(time.monotonic() - started < watched_seconds(timeout_ms) for _, _, timeout_ms in unchanged):
        await asyncio.sleep(_POLL_SECONDS)
        unchanged &= await read()
    return {lease for lease, _, _ in unchanged}


async def _fence_if_silent(connection: Connection, lease_id: UUID, beat: int) -> bool:
    # Waiting for a paused broker's lock would delay this broker's own renewal.
    fence = """update lease set fenced = true
               where id = (select id from lease where id = $1 and beat = $2 for update skip locked) returning true"""
    return bool(await connection.fetchval(fence, lease_id, beat))
