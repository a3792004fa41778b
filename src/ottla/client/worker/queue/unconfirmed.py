"""Remembers the jobs that a worker has finished but could not accept. No I/O.

A broker's restart ends all locks. A long job goes on meanwhile, and the broker delivers it again, often to the same
worker. That worker knows that the job is finished, and accepts the second delivery without running the handler.

A job that has succeeded is not remembered if the broker refuses its acceptance with INVALID_RECORD_STATE. That is rare
in production, since the worker sends no acceptance for a lock that it knows to be lost. But a test broker's
`lost-commit` gives this answer to find handlers that are not safe to repeat, and remembering the job would hide them.
"""

import asyncio
from typing import Final, NamedTuple

from ottla.client.share.locks import RecordLock
from ottla.client.share.membership import PartitionId
from ottla.client.worker.jobs import Ending

KEPT_SECONDS: Final = 600.0
"""After this time, another worker has probably got the job."""


class _Identity(NamedTuple):
    partition: PartitionId
    offset: int
    content_hash: int
    """After a restore or an unclean election, another job may have the same offset."""


class _Finished(NamedTuple):
    ending: Ending
    at: float


class UnconfirmedJobs:
    """The finished jobs of the last `KEPT_SECONDS` whose acceptance no broker has confirmed."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: dict[_Identity, _Finished] = {}

    def add(self, lock: RecordLock, ending: Ending) -> None:
        self._jobs[_identity_of(lock)] = _Finished(ending, self._loop.time())

    def take(self, lock: RecordLock) -> Ending | None:
        """If this is a further delivery of such a job, forget the job and return how it has ended."""
        finished = self._jobs.pop(_identity_of(lock), None) if self._jobs else None
        return None if finished is None else finished.ending

    def forget_old(self) -> None:
        oldest = self._loop.time() - KEPT_SECONDS
        self._jobs = {identity: finished for identity, finished in self._jobs.items() if finished.at >= oldest}


def _identity_of(lock: RecordLock) -> _Identity:
    record = lock.record
    content = record.timestamp_ms, record.key, record.value, record.headers
    return _Identity(lock.partition, record.offset, hash(content))
