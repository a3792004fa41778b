"""Uploads the objects that producers wait for."""

import asyncio
import math
from typing import Final

from ottla.server.cluster.data.tasks import LoggedBackoff
from ottla.server.cluster.errors import StoreError, StoreFull
from ottla.server.cluster.services import Services

UPLOAD: Final = "an upload to the store"


async def upload(services: Services, key: str, payload: bytes) -> None:
    """Store the payload, with retries. An abandoned attempt may still arrive, but it has the same content.

    Raises `StoreError`, but never `StoreFull`, if it fails again `Limits.upload_seconds` after its first failure, or
    has waited that long for a store that does not respond.
    """
    store, database, loop = services.store, services.database, asyncio.get_running_loop()
    backoff, deadline = LoggedBackoff("an upload"), math.inf
    with database.retrying(UPLOAD) as note_failure:
        async with store.limit_if_silent(database.limits.upload_seconds):
            while True:
                try:
                    await store.put(key, payload, is_awaited=True)
                    store.record_upload_count += 1
                    return
                except StoreError as error:
                    if not isinstance(error, StoreFull):
                        deadline = min(deadline, loop.time() + database.limits.upload_seconds)
                        if loop.time() >= deadline:
                            raise
                    note_failure(error)
                    await backoff.wait(error)
