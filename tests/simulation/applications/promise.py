"""The promise of a queue with `DeadLetters`: every job either finishes, or a real `replay` finds it.

The only excuse for a lost job is the gap between its last delivery and its stored letter. No job may start in that gap.
"""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

from ottla.client import Consumer, DeadLetters
from ottla.client.worker.letters.writer import DeadLetterWriter
from tests.simulation.applications.processors import DEAD, BadRecord
from tests.simulation.applications.scripted import Script
from tests.simulation.loop import PROCESS
from tests.simulation.model import require

SLOW_LETTER_SECONDS = 2
GAP_SECONDS = SLOW_LETTER_SECONDS + 1
"""Without a fault, a worker has stored a last delivery after this time."""
TRAVEL_SECONDS = 0.05
"""Without a fault, a worker has read a response after this time."""


class Promise:
    """Watches the last deliveries of one `Crew`."""

    def __init__(self, stage, crew):
        self.succeeded = {}
        """For each job whose handler has returned, or that an `on_error` function has skipped, the worker."""
        self.set_aside = set()
        """The jobs that `DeadLetters` has stored as bad."""
        self._stage, self._crew = stage, crew
        self._stored = set()
        """The jobs whose provisional letters a worker has stored."""
        self._excused = set()

    @staticmethod
    @contextmanager
    def patched():
        """Show each worker its provisional letters, and make some of them slow."""

        async def store_provisional(writer, record, count, store=DeadLetterWriter.store_provisional):
            member = PROCESS.get()
            await asyncio.sleep(member.random.choice((0, 0, SLOW_LETTER_SECONDS)))
            letter = await store(writer, record, count)
            member.checked(member.queue.promise._note_stored, member, record)
            return letter

        with patch.object(DeadLetterWriter, "store_provisional", store_provisional):
            yield

    def _note_stored(self, member, record):
        """A worker that cannot look the limit up stores a job in earlier deliveries too."""
        job = member.job_of(record)
        member.trace("stores offset", record.offset, "in delivery", record.delivery_count)
        if record.delivery_count == self._crew.delivery_limit:
            self._stored.add(job)
        else:
            require(self._stage.was_disturbed(self._crew.deliveries[job].at), "job is stored too early", member, record)

    def check_start(self, member, jobs):
        """A worker starts a job only if all the last deliveries that it has read are stored."""
        read_before = member.loop.now - TRAVEL_SECONDS
        for job, delivery in self._crew.deliveries.items() if member.has_dead_letters else ():
            is_read = delivery.worker is member and (job in jobs or delivery.at < read_before)
            if is_read and delivery.count == self._crew.delivery_limit and job not in self._stored:
                require(self._stage.was_disturbed(delivery.at), "start before a letter", member, jobs, "before", job)

    def note_given_up(self, job, last):
        """Excuse a job that no worker with `DeadLetters` has got, or whose letter a fault may have kept back."""
        is_unread = last.count < self._crew.delivery_limit
        if is_unread or not last.worker.has_dead_letters or self._stage.was_disturbed(last.at):
            self._excused.add(job)

    def _is_lost_in_the_gap(self, job):
        if job in self._stored or job not in self._crew.given_up:
            return False
        if job in self._excused:
            return True
        last = self._crew.deliveries[job]
        if any(abs(at - last.at) <= TRAVEL_SECONDS for at in last.worker.cut_off_at):  # the response was lost
            return True
        return last.worker.may_lose_jobs and last.worker.ended_at <= last.at + GAP_SECONDS

    async def check(self):
        """Check the jobs that the broker will not deliver again, and return those that a replay finds."""
        replayed, crew = await self._replay(), self._crew
        for job, partition in crew.waiting_jobs().items():
            is_over = job in crew.accepted or job in crew.given_up
            if is_over and job[2] >= partition.trimmed_to:
                is_safe = job in self.succeeded or job in replayed
                require(is_safe or self._is_lost_in_the_gap(job), "lost job", job, "after", crew.deliveries.get(job))
        return replayed

    async def check_without_faults(self):
        """Also check the receipts. Only a crash soon after a job has succeeded may leave its letter without one.

        A worker may store a job as bad and then fail to accept it. If the next worker finishes that job, it writes no
        receipt, unless this was the last delivery.
        """
        without_receipt = self.set_aside - self._stored
        for job in await self.check() & (self.succeeded.keys() - without_receipt):
            last = self._crew.deliveries[job]
            is_repeat = last.worker is not self.succeeded[job] or job not in last.worker.succeeded_at
            has_crashed = not is_repeat and last.worker.ended_at <= last.worker.succeeded_at[job] + GAP_SECONDS
            require(is_repeat or (has_crashed and last.worker.has_crashed), "finished job is replayed", job, last)

    async def _replay(self):
        """Return the jobs that a replay gets. Its handler refuses them all, so the letters stay."""

        def refuse(record):
            found.add((self._stage.topic_id(record.topic), record.partition, record.offset))
            raise BadRecord

        async def replay():
            options = {"group": self._crew.name, "cluster": script.cluster, "clock": script.loop}
            async with Consumer(script.address, **options) as consumer:
                await consumer.replay(refuse, DeadLetters(DEAD, bad=BadRecord))

        found, script = set(), Script(self._stage, "replayer")
        await script.run(replay())
        return found
