"""Runs the I/O of `PreparedDeserializer`s beside a consumer's polls, so that no record is taken before it is ready."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from ottla.client.runtime.outage import Outage
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.common.records.record import Headers


class Deserializers(NamedTuple):
    """The functions for one record's key and value."""

    key: Deserializer | None
    value: Deserializer | None


class Preparations:
    """One consumer's deserializers, of which at least one needs preparation. `wake` is called when that has ended."""

    def __init__(
        self,
        key: Deserializer | PreparedDeserializer | None,
        value: Deserializer | PreparedDeserializer | None,
        wake: Callable[[], None],
    ) -> None:
        self._key = key
        self._value = value
        self._wake = wake
        self._task: asyncio.Task[None] | None = None
        self._preparing: PreparedDeserializer | None = None
        self.started_at = 0.0
        """The loop time at which the latest preparation began."""

    @property
    def outage(self) -> Outage | None:
        """The failures of a preparation that is still retrying."""
        if self._preparing is None or self._task is None or self._task.done():
            return None
        failure = self._preparing._latest_failure()
        if failure is None or failure.failed_at < self.started_at:
            return None
        return failure._replace(began_at=self.started_at)

    def is_waiting(self) -> bool:
        """Return whether a preparation is under way. Raises, once, the error of one that failed."""
        if self._task is not None and self._task.done():
            task, self._task = self._task, None
            task.result()
        return self._task is not None

    def for_record(
        self, key: bytes | None, value: bytes | None, headers: Headers, *, prepares: bool = True
    ) -> Deserializers | None:
        """Return a record's deserializers, or None if one is not ready. `prepares` then starts its preparation."""
        found: list[Deserializer | None] = []
        for given, data, is_key in ((self._key, key, True), (self._value, value, False)):
            if not isinstance(given, PreparedDeserializer):
                found.append(given)
            elif data is None:
                found.append(None)
            elif (function := given.prepared(data, headers, is_key=is_key)) is not None:
                found.append(function)
            else:
                if prepares:
                    self._preparing, self.started_at = given, asyncio.get_running_loop().time()
                    self._task = asyncio.create_task(given.prepare(data, headers, is_key=is_key))
                    self._task.add_done_callback(self._on_done)
                return None
        return Deserializers(*found)

    def renew(self, key: bytes | None, value: bytes | None, headers: Headers) -> Deserializers | None:
        """Like `for_record`, for a record that was taken earlier. It starts no preparation beside a running one."""
        return self.for_record(key, value, headers, prepares=self._task is None or self._task.done())

    def cancel(self) -> None:
        """Stop a preparation, because the consumer is closing."""
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            task.exception()  # it is not a fault if no poll follows
        self._wake()


def plain_deserializers(
    key: Deserializer | PreparedDeserializer | None, value: Deserializer | PreparedDeserializer | None
) -> Deserializers | None:
    """Return the functions for all records, or None if a deserializer needs preparation."""
    if isinstance(key, PreparedDeserializer) or isinstance(value, PreparedDeserializer):
        return None
    return Deserializers(key, value)
