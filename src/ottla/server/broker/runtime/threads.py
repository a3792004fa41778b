"""The threads for blocking work.

A few threads suffice while disks respond, and more would only compete for them. But a hung disk keeps every thread that
touches it, and would soon have them all. So when no job has finished for a second, the running and queued ones stop
counting against the limit, and work for other disks gets new threads. Clients repeat the reads that hang, so
each kind of job has a limit of its own too.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

THREADS: Final = 8
MAX_THREADS: Final = 512
"""Including the stuck ones."""
MAX_JOBS_OF_KIND: Final = 64
STUCK_SECONDS: Final = 1.0


class _Job:
    def __init__(self, work: Callable[[], None], done: Callable[[BaseException | None], None], kind: str) -> None:
        self.kind = kind
        self.work = work
        self.done = done


class Threads:
    """Runs jobs in the order of their arrival. All methods are called on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._executor = ThreadPoolExecutor(MAX_THREADS, thread_name_prefix="ottla-blocking")
        self._queue: deque[_Job] = deque()
        self._counted: set[_Job] = set()
        """The running jobs that count against `THREADS`."""
        self._admitted: defaultdict[str, int] = defaultdict(int)
        """The number of queued and running jobs of each kind."""
        self._held_back: defaultdict[str, deque[_Job]] = defaultdict(deque)
        """The jobs that wait because their kind has reached `MAX_JOBS_OF_KIND`."""
        self._has_progressed = False
        self._is_watching = False

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None], kind: str = "") -> None:
        """Run `work` on a thread, then `done` on the loop with what it raised. Jobs without a `kind` have no limit."""
        job = _Job(work, done, kind)
        if kind and self._admitted[kind] >= MAX_JOBS_OF_KIND:
            self._held_back[kind].append(job)
        else:
            self._admitted[kind] += 1
            self._queue.append(job)
            self._start_queued()

    def close(self) -> None:
        """Run the queued jobs, and wait for all."""
        while self._held_back:
            _, jobs = self._held_back.popitem()
            self._queue += jobs
        self._start_all()
        self._executor.shutdown(wait=True)

    def _start_queued(self) -> None:
        while self._queue and len(self._counted) < THREADS:
            job = self._queue.popleft()
            self._counted.add(job)
            self._executor.submit(self._run, job)
        if self._queue and not self._is_watching:
            self._is_watching = True
            self._has_progressed = False
            self._loop.call_later(STUCK_SECONDS, self._check_progress)

    def _check_progress(self) -> None:
        self._is_watching = False
        if self._queue and not self._has_progressed:
            self._start_all()
        self._start_queued()

    def _start_all(self) -> None:
        self._counted.clear()
        while self._queue:
            self._executor.submit(self._run, self._queue.popleft())

    def _run(self, job: _Job) -> None:
        """Runs on a thread."""
        error: BaseException | None = None
        try:
            job.work()
        except BaseException as raised:
            error = raised
        self._loop.call_soon_threadsafe(self._complete, job, error)

    def _complete(self, job: _Job, error: BaseException | None) -> None:
        self._counted.discard(job)
        if held_back := self._held_back.get(job.kind):
            self._queue.append(held_back.popleft())
        else:
            self._admitted[job.kind] -= 1
        self._has_progressed = True
        self._start_queued()
        job.done(error)
