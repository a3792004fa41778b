"""Applications that read as members of a group, and the rules for their positions and commits."""

import asyncio
import math
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field

from ottla.client import Consumer, FetchSettings, GroupSettings, RebalanceListener, TopicPartition
from ottla.client.consumer.consumer import core_of
from ottla.client.errors import ClientClosed
from ottla.client.group.membership import REMOVALS
from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolSubscription
from ottla.common.protocol.internal.framing import decode_versioned
from ottla.common.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla.common.protocol.messages.join_group import JoinGroupRequest
from ottla.common.protocol.messages.leave_group import LeaveGroupRequest
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.errors import KafkaError, RebalanceInProgress, StaleMemberEpoch, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import ZERO_TOPIC_ID, IsolationLevel
from tests.simulation.applications.front import DOOMED
from tests.simulation.applications.process import Application, Bug
from tests.simulation.applications.stage import FICKLE, MAX_POLL_SECONDS, SESSION_SECONDS
from tests.simulation.model import COMMITTED, require

PROTOCOLS = {
    "eager": {"assignors": ["range"]},
    "roundrobin": {"assignors": ["roundrobin"]},
    "cooperative": {"assignors": ["cooperative-sticky"]},
    "consumer": {"group_protocol": "consumer"},
}
MARGIN_SECONDS = 1
"""An application that comes this close to the poll interval counts as late."""
TENURES_AT_COMMIT = ContextVar("tenures", default=None)
"""During a call of `commit`, the member's tenures when the call began."""


class Group:
    """The settings of a group, and what its members have committed. Logs are keyed by topic id and partition."""

    def __init__(self, stage, name, topics):
        choose = stage.world.random.choice
        self.name = name
        self.topics = topics
        self.protocol = choose((*PROTOCOLS, "cooperative", "consumer"))
        self.is_static = stage.world.chance(0.3)
        self.auto_offset_reset = choose(("earliest", "earliest", "latest"))
        self.members = []
        self.requested = {}
        """The highest offset that any member has tried to commit."""
        self.committed = {}
        """The last offset that the coordinator has accepted."""
        self.rewinds = {}
        """The offsets that were sent since then after a seek, and may have been stored without a response."""
        stage.world.trace("group:", vars(self))


@dataclass(eq=False)
class Tenure:
    """One member's ownership of one partition."""

    start: int | None
    """The first position, or None if `auto_offset_reset` decides."""
    had_offset: set
    """The logs for which the group had committed an offset at the start."""
    epoch: int
    """The member's epoch or generation at the start. A commit with a lower one belongs to an earlier tenure."""
    log: tuple | None = None
    reached: int = 0
    """The offset after the last record that was returned."""
    cleared: int = 0
    """The offset below which everything has been returned or is in a `Gap`."""
    finished: int | None = None
    """The offset after the last record that was processed."""
    in_hand: list = field(default_factory=list)
    """The offsets that were returned but are not processed yet."""
    is_rewound: bool = False
    rewound_from: int = 0
    """The highest position before a rewind. A commit up to it may be sent while its records are read again."""
    is_restarted: bool = False
    """Whether `seek_to_committed` began it, which returns to the first position if nothing is committed."""
    sent: int | None = None
    """The offset in the last commit request, which the coordinator may have stored."""
    paused_until: float | None = None
    warnings: int = 0
    """How many warnings preceded the last record."""


@dataclass
class Gap:
    """Offsets that a member passed over without returning a record."""

    member: object
    at: float
    log: tuple
    offsets: range
    is_reported: bool
    is_start: bool
    sought: float = math.inf
    """The position before the gap, which a seek may have put below it."""
    resets_to_end: bool = False
    """Whether a trimmed position also excuses the records that are left."""
    is_divergent: bool = False
    """Whether the member has warned that the logs differ at an offset that it cannot know."""

    def check(self, partition):
        for offset in self.offsets:
            write = partition.by_offset.get(offset)
            if write is not None and write.transaction.state == COMMITTED:
                first = min(self.offsets.start, self.sought) if self.resets_to_end else offset
                is_trimmed = first < partition.trimmed_to
                is_excused = self.is_divergent or (is_trimmed and (self.is_reported or self.is_start))
                require(is_excused, "skipped record", self.member, f"at {self.at:.3f}", partition, self.offsets)


class Member(Application, RebalanceListener):
    """Polls, works and commits, in a style that the seed chooses."""

    EXPECTED_ERRORS = (*REMOVALS, RebalanceInProgress, StaleMemberEpoch, UnknownTopicOrPartition, UnknownTopicId)

    def __init__(self, group, stage, name):
        super().__init__(stage, name)
        self.group = group
        self.commits = self.random.choice(("automatically", "automatically", "positions", "offsets", "in tasks"))
        self.consumer = None
        self.tenures = {}
        self.has_left = False
        self.known_logs = None
        """The logs that existed at the first assignment of this subscription, or that the member has read."""
        self.late_at = -1
        self._lost_at = self._polled_at = self._first_assigned_at = self.loop.now
        self._is_polling = False
        self._busy_seconds = self._listener_seconds = self._listener_until = 0
        self._warnings_at_poll = 0
        self._closing = None
        self._commit_tasks = []
        self._accepted = []
        """Each partition and offset of this member's commits that the coordinator has accepted."""
        self._backlog = self._backlog_ends = None
        """The iterator of a read until the end, and the offsets that it must reach."""
        self._uses_pattern = self.world.chance(0.8)
        group.members.append(self)

    def new_consumer(self):
        choose, group = self.random.choice, self.group
        self.trace("commits", self.commits)
        settings = GroupSettings(
            group_id=group.name,
            group_instance_id=self.name if group.is_static else None,
            session_timeout_ms=SESSION_SECONDS * 1000,
            heartbeat_interval_ms=2500,
            max_poll_interval_ms=MAX_POLL_SECONDS * 1000,
            enable_auto_commit=self.commits == "automatically",
            auto_commit_interval_ms=choose((300, 5000, 20_000)),
            **PROTOCOLS[group.protocol],
        )
        fetching = FetchSettings(
            fetch_max_wait_ms=5000,
            max_partition_fetch_bytes=choose((200, 8000)),
            fetch_max_bytes=16_000,
            isolation_level=IsolationLevel.READ_COMMITTED,
            auto_offset_reset=group.auto_offset_reset,
            client_rack=choose(("", "", "rack-1", "rack-2")) if self.stage.network.cluster else "",
        )
        self.consumer = Consumer(self.address, settings=fetching, group=settings, cluster=self.cluster, clock=self.loop)
        return self.consumer

    async def main(self):
        async with self.new_consumer():
            try:
                await self.subscribe()
                await self.serve()
            finally:
                for task in self._commit_tasks:
                    task.cancel()

    def stop(self):
        """Some applications close their consumer from a signal handler, in the middle of their work."""
        super().stop()
        if self.misbehaves(0.5) and self.tenures and self.commits != "in transactions":
            self.call_soon(self._close_from_outside)

    def _close_from_outside(self):
        async def close():
            with suppress(Bug, KafkaError):
                await self.consumer.close()

        self.trace("is closed by another task")
        self._closing = self._closing or self.loop.spawn(close())

    async def subscribe(self):
        """Each call changes the subscription, though not the topics that it covers."""
        self._uses_pattern = not self._uses_pattern
        if self._uses_pattern:
            await self.consumer.subscribe(pattern="|".join(self.group.topics), listener=self)
        else:
            await self.consumer.subscribe(self.group.topics, listener=self)
        self.known_logs = None

    async def serve(self):
        while not self.is_stopping:
            began = self.loop.now
            try:
                partition, records = await self.poll()
            except (KafkaError, Bug) as error:
                self.tolerate(error, min(began, self._polled_at - 2 * MAX_POLL_SECONDS))
                await asyncio.sleep(1)
            else:
                await self.handle(partition, records)

    def tolerate(self, error, since):
        if not (isinstance(error, ClientClosed) and self._closing):
            super().tolerate(error, since)

    async def handle(self, partition, records):
        for record in records:
            if self.stage.has_signals and self.misbehaves(0.1):
                self.stop()
            await self.work()
            if self._closing is not None:
                return
            self.maybe_fail(0.02)
            tenure = self.tenures[partition]
            is_doomed = record.key == DOOMED
            if self.misbehaves(0.1 if is_doomed else 0.02):  # try again
                self.trace("retries", partition, record.offset)
                self.consumer.seek(partition, record.offset)
                tenure.reached, tenure.in_hand = tenure.in_hand[0], []
                tenure.cleared = tenure.cleared if tenure.is_rewound else tenure.reached
                return
            tenure.finished = tenure.in_hand.pop(0) + (not is_doomed)
        if self._closing is not None:
            return
        if records and self.misbehaves(0.02):
            self.rewind(partition)
        if records and self.misbehaves(0.03):
            self.pause(partition)
        if self.commits != "automatically" and (not records or self.world.chance(0.4)):
            await self.commit()
        if self.misbehaves(0.01) and not self.is_stopping:
            self.trace("subscribes again")
            await self.subscribe()

    def _has_warned(self, tenure, *words):
        """Whether a warning with all these words was logged since the tenure's last record."""
        return any(all(word in warning for word in words) for warning in self.warnings[tenure.warnings :])

    async def work(self):
        """Usually brief, but also longer than the session, or than the poll interval."""
        seconds = self.random.choice((0, 0, 0.001, 0.3))
        if self.misbehaves(0.08):
            seconds = self.random.choice((3, SESSION_SECONDS + 4, MAX_POLL_SECONDS - 3, MAX_POLL_SECONDS + 15))
        if seconds:
            await asyncio.sleep(seconds)

    def rewind(self, partition):
        tenure = self.tenures[partition]
        tenure.rewound_from = max(tenure.rewound_from, tenure.reached)
        tenure.reached, tenure.finished, tenure.is_rewound = max(0, tenure.reached - 3), None, True
        self.trace("rewinds", partition, "to", tenure.reached)
        self.consumer.seek(partition, tenure.reached)

    def pause(self, partition):
        self.trace("pauses", partition)
        self.tenures[partition].paused_until = self.loop.now + self.random.choice((0, 5, 40))
        self.consumer.pause(partition)

    def _resume_due(self):
        for partition, tenure in self.tenures.items():
            is_due = tenure.paused_until is not None and tenure.paused_until < self.loop.now
            if is_due and partition in self.consumer.assignment:
                self.trace("resumes", partition)
                tenure.paused_until = None
                self.consumer.resume(partition)

    async def commit(self):
        offsets = None
        if self.commits in ("offsets", "in tasks"):
            offsets = self._positions()
        if self.commits != "in tasks":
            await self._commit(offsets, dict(self.tenures))
            return
        self._commit_tasks = [task for task in self._commit_tasks if not task.done()]
        if len(self._commit_tasks) < 3:
            self._commit_tasks.append(self.loop.spawn(self._commit(offsets, dict(self.tenures))))
            await asyncio.sleep(0)

    def _positions(self):
        known = {one: self.consumer.known_position(one) for one in self.consumer.assignment}
        return {one: position for one, position in known.items() if position is not None}

    def _must_be_committed(self, partition):
        """Not if its topic may be replaced, or if stale metadata hid the topic's id, so that nothing could be read."""
        state, tenure = self.consumer._subscription.states.get(partition), self.tenures.get(partition)
        is_unidentified = state is not None and state.topic_id == ZERO_TOPIC_ID and not (tenure and tenure.log)
        return partition.topic != FICKLE and not is_unidentified

    async def _commit(self, offsets, tenures):
        if self.commits == "in tasks" and (self._closing or tenures != self.tenures):
            return  # the partitions were taken before the task began
        began, token = self.loop.now, TENURES_AT_COMMIT.set(tenures)
        wanted, earlier = self._positions() if offsets is None else offsets, len(self._accepted)
        wanted = {one: offset for one, offset in wanted.items() if self._must_be_committed(one)}
        try:
            await self.consumer.commit(offsets)
        except KafkaError as error:
            self.tolerate(error, began)
        else:
            missing = wanted.items() - self._accepted[earlier:]
            self.checked(require, not missing, "commit without effect", self, missing)
        finally:
            TENURES_AT_COMMIT.reset(token)

    # ---- polls

    async def poll(self):
        """Return a partition and its next records, which may be none."""
        self._resume_due()
        self._note_busy(self.loop.now - self._polled_at)
        self._listener_seconds = max(0, self._listener_until - self.loop.now)  # it outlasts a cancelled poll
        self._is_polling, self._warnings_at_poll = True, len(self.warnings)
        try:
            async with asyncio.timeout(self.random.uniform(0, 0.01) if self.misbehaves(0.1) else None):
                partition, records = await self._next()
        except TimeoutError:
            return None, []
        finally:
            self._polled_at, self._busy_seconds, self._is_polling = self.loop.now, self._listener_seconds, False
        if records:
            self._observe(partition, records)
        return partition, records

    async def _next(self):
        if self._backlog is not None or self.misbehaves(0.1):
            return await self._next_of_backlog()
        timeout_ms = self.random.choice((0, 4000, 10_000, 10_000))
        if self.world.chance(0.3):
            limit = self.random.choice((None, 2))
            batch = await self.consumer.next_batch(timeout_ms, max_records=limit, join_batches=limit is not None)
            return (None, []) if batch is None else (batch.partition, batch.records)
        if timeout_ms and self.world.chance(0.3):
            async with asyncio.timeout(timeout_ms / 1000):
                record = await anext(self.consumer, None)
        else:
            record = await self.consumer.next_record(timeout_ms)
        return (None, []) if record is None else (TopicPartition(record.topic, record.partition), [record])

    async def _next_of_backlog(self):
        """A read until the end has no timeout. It must end by itself, and only after the records that were waiting."""
        backlog, self._backlog = self._backlog, None  # an exception ends the iterator
        if backlog is None:
            self.trace("reads until the end")
            backlog = self.consumer.batches(max_records=self.random.choice((None, 1)), until_end=True)
            self._backlog_ends = self.stage.known_ends()
        if (batch := await anext(backlog, None)) is not None:
            self._backlog = backlog
            return batch.partition, batch.records
        self.trace("is at the end")
        for partition, tenure in self.tenures.items() if self._closing is None else ():
            log = self._latest_log(partition)
            has_start = tenure.log is not None or tenure.start is not None
            if log in self._backlog_ends and has_start and tenure.paused_until is None:
                self._advance(partition, log, self._backlog_ends[log])
        return None, []

    def _latest_log(self, partition):
        return self.stage.topic_id(partition.topic), partition.partition

    def _note_busy(self, seconds):
        """The group waits for the work between two polls, and for the listeners in both."""
        self._busy_seconds += seconds
        if self._busy_seconds > MAX_POLL_SECONDS - MARGIN_SECONDS:
            self.late_at = self.loop.now

    @property
    def may_be_removed(self):
        """Whether the application or a fault has given the group a reason, since the member last lost partitions."""
        busy_seconds = self._busy_seconds + self.loop.now - self._polled_at
        is_overdue = not self._is_polling and busy_seconds > MAX_POLL_SECONDS - MARGIN_SECONDS
        return is_overdue or self.late_at >= self._lost_at or self.stage.was_disturbed(self._lost_at)

    def _observe(self, partition, records):
        self.trace("got", partition, [record.offset for record in records])
        require(partition in self.tenures, "record without an assignment", self, partition)
        require(not self.has_left, "record after leaving", self, partition)
        require(self.tenures[partition].paused_until is None, "record of a paused partition", self, partition)
        for other in self.group.members:
            if other is not self and other.is_alive and partition in other.tenures and other.tenures[partition].in_hand:
                is_same_log = other.tenures[partition].log == self._log_of(partition, records[0])
                is_excused = other.may_be_removed or self.may_be_removed or other.has_left or not is_same_log
                require(is_excused, "two owners", self, other, partition)
        for record in records:
            # A doomed record counts as the place in the real log at which reading must continue.
            is_doomed = record.key == DOOMED
            offset = int(record.value) if is_doomed else record.offset
            tenure = self._advance(partition, self._log_of(partition, record), offset)
            require(offset >= tenure.reached, "repeated record", self, partition, record.offset)
            tenure.reached, tenure.warnings = offset + (not is_doomed), len(self.warnings)
            tenure.cleared = max(tenure.cleared, tenure.reached)
            tenure.in_hand.append(offset)
            self.known_logs.add(tenure.log)

    def _log_of(self, partition, record):
        if record.key == DOOMED:
            return self._latest_log(partition)
        source = self.stage.source_of(*partition, record)
        return source.topic.topic_id, source.index

    def _advance(self, partition, log, offset):
        """The member returns or commits an offset, and so claims that nothing before it is left to do."""
        tenure = self.tenures[partition]
        is_start = tenure.log != log and (tenure.start is None or tenure.log is not None)
        if tenure.log != log:
            require(tenure.start is not None or log not in tenure.had_offset, "ignored offset", self, partition)
            is_old = log in self.known_logs or self.stage.requested_at.get(log, 0) <= self._first_assigned_at
            if not is_start:
                tenure.reached = min(tenure.start, self.group.requested.get(log, 0))
            elif self.group.auto_offset_reset == "latest" and is_old and tenure.log is None:
                tenure.reached = offset
            else:
                tenure.reached = 0
            tenure.log, tenure.cleared, tenure.finished, tenure.rewound_from = log, tenure.reached, None, 0
        if offset > tenure.cleared:
            is_reported = self._has_warned(tenure, str(partition))
            is_divergent = self._has_warned(tenure, str(partition), "those that replace them are skipped")
            is_start |= tenure.is_restarted
            offsets, resets_to_end = range(tenure.cleared, offset), self.group.auto_offset_reset == "latest"
            self.stage.gaps.append(
                Gap(
                    self,
                    self.loop.now,
                    log,
                    offsets,
                    is_reported,
                    is_start,
                    tenure.reached,
                    resets_to_end,
                    is_divergent,
                )
            )
            tenure.cleared, tenure.is_restarted = offset, False
        return tenure

    # ---- the listener

    async def on_assigned(self, partitions):
        self.trace("is assigned", *partitions)
        self.has_left = False
        self.checked(self.begin_tenures, partitions)
        await self._linger()

    def begin_tenures(self, partitions):
        if self.known_logs is None:
            self.known_logs, self._first_assigned_at = self.stage.logs(), self.loop.now
        for partition in partitions:
            require(partition not in self.tenures, "assigned twice", self, partition)
            start, epoch = self.consumer.known_position(partition), core_of(self.consumer).group.identity.epoch
            if start is not None:
                leader_epoch = self.consumer._subscription.state(partition).epochs.before(start)
                start = self.stage.surviving(self._latest_log(partition), start, leader_epoch)
            self.tenures[partition] = Tenure(start, set(self.group.committed), epoch, warnings=len(self.warnings))

    async def on_revoked(self, partitions):
        self.trace("must give up", *partitions)
        try:
            self.checked(self._check_revocation, partitions)
            if self.commits in ("positions", "offsets"):
                await self.commit()
            await self._linger()
        except asyncio.CancelledError:
            raise  # closing revokes them again
        except Bug:
            self._end_tenures(partitions)
            raise
        self._end_tenures(partitions)

    def _end_tenures(self, partitions):
        for partition in partitions:
            self.tenures.pop(partition, None)

    def _check_revocation(self, partitions):
        """Auto-commit has stored all finished work, so that the next owner repeats none, or it has said so."""
        for partition in partitions:
            require(partition in self.tenures, "revoked without an assignment", self, partition)
            tenure = self.tenures[partition]
            is_silent = not any("commit" in warning for warning in self.warnings[self._warnings_at_poll :])
            is_current = tenure.log is not None and tenure.log in self.stage.logs(only_writable=True)
            if (
                self.commits == "automatically"
                and is_silent
                and is_current
                and self._is_polling
                and self._closing is None
            ):
                committed = self.group.committed.get(tenure.log, 0)
                require(committed >= (tenure.finished or 0), "uncommitted work", self, partition, committed, tenure)
                position = self.consumer.known_position(partition)
                require(None in (tenure.sent, position) or tenure.sent == position, "stale commit", self, partition)

    async def on_lost(self, partitions):
        self.trace("lost", *partitions)
        self.checked(require, self.may_be_removed, "lost partitions", self, "polled in time but lost", partitions)
        self._end_tenures(partitions)
        self._lost_at = self.loop.now
        await self._linger()

    async def _linger(self):
        if self.misbehaves(0.15):
            seconds = self.random.choice((0.01, 2, SESSION_SECONDS + 3))
            self._listener_seconds += seconds
            self._listener_until = self.loop.now + seconds
            self._note_busy(seconds)
            await asyncio.sleep(seconds)
        if self.misbehaves(0.05):
            raise Bug

    # ---- requests

    def on_request(self, request):
        is_leaving = isinstance(request, ConsumerGroupHeartbeatRequest) and request.member_epoch < 0
        if is_leaving or isinstance(request, LeaveGroupRequest):
            self.has_left = True
            require(not self.tenures or self.may_be_removed, "left before the revocation", self, *self.tenures)
        elif (claimed := self._claimed(request)) is not None:
            require(claimed >= self.tenures.keys(), "released before the revocation", self, *self.tenures)
        if not isinstance(request, OffsetCommitRequest):
            return None
        self.check_identity(request)
        names = {topic.topic_id: topic.name for topic in self.stage.topics}
        commits, sent, epoch = [], {}, request.generation_id_or_member_epoch
        for topic in request.topics:
            topic_id = self._topic_id(topic)
            # A member may commit to a new topic before the operator has learnt of its creation.
            name = topic.name or names.get(topic_id) or self.consumer._cluster.topic_name(topic_id)
            for row in topic.partitions:
                partition = TopicPartition(name, row.partition_index)
                log = topic_id, row.partition_index
                offset = self.stage.surviving(log, row.committed_offset, row.committed_leader_epoch)
                commits.append(self._check_commit(partition, log, offset, epoch))
                sent[log] = partition, row.committed_offset
                if partition in self.tenures and epoch >= self.tenures[partition].epoch:
                    self.tenures[partition].sent = row.committed_offset
        return lambda response: self._observe_commits(commits, sent, response)

    def _claimed(self, request):
        """Return the partitions that a request reports as owned, if it does. The others may go to another member."""
        if isinstance(request, JoinGroupRequest):
            owned = decode_versioned(ConsumerProtocolSubscription, request.protocols[0].metadata).owned_partitions
            return {TopicPartition(row.topic, index) for row in owned for index in row.partitions}
        if not isinstance(request, ConsumerGroupHeartbeatRequest) or request.topic_partitions is None:
            return None
        owned = {(row.topic_id, index) for row in request.topic_partitions for index in row.partitions}
        states = self.consumer._subscription.states
        return {one for one, state in states.items() if (state.topic_id, one.partition) in owned}

    def _topic_id(self, topic):
        return self.stage.topic_id(topic.name) if topic.topic_id == ZERO_TOPIC_ID else topic.topic_id

    def check_identity(self, request):
        require(request.generation_id_or_member_epoch > 0, "commit as a non-member", self)

    def _check_commit(self, partition, log, offset, epoch):
        """Return the log, the offset, and whether the application has asked to go back."""
        is_rewound = False
        is_owned = partition in self.tenures and epoch >= self.tenures[partition].epoch
        is_gone = log[0] in self.stage.deleted_ids and is_owned and self.tenures[partition].log != log
        if is_owned and (earlier := TENURES_AT_COMMIT.get()) is not None:
            is_same = earlier.get(partition, self.tenures[partition]) is self.tenures[partition]
            require(is_same, "commit of an earlier tenure", self, partition, offset)
        if is_owned and not is_gone:  # otherwise the coordinator must reject it, or the topic is unheard of
            tenure = self._advance(partition, log, offset)
            unfinished = [one for one in tenure.in_hand if one < offset]
            is_finished = not unfinished or offset <= tenure.rewound_from
            require(is_finished, "commit past unfinished work", self, partition, offset, unfinished)
            is_rewound = tenure.is_rewound
        if is_rewound:
            self.group.rewinds.setdefault(log, []).append(offset)
        self.group.requested[log] = max(offset, self.group.requested.get(log, 0))
        return log, offset, is_rewound

    def _observe_commits(self, commits, sent, response):
        accepted = {
            (self._topic_id(topic), row.partition_index)
            for topic in response.topics
            for row in topic.partitions
            if not row.error_code
        }
        self._accepted += [one for log, one in sent.items() if log in accepted]
        for log, offset, is_rewound in commits:
            if log in accepted:
                previous = min([self.group.committed.get(log, 0), *self.group.rewinds.pop(log, ())])
                require(offset >= previous or is_rewound, "offset moved back", self, log, previous, "to", offset)
                self.group.committed[log] = offset


class Loner(Member):
    """Assigns itself partitions, and keeps its offsets in a group without members."""

    async def subscribe(self):
        if not self.tenures:
            await self.consumer.assign([TopicPartition(self.group.topics[0], 0)], resume=True)
            await self.consumer.position(self.consumer.assignment[0])
            self.begin_tenures(self.consumer.assignment)
            tenure = self.tenures[self.consumer.assignment[0]]
            if not self.group.committed and tenure.start > max(self.group.requested.values(), default=-1):
                tenure.start = None  # no commit is known to be stored, and none explains the position

    def check_identity(self, request):
        """It is no member."""
