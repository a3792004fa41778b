"""An event loop on simulated time, which also stands in for the broker's clock and threads."""

import asyncio
import heapq
import itertools
from collections import deque, namedtuple
from contextvars import ContextVar

from ottla.common.health.waits import AwaitedWork
from ottla.testing.faults.filesystem import PowerCut
from tests.simulation.model import Violation, require

MINUTE, HOUR, DAY = 60, 3_600, 86_400
START_MS = 1_750_000_000_000
MAX_CALLBACKS = 400_000
"""Several times what the longest run needs."""

PROCESS = ContextVar("process", default=None)
"""The broker process that owns a callback. Callbacks of a dead process are dropped."""


class SimulatedLoop(asyncio.BaseEventLoop):
    """Skips to the next timer whenever nothing is ready. It is also a `Clock`."""

    def __init__(self, tick_seconds):
        """Each reading of the monotonic clock takes `tick_seconds`, so that time slices end."""
        super().__init__()
        self.now = 0.0
        self.failure = None
        self.stepped_back_ms = 0
        self._tick_seconds = tick_seconds
        self._wall_offset_ms = START_MS
        self._runnable = deque()
        self._timers = []
        self._sequence = itertools.count()

    def time(self):
        return self.now

    def monotonic(self):
        self.now += self._tick_seconds
        return self.now

    def wall_ms(self):
        return self._wall_offset_ms + int(self.now * 1000)

    def step_wall_clock(self, seconds):
        self.stepped_back_ms += max(0, -seconds * 1000)
        self._wall_offset_ms += seconds * 1000

    async def leap(self, seconds, *, steps=1):
        """Skip idle time. In each step a periodic task runs once, however many periods have passed."""
        for _ in range(steps):
            self.now += seconds / steps
            await asyncio.sleep(5)

    def call_soon(self, callback, *arguments, context=None):
        handle = asyncio.Handle(callback, arguments, self, context)
        self._runnable.append(handle)
        return handle

    def call_at(self, when, callback, *arguments, context=None):
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        heapq.heappush(self._timers, (when, next(self._sequence), handle))
        return handle

    def run_in_executor(self, executor, function, *arguments):
        future = self.create_future()
        future.set_result(function(*arguments))
        return future

    def call_exception_handler(self, context):
        error = context.get("exception")
        if error is not None and not isinstance(error, PowerCut | OSError):
            self.fail(error)

    def fail(self, error):
        """End the run with this exception."""
        self.failure = self.failure or error

    def spawn(self, coroutine):
        """Start a task whose exception ends the run."""
        task = self.create_task(coroutine)
        task.add_done_callback(lambda _: task.cancelled() or self.fail(task.exception()))
        return task

    def run(self, coroutine):
        """Run until the coroutine ends, and raise the first failure."""
        asyncio._set_running_loop(self)
        try:
            main = self.create_task(coroutine)
            for handle in itertools.islice(self._handles(), MAX_CALLBACKS):
                handle._run()
                if self.failure is not None:
                    raise self.failure
                if main.done():
                    return main.result()
            raise Violation("busy loop", f"{MAX_CALLBACKS} callbacks ran; the last was {handle}")
        finally:
            asyncio._set_running_loop(None)
            self.close()

    def _handles(self):
        while True:
            if not self._runnable:
                require(self._timers, "deadlock", "nothing is scheduled")
                self.now = max(self.now, self._timers[0][0])
            while self._timers and self._timers[0][0] <= self.now:
                self._runnable.append(heapq.heappop(self._timers)[2])
            handle = self._runnable.popleft()
            process = handle._context.get(PROCESS)
            if not handle.cancelled() and (process is None or process.is_alive):
                yield handle


HangingSync = namedtuple("HangingSync", "process done")


class SimulatedThreads:
    """An `Offload` whose jobs start and complete after random delays, and so in any order."""

    def __init__(self, loop, random):
        self.slowest_seconds = 0
        self.busy_until = 0
        self._loop = loop
        self._random = random
        self._slept = self._hangs_until = 0
        self.hanging_syncs = []

    def submit(self, work, done, is_sync=False):
        """A job that starts at once covers nothing that is written while it runs."""
        if isinstance(work, AwaitedWork) and work.what.startswith("a check of"):
            return  # a directory in memory cannot be lost, and a check per second would dominate a run
        self._loop.call_later(self._delay() if self._random.random() < 0.6 else 0, self._run, work, done, is_sync)

    def sync(self, syncs):
        for file, done in syncs:
            self.submit(file.sync, done, is_sync=True)

    def call_soon(self, callback):
        self._loop.call_soon(callback)

    def call_later(self, seconds, callback):
        self._loop.call_later(seconds, callback)

    def close(self):
        """Unfinished jobs end with their process."""

    def sleep(self, seconds):
        """Replaces `time.sleep`: the running job completes that much later."""
        self._slept += seconds

    def hang_until(self, moment):
        """The running job completes no sooner than this."""
        self._hangs_until = moment

    def _delay(self):
        is_slow = self.slowest_seconds and self._random.random() < 0.3
        delay = self._random.random() * (self.slowest_seconds if is_slow else 0.002)
        self.busy_until = max(self.busy_until, self._loop.now + delay)
        return delay

    def _run(self, work, done, is_sync):
        self._slept, self._hangs_until, failure = 0, 0, None
        try:
            work()
        except Exception as error:
            failure = error
        hanging_seconds = max(0, self._hangs_until - self._loop.now)
        if hanging_seconds and is_sync:
            self.hanging_syncs.append(sync := HangingSync(PROCESS.get(), done))
            self._loop.call_later(hanging_seconds, self.hanging_syncs.remove, sync)
        self._loop.call_later(hanging_seconds + self._slept + self._delay(), done, failure)
