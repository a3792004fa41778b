"""The requests with which a broker tests its database, its store and its cache. Each returns its failure, if any.

Probes are larger than a packet, because a link with the wrong MTU passes lease renewals and loses records. The store
gets such a probe only while real work fails or is slow, since its requests cost money.
"""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from typing import Final

from ottla.server.cluster.control.fitness import Failure
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import DatabaseError, DatabaseFull, ServiceError, StoreError, StoreFull, StoreRefused
from ottla.server.cluster.services import Services, restore_marker
from ottla.server.cluster.store_owner import Claimant, StoreClaim, verify_owner

PACKETS_PROBE_BYTES: Final = 16 << 10
ENTRY_PROBE_BYTES: Final = 1 << 20
"""The size of real work, which must pass before a broker takes partitions back from one that can lead."""
MAX_PAUSE_ROUNDS: Final = 24
"""The most rounds between two large probes of the store that pass."""
MARKER_ROUNDS: Final = 12
DATA_CONNECTIONS: Final = 3
"""For commits, loads and maintenance."""


def failure_of_write(error: ServiceError) -> Failure:
    return Failure(str(error), is_refusal=isinstance(error, DatabaseFull | StoreFull | StoreRefused))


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


class Probes:
    """`session` takes claims, and `large_session` what could break a connection. `probe_cache` raises `OSError`."""

    def __init__(
        self,
        node_id: int,
        services: Services,
        session: DatabaseSession,
        large_session: DatabaseSession,
        probe_cache: Callable[[], None],
    ) -> None:
        self._key = f"probe-{node_id}"
        self._services = services
        self._limits = services.database.limits
        self._session = session
        self._large_session = large_session
        self._probe_cache = probe_cache
        self._claimant = Claimant(services, session, round(self._limits.report_seconds * 1000))
        self._claim: StoreClaim | None = None
        self._store_failures = 0
        self._pause = _Pause()
        self._marker_rounds = 0

    async def claim_store(self) -> None:
        """Make a new claim, which outdates all copies of the database. Raises `NotOwner` or `ServiceError`."""
        await verify_owner(self._services, self._session)
        self._claim = await self._claimant.claim()

    async def database(self) -> Failure | None:
        try:
            await self._large_session.probe(PACKETS_PROBE_BYTES, self._limits.query_seconds)
        except DatabaseError as error:
            return Failure(f"cannot exchange {PACKETS_PROBE_BYTES >> 10} KiB with the database: {error}")
        return None

    async def store(self, *, is_failing: bool = False) -> Failure | None:
        """Read the claim, and write one if no other broker has. Raises `NotOwner` or `DatabaseError`."""
        store, seconds = self._services.store, self._limits.probe_seconds
        failures, is_suspect = store.failure_count, is_failing or self._suspects_store()
        try:
            previous, self._claim = self._claim, await verify_owner(self._services, self._session, seconds)
            if self._claim in (None, previous) or is_suspect:
                self._claim = await self._claimant.claim(seconds)
            await self._check_marker()
        except StoreError as error:  # the refusal of so small a request may be due to this broker's credentials
            return Failure(str(error), is_refusal=isinstance(error, StoreFull))
        if is_suspect:
            try:
                await store.probe(self._key, PACKETS_PROBE_BYTES, seconds)
            except StoreError as error:
                return failure_of_write(error)
            self._store_failures = failures
            self._pause.extend()
        return None

    def _suspects_store(self) -> bool:
        """Work can fail for ever although the probes pass, as it does for an archived object."""
        if not self._pause.is_over():
            return False
        store = self._services.store
        is_suspect = store.failure_count != self._store_failures or store.is_slow
        if not is_suspect:
            self._pause.shorten()
        return is_suspect

    async def _check_marker(self) -> None:
        """A running broker does not need the marker, but no other could start without it."""
        self._marker_rounds += 1
        if self._marker_rounds >= MARKER_ROUNDS and not self._services.store.is_in_database:
            await restore_marker(self._services, self._session)
            self._marker_rounds = 0

    async def upload(self, key: str) -> Failure | None:
        """Store an object as records are stored, and delete it. One that is left behind is collected as an orphan.

        The limit does not grow as that of other transfers does, because records may be waiting behind this one.
        """
        store, seconds = self._services.store, self._limits.transfer_seconds
        try:
            async with asyncio.timeout(seconds):
                await store.put(key, bytes(ENTRY_PROBE_BYTES), is_awaited=True)
        except StoreError as error:
            return Failure(str(error), is_refusal=isinstance(error, StoreRefused))
        except TimeoutError:
            return Failure(f"{store.name} did not accept {ENTRY_PROBE_BYTES >> 20} MiB within {seconds:g} s")
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(self._limits.probe_seconds):
                await store.delete([key])
        return None

    async def cache(self) -> Failure | None:
        try:
            async with asyncio.timeout(self._limits.probe_seconds):
                await asyncio.to_thread(self._probe_cache)
        except OSError as error:
            return Failure(f"cannot write to the cache: {str(error) or 'timed out'}")
        return None

    async def entry(self) -> Failure | None:
        """Try what a leader needs and the other probes do not show: a large transfer, and more connections."""
        try:
            await self._large_session.probe(PACKETS_PROBE_BYTES)
            with suppress(StoreRefused):  # the peers fare no better
                await self._services.store.probe(self._key, ENTRY_PROBE_BYTES, self._limits.entry_probe_seconds)
            async with AsyncExitStack() as stack:
                for _ in range(DATA_CONNECTIONS):
                    session = stack.enter_context(closing(self._services.database.session()))
                    await stack.enter_async_context(session.use())
        except ServiceError as error:
            return Failure(str(error))
        return None
