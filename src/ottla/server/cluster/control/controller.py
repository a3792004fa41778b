"""A cluster broker's metadata controller: catch up, decide, compare-and-set, replay.

Every broker may write. A decision is made again if another broker appended first. Records are replayed only after they
have committed, because a replay cannot be undone. One task does all reading and writing, one change at a time.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from uuid import UUID

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.system.random_ids import random_uuid
from ottla.errors import InvalidConfig, RequestTimedOut
from ottla.model import TopicId
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.decision import Committed, Decide, Decision
from ottla.server.broker.metadata.features import FORMAT_LEVELS
from ottla.server.broker.metadata.placement import live_brokers
from ottla.server.broker.metadata.quorum import NO_DIRECTORY, QuorumImage, Voter
from ottla.server.broker.metadata.registration import BrokerIdentity, bootstrap_records
from ottla.server.broker.metadata.state import MetadataState, TopicChanges
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.cluster.control.announcements import Announcements
from ottla.server.cluster.control.halt import check_active
from ottla.server.cluster.control.metadata_log import Batch, Proposal, read_batches, read_log, write_snapshot
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.errors import CommitsLost, DatabaseError, LeaseLost

_POLL: Final = """select state, metadata_end,
    (select attempt_id from metadata where base_offset < $1 order by base_offset desc limit 1) as last_attempt
    from cluster"""


class SharedController(MetadataController):
    """The metadata of a cluster. Call `load`, then keep `run` running.

    Attributes:
        lease_id: The lease under which changes are made. They wait while there is none.
        end_offset: The end of the replayed log.
    """

    def __init__(
        self,
        session: DatabaseSession,
        identity: BrokerIdentity,
        config: BrokerConfig,
        on_replayed: Callable[[TopicChanges], None],
    ) -> None:
        state = MetadataState(identity.cluster_id, identity.node_id, is_clustered=True)
        super().__init__(state, identity, config, random_uuid=random_uuid)
        self.lease_id: UUID | None = None
        self.end_offset = 0
        self._session = session
        self._limits = session.database.limits
        self._on_replayed = on_replayed
        self._last_attempt: UUID | None = None
        self._changes: dict[asyncio.Future[Any], Decide[Any]] = {}
        self._refreshes: list[Callable[[bool], None]] = []
        self._has_work = asyncio.Event()
        self._announcements = Announcements(identity.node_id, self._limits.confirmation_seconds, self._has_work.set)
        self._announced_end = 0
        self._is_stopped = False
        self._snapshot_bytes = config.integer("metadata.log.max.record.bytes.between.snapshots")
        self._bytes_since_snapshot = 0

    @property
    def features_epoch(self) -> int:
        return self.end_offset - 1

    @property
    def kraft_version(self) -> int:
        return 1  # as on a single broker; neither has a Raft quorum

    @property
    def quorum(self) -> QuorumImage:
        node_id = min(live_brokers(self._state), default=self._identity.node_id)
        return QuorumImage(node_id, 1, self.end_offset, self.end_offset, Voter(node_id, NO_DIRECTORY, ()))

    def write_leader_epoch(self, topic_id: TopicId, partition: int) -> None:
        """Do nothing: in a cluster an epoch is recorded before it begins."""

    def persist_deletions(self) -> None:
        """Do nothing: in a cluster a change is replayed only once it is committed."""

    def _check_new_topic_configs(self, name: str, configs: Mapping[str, str]) -> None:
        super()._check_new_topic_configs(name, configs)
        if self.settings.log_config(configs).is_jafka:
            raise InvalidConfig("A cluster cannot store topics with ottla.format=jafka.")

    # -- requests --

    def refresh(self, done: Callable[[bool], None]) -> None:
        """Replay all that has committed, then call `done` with whether that succeeded. Callers share one query."""
        if self._is_stopped:
            done(False)
        else:
            self._refreshes.append(done)
            self._has_work.set()

    def propose[ResultT](self, decide: Decide[ResultT]) -> asyncio.Future[ResultT]:
        """Queue a change, which outages only delay. After a cancellation it may still take effect."""
        future: asyncio.Future[ResultT] = asyncio.get_running_loop().create_future()
        future.add_done_callback(self._changes.pop)
        self._changes[future] = decide
        self._has_work.set()
        return future

    def decide_bootstrap(self) -> Decision[None]:
        """Set the feature levels of a new cluster."""
        return Decision(() if self._state.features else bootstrap_records(FORMAT_LEVELS), None)

    def _submit[ResultT](self, decide: Decide[ResultT], *, needs_space: bool) -> Steps[Committed[ResultT]]:
        future = asyncio.create_task(self._await_peers(self.propose(decide), self._announced_end))
        timer = future.get_loop().call_later(self._limits.change_seconds, future.cancel)
        ended: Promise[object] = Promise()
        future.add_done_callback(ended.resolve)
        yield from ended.wait()
        timer.cancel()
        if future.cancelled():
            raise RequestTimedOut("The cluster's database is unavailable. The change may still take effect.")
        return Committed(future.result(), None)

    async def _await_peers[ResultT](self, change: asyncio.Future[ResultT], announced_before: int) -> ResultT:
        result = await change
        if self._announced_end != announced_before:
            await self._announcements.wait_for(live_brokers(self._state), self._announced_end)
        return result

    # -- the task --

    async def load(self) -> None:
        """Replay the stored metadata. Raises `ClusterError` or `MetadataRefused`."""
        async with self._session.use() as connection:
            batches = await read_log(connection)
            await self._confirm(connection)
        self._replay(batches)
        self._apply_settings()

    async def run(self) -> None:
        """Follow the log and make the queued changes.

        Raises:
            ClusterError: The cluster is halted, or the database no longer continues the replayed log.
            MetadataRefused: A record is not supported by this release.
        """
        try:
            while True:
                self._has_work.clear()
                announced = self._announcements.received_count
                await self._catch_up()
                if announced != self._announcements.confirmed_count:
                    with suppress(DatabaseError):
                        async with self._session.use_briefly() as connection:
                            await self._announcements.confirm(connection, self.end_offset, announced)
                future = next((one for one in self._changes if not one.done()), None)
                if future is not None and self.lease_id is not None:
                    await self._attempt(future, self.lease_id)
                else:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(self._limits.metadata_poll_seconds):
                            await self._has_work.wait()
        finally:
            self._is_stopped = True

    async def _attempt(self, future: asyncio.Future[Any], lease_id: UUID) -> None:
        """Decide and append once. The change stays queued after a conflict."""
        try:
            records, result = self._changes[future]()
            proposal = Proposal(self._state, self.end_offset, records)
        except Exception as error:
            future.set_exception(error)
            return
        if (not records or await self._append(proposal, lease_id)) and not future.done():
            if proposal.is_announced:
                self._announced_end = proposal.batch.end_offset
            future.set_result(result)
        if self._bytes_since_snapshot >= self._snapshot_bytes:
            with suppress(DatabaseError):  # the next change tries again
                await self._snapshot()

    async def _append(self, proposal: Proposal, lease_id: UUID) -> bool:
        with self._session.database.retrying("a change of the metadata") as note_failure:
            while self.end_offset == proposal.batch.base_offset:
                try:
                    async with self._session.transaction() as connection:
                        await self._is_behind(connection)  # after a reconnection, the server may have another history
                        is_appended = await proposal.append(connection, lease_id)
                except LeaseLost:
                    if self.lease_id == lease_id:
                        self.lease_id = None
                    return False
                except DatabaseError as error:  # it may have committed, or still do so; the attempt id will show
                    is_appended = False
                    note_failure(error)
                    await asyncio.sleep(self._limits.metadata_poll_seconds)
                if is_appended:
                    self._replay([proposal.batch])
                    return True
                if any(batch.attempt_id == proposal.batch.attempt_id for batch in await self._catch_up()):
                    return True
        return False

    async def _catch_up(self) -> Sequence[Batch]:
        """Replay and return the new batches, retrying while the database is unavailable."""
        call_soon = asyncio.get_running_loop().call_soon
        database = self._session.database
        with database.waits.begin("reading the metadata", True, database.limits.awaited_seconds):
            while True:
                waiters, self._refreshes = self._refreshes, []
                is_current = False
                try:
                    with suppress(DatabaseError):  # the lease keeper logs outages
                        batches = await self._read()
                        self._replay(batches)
                        is_current = True
                        return batches
                finally:
                    for done in waiters:
                        call_soon(partial(done, is_current))
                await asyncio.sleep(self._limits.metadata_poll_seconds)

    async def _read(self) -> Sequence[Batch]:
        async with self._session.use_briefly() as connection:  # a silent connection keeps old ACLs in force
            await self._announcements.listen(connection)
            if not await self._is_behind(connection):
                return ()
        async with self._session.use() as latest:
            if latest is not connection:  # it may lead to another server
                await self._is_behind(latest)
            batches = await read_batches(latest, self.end_offset)
            await self._confirm(latest)
        self._session.database.confirmed_commits += 1
        return batches

    async def _is_behind(self, connection: Connection) -> bool:
        ((state, end_offset, last_attempt),) = await connection.fetch(_POLL, self.end_offset)
        check_active(state)
        self._check_history(end_offset, last_attempt)
        return bool(end_offset > self.end_offset)

    def _check_history(self, end_offset: int, last_attempt: UUID | None) -> None:
        is_rewritten = last_attempt is not None and self._last_attempt not in (None, last_attempt)
        if end_offset < self.end_offset or is_rewritten:
            raise CommitsLost(f"the database has lost metadata below offset {self.end_offset}")

    async def _confirm(self, connection: Connection) -> None:
        """Commit a write, which proves that the standby has everything read so far."""
        renew = "update lease set beat = beat + 1 where id = $1 returning true"  # the keeper skips a locked row
        if not await connection.fetchval(renew, self.lease_id):
            await connection.execute("update cluster set metadata_end = metadata_end")

    def _replay(self, batches: Sequence[Batch]) -> None:
        for batch in batches:
            for offset, value in enumerate(batch.values, batch.base_offset):
                self._replay_stored(offset, value)
            self.end_offset, self._last_attempt = batch.end_offset, batch.attempt_id
            if batch.attempt_id is not None:
                self._bytes_since_snapshot += sum(map(len, batch.values))
        if batches:
            if (own := self._state.broker(self._identity.node_id)) is not None:
                self._broker_epoch = own.broker_epoch
            self._on_replayed(self._notify_listener())

    async def _snapshot(self) -> None:
        """Write a snapshot, unless another broker has written a recent one."""
        async with self._session.transaction() as connection:
            await connection.execute("lock table snapshot in exclusive mode")
            size_bytes = await connection.fetchval(
                """select coalesce(sum(octet_length(records)), 0) from metadata
                   where base_offset >= (select coalesce(max(end_offset), 0) from snapshot) and base_offset < $1""",
                self.end_offset,
            )
            if size_bytes >= self._snapshot_bytes:
                await write_snapshot(connection, self.end_offset, self._state.snapshot_records())
                size_bytes = 0
        self._bytes_since_snapshot = size_bytes
