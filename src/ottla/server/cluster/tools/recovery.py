"""Resumes a cluster with what its database and store still have, after a restore, a halt or the loss of objects.

The cluster is halted while it is changed, so an interrupted attempt starts no broker and can be repeated.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from ottla.server.cluster.control.halt import check_active, halt, resume
from ottla.server.cluster.control.startup import rule_out_store_copy
from ottla.server.cluster.data.orphans import REPRIEVE, mark_orphans, reprieve_inherited_objects
from ottla.server.cluster.database.schema import HALTED
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.services import Services
from ottla.server.cluster.store_owner import Claimant, StoreClaim, is_known, read_claim, read_origin
from ottla.server.cluster.tools.check import inspect_cluster
from ottla.server.cluster.tools.salvage import Loss, salvage_cluster
from ottla.server.storage.byte_progress import StartProgress

_POLL_SECONDS: Final = 0.25


class Recovered(NamedTuple):
    """`held_objects` counts objects that the database does not know, which are kept for `orphans.REPRIEVE`."""

    losses: list[Loss]
    held_objects: int


async def accept_loss(
    services: Services, start_progress: StartProgress, on_loss: Callable[[Loss], None], *, is_deep: bool
) -> Recovered:
    """Make the database the store's owner, give up the records that are missing or corrupt, and let brokers join.

    `on_loss` is called as soon as a loss is final. Sealed segments are verified by size, or with `is_deep` by checksum.

    Raises:
        ClusterError: Brokers use only the store or only the database, an import is in progress, or a service failed.
        MetadataRefused: A newer release wrote the metadata.
    """
    if services.state != HALTED:
        check_active(services.state)
    session = services.database.session()
    inspect = partial(inspect_cluster, services, session, start_progress, reads_wal=True, reads_segments=is_deep)
    await rule_out_store_copy(services, session, trusts_address=False)  # a copy lacks objects that are not lost
    claim = await read_claim(services)
    is_owner = services.store.is_in_database or (
        claim is not None and claim.origin == await read_origin(session) and await is_known(session, claim)
    )
    if claim is not None and not is_owner:
        await _rule_out_other_brokers(services, session, claim)
    losses, held_objects = [], 0
    # A healthy cluster keeps its brokers.
    if not is_owner or services.state == HALTED or not (await inspect()).is_intact:
        await halt(session)
        if not is_owner:
            await reprieve_inherited_objects(session)
        held_objects = await mark_orphans(services, session, REPRIEVE)
        await Claimant(services, session, valid_ms=0).claim()
        async for loss in salvage_cluster(services, session, await inspect()):
            losses.append(loss)
            on_loss(loss)
    await resume(services, session)
    return Recovered(losses, held_objects)


async def _rule_out_other_brokers(services: Services, session: DatabaseSession, first: StoreClaim) -> None:
    limits = services.database.limits
    deadline = time.monotonic() + max(first.valid_ms / 1000, limits.round_seconds + limits.watch_seconds)
    while time.monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)
        claim = await read_claim(services)
        if claim is not None and claim != first and not await is_known(session, claim):
            raise ClusterError(
                f"brokers are using {services.store.name} with another database than {services.database.name}; stop "
                "them first or, for a drill, use a copy of the store (see docs/cluster/backup.md)"
            )
