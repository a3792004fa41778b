"""What a starting broker must establish about its database and its store before it makes a claim."""

import asyncio
import logging
import time
from typing import Final
from uuid import UUID

from ottla.server.broker.metadata.image import MetadataView
from ottla.server.cluster.control.halt import skip_ids
from ottla.server.cluster.control.leases import find_silent_leases
from ottla.server.cluster.control.reports import read_reports
from ottla.server.cluster.data.orphans import (
    REPRIEVE,
    has_uncommitted_objects,
    mark_orphans,
    reprieve_inherited_objects,
)
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.services import Services
from ottla.server.cluster.store_owner import Claimant, not_owner, read_claim, read_origin, verify_owner

_POLL_SECONDS: Final = 0.25
_RUNNING: Final = "select true from lease where not fenced and id <> all($1::uuid[])"

_log = logging.getLogger(__name__)


def check_search_path(services: Services, metadata: MetadataView) -> None:
    """Raise `ClusterError` for a new broker that seems to be meant for a second cluster in the same database."""
    if (schema := services.database.url.other_schema) is None:
        return
    message = (
        f"ottla.cluster.database names the search_path {schema!a}, but a database holds only one cluster, in the "
        f"schema ottla; remove search_path to use cluster {services.cluster_id}, or give another cluster its own "
        "database"
    )
    if any(metadata.brokers()) and metadata.broker(metadata.node_id) is None:
        raise ClusterError(message)
    _log.warning("%s", message)


async def rule_out_copy(services: Services, session: DatabaseSession) -> None:
    """Raise `NotOwner` if the database is a copy whose original has been used since. Also raises `ServiceError`.

    A copy that is seconds old still knows the store's claim. Its leases stand still, though, and by the time that is
    certain, their brokers have made a new claim in the original.
    """
    claim, origin = await verify_owner(services, session), await read_origin(session)
    if claim is not None and claim.origin == origin:
        return
    silent = list(await find_silent_leases(session))
    is_restored = claim is not None and claim.origin.tables != origin.tables
    if services.store.is_in_database:
        is_backup = is_restored and bool(silent)  # for a move, the brokers are stopped before the dump
        return await _adopt_possible_backup(services, session, silent, is_restored=is_backup)
    await verify_owner(services, session)
    async with session.use() as connection:
        if await connection.fetchval(_RUNNING, silent):
            return  # brokers are running on this database
    if is_restored and silent and await has_uncommitted_objects(services, session):
        raise not_owner(services)  # the brokers went on writing, and crashed before their next claim
    if is_restored:
        await reprieve_inherited_objects(session)
    async with session.use() as connection:
        await connection.execute("update lease set fenced = true where id = any($1::uuid[])", silent)
    if (claim is None or is_restored) and (count := await mark_orphans(services, session, REPRIEVE)):
        _log.info("keeping %d object(s) that the database does not reference for %d days", count, REPRIEVE.days)


async def _adopt_possible_backup(
    services: Services, session: DatabaseSession, silent: list[UUID], *, is_restored: bool
) -> None:
    """A copy that contains its store is complete, but clients may hold ids that its original handed out later.

    A restored snapshot of the server's disk looks like a restart, so the first broker skips ids after either. Clients
    must outlive a restart or a move, so they are fenced only after a dump of a running cluster (`is_restored`).
    """
    async with session.transaction(services.database.limits.long_query_seconds) as connection:
        has_metadata = await connection.fetchval("select metadata_end > 0 from cluster for update")
        if not has_metadata or await connection.fetchval(_RUNNING, silent):
            return
        # Only now, because running brokers would wait this long for the cluster's row if this one paused.
        await connection.execute("set local idle_in_transaction_session_timeout = '60s'")
        await connection.execute("update lease set fenced = true where id = any($1::uuid[])", silent)
        await skip_ids(connection, services.cluster_id, is_restored=is_restored)
    # At once, or a broker that keeps failing later in its startup would use up the epochs.
    await Claimant(services, session, valid_ms=0).claim()
    if is_restored:
        _log.info("the database is a dump of a running cluster: earlier group members and transactions are fenced")
    _log.info("the database may be a restored backup, so some producer ids and leader epochs were skipped")


async def rule_out_store_copy(services: Services, session: DatabaseSession, *, trusts_address: bool) -> None:
    """Raise `ClusterError` if the database has healthy brokers whose claims do not arrive in this store.

    That takes until their next claim, unless the caller `trusts_address` and one of them uses the same.
    """
    first = await read_claim(services)
    promised_seconds = 0 if first is None else first.valid_ms / 1000  # longer while the database or the store is slow
    deadline = time.monotonic() + max(services.database.limits.claim_seconds, promised_seconds)
    while True:
        async with session.use() as connection:
            addresses = {one.store_address for one in (await read_reports(connection)).values() if one.can_lead}
        if not addresses or (trusts_address and services.store.address in addresses):
            return
        if await read_claim(services) != first:
            return
        if time.monotonic() >= deadline:
            raise ClusterError(
                f"{services.store.name} is only a copy of the store: the brokers of {services.database.name} use "
                f"{min(addresses)}; check ottla.cluster.store or, for a drill, ottla.cluster.database"
            )
        await asyncio.sleep(_POLL_SECONDS)
