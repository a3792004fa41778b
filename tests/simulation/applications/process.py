"""`Application`: one run of a program that uses the client. `Service` restarts it whenever it ends."""

import asyncio
import contextvars
import types
from contextlib import suppress

from ottla.client import ClusterSettings, ConnectionSettings
from ottla.errors import KafkaError
from tests.simulation.applications.network import PLAIN_PORT, SASL_PORT
from tests.simulation.loop import PROCESS
from tests.simulation.model import Violation, require

CLEANUP_SECONDS = 120
"""Closing may finish in another task, with a slow listener and commits that time out."""


class Bug(Exception):
    """An exception of the application's own."""


class Application:
    """Subclasses implement `main`, which returns soon after `is_stopping` is set."""

    EXPECTED_ERRORS = ()
    """The client's errors that need no fault to explain them."""

    def __init__(self, stage, name):
        self.stage = stage
        self.world = world = stage.world
        self.random = world.random
        self.loop = world.loop
        self.name = name
        self.is_alive = True
        self.is_stopping = False
        self.has_crashed = False
        self.last_error = None
        self.sockets = []
        self.tasks = {}
        self.warnings = []
        self.cancellations = 0
        uses_sasl = world.chance(0.5)
        self.address = stage.network.bootstrap(SASL_PORT if uses_sasl else PLAIN_PORT)
        self.cluster = ClusterSettings(
            connection=ConnectionSettings(
                client_id=name,
                request_timeout_ms=self.random.choice((10_000, 30_000)),
                authenticate=stage.network.log_in if uses_sasl else None,
            ),
            retry_backoff_max_ms=3000,
            reconnect_backoff_max_ms=3000,
            metadata_max_age_ms=self.random.choice((20_000, 300_000)),
            api_timeout_ms=self.random.choice((15_000, 60_000)),
            allow_auto_create_topics=False,
        )
        self.exited = self.loop.create_future()
        self.context = contextvars.Context()
        self.context.run(PROCESS.set, self)
        self._awaits_left = self.random.choice((-1, -1, self.random.randrange(30), self.random.randrange(300)))
        self._task = None
        stage.processes.append(self)

    def __repr__(self):
        return self.name

    async def main(self):
        raise NotImplementedError

    def on_request(self, request):
        """Check a request as it is sent. May return a function that checks the response."""

    def on_exit(self, error):
        """Check the end of the program; `error` is None after a normal return."""

    def misbehaves(self, probability):
        return self.stage.is_wild and self.world.chance(probability)

    def trace(self, *parts):
        self.world.trace(self, *parts)

    def checked(self, check, *arguments):
        """Run a check from inside the client, which must not catch its violation."""
        try:
            return check(*arguments)
        except Exception as error:
            self.loop.fail(error)
            return None

    def tolerate(self, error, since):
        """Go on after the error of a call that began at `since`, if something explains it."""
        self.trace("caught", repr(error))
        self.last_error = error
        if not isinstance(error, (Bug, *self.EXPECTED_ERRORS)) and not self.stage.was_disturbed(since):
            raise Violation("unexpected error", f"{self}: {error!r}") from error

    def maybe_fail(self, probability):
        if self.misbehaves(probability):
            self._maybe_cancel_soon()
            raise self.random.choice((Bug, SystemExit))()

    # ---- the process

    def call_soon(self, callback, *arguments):
        self.loop.call_soon(callback, *arguments, context=self.context)

    def start(self):
        self.trace("starts")
        self.call_soon(self._start)

    def _start(self):
        self._task = self.loop.create_task(self._run(), eager_start=False)
        self._task.add_done_callback(self._ended)

    async def _run(self):
        started_at = self.loop.now
        try:
            await self._interruptible(self.main())
        except (Bug, SystemExit, asyncio.CancelledError, KafkaError) as error:
            self.trace("exits with", repr(error))
            require(self.cancellations or not isinstance(error, asyncio.CancelledError), "stray cancellation", self)
            if isinstance(error, KafkaError):
                self.tolerate(error, started_at)
            self.on_exit(error)
        else:
            self.trace("exits")
            self.on_exit(None)

    def _ended(self, task):
        if not task.cancelled() and task.exception() is not None:
            self.loop.fail(task.exception())
        self._check_leaks(self.loop.now + CLEANUP_SECONDS)

    def _check_leaks(self, deadline):
        """A second cancellation may interrupt the cleanup."""
        if (self.sockets or self.tasks) and self.cancellations < 2:
            require(self.loop.now < deadline, "leak", self, "left", len(self.sockets), "sockets and", list(self.tasks))
            self.loop.call_later(0.5, self._check_leaks, deadline)
        else:
            self.kill()

    @types.coroutine
    def _interruptible(self, coroutine):
        """Run a coroutine, and cancel its task at the await that the seed chose."""
        resume, value = coroutine.send, None
        while True:
            try:
                awaited = resume(value)
            except StopIteration:
                return
            self._awaits_left -= 1
            if self._awaits_left == -1 and self.stage.is_wild:
                self.loop.call_later(self.random.choice((0, 0, 0.001, 0.003)), self.cancel)
            try:
                resume, value = coroutine.send, (yield awaited)
            except (Exception, asyncio.CancelledError) as error:
                resume, value = coroutine.throw, error

    def cancel(self):
        if self._task is not None and self._task.cancel():
            self.trace("is cancelled")
            self.cancellations += 1
            self._maybe_cancel_soon()

    def _maybe_cancel_soon(self):
        """Aim at the awaits of an abort or of closing, which a random choice would seldom hit."""
        if self.misbehaves(0.25):
            self._awaits_left = self.random.randrange(8)

    def stop(self):
        self.is_stopping = True
        self._maybe_cancel_soon()

    def kill(self):
        if self.is_alive:
            self.is_alive = False
            self.has_crashed = self._task is None or not self._task.done()
            for socket in list(self.sockets):
                socket.abort()
            self.exited.set_result(None)


class WorkerApplication(Application):
    """One whose worker runs until its consumer is closed."""

    def __init__(self, stage, name):
        super().__init__(stage, name)
        self.consumer = None
        self.is_closing = False

    def stop(self):
        """Like a signal handler."""
        super().stop()
        if self.consumer is not None:
            self.close_soon()

    def close_soon(self):
        self.call_soon(lambda: self.loop.spawn(self.close_consumer()))

    async def close_consumer(self):
        self.trace("closes its consumer")
        self.is_closing = True
        with suppress(KafkaError):
            await self.consumer.close()


class Service:
    """Keeps one program running, as a service manager does."""

    def __init__(self, stage, name, create):
        self.name = name
        self.application = None
        self._stage = stage
        self._create = create
        self._is_stopped = False
        self._task = stage.world.loop.spawn(self._supervise())

    async def _supervise(self):
        random = self._stage.world.random
        await asyncio.sleep(random.choice((0, 0, random.uniform(0, 40))))
        while not self._is_stopped:
            self.application = self._create(self._stage, self.name)
            self.application.start()
            await self.application.exited
            await asyncio.sleep(random.choice((1, 1, 5, 20)))

    def interrupt(self):
        """End the current run in any way."""
        if (application := self.application) is not None and application.is_alive:
            action = self._stage.world.random.choice((application.stop, application.cancel, application.kill))
            application.trace("is told to", action.__name__)
            action()

    async def stop(self):
        self._is_stopped = True
        if self.application is not None:
            self.application.stop()
        await self._stage.world.within_limit(self._task, "hanging exit", self.describe)

    def describe(self):
        return f"{self.name}, whose last error is {self.application and self.application.last_error!r}"
