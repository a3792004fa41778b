"""Create partition directories. Large requests are spread over several event-loop iterations.

Each directory takes hundreds of microseconds, and a hundred times that on a busy disk, so creating all at once could
block other connections for seconds. A directory that is needed early is created on demand, and the next startup creates
those that a shutdown skipped.
"""

import logging
from functools import partial
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.partitions.registry import PartitionRegistry

MAX_INLINE_CREATIONS: Final = 32
"""The number of directories created synchronously, unless they take `SLICE_SECONDS` first."""
SLICE_SECONDS: Final = 0.01

_log = logging.getLogger(__name__)


class DirectoryCreator:
    """The queue of partitions that have no directory yet."""

    __slots__ = ("_context", "_created", "_is_queuing", "_registry", "_spent_seconds", "_waiting")

    def __init__(self, registry: PartitionRegistry, context: LogContext) -> None:
        self._registry = registry
        self._context = context
        self._waiting: dict[TopicPartition, None] = {}  # a dict as an ordered set
        self._is_queuing = False
        self._created = 0  # synchronously, since the queue was last empty
        self._spent_seconds = 0.0  # on those directories

    def begin(self, partition: TopicPartition) -> None:
        """Create a partition's directory now or queue it. Raises `OSError` only in the first case."""
        if self._is_queuing:
            self._waiting[partition] = None
            return
        began = self._context.clock.monotonic()
        try:
            self._registry.ensure_created(partition)
        finally:
            self._created += 1
            self._spent_seconds += self._context.clock.monotonic() - began
            if self._created >= MAX_INLINE_CREATIONS or self._spent_seconds >= SLICE_SECONDS:
                self._is_queuing = True
                self._context.offload.call_soon(self._run_slice)

    def _run_slice(self) -> None:
        """Create queued directories for one time slice."""
        ends = self._context.clock.monotonic() + SLICE_SECONDS
        try:
            while self._waiting and self._context.clock.monotonic() < ends:
                partition = next(iter(self._waiting))
                del self._waiting[partition]
                self._create(partition)
        finally:
            if self._waiting:
                self._context.offload.call_soon(self._run_slice)
            else:
                self._is_queuing, self._created, self._spent_seconds = False, 0, 0.0

    def _create(self, partition: TopicPartition) -> None:
        try:
            self._registry.ensure_created(partition)
        except UnknownTopicOrPartition:  # it was deleted meanwhile
            pass
        except OSError as error:
            problem = Problem(
                ProblemKind.CREATION, partition, f"{partition} cannot be created: {error}", is_outage=True
            )
            self._context.retries.report(problem, _log, partial(self._create, partition))
        else:
            self._context.health.resolve(ProblemKind.CREATION, partition)
