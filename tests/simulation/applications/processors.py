"""Applications that use `Consumer.process`, and the rules for the order of their handlers and for their commits."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple
from unittest.mock import patch

from ottla.client import (
    Batched,
    Consumer,
    DeadLetters,
    FetchSettings,
    GroupSettings,
    RebalanceListener,
    Retry,
    Skip,
    TopicPartition,
)
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.errors import KafkaError
from ottla.model import ZERO_TOPIC_ID, IsolationLevel
from tests.simulation.applications.batches import check_offset_order, choose_handler
from tests.simulation.applications.front import DOOMED
from tests.simulation.applications.members import PROTOCOLS, Gap, Member
from tests.simulation.applications.process import Bug, WorkerApplication
from tests.simulation.applications.scripted import Script
from tests.simulation.applications.stage import FICKLE, MAX_POLL_SECONDS, SESSION_SECONDS
from tests.simulation.loop import PROCESS
from tests.simulation.model import require

DIVERGENCE = "those that replace them are skipped"
RESET = "so records may be skipped or repeated"
DEAD = "dead"


class BadRecord(Bug):
    """`DeadLetters` stores the record, while it retries any other `Bug`."""


def watching_decisions():
    """Return a patch that shows an application, if it has `watch`, what `DeadLetters` decides about single records."""

    async def decide(writer, failed, job, decide=DeadLetterWriter.decide):
        application, deciding = PROCESS.get(), decide(writer, failed, job)
        return await (application.watch(failed, deciding) if hasattr(application, "watch") else deciding)

    return patch.object(DeadLetterWriter, "decide", decide)


class Workshop:
    """A group whose members process records. Logs are keyed by topic id and partition."""

    def __init__(self, stage, name, topics):
        self.name = name
        self.topics = topics
        self.protocol = stage.world.random.choice((*PROTOCOLS, "cooperative", "consumer"))
        self.is_static = stage.world.chance(0.3)
        stage.has_keys = True
        stage.world.trace("group:", vars(self))
        self.members = []
        self.finished = defaultdict(set)
        """The offsets whose handlers have returned on a member that owned the partition."""
        self.claimed = defaultdict(set)
        """The offsets that their own handlers have tried to commit."""
        self.requested = defaultdict(int)
        """The highest offset that any member has tried to commit."""
        self.workers = defaultdict(list)
        """The tenures that have started records, in the order in which they began to."""
        self.finished_at_revocation = {}
        """For the log and offset of each record that was finished before a graceful revocation, the time of that."""
        self.dead_letters = set()
        """The origin, key and value of each record that `DeadLetters` has skipped."""

    def owners(self):
        return [one for one in self.members if one.is_alive and one.tenures]


def letter_of(record):
    """Return the origin, key and value of a record's dead letter."""
    return f"{record.topic}-{record.partition}@{record.offset}".encode(), record.key, record.value


async def check_dead_letters(stage, expected):
    if expected:
        letters = await read_committed(stage, DEAD)
        stored = {(dict(one.headers).get("ottla.dead.origin"), one.key, one.value) for one in letters}
        require(expected <= stored, "lost dead letter", expected - stored)


async def read_committed(stage, topic):
    """Return all records of a topic that the model does not have."""

    async def read():
        settings = FetchSettings(auto_offset_reset="earliest", fetch_max_bytes=16_000, isolation_level="read_committed")
        async with Consumer(script.address, settings=settings, cluster=script.cluster) as consumer:
            await consumer.assign_topics(topic)
            return [record async for record in consumer.records(until_end=True)]

    script = Script(stage, f"reader of {topic}")
    return await script.run(read())


@dataclass(eq=False)
class Tenure:
    """One member's ownership of one partition."""

    last: dict = field(default_factory=dict)
    """For each lane, the offset that started last in this call of `process`."""
    unfinished: dict = field(default_factory=lambda: defaultdict(list))
    """For each lane, the log and offset of the records that have started and are not finished, in order."""
    retried: dict = field(default_factory=dict)
    """For each record of a batch that `DeadLetters` must retry whole, this partition's records in that batch."""
    finished: set = field(default_factory=set)
    """The log and offset of each record that has finished in this call of `process`."""
    cancelled: set = field(default_factory=set)
    """The log and offset of each record whose last handler was cancelled."""
    sent: dict = field(default_factory=dict)
    """For each log, the offset in the last commit request."""

    def unfinished_in(self, log):
        return [offset for places in self.unfinished.values() for other, offset in places if other == log]


class Started(NamedTuple):
    """A record in a call of the handler."""

    tenure: Tenure
    lane: object
    place: tuple
    """Its log and offset. The log is None if an unclean election will remove the record."""


def _places_by(field, started):
    groups = defaultdict(list)
    for one in started:
        groups[field(one)].append(one.place)
    return groups


class Processor(WorkerApplication, RebalanceListener):
    """Its handlers are slow, hang, fail and close the consumer, with options that the seed chooses."""

    EXPECTED_ERRORS = Member.EXPECTED_ERRORS

    def __init__(self, group, stage, name):
        super().__init__(stage, name)
        choose = self.random.choice
        self.group = group
        self.options = {
            "concurrency": choose((1, 3, 16)),
            "order": choose(("key", "key", "partition", "none")),
            "on_error": choose((None, self.on_error, self.on_error, DeadLetters(DEAD, bad=BadRecord))),
            "max_pending_records": choose((2, 6, 1000)),
            "drain_timeout_ms": choose((0, 2000, 30_000)),
        }
        self._commits_offsets = self.world.chance(0.3)
        """Whether its handlers and its listener commit offsets, as a program for Kafka's consumer does."""
        self._handler = choose_handler(self, self.handle)
        self.tenures = {}
        self.failure = None
        """The error that the current call of `process` must raise."""
        self._handlers = {}
        """For the task of each running handler: its records, as `Started`."""
        self._last_handler = []
        self.next_handler_hangs = False
        self._started_at = self._stalled_until = self.loop.now
        group.members.append(self)

    def new_consumer(self):
        choose, group = self.random.choice, self.group
        settings = GroupSettings(
            group_id=group.name,
            group_instance_id=self.name if group.is_static else None,
            session_timeout_ms=SESSION_SECONDS * 1000,
            heartbeat_interval_ms=2500,
            max_poll_interval_ms=MAX_POLL_SECONDS * 1000,
            enable_auto_commit=self.world.chance(0.7),
            auto_commit_interval_ms=choose((300, 5000, 20_000)),
            **PROTOCOLS[group.protocol],
        )
        fetching = FetchSettings(
            fetch_max_wait_ms=5000,
            max_partition_fetch_bytes=choose((200, 8000)),
            fetch_max_bytes=16_000,
            max_buffered_bytes=choose((3000, 1 << 20)),
            isolation_level=IsolationLevel.READ_COMMITTED,
            auto_offset_reset="earliest",
        )
        return Consumer(self.address, settings=fetching, group=settings, cluster=self.cluster, clock=self.loop)

    async def watch(self, failed, deciding):
        """A record that `DeadLetters` skips counts as finished. The audit then looks for it in the topic."""
        started, record = self._last_handler, failed.record
        decision = await deciding
        self.trace("decides", decision, "for offset", record.offset)
        if isinstance(decision, Skip):
            is_bad = isinstance(failed.error, BadRecord) and len(started) == 1
            self.checked(require, is_bad, "good record is skipped", self, record)
            self.group.dead_letters.add(letter_of(record))
            self._finish(started)
        return decision

    async def main(self):
        self.trace("uses", {**self.options, "on_error": bool(self.options["on_error"])})
        async with self.new_consumer() as self.consumer:
            await self.consumer.subscribe(self.group.topics, listener=self)
            while not self.is_stopping and not self.is_closing:
                await self._process()

    async def _process(self):
        began, until_end, self.failure = self.loop.now, self.misbehaves(0.3), None
        for tenure in self.tenures.values():
            tenure.last, tenure.unfinished, tenure.retried, tenure.finished = {}, defaultdict(list), {}, set()
        self.trace("processes", "until the end" * until_end)
        try:
            await self.consumer.process(self._handler, until_end=until_end, **self.options)
        except KafkaError as error:
            require(until_end or not error.retriable, "gave up in an outage", self, error)
            self.tolerate(error, began - 2 * MAX_POLL_SECONDS)
        except (Bug, SystemExit) as error:
            require(error is self.failure, "wrong error", self, error)
            if self.world.chance(0.5):
                raise
        else:
            require(self.failure is None, "swallowed error", self, self.failure)
            require(until_end or self.is_closing, "returned early", self)
        require(not self._handlers, "handler outlives the call", self, *self._handlers.values())
        if not self.is_closing:
            await asyncio.sleep(1)

    def can_finish_out_of_order(self):
        return self.options["concurrency"] > 1 and self.options["order"] != "partition"

    async def close_with_a_gap(self):
        """Let later records finish while one hangs, and then leave. The next owner must skip exactly those."""
        self.next_handler_hangs = True
        await asyncio.sleep(SESSION_SECONDS)
        if self.is_alive:
            self.close_soon()
        await asyncio.sleep(self.options["drain_timeout_ms"] / 1000 + SESSION_SECONDS)

    async def cut_off_with_backlog(self):
        """Let records pile up behind stalled handlers, which return after another member has taken over."""
        self._stalled_until = self.loop.now + 4 * SESSION_SECONDS
        await asyncio.sleep(1.5 * SESSION_SECONDS)
        self.trace("is cut off")
        self.stage.network.unreachable.append(self)
        await asyncio.sleep(3 * SESSION_SECONDS)
        self.stage.network.heal()

    # ---- handlers

    async def handle(self, records):
        task = asyncio.current_task()
        started = self._handlers[task] = self.checked(self._begin, records) or []  # none after a violation
        try:
            await self._work(records[-1])
        except (Bug, SystemExit) as error:
            if self.options["on_error"] is None or isinstance(error, SystemExit):
                self.failure = self.failure or error
            elif isinstance(self.options["on_error"], DeadLetters) and not isinstance(error, BadRecord):
                for tenure, places in _places_by(lambda one: one.tenure, started).items():
                    tenure.retried |= dict.fromkeys(places, places)
            raise
        except asyncio.CancelledError:
            for record, one in zip(records, started, strict=False):
                self.trace("cancelled", record.topic, record.partition, record.offset)
                one.tenure.cancelled.add(one.place)
            if not self.misbehaves(0.3):
                raise
        else:
            self._finish(started)
        finally:
            self._last_handler = self._handlers.pop(task)

    def _running(self):
        return [one for started in self._handlers.values() for one in started]

    async def _work(self, record):
        """`record` is the last of its batch."""
        seconds = self.random.choice((0, 0, 0.001, 0.3, 1))
        if self.misbehaves(0.08):
            seconds = self.random.choice((3, SESSION_SECONDS + 4, MAX_POLL_SECONDS + 15))
        if self.next_handler_hangs:
            seconds, self.next_handler_hangs = MAX_POLL_SECONDS + 45, False
        if seconds := max(seconds, self._stalled_until - self.loop.now):
            await asyncio.sleep(seconds)
        if self.misbehaves(0.005):
            await self.close_consumer()
        partition = TopicPartition(record.topic, record.partition)
        self.checked(self._check_status, partition, record.offset)
        if self.misbehaves(0.5 if self._commits_offsets else 0.03):
            if self._commits_offsets and not isinstance(self._handler, Batched):
                self._claim(*self._handlers[asyncio.current_task()][0])
            with suppress(KafkaError):
                await self.consumer.commit({partition: record.offset + 1} if self._commits_offsets else None)
        if isinstance(self.options["on_error"], DeadLetters) and self.misbehaves(0.4):
            raise BadRecord
        if isinstance(self._handler, Batched) and self.options["on_error"] and self.misbehaves(0.25):
            raise Bug  # often enough for the parts of a split batch to fail too
        self.maybe_fail(0.04)

    def _claim(self, tenure, lane, place):
        """A handler may commit its own record, unless an earlier one is unfinished."""
        log, offset = place
        if not any(one < offset for one in tenure.unfinished_in(log)):
            self.group.claimed[log].add(offset)

    def _check_status(self, partition, offset):
        """The position stops before a running handler's record, and only a fault explains a failing request."""
        tenure = self._handlers[asyncio.current_task()][-1].tenure
        if tenure is not self.tenures.get(partition) or partition not in self.consumer.assignment:
            return
        position = self.consumer.known_position(partition)
        highest = offset + any(offset in one for one in self.group.claimed.values())  # committed by an earlier attempt
        require(position is None or position <= highest, "position past unfinished work", self, partition, position)
        problems = self.consumer.status().problems
        is_explained = self.stage.was_disturbed(self.loop.now) or FICKLE in self.group.topics
        require(is_explained or problems.keys().isdisjoint(("fetch", "commit")), "false alarm", self, problems)

    def on_error(self, failed):
        self.checked(require, len(self._last_handler) == 1, "decision about a batch", self, failed.record)
        decision = self.random.choice((Retry(0), Retry(4000), Retry(4000), Skip(), None))
        self.trace("decides", decision, "for offset", failed.record.offset)
        if decision is None:
            self.failure = self.failure or failed.error
        elif isinstance(decision, Skip):
            self._finish(self._last_handler)
        return decision

    def _begin(self, records):
        started = [self._identify(record) for record in records]
        require(self.failure is None, "start after an error", self, records[0])
        require(not self.is_closing, "start after close", self, records[0])
        require(len(self._handlers) < self.options["concurrency"], "too many handlers", self)
        check_offset_order(self, records)
        for (tenure, lane), places in _places_by(lambda one: one[:2], started).items():
            self._begin_lane(tenure, lane, places)
        for tenure, places in _places_by(lambda one: one.tenure, started).items():
            tenure.cancelled.difference_update(places)
            for place in places:
                earlier = tenure.retried.pop(place, places)
                require(earlier == places or place[0] is None, "outage splits a batch", self, earlier, "is now", places)
                if (log := place[0]) is not None:
                    self._check_other_owners(log)
                    self._check_takeover(tenure, log)
                    self._check_repeat(place)
        return started

    def _identify(self, record):
        partition = TopicPartition(record.topic, record.partition)
        self.trace("starts", partition, record.offset, record.key)
        require(partition in self.tenures, "record without an assignment", self, partition)
        source = None if record.key == DOOMED else self.stage.source_of(*partition, record)
        place = source and (source.topic.topic_id, source.index), record.offset
        lane = {"key": record.key, "partition": True, "none": None}[self.options["order"]] or place
        return Started(self.tenures[partition], lane, place)

    def _begin_lane(self, tenure, lane, places):
        """A call takes a lane's unfinished records from the first on, and new ones only after all of those."""
        unfinished, is_real = tenure.unfinished[lane], any(log is not None for log, _ in places)
        is_running = any(one.tenure is tenure and one.lane == lane for one in self._running())
        require(not is_running or not is_real, "lane runs twice", self, lane, places)
        is_in_turn = places[: len(unfinished)] == unfinished[: len(places)]
        require(is_in_turn, "overtaking", self, lane, places, "start before", unfinished)
        for log, offset in places[len(unfinished) :]:
            unfinished.append((log, offset))
            if log is not None:  # the others are replaced by real records with the same offsets
                require(offset > tenure.last.get(lane, -1), "disorder", self, log, offset)
                tenure.last[lane] = offset

    def _check_other_owners(self, log):
        for other in self.group.members:
            if other is not self and other.is_alive and other.cancellations < 2:
                is_working = any(one.place[0] == log for one in other._running())
                require(not is_working or self.stage.was_disturbed(other._started_at), "two owners", self, other, log)

    def _check_takeover(self, tenure, log):
        """No fault excuses a member that starts a record after the partition's next owner has started one."""
        workers = self.group.workers[log]
        if tenure not in workers:
            workers.append(tenure)
        require(tenure is workers[-1], "start after a takeover", self, log)

    def _check_repeat(self, place):
        if (since := self.group.finished_at_revocation.get(place)) is not None and not self.stage.was_disturbed(since):
            is_reset = any(RESET in warning for one in self.group.members for warning in one.warnings)
            require(is_reset, "repeat after a graceful revocation", self, place)

    def _finish(self, started):
        for tenure, lane, (log, offset) in started:
            with suppress(ValueError):  # a doomed record's offset may run twice at once
                tenure.unfinished[lane].remove((log, offset))
            if tenure in self.tenures.values() and log is not None:
                self.group.finished[log].add(offset)
                tenure.finished.add((log, offset))

    # ---- the listener

    async def on_assigned(self, partitions):
        self.trace("is assigned", *partitions)
        self.tenures |= {partition: Tenure() for partition in partitions}

    async def on_revoked(self, partitions):
        self.trace("must give up", *partitions)
        if self._commits_offsets:
            positions = {one: self.consumer.known_position(one) for one in partitions}
            with suppress(KafkaError):
                await self.consumer.commit({one: offset for one, offset in positions.items() if offset is not None})
        for partition in partitions:
            self.checked(self._check_revocation, self.tenures.pop(partition))

    def _check_revocation(self, tenure):
        """Each handler has ended or is cancelled, and the commit has stopped only at an unfinished record."""
        running = [one for task, started in self._handlers.items() if not task.cancelling() for one in started]
        running = [one for one in running if one.tenure is tenure]
        require(not running, "revoked while running", self, running)
        is_silent = not any("commit failed" in warning for warning in self.warnings)
        for log, offset in tenure.sent.items() if is_silent and not self.cancellations else ():
            is_current = log in self.stage.logs(only_writable=True) and not self.stage.was_disturbed(self._started_at)
            is_final = (log, offset) not in tenure.finished or offset - 1 in self.group.claimed[log]
            require(is_final or not is_current, "uncommitted work", self, log, offset)
            if is_current:
                places = [place for place in tenure.finished if place[0] == log]
                self.group.finished_at_revocation |= dict.fromkeys(places, self.loop.now)

    async def on_lost(self, partitions):
        self.trace("lost", *partitions)
        self.checked(require, self.stage.was_disturbed(self._started_at), "lost partitions", self, partitions)
        for partition in partitions:
            del self.tenures[partition]

    # ---- commits

    def on_request(self, request):
        """An offset that is committed without being finished must hold no record, or one that was trimmed."""
        for topic in request.topics if isinstance(request, OffsetCommitRequest) else ():
            topic_id = self.stage.topic_id(topic.name) if topic.topic_id == ZERO_TOPIC_ID else topic.topic_id
            name = topic.name or next((one.name for one in self.stage.topics if one.topic_id == topic_id), None)
            for row in topic.partitions:
                log = topic_id, row.partition_index
                self._check_commit(log, self.stage.surviving(log, row.committed_offset, row.committed_leader_epoch))
                if (tenure := self.tenures.get(TopicPartition(name, row.partition_index))) is not None:
                    tenure.sent[log] = row.committed_offset

    def _check_commit(self, log, offset):
        self.trace("commits", log[1], offset)
        group = self.group
        started = {one for tenure in self.tenures.values() for one in tenure.unfinished_in(log)}
        passable = group.finished[log] | group.claimed[log]
        unfinished = [one for one in started - passable if group.requested[log] <= one < offset]
        cancelled = {one for tenure in self.tenures.values() for other, one in tenure.cancelled if other == log}
        if cancelled.intersection(unfinished):  # they cannot be repeated once they are trimmed
            (topic,) = (one for one in self.stage.topics if one.topic_id == log[0])
            trimmed_to = topic.partitions[log[1]].trimmed_to
            unfinished = [one for one in unfinished if one >= trimmed_to or one not in cancelled]
        require(not unfinished, "commit past unfinished work", self, log, offset, unfinished)
        is_divergent = any(DIVERGENCE in warning for one in group.members for warning in one.warnings)
        for passed in sorted(set(range(group.requested[log], offset)) - passable):
            gap = Gap(self, self.loop.now, log, range(passed, passed + 1), False, True, is_divergent=is_divergent)
            self.stage.gaps.append(gap)
        group.requested[log] = max(offset, group.requested[log])
