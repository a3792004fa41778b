"""The records that a share consumer has locked, and the polls that wait for more.

A lock cannot be renewed if the group has `share.renew.acknowledge.enable=false`. It then expires, by default after 30
seconds, and the broker delivers the record again even if its handler is still running.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ottla.client.runtime.logs import client_logger
from ottla.client.share.membership import PartitionId
from ottla.client.share.records import ShareRecord
from ottla.common.clock import real_monotonic
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType, TopicPartition

MAX_IDLE_SECONDS: Final = 300.0
"""Buffered records are renewed for this long after the application's last activity."""
UNCLAIMED_SECONDS: Final = 1.0
"""How long a record that no poll has taken waits for the next one before it is released."""

_log = client_logger(__name__)


@dataclass(slots=True, eq=False)
class RecordLock:
    """The lock on an acquired record.

    Its time counts from when the fetch was sent, so it expires in the client before it does on the broker.
    """

    record: ShareRecord
    node_id: int
    partition: PartitionId
    acquired_at: float
    seconds: float
    received_at: float = 0.0
    is_buffered: bool = True
    poll: int = 0
    """The number of the poll that returned the record, or 0."""
    block: object = None
    """Identifies the `processing` block or the worker that will acknowledge the record."""
    renewal_error: KafkaError | None = None
    """Why the last renewal has failed, if it has."""
    acknowledged_as: AcknowledgeType | None = None
    """Set once the record's acceptance, release or rejection is queued."""
    has_raised_lock_lost: bool = False
    """Whether a worker's handler has got `LockLost` for the record, and so may have returned without finishing it."""

    @property
    def is_expired(self) -> bool:
        return real_monotonic() >= self.acquired_at + self.seconds


class Locks:
    """Records are acquired only for waiting polls. Any surplus, as from a cancelled poll, is buffered."""

    def __init__(self) -> None:
        self.demand = 0
        """How many records the waiting polls would take."""
        self.deadlines: list[float] = []
        """When each waiting poll times out."""
        self.fetch_deadlines: list[float] = []
        """When the broker stops waiting for each fetch in flight."""
        self.has_worker = False
        """Whether `process` is running. It sets `demand` to its free places, which no fetch may exceed."""
        self.changed = asyncio.Event()
        self.error: KafkaError | None = None
        """Raised by the next poll."""
        self._held: dict[tuple[str, int, int], RecordLock] = {}
        self._buffer: deque[RecordLock] = deque()
        self._active_at = self._polled_at = real_monotonic()
        self._polls = 0
        self._was_poll_empty = True
        self._oldest_processed = math.inf
        """The earliest poll of which a record entered `processing` since the last check for renewals."""

    def __len__(self) -> int:
        return len(self._held)

    @property
    def wanted(self) -> int:
        """How many records to acquire now."""
        return 0 if self._buffer or self.error else self.demand

    def start_worker(self) -> None:
        if self.deadlines:
            raise RuntimeError("a poll is waiting on this consumer; use another consumer for `process`")
        self.has_worker = True

    def end_worker(self) -> None:
        self.has_worker, self.demand = False, 0

    def add(self, lock: RecordLock) -> None:
        lock.received_at = real_monotonic()
        self._held[lock.record[:3]] = lock
        self._buffer.append(lock)
        self.changed.set()

    def report(self, error: KafkaError) -> None:
        self.error = error
        self.changed.set()

    def find(self, record: ShareRecord) -> RecordLock | None:
        """Return the lock of this delivery of a record, if it is still held."""
        lock = self._held.get(record[:3])
        return None if lock is None or lock.is_expired or lock.record.delivery_count != record.delivery_count else lock

    def is_held(self, lock: RecordLock) -> bool:
        return self.find(lock.record) is lock

    def may_start(self, record: ShareRecord) -> bool:
        """Return whether the lock of this very delivery is held. Any thread may call this.

        A worker skips a job for which this is False. So a renewal that is confirmed late must not revive the lock,
        or the worker would accept a job that has not run.
        """
        lock = self._held.get(record[:3])
        if lock is None or lock.record is not record:
            return False
        if lock.is_expired:
            lock.seconds = 0
        return lock.seconds > 0

    def has_any_at(self, node_id: int) -> bool:
        return any(lock.node_id == node_id for lock in self._held.values())

    def has_any_below(self, partition: TopicPartition, end_offset: int) -> bool:
        return any((topic, number) == partition and offset < end_offset for topic, number, offset in self._held)

    def remove(self, lock: RecordLock) -> None:
        lock.block = None
        if self._held.get(lock.record[:3]) is lock:
            del self._held[lock.record[:3]]

    def drop(self, is_lost: Callable[[RecordLock], bool]) -> None:
        self._held = {key: lock for key, lock in self._held.items() if not is_lost(lock)}

    def _drop_expired(self) -> None:
        expired = {lock for lock in self._held.values() if lock.is_expired}
        self.drop(expired.__contains__)
        if not self.has_worker and (count := sum(not lock.is_buffered for lock in expired)):  # a worker reports its own
            _log.warning(
                "records may be delivered again: %d were not acknowledged before their locks expired; "
                "accept or release each record, or use `processing`, which renews locks",
                count,
            )

    def take(self, max_records: int) -> list[ShareRecord]:
        """Hand out buffered records whose locks are still held, or raise a reported error."""
        self._active_at = self._polled_at = real_monotonic()
        self._polls += 1
        records: list[ShareRecord] = []
        while self._buffer and len(records) < max_records:
            lock = self._buffer.popleft()
            if self.is_held(lock):
                lock.is_buffered, lock.poll = False, self._polls
                records.append(lock.record)
        self._was_poll_empty = not records
        if not records:
            self.raise_error()
        return records

    def take_all(self) -> list[RecordLock]:
        """Hand the buffered locks to a worker. Lost locks are included, since a job in its last delivery is stored."""
        self._polls += 1
        locks = [lock for lock in self._buffer if lock.acknowledged_as is None]
        self._buffer.clear()
        for lock in locks:
            lock.is_buffered, lock.poll = False, self._polls
        return locks

    def raise_error(self) -> None:
        """Raise a reported error, once."""
        error, self.error = self.error, None
        if error is not None:
            raise error

    def put_back(self, records: Sequence[ShareRecord]) -> None:
        """Buffer records again that the application has not processed."""
        for lock in filter(None, map(self.find, reversed(records))):
            lock.block = None
            if not lock.is_buffered:
                lock.is_buffered = True
                self._buffer.appendleft(lock)
                self.changed.set()

    def start_processing(self, lock: RecordLock, block: object) -> None:
        lock.block = block
        self._oldest_processed = min(self._oldest_processed, lock.poll)

    def unclaimed(self) -> list[RecordLock]:
        """Return the buffered records that should be released, because no poll is expected soon.

        A release uses up one of the record's delivery attempts. Only records in their first delivery are released, so
        that idle consumers cannot use up the limit of a record that nobody has tried to process.
        """
        if self.demand or not self._buffer:
            return []
        if not self._was_poll_empty and not all(lock.is_buffered for lock in self._held.values()):
            return []  # the application is working through a backlog
        cutoff = real_monotonic() - UNCLAIMED_SECONDS
        surplus = (lock for lock in self._held.values() if not lock.poll and lock.record.delivery_count == 1)
        return [lock for lock in surplus if max(self._polled_at, lock.received_at) <= cutoff]

    def due_for_renewal(self) -> list[RecordLock]:
        """Drop expired locks, and return those to renew because a third of their time has passed.

        Locks are renewed only while the application uses `processing`. That covers buffered records, and those from the
        same poll as a record that is being processed or from a later one, since they are waiting their turn. The
        application has skipped the records of earlier polls, so their locks are left to expire.
        """
        self._drop_expired()
        now = real_monotonic()
        oldest = min([self._oldest_processed, *(lock.poll for lock in self._held.values() if lock.block)])
        self._oldest_processed = math.inf
        if oldest < math.inf:
            self._active_at = now
        if now - self._active_at > MAX_IDLE_SECONDS:
            return []
        kept = (lock for lock in self._held.values() if lock.is_buffered or lock.poll >= oldest)
        return [lock for lock in kept if now - lock.acquired_at >= lock.seconds / 3]
