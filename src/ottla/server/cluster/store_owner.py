"""Tells the database that owns a store from a copy of it, which would delete the objects that it does not know.

A *claim* is a writer's random id and a number that it counts up. The writer commits each claim to the database and then
puts it into the store. So the owner always knows the store's claim, and a backup does not once another has been made.
"""

import json
import time
from contextlib import closing
from typing import Final, NamedTuple
from uuid import uuid4

from ottla.server.cluster.database.failover import find_missing_standby
from ottla.server.cluster.database.sessions import Connection, Database, DatabaseSession
from ottla.server.cluster.errors import ClusterError, DatabaseError, MissingObject, NotOwner, ServiceError
from ottla.server.cluster.services import CLAIM_KEY, Services, check_marker
from ottla.server.cluster.store.database_store import DatabaseStore

CLAIM_VERSION: Final = 1
REQUESTS_PER_ROUND: Final = 6
"""From one claim to the next, a broker waits for this many requests that may each be as slow as the claim."""


class Origin(NamedTuple):
    """`tables` changes when a dump is restored; `server` with a restart, a failover or a physical copy."""

    tables: str
    server: str


class StoreClaim(NamedTuple):
    """While brokers run, another claim follows within `valid_ms`."""

    writer: str
    number: int
    valid_ms: int
    origin: Origin


class Claimant:
    """Makes the claims of one process."""

    def __init__(self, services: Services, session: DatabaseSession, valid_ms: int) -> None:
        self._store = services.store
        self._session = session
        self._valid_ms = valid_ms
        self._writer = uuid4().hex
        self._number = 0
        self._slowness_ms = 0

    async def claim(self, store_seconds: float | None = None) -> StoreClaim:
        """Make the database the store's owner, whether or not it was. Raises `ServiceError`."""
        self._number += 1
        started_at, valid_ms = time.monotonic(), self._valid_ms + self._slowness_ms
        claim = StoreClaim(self._writer, self._number, valid_ms, await read_origin(self._session))
        async with self._session.use_briefly() as connection:
            await connection.execute(
                """insert into claim as old values ($1, $2)
                   on conflict (writer) do update set number = greatest(old.number, excluded.number)""",
                *(claim.writer, claim.number),
            )
        data = json.dumps({"version": CLAIM_VERSION, **claim._asdict()}).encode()
        await self._store.within(self._store.replace(CLAIM_KEY, data), store_seconds)
        self._slowness_ms = round(REQUESTS_PER_ROUND * (time.monotonic() - started_at) * 1000)
        return claim


async def verify_owner(
    services: Services, session: DatabaseSession, store_seconds: float | None = None
) -> StoreClaim | None:
    """Return the store's claim, if it has one. Raises `NotOwner` if the database lacks it, or `ServiceError`."""
    claim = await read_claim(services, store_seconds)
    if claim is None:  # a bucket that was emptied or replaced must not be claimed as if it were new
        await services.store.within(check_marker(services), store_seconds)
        return None
    async with session.use_briefly() as connection:
        if await _knows(connection, claim):
            return claim
        # A primary whose standby was promoted lacks the latest claims too, but it cannot commit.
        await connection.execute("update cluster set state = state")
    raise not_owner(services)


async def rule_out_former_primary(services: Services, session: DatabaseSession) -> None:
    """Raise `DatabaseError` if the server waits for a standby, while another has made the store's claim."""
    if await find_missing_standby(services.database, session):
        claim = await read_claim(services)
        if claim is not None and not await is_known(session, claim):
            raise DatabaseError(
                f"{services.database.connector.current_name} is a former primary, or a copy that waits for a "
                "synchronous standby; make the current primary reachable through ottla.cluster.database or, after a "
                "restore, see docs/cluster/backup.md"
            )


async def rule_out_stale_promotion(services: Services, session: DatabaseSession) -> None:
    """Raise `ClusterError` if brokers went on using the former primary, and none has used the promoted one.

    Each server has its own copy of a store in the database, so `verify_owner` cannot tell. A claim enters the store
    only after its commit was confirmed, so a synchronous standby always knows it.
    """
    if not services.store.is_in_database:
        return
    for url in services.database.connector.former_primaries:
        own = await read_claim(services)
        with closing(Database(url)) as former:
            try:
                other = await read_claim(services._replace(database=former, store=DatabaseStore(former)))
                is_unused = own is None or await is_known(former.session(), own)
            except ServiceError:  # as if it had not been reachable
                continue
        if is_unused and other is not None and not await is_known(session, other):
            raise ClusterError(
                f"{services.database.connector.current_name} was promoted, but lacks commits that {former.name} "
                "confirmed; stop the promoted server or, to give up those commits, the other one"
            )


def not_owner(services: Services) -> NotOwner:
    return NotOwner(
        f"{services.database.name} is an outdated copy of the database that owns {services.store.name}; use the "
        "current database or, if that is lost, run `ottla cluster accept-loss` (see docs/cluster/backup.md)"
    )


async def read_claim(services: Services, store_seconds: float | None = None) -> StoreClaim | None:
    """Raises `StoreError`. A claim that a power cut left incomplete counts as missing."""
    try:
        fields = json.loads(await services.store.within(services.store.get(CLAIM_KEY), store_seconds))
        return StoreClaim(
            str(fields["writer"]), int(fields["number"]), int(fields["valid_ms"]), Origin(*fields["origin"])
        )
    except MissingObject, ValueError, KeyError, TypeError:
        return None


async def is_known(session: DatabaseSession, claim: StoreClaim) -> bool:
    async with session.use_briefly() as connection:
        return await _knows(connection, claim)


async def _knows(connection: Connection, claim: StoreClaim) -> bool:
    number = await connection.fetchval("select number from claim where writer = $1", claim.writer)
    return number is not None and number >= claim.number


async def read_origin(session: DatabaseSession) -> Origin:
    async with session.use_briefly() as connection:
        ((tables, server, has_system_id),) = await connection.fetch(
            """select oid || '/' || 'cluster'::regclass::oid, extract(epoch from pg_postmaster_start_time())::text,
                      has_function_privilege('pg_control_system()', 'execute')
               from pg_database where datname = current_database()"""
        )
        if has_system_id:
            tables += await connection.fetchval("select '/' || system_identifier from pg_control_system()")
    return Origin(tables, server)
