"""A queue in which some jobs always fail and others are slow, as with webhooks to endpoints that are gone or busy."""

import asyncio
from collections import deque

from ottla.client import DeadLetters, Retry
from ottla.common.health.health import ProblemKind
from tests.simulation.applications.crews import Crew, CrewMember
from tests.simulation.applications.processors import DEAD, BadRecord
from tests.simulation.applications.stage import LOCK_SECONDS, STEADY
from tests.simulation.model import require

MAX_LOCKS = 100


def always_fails(job):
    return job[2] % 11 == 3


def times_out(job):
    """The first failing job of a partition fails slowly, so that stops often find it running."""
    return job[2] == 3


def is_slow(job):
    return job[2] % 22 == 8


class Webhooks(Crew):
    """All of its members use `DeadLetters`. Without `max_attempts`, the endpoint comes back at the end."""

    def __init__(self, stage, name, max_attempts):
        super().__init__(stage, name, [STEADY])
        self.max_attempts = max_attempts
        self.is_endpoint_down = True
        self.killers = set()
        """The jobs that kill each worker that runs them."""
        self.is_rate_limited = False
        """Whether all other jobs have to wait."""

    def let_all_jobs_end(self):
        self.is_endpoint_down = self.max_attempts is not None


class Caller(CrewMember):
    def choose_on_error(self):
        return DeadLetters(DEAD, bad=BadRecord, max_attempts=self.queue.max_attempts)

    async def work(self, records, jobs):
        if not self.queue.killers.isdisjoint(jobs):
            await asyncio.sleep(self.random.choice((0, 0.3, 1.5)))
            self.trace("is killed by its job")
            self.kill()
            await self.loop.create_future()
        if self.queue.is_rate_limited:
            return Retry(self.random.choice((1000, 3000)))
        if any(map(is_slow, jobs)):
            await asyncio.sleep(LOCK_SECONDS + 5)
        if not self.queue.is_endpoint_down or not any(map(always_fails, jobs)):
            return await super().work(records, jobs)
        if any(map(times_out, jobs)):
            await asyncio.sleep(4)
        if self.world.chance(0.4):
            return Retry(self.random.choice((500, 8000)))
        raise ConnectionRefusedError


class LastCaller(Caller):
    """A scheduled run."""

    async def serve(self):
        await self.process(until_end=True)


class Deployments:
    """Restarts the workers in turn, and later has jobs kill them. No fault excuses a job that is stuck or lost."""

    def __init__(self, stage, operator, queue):
        self.stage, self.world, self.random = stage, stage.world, stage.world.random
        self.operator, self.queue = operator, queue
        self.partitions = self.world.model.partitions(STEADY)
        self.workers = deque()

    async def run(self):
        self.stage.is_wild = False
        for _ in range(self.random.choice((1, 1, 2, 3))):
            self._start(Caller)
        await self._add_jobs(16)
        for _ in range(self.queue.delivery_limit + len(self.workers)):
            await self._restart_oldest()
        await self._lose_locks()
        await self._survive_killers()
        if self.queue.max_attempts is None:
            await self._block_a_partition()
        await self._run_until_end()
        await self.queue.promise.check_without_faults()
        self.queue.is_endpoint_down = self.stage.is_wild = True

    def _start(self, kind):
        worker = kind(self.queue, self.stage, f"release{len(self.queue.members)}")
        self.workers.append(worker)
        worker.start()
        return worker

    async def _stop_oldest(self):
        worker = self.workers.popleft()
        worker.stop()
        await self.world.within_limit(worker.exited, "hanging exit", lambda: worker.name)

    async def _add_jobs(self, count, partition=None):
        await self.operator.must(self.operator.append, partition or self.random.choice(self.partitions), count)

    async def _restart_oldest(self):
        await self._add_jobs(4)
        await asyncio.sleep(self.random.choice((0.1, 1, 6)))
        if starts_first := self.world.chance(0.5):
            self._start(Caller)
        await self._stop_oldest()
        if not starts_first:
            self._start(Caller)
        if self.world.chance(0.7):  # otherwise the next restart interrupts the slow jobs again
            await asyncio.sleep(2)
            await self._add_jobs(2)
            await self.world.eventually(self._check_healthy_jobs)

    async def _lose_locks(self):
        """Cut the workers off while a slow job runs and failing jobs wait, so that those jobs are delivered again."""
        await self._add_jobs(22)
        await asyncio.sleep(LOCK_SECONDS)
        for worker in self.workers:
            worker.cut_off()
        await asyncio.sleep(LOCK_SECONDS)
        await self.world.eventually(self._check_healthy_jobs)

    async def _survive_killers(self):
        """Mix crashes, lost locks and stops while other jobs run or wait for a retry, until the killers are gone."""
        partition = self.random.choice(self.partitions)
        offsets = self.random.sample(range(partition.end_offset, partition.end_offset + 22), self.random.choice((1, 2)))
        self.queue.killers = {(partition.topic.topic_id, partition.index, offset) for offset in offsets}
        self.queue.is_rate_limited = self.world.chance(0.7)
        await self._add_jobs(22, partition)
        await self.world.within_limit(self.world.loop.spawn(self._supervise()), "killer stays", self._describe)
        self.queue.is_rate_limited = False

    async def _supervise(self):
        while not self.queue.killers.isdisjoint(self._unfinished()):
            await asyncio.sleep(self.random.choice((0.5, 1, 3, 6)))
            worker = self.random.choice(self.workers)
            if worker.is_alive:
                self.random.choice((worker.cut_off, worker.stop, lambda: None, lambda: None))()
            for ended in [one for one in self.workers if not one.is_alive]:
                self.workers.remove(ended)
                self._start(Caller)
        for stopped in [one for one in self.workers if one.is_stopping or not one.is_alive]:
            await stopped.exited
            self.workers.remove(stopped)
            self._start(Caller)

    def _describe(self):
        return str(self._unfinished())

    def _unfinished(self):
        """The response to an acceptance is lost if its worker dies or is cut off."""
        workers = {job: self.queue.deliveries[job].worker for job in self.queue.accepted}
        unconfirmed = {job for job, worker in workers.items() if worker.has_crashed or worker.cut_off_at}
        over = self.queue.confirmed | unconfirmed | self.queue.given_up
        return [job for job in self.queue.waiting_jobs() if job not in over]

    async def _check_healthy_jobs(self):
        left = [job for job in self._unfinished() if not always_fails(job)]
        require(not left, "healthy job does not finish", left)

    async def _block_a_partition(self):
        partition = self.partitions[0]
        for count in (11, MAX_LOCKS // 2, MAX_LOCKS // 2, 1):  # the first batch includes a job that always fails
            await self._add_jobs(count, partition)

        async def check_reported():
            first = min(offset for _, index, offset in self._unfinished() if index == partition.index)
            place = f"{STEADY}-{partition.index}@{first},"
            require(any(place in message for message in self._blockages()), "blockage is not reported", place)

        await self.world.eventually(check_reported)

    def _blockages(self):
        problems = self.world.machine.process.server.broker.health.problems()
        return [problem.message for problem in problems if problem.kind is ProblemKind.QUEUE_BLOCKED]

    async def _run_until_end(self):
        """The other workers stop meanwhile, so the run must also wait for the jobs that they give back."""
        self.queue.let_all_jobs_end()
        await self._add_jobs(22)
        last = self._start(LastCaller)
        while len(self.workers) > 1:
            await asyncio.sleep(self.random.choice((0.1, 10)))
            await self._stop_oldest()
        await self.world.within_limit(last.exited, "until_end does not end", self._describe)
        require(not self._unfinished(), "until_end leaves jobs", self._unfinished())
        require(not self._blockages(), "blockage is still reported", self._blockages())
