"""What a starting broker must establish about its database before it claims the store."""

from __future__ import annotations

import logging

from ottla.cluster.control.leases import find_silent_leases
from ottla.cluster.data.orphans import HOLD, has_uncommitted_objects, mark_orphans
from ottla.cluster.database import Session
from ottla.cluster.services import Services
from ottla.cluster.store_owner import not_owner, read_origin, verify_owner

_log = logging.getLogger(__name__)


async def rule_out_copy(services: Services, session: Session) -> None:
    """Raise `NotOwner` if the database is a copy whose original has been used since. Also raises `ServiceError`.

    A copy that is seconds old still knows the store's claim. Its leases stand still, though, and by the time they have
    expired, their brokers have made a new claim in the original.
    """
    claim, origin = await verify_owner(services, session), await read_origin(session)
    if claim is not None and claim.origin == origin:
        return
    silent = list(await find_silent_leases(session))
    await verify_owner(services, session)
    async with session.use() as connection:
        if await connection.fetchval("select true from lease where not fenced and id <> all($1::uuid[])", silent):
            return  # brokers are running on this database
    is_restored = claim is not None and claim.origin.tables != origin.tables
    if is_restored and silent and await has_uncommitted_objects(services, session):
        raise not_owner(services)  # the brokers went on writing, and crashed before their next claim
    async with session.use() as connection:
        await connection.execute("update lease set fenced = true where id = any($1::uuid[])", silent)
    if (claim is None or is_restored) and (count := await mark_orphans(services, session, HOLD)):
        _log.info("keeping %d object(s) that the database does not reference for %d days", count, HOLD.days)
