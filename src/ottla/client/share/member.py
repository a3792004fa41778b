"""The background work of a share consumer: heartbeats, a session with each leader, and lock renewal."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Coroutine, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from ottla.client.errors import ConnectionLost
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.unmatched import log_missing_topics
from ottla.client.network.cluster import Cluster
from ottla.client.share.group_setup import GroupSetup
from ottla.client.share.locks import Locks, RecordLock
from ottla.client.share.membership import PartitionId, ShareMembership
from ottla.client.share.session import PendingAcknowledgement, ShareSessionHandler
from ottla.common.clock import real_monotonic
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType, TopicPartition

TICK_SECONDS: Final = 0.2
"""How often leaders and locks are checked; a fraction of the shortest lock duration, which is one second."""
CLOSE_SECONDS: Final = 5.0
LAST_FETCH_SECONDS: Final = 1.0


class ShareGroupMember:
    """One member of a share group."""

    def __init__(self, cluster: Cluster, group_id: str) -> None:
        self.locks = Locks()
        self.membership = ShareMembership(CoordinatorLink(cluster, group_id), self._route, self.locks.report)
        self.fatal_error: BaseException | None = None
        self._cluster = cluster
        self.group_id = group_id
        self.acknowledged_at: float | None = None
        """The loop time at which a broker last confirmed an acknowledgement other than a renewal."""
        self._setup = GroupSetup(cluster, group_id)
        self._sessions: dict[int, ShareSessionHandler] = {}
        self._session_tasks: set[asyncio.Task[None]] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._renewing: set[RecordLock] = set()

    def subscribe(self, topics: Iterable[str]) -> None:
        self.membership.subscribe(topics)
        self._cluster.want(self.membership.topics)
        self._cluster.refresh_soon()
        self._route()
        if not self._tasks:
            self._spawn(self.membership.run(), self._tasks)
            self._spawn(self._maintain(), self._tasks)
        self._spawn(log_missing_topics(self._cluster, self.membership.topics), self._tasks)

    def check(self) -> None:
        """Raise the error that has ended a task, and drop the locks of connections that have closed."""
        if self.fatal_error is not None:
            raise self.fatal_error
        for session in self._sessions.values():
            session.check_connection()

    def wake_sessions(self) -> None:
        for session in self._sessions.values():
            session.changed.set()

    def acknowledge(
        self, kind: AcknowledgeType, locks: Iterable[RecordLock], *, may_join_fetch: bool = False
    ) -> Awaitable[dict[RecordLock, KafkaError]]:
        """Queue acknowledgements at once. Await the result for those that the broker has not confirmed in time."""
        grouped: defaultdict[tuple[int, PartitionId], list[RecordLock]] = defaultdict(list)
        for lock in dict.fromkeys(locks):
            grouped[lock.node_id, lock.partition].append(lock)
            if kind is not AcknowledgeType.RENEW:
                lock.acknowledged_as = kind
                self.locks.remove(lock)
        sent: dict[PendingAcknowledgement, list[RecordLock]] = {}
        for (node_id, partition), group in grouped.items():
            offsets = [range(lock.record.offset, lock.record.offset + 1) for lock in group]
            acknowledgement = PendingAcknowledgement(partition, kind, offsets, may_join_fetch)
            sent[acknowledgement] = group
            self._sessions[node_id].acknowledge(acknowledgement)
        return self._confirm(sent, real_monotonic())

    async def _confirm(
        self, sent: Mapping[PendingAcknowledgement, list[RecordLock]], sent_at: float
    ) -> dict[RecordLock, KafkaError]:
        failed: dict[RecordLock, KafkaError] = {}
        overdue: KafkaError | None = None
        try:
            async with self._cluster.time_limit():
                for acknowledgement in sent:
                    await asyncio.shield(acknowledgement.done)
        except ConnectionLost as timeout:
            overdue = timeout
        for acknowledgement, group in sent.items():
            if error := acknowledgement.done.result() if acknowledgement.done.done() else overdue:
                failed |= dict.fromkeys(group, error)
            elif acknowledgement.kind is AcknowledgeType.RENEW:
                for lock in group:
                    lock.acquired_at = sent_at
            else:
                self.acknowledged_at = asyncio.get_running_loop().time()
        return failed

    async def wait_for_fetches(self) -> None:
        """Wait for the responses to the fetches in flight, unless a broker is slow. No further one may be wanted."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_FETCH_SECONDS):
                while self.locks.fetch_deadlines:
                    self.locks.changed.clear()
                    await self.locks.changed.wait()

    @property
    def partitions(self) -> list[TopicPartition]:
        """The assigned partitions whose topic names are known."""
        names = ((self._cluster.topic_name(topic_id), number) for topic_id, number in self.membership.assignment)
        return [TopicPartition(name, number) for name, number in names if name is not None]

    def describe_fetch_outage(self, now: float, min_seconds: float = 0.0) -> str | None:
        for node_id, session in self._sessions.items():
            outage = session.outage if session.partitions else None
            if outage is not None and outage.is_lasting and outage.failed_at - outage.began_at >= min_seconds:
                return f"cannot fetch from broker {node_id} for {now - outage.began_at:.0f} s: {outage.reason}"
        return None

    async def close(self) -> None:
        """Close the sessions, which releases all locks, and leave the group. Gives up on unresponsive brokers."""
        for task in self._tasks:
            task.cancel()
        for session in self._sessions.values():
            session.close()
        with suppress(TimeoutError, KafkaError):
            async with asyncio.timeout(CLOSE_SECONDS):
                await asyncio.gather(*self._tasks, *self._session_tasks, return_exceptions=True)
                await self.membership.leave()

    def _spawn(self, work: Coroutine[Any, Any, None], tasks: set[asyncio.Task[None]]) -> None:
        task = asyncio.create_task(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(self._on_task_end)

    def _on_task_end(self, task: asyncio.Task[None]) -> None:
        """After `close`, which also cancels tasks, no poll reads the error."""
        stopped = f"a task of this consumer in share group {self.group_id} was cancelled; use a new consumer"
        if error := RuntimeError(stopped) if task.cancelled() else task.exception():
            self.fatal_error = error
            self.locks.changed.set()

    async def _maintain(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._route()
            if due := [lock for lock in self.locks.due_for_renewal() if lock not in self._renewing]:
                self._spawn(self._renew(due), self._tasks)  # a slow broker must not delay the renewals of others
            if self.locks.unclaimed():
                self._spawn(self._release_unclaimed(), self._tasks)

    async def _release_unclaimed(self) -> None:
        await self.acknowledge(AcknowledgeType.RELEASE, self.locks.unclaimed())  # a poll may have run meanwhile

    async def _renew(self, locks: list[RecordLock]) -> None:
        self._renewing.update(locks)
        failed = await self.acknowledge(AcknowledgeType.RENEW, filter(self.locks.is_held, locks))
        for lock in locks:
            lock.renewal_error = failed.get(lock)
        self._renewing.difference_update(locks)

    def _route(self) -> None:
        """Give each assigned partition to the session with its leader."""
        cluster = self._cluster
        routes: defaultdict[int, set[PartitionId]] = defaultdict(set)
        for topic_id, number in self.membership.assignment:
            name = cluster.topic_name(topic_id)
            leader = None if name is None else cluster.leader_of(TopicPartition(name, number))
            if leader is None:
                cluster.refresh_soon()
            elif name in self.membership.topics:
                routes[leader].add((topic_id, number))
        for node_id in routes.keys() - self._sessions.keys():
            session = ShareSessionHandler(
                cluster,
                node_id,
                self.group_id,
                self.membership.member_id,
                self.locks,
                self._sessions.values(),
                self._setup,
            )
            self._sessions[node_id] = session
            self._spawn(session.run(), self._session_tasks)
        for node_id, session in self._sessions.items():
            session.partitions = routes[node_id]
        self.wake_sessions()
