"""`ShareFetch`: acquires records from a session's partitions, waiting if there are none.

A partition that delivers records moves to the end of the session, so that its backlog cannot starve the others. Waiting
fetches are served in arrival order, and only as many wake as there are records for.
"""

from collections.abc import Callable
from typing import Final

from ottla.errors import KafkaError
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.purgatory import Waiting
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.share.acquisition import Demand
from ottla.server.broker.share.manager import PartitionId, ShareManager, ShareSession
from ottla.server.broker.share.share_partition import AcquiredBatches, SharePartition

LOAD_WAIT_MS: Final = 500
"""How long a fetch waits for share state to load, even if it would not wait for records."""
MAX_UNKNOWN_PARTITIONS: Final = 1_000
"""A session with more is closed, since it could otherwise grow without limit."""

type Results = dict[PartitionId, AcquiredBatches | KafkaError]


class ShareFetch:
    """One request. `resolve` returns a partition that the client may read, or raises the error to report."""

    def __init__(
        self, manager: ShareManager, session: ShareSession, demand: Demand, resolve: Callable[[PartitionId], Partition]
    ) -> None:
        self._manager = manager
        self._broker = manager.broker
        self._session = session
        self._demand = demand
        self._resolve = resolve
        self._rules = session.rules
        self._results: Results = {}
        self._shares: dict[PartitionId, SharePartition] = {}
        self._min_bytes = 1
        self._has_records = False
        self._is_due = False
        self._is_stopped = False
        self._is_loading = False
        self._woken: Promise[None] = Promise()
        self._waiting: Waiting[SharePartition] | None = None

    def run(self, min_bytes: int, max_wait_ms: int) -> Steps[Results]:
        """Return the partitions that the response must list."""
        clock = self._broker.clock
        started_at, self._min_bytes = clock.monotonic(), min(min_bytes, self._demand.max_bytes)
        yield from self._find_shares()
        while self._shares:
            self._is_loading = any(share.is_loading for share in self._shares.values())
            deadline = started_at + max(max_wait_ms, LOAD_WAIT_MS if self._is_loading else 0) / 1000
            self._is_due = clock.monotonic() >= deadline
            if self._is_due or self._has_min_bytes():
                yield from self._acquire_all(deadline + LOAD_WAIT_MS / 1000)
            if self._is_due or not self._is_wanted:
                break
            if not any(map(self._is_ready, self._shares.values())) or not self._has_min_bytes():
                self._woken = Promise()
                self._waiting = self._manager.purgatory.wait(self, list(self._shares.values()), deadline)
                yield from self._woken.wait()
                self._rules = self._session.rules
        self._update_session()
        return self._results

    def stop(self) -> None:
        """Acquire nothing more, and end the wait."""
        self._is_stopped = True
        if self._waiting is not None:
            self._waiting.finish_now()

    def is_done(self, key: SharePartition) -> bool:
        return (self._is_loading and not key.is_loading) or (self._is_ready(key) and self._has_min_bytes())

    def finish(self) -> None:
        self._woken.resolve(None)

    @property
    def _is_wanted(self) -> bool:
        demand = self._demand
        return not self._is_stopped and self._session.is_open and demand.max_records > 0 and demand.max_bytes > 0

    def _find_shares(self) -> Steps[None]:
        entries = list(self._session.partitions.items())
        for partition_id, is_new in entries:
            try:
                partition = self._resolve(partition_id)
                if self._is_wanted:
                    self._shares[partition_id] = self._manager.load(self._session, partition, is_new=is_new)
                    if is_new:
                        self._results[partition_id] = AcquiredBatches()
            except KafkaError as error:
                self._results[partition_id] = error.with_traceback(None)
            if len(entries) > 1:
                yield

    def _is_ready(self, share: SharePartition) -> bool:
        try:
            return share.can_deliver(self._rules)
        except KafkaError as error:
            self._results[share.key[1:]] = error
            return True

    def _has_min_bytes(self) -> bool:
        wanted = self._min_bytes
        try:
            return wanted <= 1 or sum(it.available_bytes(wanted, self._rules) for it in self._shares.values()) >= wanted
        except KafkaError:
            return True

    def _acquire_all(self, deadline: float) -> Steps[None]:
        for partition_id, share in self._shares.items():
            if isinstance(self._results.get(partition_id), KafkaError):
                self._is_due = True
                continue
            try:
                while self._is_wanted and share.can_deliver(self._rules) and not self._acquire(partition_id, share):
                    yield  # offsets were skipped
                    if self._broker.clock.monotonic() >= deadline:
                        break
            except KafkaError as error:
                self._results[partition_id], self._is_due = error, True
            if not self._is_wanted:
                return
            if self._has_records:
                yield

    def _acquire(self, partition_id: PartitionId, share: SharePartition) -> bool:
        partition = self._resolve(partition_id)  # the permission may have been revoked during a wait
        demand = self._demand
        delivery = share.acquire(demand, self._rules, is_first=not self._has_records)
        if delivery is not None and delivery.acquired:
            self._results[partition_id] = delivery
            partition.fetched_bytes += len(delivery.records)
            self._has_records = self._is_due = True
            count = sum(run.last_offset - run.first_offset + 1 for run in delivery.acquired)
            self._demand = demand._replace(
                max_records=demand.max_records - count, max_bytes=demand.max_bytes - len(delivery.records)
            )
        return delivery is not None

    def _update_session(self) -> None:
        unknown = 0
        for (topic_id, number), result in self._results.items():
            if isinstance(result, AcquiredBatches) and result.acquired:
                self._session.partitions.pop((topic_id, number), None)
            has_failed = self._session.partitions[topic_id, number] = isinstance(result, KafkaError)
            if has_failed:
                topic = self._broker.image.topic_by_id(topic_id)
                unknown += topic is None or not 0 <= number < len(topic.partitions)
        if unknown > MAX_UNKNOWN_PARTITIONS:
            self._manager.close_session(self._session)
