"""What happens when a log's write fails, in Kafka's format and in Jafka's.

| Failure | The log | Until |
| --- | --- | --- |
| An append | Truncates the partial write and counts as offline, but tries each append | An append or a probe succeeds |
| A sync | Is read-only, because the kernel may have dropped the dirty pages | A restart; see `failure_marker` |

The probe is needed because a load balancer sends no producer to a broker that is not ready.
"""

import logging
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.flush.failure_marker import keep_marking
from ottla.server.storage.fs.file_names import PROBE_NAME
from ottla.server.storage.log.context import LogContext
from ottla.server.storage_interface import Ticket

MAX_PROBE_BYTES: Final = 1024 * 1024


class GuardedLog(Protocol):
    """A log as its guard sees it after a failed append."""

    @property
    def directory(self) -> str: ...

    def trim_torn_end(self) -> None:
        """Truncate what a failed append has left, if anything. Raises `OSError`."""


class WriteGuard:
    """One log's write failures, and the tickets that wait for a flush. All methods run on the event loop."""

    __slots__ = ("_context", "_log", "_name", "_partition", "_waiting", "failure", "is_append_failing")

    def __init__(self, context: LogContext, partition: TopicPartition, name: str, log: logging.Logger) -> None:
        """Messages begin with `name` and go to `log`."""
        self.failure: KafkaStorageError | None = None
        """Why the log is read-only."""
        self.is_append_failing = False
        self._context = context
        self._partition = partition
        self._name = name
        self._log = log
        self._waiting: deque[Ticket] = deque()

    # ---- tickets

    def hold(self, ticket: Ticket) -> None:
        """Keep a ticket until its batch is durable or the log fails."""
        self._waiting.append(ticket)

    def complete_below(self, end_offset: int) -> None:
        """Complete the tickets of the batches that end before `end_offset`."""
        waiting = self._waiting
        while waiting and waiting[0].last_offset < end_offset:
            waiting.popleft().settle(None)

    def _fail_tickets(self, error: KafkaError) -> None:
        while self._waiting:
            self._waiting.popleft().settle(error)

    # ---- failed appends

    def undo_append(self, log: GuardedLog, error: OSError, size_bytes: int) -> KafkaStorageError:
        """Truncate a partial write and return the error for the producer. If that fails too, the log must repeat it."""
        with suppress(OSError):
            log.trim_torn_end()
        failure = KafkaStorageError(f"{self._name}: append failed: {error.strerror}")
        self.report_failed_append(log, failure, size_bytes)
        return failure

    def report_failed_append(self, log: GuardedLog, failure: KafkaStorageError, size_bytes: int) -> None:
        """Report an outage, and probe the disk until `size_bytes` can be written."""
        self.is_append_failing = True
        problem = Problem(ProblemKind.APPEND, self._partition, str(failure), is_outage=True)
        self._context.retries.report(problem, self._log, partial(self._probe, log, size_bytes))

    def note_append(self) -> None:
        """Record that an append has succeeded."""
        if self.is_append_failing:
            self.is_append_failing = False
            self._context.health.resolve(ProblemKind.APPEND, self._partition)

    def _probe(self, log: GuardedLog, size_bytes: int) -> None:
        """Write and delete a file as large as the failed append. Raises `OSError`."""
        log.trim_torn_end()
        filesystem, path = self._context.filesystem, f"{log.directory}/{PROBE_NAME}"
        file = filesystem.open(path, create=True)
        try:
            file.append(bytes(min(size_bytes, MAX_PROBE_BYTES)))
        finally:
            file.close()
            filesystem.remove(path)
        self.note_append()

    # ---- failed logs

    def fail_flush(self, error: BaseException, directory: str, flushed_offset: int | None) -> None:
        """Fail the log, and have the next startup rewrite it from `flushed_offset` on, unless that is None."""
        if self.failure is None and flushed_offset is not None:
            keep_marking(self._context.filesystem, self._context.retries, self._partition, directory, flushed_offset)
        self.fail(KafkaStorageError(f"{self._name}: flush failed: {error}"))

    def fail(self, failure: KafkaStorageError) -> None:
        """Reject further appends and fail the waiting ones. Reads continue to work."""
        if self.failure is None:
            self.failure = failure
            message = f"log is read-only until restart: {failure}"
            self._context.health.report(Problem(ProblemKind.FSYNC, self._partition, message, is_outage=True), self._log)
        self._fail_tickets(failure)

    def discard(self, error: KafkaError) -> None:
        """Fail the waiting appends of a deleted log with `error`, and keep flushes away from its files."""
        self.failure = KafkaStorageError(f"{self._partition} was deleted")
        self._fail_tickets(error)
