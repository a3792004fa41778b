"""One call of `process`, whatever its records come from: it starts the source, waits for a stop, and winds down.

A stop has the same steps whether `close`, a signal, an error or the end of the records has caused it. No further record
starts, the running handlers get `drain_timeout_ms` to end, and the source completes the finished records and gives the
others back.
"""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Protocol

from ottla.client.consumer.deserializing import Preparations
from ottla.client.group.membership import race
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.attempts import Attempts
from ottla.client.worker.jobs import JobWindow, Work, describe
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.client.worker.meter import HandlerMeter
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.runner import TaskRunner, ThreadRunner
from ottla.client.worker.schedule import Schedule
from ottla.client.worker.throttle import Throttle
from ottla.errors import KafkaError

_log = client_logger(__name__)

CHECK_SECONDS: Final = 1.0
STUCK_SECONDS: Final = 60.0
"""A record is logged once it has been unfinished for this long."""
FAILING_ATTEMPTS: Final = 4
"""From this attempt on, a record that keeps failing is a problem. A handler may use a retry or two just to wait."""


class Source(Protocol):
    """Adds records to a worker's schedule, and has them completed. The worker calls these in the order given."""

    worker: Worker

    def start(self) -> asyncio.Task[None]:
        """Start the task that reads records. Its end stops the worker."""

    def on_progress(self) -> None:
        """Look at the schedule, which has got room or finished records."""

    def check(self) -> None:
        """Report what is stuck. This is called each second until the stop."""

    async def drain(self) -> None:
        """Wait for the running handlers at the stop."""

    def abandon(self) -> None:
        """Let no record start or finish any more."""

    def give_back(self) -> None:
        """Leave the unfinished records to their next reader."""

    async def complete(self) -> None:
        """Wait until the finished records are permanent. A cancellation skips this."""

    async def close(self) -> None:
        """Undo what `start` has changed in the consumer."""


class Worker:
    """Owns the schedule and the runner of one call. `new_schedule` builds the schedule from a `notify` function."""

    def __init__(
        self,
        options: ProcessOptions,
        new_schedule: Callable[[Callable[[], None]], Schedule],
        dead_letters: DeadLetterWriter | None,
        letters: LetterTally,
        meter: HandlerMeter,
        preparations: Preparations | None,
        throttle: Throttle,
    ) -> None:
        self.options = options
        self.throttle = throttle
        self.dead_letters = dead_letters
        self.has_abandoned_handlers = False
        self._loop = asyncio.get_running_loop()
        self._post = self._loop.call_soon_threadsafe if options.uses_threads else self._loop.call_soon
        self.schedule = new_schedule(self.notify)
        self.attempts = Attempts(
            options,
            self.schedule,
            dead_letters,
            letters,
            meter,
            preparations,
            fail=self.fail,
            post=self._post,
            dispatch=self.dispatch,
        )
        runner = ThreadRunner if options.uses_threads else TaskRunner
        self._runner = runner(self.schedule, self.attempts, self.fail)
        self._source: Source | None = None
        self._errors: list[BaseException] = []
        self._is_notified = False
        self._progress = asyncio.Event()
        self._stopping = asyncio.Event()
        self._ended = asyncio.Event()

    # ---- from start to end

    async def run(self, source: Source) -> BaseException | None:
        """Process records until the end, a stop or an error. Returns the first error, for the caller to raise."""
        self._source = source
        try:
            await self._prepare_letter_topic()
            reader = source.start()
        except BaseException:
            self._source = None
            self._ended.set()
            raise
        reader.add_done_callback(self._on_reader_done)
        self._check(source)
        try:
            try:
                await self._stopping.wait()
            except asyncio.CancelledError:
                if not self.options.uses_threads:  # a thread cannot be cancelled, so it gets time to finish
                    source.abandon()
                raise
            finally:
                await self._wind_down(source, reader)
        except BaseException:
            _report_errors(self._errors)
            raise
        finally:
            self._source = None  # an abandoned handler may still report its end
            self._ended.set()
            await source.close()
        _report_errors(self._errors[1:])
        return self._errors[0] if self._errors else None

    async def _prepare_letter_topic(self) -> None:
        """Wait until the dead-letter topic keeps its letters, or until a stop. A replay stores no new letters."""
        if self.dead_letters is not None and not self.options.is_replay:
            try:
                await race(self.dead_letters.prepare_topic(), self._stopping.wait())
            except KafkaError as error:
                self.fail(error)
                self.request_stop()

    async def _wind_down(self, source: Source, reader: asyncio.Task[None]) -> None:
        """Run the steps of the stop. Even if the wait for the handlers is cancelled, the records are given back."""
        self.request_stop()
        try:
            try:
                await source.drain()
            finally:
                source.abandon()
                source.give_back()
                reader.cancel()
                self._runner.close()
            await source.complete()
            await self._runner.wait_closed()
        finally:
            self.throttle.close()
            if self.dead_letters is not None:
                await self.dead_letters.close()

    def _on_reader_done(self, reader: asyncio.Task[None]) -> None:
        """Stop the worker when the source's task has ended, with that task's error if it has one."""
        if reader.cancelled():
            if not self.is_stopping:
                self.fail(RuntimeError("the task that reads records for `process` was cancelled"))
        elif (error := reader.exception()) is not None:
            self.fail(error)
        self.request_stop()

    def _check(self, source: Source) -> None:
        """Have the source look for stuck records, and log the counted warnings, each second until the stop."""
        if not self.is_stopping:
            self._loop.call_later(CHECK_SECONDS, self._check, source)
            source.check()
            self.throttle.log_counts()

    # ---- the stop

    @property
    def is_stopping(self) -> bool:
        return self._stopping.is_set()

    def request_stop(self) -> None:
        """Start no further record."""
        self.schedule.halt()
        self._stopping.set()

    async def stop(self) -> None:
        """Wait until the running handlers have ended and their work is completed. Cancelling this abandons them."""
        self.request_stop()
        try:
            await self._ended.wait()
        except asyncio.CancelledError:
            if self._source is not None:
                self._source.abandon()
            raise

    def fail(self, error: BaseException) -> None:
        """Stop because of an error. Any thread may call this."""
        self.schedule.halt()
        self._errors.append(error)
        self._post(self._stopping.set)

    # ---- called by the source

    def dispatch(self) -> None:
        """Start the records that are ready."""
        self._runner.dispatch()

    def dispatch_gradually(self) -> None:
        """Like `dispatch`, but cheaper for a burst of short handlers."""
        self._runner.dispatch_gradually()

    def notify(self) -> None:
        """Schedule one call of the source's `on_progress` on the loop. Any thread may call this."""
        if not self._is_notified:
            self._is_notified = True
            self._post(self._on_progress)

    def _on_progress(self) -> None:
        self._is_notified = False
        self._progress.set()
        if self.schedule.is_batched:
            self.dispatch()
        if self._source is not None:
            self._source.on_progress()

    async def drain(self, windows: set[JobWindow], max_seconds: float = math.inf) -> None:
        """Start no further record of these windows, wait for their running handlers, and abandon the late ones."""
        seconds = min(max_seconds, self.options.drain_timeout_ms / 1000)
        self.schedule.close(windows)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if math.isinf(seconds) else seconds):
                while self.schedule.running_in(windows):
                    self._progress.clear()
                    await self._progress.wait()
        if late := self.schedule.running_in(windows):
            _log.warning(
                "abandoned %d handlers that were still running after %g s, such as that of %s; their records are not "
                "committed and will be read again",
                len({job.batch or job for job in late}),
                seconds,
                describe(min(late, key=lambda job: job.number)),
            )
        self.abandon(windows)

    def abandon(self, windows: Iterable[JobWindow]) -> None:
        """Let nothing more of these windows start or finish, and cancel their handlers if that is possible."""
        running = self.schedule.abandon(set(windows))
        self.has_abandoned_handlers |= bool(running)
        self._runner.interrupt(running)
        self._progress.set()

    def report_outage(self, error: Exception) -> None:
        """Log that records cannot be read, at most once a minute."""
        self.throttle.remind(_log, "the consumer cannot read records, and keeps trying: %s", error)

    def describe_failing(self, windows: Iterable[JobWindow]) -> str | None:
        """Describe the oldest record of one of these windows, if it keeps failing."""
        for window in windows:
            job = self.schedule.ledger.oldest(window)
            if job is None or job.is_finished or job.attempts < FAILING_ATTEMPTS or window.parked is not None:
                continue
            if job.outage is not None and job.outage.is_lasting:
                seconds = self._loop.time() - job.outage.began_at
                return f"{describe(job)} has failed for {seconds:.0f} s, last with {job.outage.reason}"
        return None

    # ---- who is calling

    @property
    def is_in_handler(self) -> bool:
        return self._runner.is_caller

    @property
    def work_of_caller(self) -> Work | None:
        """The record or batch of the handler that is calling, if one is."""
        return self._runner.work_of_caller


def _report_errors(errors: Iterable[BaseException]) -> None:
    """Log the errors that `process` cannot raise, because it raises another."""
    for error in errors:
        _log.warning("a further error occurred while processing was stopping: %r", error, exc_info=error)
