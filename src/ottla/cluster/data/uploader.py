"""Uploads the objects that producers wait for. A failed PUT is retried, and a slow one is raced by another."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from ottla.cluster.data.tasks import LoggedBackoff
from ottla.cluster.errors import StoreError, StoreFull
from ottla.cluster.services import Services

UPLOAD: Final = "an upload to the store"
TIMEOUT_SECONDS: Final = 30.0
"""After this long the broker surrenders its lease, because another may be able to reach the store."""
MIN_HEDGE_SECONDS: Final = 0.25
HEDGE_FACTOR: Final = 4
"""A PUT is slow when it has taken this many times the average."""
MAX_HEDGES: Final = 2
_SMOOTHING: Final = 0.2


class Uploader:
    def __init__(self, services: Services) -> None:
        self._store = store = services.store
        self._database = services.database
        self._loop = asyncio.get_running_loop()
        self._average_seconds = MIN_HEDGE_SECONDS
        self._max_hedges = 0 if store.is_in_database else MAX_HEDGES  # a second PUT would queue behind the first

    async def upload(self, payload: bytes, new_key: Callable[[], str]) -> str:
        """Store the payload and return its key. Raises `StoreError` after `TIMEOUT_SECONDS`, but never `StoreFull`.

        Each racing PUT has its own key, so that an abandoned one cannot replace a committed object. If it completes,
        it is collected as an orphan.
        """
        deadline = self._loop.time() + TIMEOUT_SECONDS
        delay = max(self._average_seconds * HEDGE_FACTOR, MIN_HEDGE_SECONDS)
        puts: list[asyncio.Task[str]] = []
        try:
            while True:
                puts.append(self._loop.create_task(self._put(new_key(), payload, deadline)))
                timeout = delay * len(puts) if len(puts) <= self._max_hedges else None
                done, _ = await asyncio.wait(puts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                if done:
                    return min(done, key=lambda put: put.exception() is not None).result()
        finally:
            for put in puts:
                put.cancel()

    async def _put(self, key: str, payload: bytes, deadline: float) -> str:
        backoff = LoggedBackoff("an upload")
        with self._database.retrying(UPLOAD) as note_failure:
            while True:
                started_at = self._loop.time()
                try:
                    await self._store.put(key, payload)
                except StoreError as error:
                    if self._loop.time() >= deadline and not isinstance(error, StoreFull):
                        raise
                    if self._store.is_in_database:  # probes of that store write too little to find it full
                        note_failure(error)
                    await backoff.wait(error)
                else:
                    self._average_seconds += (self._loop.time() - started_at - self._average_seconds) * _SMOOTHING
                    return key
