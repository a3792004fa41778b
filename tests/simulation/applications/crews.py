"""Applications that use `ShareConsumer.process`: each job is finished, and none is delivered again without a reason."""

import asyncio
import math
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from ottla.client import DeadLetters, Producer, Retry, ShareConsumer, Skip
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType
from ottla.server.broker.share.given_up import GivenUp
from tests.simulation.applications.batches import choose_handler
from tests.simulation.applications.process import Bug, WorkerApplication
from tests.simulation.applications.processors import DEAD, BadRecord, letter_of
from tests.simulation.applications.promise import Promise
from tests.simulation.applications.stage import LOCK_SECONDS
from tests.simulation.applications.workers import Queue, Worker, acknowledgements_of, check_settled
from tests.simulation.loop import PROCESS
from tests.simulation.model import COMMITTED, require

DELIVERY_LIMIT = "group.share.delivery.count.limit"
FETCH_SECONDS = 1
MARGIN_SECONDS = 2 * FETCH_SECONDS + 1
"""A fetch that a worker has sent before a stop may acquire a job for this long, which is then released."""


class Delivery(NamedTuple):
    worker: object
    at: float
    count: int


@dataclass
class Attempts:
    """A worker's attempts at one delivery of a job."""

    failures: int = 0
    batch_size: int = 1
    """How many jobs the last failed attempt had."""
    retry_at: float = -math.inf
    """When the `Retry` that its handler has last returned is due."""


class Crew(Queue):
    """A share group whose members use `process`."""

    def __init__(self, stage, name, topics):
        super().__init__(name, topics)
        self.delivery_limit = stage.world.settings[DELIVERY_LIMIT]
        self.max_attempts = None
        self.members = []
        self.deliveries = {}
        """The last one of each job."""
        self.accepted = set()
        """The jobs that a request has accepted."""
        self.given_up = set()
        """The jobs that the broker has given up at the delivery limit."""
        self.dead_letters = set()
        self.promise = Promise(stage, self)
        self.outage_until = self.stalled_until = -1
        """Until when the handlers' database is down, and until when it does not respond."""
        self._stage = stage

    @staticmethod
    @contextmanager
    def patched(loop, crews):
        """Show `crews` how last deliveries end. Also use simulated time, excerpts, and fewer idle requests."""

        def note_unfinished(writer, record, *details, note=DeadLetterWriter.note_unfinished):
            note(writer, record, *details)
            member = PROCESS.get()
            member.checked(member.note_left_to_replay, record)

        def note_exhausted(given_up, group_id, partition, runs, note=GivenUp.note_exhausted):
            note(given_up, group_id, partition, runs)
            (crew,) = crews
            offsets = [offset for run in runs for offset in range(run.first_offset, run.last_offset + 1)]
            crew.members[0].checked(crew.note_given_up, partition, offsets)

        waits = dict.fromkeys(("BUSY_WAIT_MS", "IDLE_WAIT_MS"), FETCH_SECONDS * 1000)
        with (
            patch("ottla.client.share.consumer.Producer", partial(Producer, clock=loop)),
            patch.multiple("ottla.client.share.session", **waits),
            patch("ottla.client.worker.queue.end.CHECK_SECONDS", 2),
            patch("ottla.server.broker.share.share_partition.MAX_WHOLE_BYTES", 150),
            patch.object(DeadLetterWriter, "note_unfinished", note_unfinished),
            Promise.patched(),
            patch.object(GivenUp, "note_exhausted", note_exhausted),
        ):
            yield

    def note_given_up(self, partition, offsets):
        """With `DeadLetters`, only a fault, a crash or a lost connection may end a job's last delivery."""
        for offset in offsets:
            job = self._stage.topic_id(partition.topic), partition.partition, offset
            self.given_up.add(job)
            last = self.deliveries.get(job, Delivery(None, 0, 0))
            holders = [last.worker] if last.count == self.delivery_limit else self.members  # a response was not read
            self.promise.note_given_up(job, last)
            is_excused = any(one.may_lose_jobs or one.was_cut_off(last.at) for one in holders)
            is_excused = is_excused or self._stage.was_disturbed(last.at)
            require(is_excused, "job is given up", job, "after", last)

    async def lose_locks(self):
        """Close the workers' connections while handlers run, and then cut them off while jobs wait for a retry."""
        network, loop = self._stage.network, self._stage.world.loop
        self.stalled_until = loop.now + 1.5 * LOCK_SECONDS
        await asyncio.sleep(LOCK_SECONDS)
        for member in self.members:
            member.cut_off()
        self.outage_until = loop.now + 3 * LOCK_SECONDS
        await asyncio.sleep(LOCK_SECONDS)
        network.unreachable += self.members
        await asyncio.sleep(2 * LOCK_SECONDS)
        network.heal()

    def waiting_jobs(self):
        """Return the jobs that are known to be stored, in the topics that are never deleted."""
        logs = {log: one for log, one in self._stage.lasting_logs().items() if one.topic.name in self.topics}
        return {
            (*log, offset): partition
            for log, partition in logs.items()
            for offset, write in partition.by_offset.items()
            if write.transaction.state == COMMITTED
        }

    def not_accepted(self, jobs):
        """Leave out the jobs that were trimmed, or that the broker had a reason to give up."""
        left = [job for job, partition in jobs.items() if job not in self.accepted and job[2] >= partition.trimmed_to]
        return [job for job in left if job not in self.given_up]


class CrewMember(WorkerApplication):
    """Its handlers outlast their locks, fail and close the consumer. Their database has outages."""

    EXPECTED_ERRORS = Worker.EXPECTED_ERRORS

    def __init__(self, queue, stage, name):
        super().__init__(stage, name)
        choose = self.random.choice
        self.queue = queue
        self.options = {
            "concurrency": choose((1, 3, 16)),
            "on_error": self.choose_on_error(),
            "drain_timeout_ms": choose((0, 2000, 30_000, 30_000)),
        }
        self.failure = None
        """The error that the current call of `process` must raise."""
        self.finished = set()
        """The jobs that it has finished since it last acquired them."""
        self.succeeded_at = {}
        """When each job's handler has last returned."""
        self.cut_off_at = []
        """When the broker has closed its connections."""
        self.ended_at = math.inf
        self._handler = choose_handler(self, self.handle)
        self._running = {}
        """For the task of each running handler, its jobs."""
        self._last_jobs = []
        self._is_in_first_call = True
        """Each call of `process` remembers only the jobs that it has finished itself."""
        self._attempts = defaultdict(Attempts)
        """By job and delivery count."""
        self._locked_at = {}
        """When the broker last confirmed this worker's lock on each job."""
        self._serving_since, self._stopping_since = math.inf, -math.inf
        """When the current call began, and since when it may be stopping. Only one of them is finite."""
        queue.members.append(self)

    def choose_on_error(self):
        policy = DeadLetters(DEAD, bad=BadRecord)
        return self.random.choice((None, self.on_error, policy, policy, policy))

    @property
    def has_dead_letters(self):
        return isinstance(self.options["on_error"], DeadLetters)

    @property
    def may_lose_jobs(self):
        return self.has_crashed or self.cancellations or not self.has_dead_letters

    def kill(self):
        self.ended_at = min(self.ended_at, self.loop.now)
        super().kill()

    def cut_off(self):
        """Close the worker's connections, which ends its locks."""
        self.trace("is cut off")
        self.cut_off_at.append(self.loop.now)
        for socket in list(self.sockets):
            socket.broker_end.abort()

    def was_cut_off(self, since):
        return any(at >= since - MARGIN_SECONDS for at in self.cut_off_at)

    async def main(self):
        self.trace("uses", {**self.options, "on_error": type(self.options["on_error"]).__name__})
        async with ShareConsumer(self.address, group=self.queue.name, cluster=self.cluster) as self.consumer:
            await self.consumer.subscribe(self.queue.topics)
            await self.serve()

    async def serve(self):
        while not self.is_stopping and not self.is_closing:
            await self.process(until_end=self.misbehaves(0.2))
            await asyncio.sleep(0 if self.is_closing else self.random.choice((0, 1, 5)))

    async def process(self, *, until_end):
        began, self.failure = self.loop.now, None
        self._serving_since, self._stopping_since = (math.inf, began) if until_end else (began, math.inf)
        waiting = self.queue.waiting_jobs() if until_end else {}
        self.trace("processes", "until the end" * until_end)
        try:
            await self.consumer.process(self._handler, until_end=until_end, **self.options)
        except KafkaError as error:
            require(until_end or not error.retriable, "gave up in an outage", self, error)
            self.tolerate(error, began - 2 * LOCK_SECONDS)
        except (Bug, SystemExit) as error:
            require(error is self.failure, "wrong error", self, error)
            if self.world.chance(0.5):
                raise
        else:
            require(self.failure is None, "swallowed error", self, self.failure)
            require(until_end or self.is_closing, "returned early", self)
            require(self.is_closing or not self.queue.not_accepted(waiting), "returned before the end", self)
        finally:
            self._is_in_first_call = False
            self._note_stop()
        require(not self._running, "handler outlives the call", self, *self._running.values())

    def _note_stop(self):
        self._serving_since, self._stopping_since = math.inf, min(self._stopping_since, self.loop.now)

    def _fail(self, error):
        self.failure = self.failure or error
        self._note_stop()

    async def close_consumer(self):
        self._note_stop()
        await super().close_consumer()

    # ---- handlers

    async def handle(self, records):
        task, began = asyncio.current_task(), self.loop.now
        jobs = self._running[task] = self.checked(self._begin, records) or []  # none after a violation
        try:
            retry = await self.work(records, jobs)
        except (Bug, BadRecord, OSError, SystemExit) as error:
            self._note_failure(records, None)
            if self.options["on_error"] is None or isinstance(error, SystemExit):
                self._fail(error)
            raise
        except asyncio.CancelledError:
            is_late = self.loop.now >= self._stopping_since + self.options["drain_timeout_ms"] / 1000
            is_excused = self.cancellations or self.stage.was_disturbed(began)
            self.checked(require, is_late or is_excused, "running job is cancelled", self, jobs)
            raise
        else:
            if retry is None:
                self._succeed(jobs)
            else:
                self._note_failure(records, retry)
            return retry
        finally:
            self._last_jobs = self._running.pop(task)

    def _begin(self, records):
        self.trace("starts", *[(one.topic, one.partition, one.offset, one.delivery_count) for one in records])
        require(self.failure is None, "start after an error", self, records[0])
        require(not self.is_closing, "start after close", self, records[0])
        require(len(self._running) < self.options["concurrency"], "too many handlers", self)
        jobs = []
        for record in records:
            job = self.job_of(record)
            is_running = any(job in others for others in (jobs, *self._running.values()))
            require(not is_running, "job runs twice at once", self, record)
            require(self.loop.now <= self._locked_at[job] + LOCK_SECONDS, "start without a lock", self, record)
            is_first = record.delivery_count == 1 and not self.stage.was_disturbed(self._locked_at[job])
            require(not is_first or job not in self.finished, "finished job runs again", self, record)
            if not self.stage.was_disturbed(self._locked_at[job]):
                self._check_attempt(record, len(records))
            if job in self.succeeded_at and self.queue.deliveries[job].count > 1 and self._is_in_first_call:
                require(self.stage.was_disturbed(self.succeeded_at[job]), "worker repeats its own job", self, record)
            jobs.append(job)
        self.queue.promise.check_start(self, jobs)
        return jobs

    def job_of(self, record):
        source = self.stage.source_of(record.topic, record.partition, record)
        return source.topic.topic_id, source.index, record.offset

    def _attempts_at(self, record):
        return self._attempts[self.job_of(record), record.delivery_count]

    def _has_no_attempt_left(self, record):
        return self._attempts_at(record).failures >= (self.queue.max_attempts or math.inf)

    def _note_failure(self, records, retry):
        for attempts in map(self._attempts_at, records):
            attempts.failures += 1
            attempts.batch_size = len(records)
            attempts.retry_at = -math.inf if retry is None else self.loop.now + retry.delay_ms / 1000

    def _check_attempt(self, record, batch_size):
        """Only a part of a split batch may run after the last attempt. Nothing runs before its `Retry` is due."""
        attempts = self._attempts_at(record)
        require(self.loop.now >= attempts.retry_at - 0.01, "early retry", self, record)
        if batch_size >= attempts.batch_size:
            require(not self._has_no_attempt_left(record), "too many attempts", self, record)

    async def work(self, records, jobs):
        """Return None or a `Retry`."""
        seconds = self.random.choice((0, 0, 0.001, 0.3, 1))
        if self.misbehaves(0.1):
            seconds = self.random.choice((3, LOCK_SECONDS + 5, 3 * LOCK_SECONDS))
        if seconds := max(seconds, self.queue.stalled_until - self.loop.now):
            await asyncio.sleep(seconds)
        if self.misbehaves(0.01):
            await self.close_consumer()
        if self.misbehaves(0.03):
            self.queue.outage_until = self.loop.now + self.random.choice((2, 2 * LOCK_SECONDS))
        if self.stage.is_wild and self.loop.now < self.queue.outage_until:
            raise Bug
        if self.has_dead_letters and any(_is_bad(one) for one in records):
            raise BadRecord
        self.maybe_fail(0.02)
        return Retry(self.random.choice((0, 3000, LOCK_SECONDS * 1500))) if self.misbehaves(0.05) else None

    def on_error(self, failed):
        self.checked(require, len(self._last_jobs) == 1, "decision about a batch", self, failed.record)
        decision = self.random.choice((Retry(500), Retry(4000), Retry(LOCK_SECONDS * 1500), Skip(), None))
        self.trace("decides", decision, "for offset", failed.record.offset)
        if decision is None:
            self._fail(failed.error)
        elif isinstance(decision, Skip):
            self._succeed(self._last_jobs)
        return decision

    async def watch(self, failed, deciding):
        """A job that `DeadLetters` skips counts as finished. The audit then looks for it in the topic."""
        jobs, record = self._last_jobs, failed.record
        decision = await deciding
        self.trace("decides", decision, "for offset", record.offset)
        if isinstance(decision, Skip):
            is_bad = isinstance(failed.error, BadRecord) or self._has_no_attempt_left(record)
            self.checked(require, is_bad and len(jobs) == 1, "good record is skipped", self, record)
            self.queue.dead_letters.add(letter_of(record))
            self.queue.promise.set_aside.update(jobs)
            self._finish(jobs)
        return decision

    def note_left_to_replay(self, record):
        """The worker may accept this unfinished job, so the audit looks for its letter."""
        self.trace("leaves offset", record.offset, "to a replay")
        self.queue.dead_letters.add(letter_of(record))
        self.queue.done.add(self.job_of(record))

    def _succeed(self, jobs):
        self.queue.promise.succeeded |= dict.fromkeys(jobs, self)
        self.succeeded_at |= dict.fromkeys(jobs, self.loop.now)
        self._finish(jobs)

    def _finish(self, jobs):
        self.queue.done.update(jobs)
        self.finished.update(jobs)

    # ---- requests

    def on_request(self, request):
        if not isinstance(request, ShareFetchRequest | ShareAcknowledgeRequest):
            return None
        sent = []
        for log, batch in acknowledgements_of(request):
            check_settled(self, log, batch)
            (kind,) = batch.acknowledge_types
            jobs = [(*log, offset) for offset in range(batch.first_offset, batch.last_offset + 1)]
            require(kind != AcknowledgeType.REJECT, "rejected job", self, jobs)
            self.queue.accepted.update(jobs if kind == AcknowledgeType.ACCEPT else ())
            sent += [(kind, job) for job in jobs]
        return partial(self.checked, self._observe_response, sent, isinstance(request, ShareFetchRequest))

    def _observe_response(self, sent, is_fetch, response):
        rows = {(topic.topic_id, row.partition_index): row for topic in response.responses for row in topic.partitions}
        for kind, job in () if response.error_code else sent:
            row = rows.get(job[:2])
            if row is None or not (row.acknowledge_error_code if is_fetch else row.error_code):
                if kind == AcknowledgeType.ACCEPT:
                    self.queue.confirmed.add(job)
                elif kind == AcknowledgeType.RENEW:
                    self._locked_at[job] = self.loop.now
        for log, row in rows.items() if is_fetch else ():
            for acquired in row.acquired_records:
                for offset in range(acquired.first_offset, acquired.last_offset + 1):
                    self._acquire((*log, offset), acquired.delivery_count)

    def _acquire(self, job, count):
        earlier = self.queue.deliveries.get(job)
        if earlier is not None and not self.stage.was_disturbed(earlier.at):
            require(earlier.worker.may_give_up(job, earlier.at), "needless delivery", self, job, "after", earlier)
        self.queue.deliveries[job] = Delivery(self, self.loop.now, count)
        self._locked_at[job] = self.loop.now
        self.finished.discard(job)

    def may_give_up(self, job, acquired_at):
        """Without a fault, only a crash or a cut gives up a finished job. A stop may give up any other."""
        is_lost = self.was_cut_off(acquired_at)
        has_stopped = self._serving_since > acquired_at - MARGIN_SECONDS
        return self.has_crashed or self.cancellations or is_lost or (has_stopped and job not in self.finished)


def _is_bad(record):
    return int(record.value) % 7 == 0
