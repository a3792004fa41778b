"""Finds the users who could not log in after a promotion. No request reveals a SCRAM secret, so none is copied."""

import asyncio
from contextlib import suppress
from typing import Final

from ottla.acls import ANONYMOUS, Permission
from ottla.errors import ClusterAuthorizationFailed, KafkaError
from ottla.toolkit.mirror.side import Side

TIMEOUT_SECONDS: Final = 10.0


async def missing_users_warning(source: Side | None, target: Side) -> str | None:
    """Name the users that the target lacks. Returns None if there are none, or if a side does not list its users.

    Without the source, the copied ACLs are the only trace of its users.
    """
    if source is not None and source.is_backup_of(target):  # its other users were deleted on purpose
        return None
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_SECONDS):
            expected = await (_users_in_acls(target) if source is None else _scram_users(source))
            names = ", ".join(sorted(expected - await _scram_users(target)))
        if names and source is None:
            return f"the target has ACLs but no password for {names}; create any SCRAM users with `ottla users set`"
        if names:
            return f"the target lacks the source's SCRAM users {names}; create them with `ottla users set`"
    return None


async def _scram_users(side: Side) -> set[str]:
    if await side.lacks_cluster_describe():  # Kafka 4.4 would never respond to the request for users
        raise ClusterAuthorizationFailed
    return set(await side.admin.users.scram_credentials())


async def _users_in_acls(side: Side) -> set[str]:
    allowed = {acl.principal for acl in await side.admin.acls.describe() if acl.permission is Permission.ALLOW}
    return {one.removeprefix("User:") for one in allowed - {ANONYMOUS, "User:*"} if one.startswith("User:")}
