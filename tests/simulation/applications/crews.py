"""Applications that use `ShareConsumer.process`: each job is finished, and none is delivered again without a reason."""

import asyncio
import math
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from ottla.client import DeadLetters, Producer, Retry, ShareConsumer, Skip
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType
from ottla.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla.protocol.messages.share_fetch import ShareFetchRequest
from tests.simulation.applications.batches import choose_handler
from tests.simulation.applications.process import Bug, WorkerApplication
from tests.simulation.applications.processors import DEAD, BadRecord, letter_of
from tests.simulation.applications.stage import LOCK_SECONDS
from tests.simulation.applications.workers import Queue, Worker, acknowledgements_of, check_settled
from tests.simulation.model import COMMITTED, require

DELIVERY_LIMIT = 10
FETCH_SECONDS = 1
MARGIN_SECONDS = 2 * FETCH_SECONDS + 1
"""A fetch that a worker has sent before a stop may acquire a job for this long, which is then released."""


class Delivery(NamedTuple):
    worker: object
    at: float
    count: int


class Crew(Queue):
    """A share group whose members use `process`."""

    def __init__(self, stage, name, topics):
        super().__init__(name, topics)
        self.members = []
        self.deliveries = {}
        """The last one of each job."""
        self.accepted = set()
        """The jobs that a request has accepted."""
        self.dead_letters = set()
        self.outage_until = self.stalled_until = -1
        """Until when the handlers' database is down, and until when it does not respond."""
        self._stage = stage

    @staticmethod
    @contextmanager
    def patched(loop):
        """Put the producer of dead letters on simulated time, and make idle requests rarer to save CPU time."""
        waits = dict.fromkeys(("BUSY_WAIT_MS", "IDLE_WAIT_MS"), FETCH_SECONDS * 1000)
        with (
            patch("ottla.client.share.consumer.Producer", partial(Producer, clock=loop)),
            patch.multiple("ottla.client.share.session", **waits),
            patch("ottla.client.worker.queue.end.CHECK_SECONDS", 2),
        ):
            yield

    async def lose_locks(self):
        """Close the workers' connections while handlers run, and then cut them off while jobs wait for a retry."""
        network, loop = self._stage.network, self._stage.world.loop
        self.stalled_until = loop.now + 1.5 * LOCK_SECONDS
        await asyncio.sleep(LOCK_SECONDS)
        for socket in [socket for member in self.members for socket in member.sockets]:
            socket.broker_end.abort()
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
        """Leave out the jobs that were trimmed, or whose workers have stopped or crashed at each delivery."""
        left = [job for job, partition in jobs.items() if job not in self.accepted and job[2] >= partition.trimmed_to]
        return [job for job in left if job not in self.deliveries or self.deliveries[job].count < DELIVERY_LIMIT]


class CrewMember(WorkerApplication):
    """Its handlers outlast their locks, fail and close the consumer. Their database has outages."""

    EXPECTED_ERRORS = Worker.EXPECTED_ERRORS

    def __init__(self, queue, stage, name):
        super().__init__(stage, name)
        choose, policy = self.random.choice, DeadLetters(DEAD, bad=BadRecord)
        self.queue = queue
        self.options = {
            "concurrency": choose((1, 3, 16)),
            "on_error": choose((None, self.on_error, policy, policy, policy)),
            "drain_timeout_ms": choose((0, 2000, 30_000, 30_000)),
        }
        self.failure = None
        """The error that the current call of `process` must raise."""
        self.finished = set()
        """The jobs that it has finished since it last acquired them."""
        self._handler = choose_handler(self, self.handle)
        self._running = {}
        """For the task of each running handler, its jobs."""
        self._last_jobs = []
        self._locked_at = {}
        """When the broker last confirmed this worker's lock on each job."""
        self._serving_since, self._stopping_since = math.inf, -math.inf
        """When the current call began, and since when it may be stopping. Only one of them is finite."""
        queue.members.append(self)

    async def main(self):
        self.trace("uses", {**self.options, "on_error": type(self.options["on_error"]).__name__})
        async with ShareConsumer(self.address, group=self.queue.name, cluster=self.cluster) as self.consumer:
            await self.consumer.subscribe(self.queue.topics)
            while not self.is_stopping and not self.is_closing:
                await self._process()
                await asyncio.sleep(0 if self.is_closing else self.random.choice((0, 1, 5)))

    async def _process(self):
        began, until_end, self.failure = self.loop.now, self.misbehaves(0.2), None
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
            await self._work(records)
        except (Bug, SystemExit) as error:
            if self.options["on_error"] is None or isinstance(error, SystemExit):
                self._fail(error)
            raise
        except asyncio.CancelledError:
            is_late = self.loop.now >= self._stopping_since + self.options["drain_timeout_ms"] / 1000
            is_excused = self.cancellations or self.stage.was_disturbed(began)
            self.checked(require, is_late or is_excused, "running job is cancelled", self, jobs)
            raise
        else:
            self._finish(jobs)
        finally:
            self._last_jobs = self._running.pop(task)

    def _begin(self, records):
        self.trace("starts", *[(one.topic, one.partition, one.offset, one.delivery_count) for one in records])
        require(self.failure is None, "start after an error", self, records[0])
        require(not self.is_closing, "start after close", self, records[0])
        require(len(self._running) < self.options["concurrency"], "too many handlers", self)
        jobs = []
        for record in records:
            source = self.stage.source_of(record.topic, record.partition, record)
            job = source.topic.topic_id, source.index, record.offset
            is_running = any(job in others for others in (jobs, *self._running.values()))
            require(not is_running, "job runs twice at once", self, record)
            require(self.loop.now <= self._locked_at[job] + LOCK_SECONDS, "start without a lock", self, record)
            is_first = record.delivery_count == 1 and not self.stage.was_disturbed(self._locked_at[job])
            require(not is_first or job not in self.finished, "finished job runs again", self, record)
            jobs.append(job)
        return jobs

    async def _work(self, records):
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
        if isinstance(self.options["on_error"], DeadLetters) and any(_is_bad(one) for one in records):
            raise BadRecord
        self.maybe_fail(0.02)

    def on_error(self, failed):
        self.checked(require, len(self._last_jobs) == 1, "decision about a batch", self, failed.record)
        decision = self.random.choice((Retry(500), Retry(4000), Retry(LOCK_SECONDS * 1500), Skip(), None))
        self.trace("decides", decision, "for offset", failed.record.offset)
        if decision is None:
            self._fail(failed.error)
        elif isinstance(decision, Skip):
            self._finish(self._last_jobs)
        return decision

    async def watch(self, failed, deciding):
        """A job that `DeadLetters` skips counts as finished. The audit then looks for it in the topic."""
        jobs, record = self._last_jobs, failed.record
        decision = await deciding
        self.trace("decides", decision, "for offset", record.offset)
        if isinstance(decision, Skip):
            self.checked(require, _is_bad(record) and len(jobs) == 1, "good record is skipped", self, record)
            self.queue.dead_letters.add(letter_of(record))
            self._finish(jobs)
        return decision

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
        """Without a fault, only a crash gives up a finished job, and only a crash or a stop any other."""
        has_stopped = self._serving_since > acquired_at - MARGIN_SECONDS
        return self.has_crashed or self.cancellations or (has_stopped and job not in self.finished)


def _is_bad(record):
    return int(record.value) % 7 == 0
