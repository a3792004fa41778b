"""Logs what holds up a queue's worker: a job that hangs or keeps failing, or a reason to acquire no more jobs."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable

from ottla.client.runtime.logs import client_logger
from ottla.client.worker.jobs import Job, describe
from ottla.client.worker.throttle import subject_of
from ottla.client.worker.worker import STUCK_SECONDS, Worker
from ottla.model import TopicPartition

_log = client_logger(__name__)


class QueueWatch:
    """Each warning repeats once a minute while its cause lasts."""

    def __init__(self, worker: Worker) -> None:
        self._schedule = worker.schedule
        self._throttle = worker.throttle
        self._loop = asyncio.get_running_loop()
        self._running_since: dict[tuple[Job, int], float] = {}
        """For each running job and the number of its attempt, the loop time of the first check that saw it."""

    def check_jobs(self, unfinished: list[Job]) -> None:
        """Log the jobs that hang and, separately, those that are retried, so that neither kind hides the other."""
        now = self._loop.time()
        attempts = [(job, job.attempts) for job in unfinished if job in self._schedule.running]
        self._running_since = {attempt: self._running_since.get(attempt, now) for attempt in attempts}
        hung = {job for (job, _), since in self._running_since.items() if now - since >= STUCK_SECONDS}
        retried = [job for job in unfinished if job.outage is not None and now - job.outage.began_at >= STUCK_SECONDS]
        self._report_oldest(hung, "its handler has not returned")
        self._report_oldest(set(retried) - hung, "it is being retried")

    def _report_oldest(self, jobs: Iterable[Job], cause: str) -> None:
        """Name the oldest of these jobs in each partition, and count the others."""
        by_partition: defaultdict[TopicPartition, list[Job]] = defaultdict(list)
        for job in sorted(jobs, key=lambda job: job.number):
            by_partition[job.window.partition].append(job)
        for partition, (oldest, *others) in by_partition.items():
            self._throttle.remind(
                _log,
                "%s is unfinished after %d s in attempt %d: %s%s",
                describe(oldest),
                self._loop.time() - oldest.intake.read_at,
                oldest.attempts,
                cause,
                f"; the same holds for {len(others)} more" if others else "",
                kind=(partition, cause),
                subject=subject_of(oldest.record, oldest.attempts),
            )

    def check_full(self, unfinished: list[Job]) -> None:
        """For a worker that holds as many jobs as it may, log that if one of them has been failing for some time."""
        failing = [job for job in unfinished if job.outage is not None and job.outage.is_lasting]
        if failing:
            message = (
                "no job is acquired while this worker holds %d, which include jobs that keep failing, such as %s; "
                "DeadLetters(max_attempts=...) sets such jobs aside"
            )
            subject = subject_of(failing[0].record, failing[0].attempts)
            self._throttle.remind(_log, message, len(unfinished), describe(failing[0]), subject=subject)

    def report_suspect(self, job: Job, deliveries: int) -> None:
        message = "no job is acquired until %s has been tried, because it is in delivery %d and may end this worker"
        self._throttle.remind(_log, message, describe(job), deliveries, subject=subject_of(job.record, job.attempts))
