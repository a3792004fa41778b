"""Lets a source outlast an outage of the schema registry, which keeps it from preparing a record's deserializers."""

import asyncio
from collections.abc import Callable

from ottla.client.consumer.deserializing import Preparations
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.outage import Outage
from ottla.client.worker.letters.writer import retry_delay_seconds
from ottla.client.worker.worker import CHECK_SECONDS, Worker


class RegistryWait:
    """Times the pauses between requests for a schema, and calls `wake` after each.

    The source itself cannot sleep, because it must also follow its group.
    """

    def __init__(self, worker: Worker, preparations: Preparations | None, wake: Callable[[], None]) -> None:
        self.is_resting = False
        """Whether the source must not ask for a schema yet."""
        self._worker = worker
        self._preparations = preparations
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._outage: Outage | None = None
        self._failures = 0

    def rest_or_raise(self, error: RegistryError) -> None:
        """Start a pause, or raise. `DeadLetters` waits after any error, and a call without `until_end` in an outage."""
        worker, now = self._worker, self._loop.time()
        is_outage = isinstance(error, RegistryUnavailable) and not worker.options.until_end
        if not is_outage and worker.dead_letters is None:
            raise error
        self._failures = 1 if self._outage is None else self._failures + 1
        began_at = now if self._preparations is None else self._preparations.started_at
        self._outage = Outage(began_at, now, str(error)).after(self._outage)
        worker.report_outage(error)
        self.is_resting = True
        seconds = CHECK_SECONDS if worker.dead_letters is None else retry_delay_seconds(self._failures)
        self._loop.call_later(seconds, self._end_rest)

    def _end_rest(self) -> None:
        self.is_resting = False
        self._wake()

    def end_outage(self) -> None:
        """Note that no record waits for a schema."""
        self._outage = None

    def describe_outage(self) -> str | None:
        """Return the problem `registry` for the status, once the failures have lasted."""
        retrying = None if self._preparations is None else self._preparations.outage
        outage = self._outage if retrying is None else retrying.after(self._outage)
        if outage is None or not outage.is_lasting:
            return None
        return f"cannot get a schema for {self._loop.time() - outage.began_at:.0f} s: {outage.reason}"
