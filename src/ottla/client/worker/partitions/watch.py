"""Logs what holds up a worker on partitions: a group that does not confirm its membership, or a stuck record."""

import asyncio
from typing import Final

from ottla.client.runtime.logs import client_logger
from ottla.client.worker.jobs import Job, JobWindow, describe
from ottla.client.worker.partitions.windows import ConsumerParts, Windows
from ottla.client.worker.throttle import subject_of
from ottla.client.worker.worker import STUCK_SECONDS, Worker
from ottla.errors import KafkaError

_log = client_logger(__name__)

FULL_SECONDS: Final = 3.0
"""A record is reported after it has kept its partition at the limit for this long, while handlers could run."""


class Watch:
    def __init__(self, worker: Worker, parts: ConsumerParts, windows: Windows) -> None:
        self._worker = worker
        self._schedule = worker.schedule
        self._parts = parts
        self._windows = windows
        self._loop = asyncio.get_running_loop()
        self._is_unconfirmed = False
        self._oldest: dict[JobWindow, tuple[Job, float]] = {}
        """Each window's oldest record, and since when it has been that."""

    def check_membership(self) -> None:
        """Log if the group does not confirm this member. With `until_end`, a long outage stops the worker.

        Polls do not reveal an outage to a member that has no partitions, or that starts no records.
        """
        if (group := self._parts.poller.group) is None:
            return
        was_unconfirmed = self._is_unconfirmed
        self._is_unconfirmed = bool(self._parts.subscription.states) and not group.lease.is_valid()
        if self._is_unconfirmed and not was_unconfirmed:
            _log.warning(
                "no record starts until group %s confirms that this member still owns its partitions; "
                "it has confirmed no heartbeat within the session timeout or the rebalance timeout",
                group.group_id,
            )
        until_end = self._worker.options.until_end
        try:
            if not until_end or self._is_unconfirmed:
                group.raise_outage()
        except KafkaError as error:
            if until_end:
                self._worker.fail(error)
            else:
                self._worker.report_outage(error)

    def check_oldest_records(self) -> None:
        """Log each started record that has been the oldest of its partition for too long."""
        now = self._loop.time()
        earlier, self._oldest = self._oldest, {}
        for window in self._windows.by_state.values():
            job = self._schedule.ledger.oldest(window)
            if job is None or job.is_finished or not job.attempts or window.parked is not None:
                continue
            earlier_job, since = earlier.get(window, (job, now))
            if earlier_job is not job:
                since = now
            self._oldest[window] = job, since
            self._report_if_stuck(job, now - since)

    def _report_if_stuck(self, job: Job, seconds: float) -> None:
        window = job.window
        is_blocking = window.is_full and self._schedule.active < self._schedule.concurrency
        limit_seconds = FULL_SECONDS if is_blocking else STUCK_SECONDS
        if seconds >= limit_seconds:
            limit = "; the partition is not read on, because max_pending_records or max_buffered_bytes is reached"
            self._worker.throttle.remind(
                _log,
                "%s is unfinished after %d s in attempt %d, and holds back the commit of %d later records%s",
                describe(job),
                seconds,
                job.attempts,
                len(window.jobs) - 1,
                limit if window.is_full else "",
                kind=window.partition,
                subject=subject_of(job.record, job.attempts),
            )
