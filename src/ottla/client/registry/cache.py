"""A bounded cache of results that are loaded asynchronously."""

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any


class Cache[K: Hashable, V]:
    """Drops its oldest entry when full. Several threads and event loops may share it."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._values: dict[K, V] = {}
        self._loading: dict[tuple[asyncio.AbstractEventLoop, K], asyncio.Task[V]] = {}

    def get(self, key: K) -> V | None:
        """Return an entry, or None."""
        return self._values.get(key)

    def put(self, key: K, value: V) -> None:
        """Add or replace an entry."""
        self._values[key] = value
        if len(self._values) > self._capacity:
            self._values.pop(next(iter(self._values.copy())), None)  # copying is atomic, iterating is not

    def clear(self) -> None:
        """Drop all entries."""
        self._values.clear()

    async def load(self, key: K, fetch: Callable[[], Coroutine[Any, Any, V]]) -> V:
        """Return an entry, fetching it if absent. Concurrent callers share one fetch and resume in their order."""
        if (value := self._values.get(key)) is not None:
            return value
        loop = asyncio.get_running_loop()
        if (task := self._loading.get((loop, key))) is None:
            task = self._loading[loop, key] = loop.create_task(fetch())
            task.add_done_callback(partial(self._finish, key))
        await asyncio.wait([task])  # cancelling one caller leaves the fetch to the others
        return task.result()

    def _finish(self, key: K, task: asyncio.Task[V]) -> None:
        del self._loading[task.get_loop(), key]
        if not task.cancelled() and task.exception() is None:
            self.put(key, task.result())
