"""The faults, and the run of one operation with one fault at one message."""

import asyncio
import copy
from contextlib import contextmanager

from tests.server.cluster.proxy import Proxy
from tests.server.cluster.services import Postgres
from tests.server.cluster.sweep.operations import CONFIGS, OPERATIONS
from tests.server.cluster.sweep.scene import Scene, Timing
from tests.support.polling import wait_until

RESPONSE_SECONDS = 0.3
_REQUEST_ENDS = ("Query", "Sync")
KINDS_OF_FAULT = {
    "pause": ("Parse", "Bind", "Execute", *_REQUEST_ENDS),
    "cut before": ("Parse", *_REQUEST_ENDS),
    "cut after": _REQUEST_ENDS,
    "refuse": ("Bind", "Query"),
    "synchronous standby": _REQUEST_ENDS,
    "lagging standby": _REQUEST_ENDS,
}
"""The messages at which each fault strikes. Nothing commits before the end of a request, so losing the connection or
the server at its other messages has the same effect as a cut before that end."""


class Standby:
    """A standby whose replication can be cut."""

    def __init__(self, primary, cleanup):
        self.primary, self.link = primary, cleanup.enter_context(Proxy(primary.port))
        through_link = copy.copy(primary)
        through_link.login = [str(self.link.port) if word == str(primary.port) else word for word in primary.login]
        self.server = cleanup.enter_context(Postgres(primary=through_link))
        primary.require_standby()

    def fall_behind(self):
        self.primary.sql("alter system reset synchronous_standby_names")
        self.primary.sql("select pg_reload_conf()")
        wait_until(lambda: self.primary.sql("select sync_state from pg_stat_replication") == "async")
        self.link.cut()

    def take_over(self):
        self.primary.stop()
        self.server.promote()


class Sweep:
    """Runs each case on a new schema. Cases that promote a standby get servers of their own."""

    def __init__(self, folder, postgres, database_url):
        self._folder, self._postgres, self._url = folder, postgres, database_url
        self._runs = 0

    def points(self, operation):
        """Return the messages of an operation without a fault. Those of an idle broker belong to `renewal`."""
        points = self.run(operation)
        if operation == "renewal":
            return [point for point in points if point.occurrence == 1]
        return [point for point in points if _is_own(point)]

    def run(self, operation, fault=None, point=None, **timing):
        """Return the operation's messages, or None if the point was not among them this time."""
        self._runs += 1
        with self._database(is_own=fault is not None and fault.endswith("standby")) as (postgres, url):
            scene = Scene(self._folder / str(self._runs), postgres, url, Timing(**timing))
            try:
                return asyncio.run(_Case(scene, operation, fault, point).run())
            except BaseException as error:
                error.add_note(f"in {operation}, with the fault '{fault}' at {point}")
                raise

    @contextmanager
    def _database(self, *, is_own):
        if is_own:
            with self._postgres.clone() as server:
                server.sql("drop schema if exists ottla cascade", self._url.rpartition("/")[2])
                yield server, self._url.replace(f":{self._postgres.port}/", f":{server.port}/")
        else:
            self._postgres.sql("drop schema if exists ottla cascade", self._url)
            yield self._postgres, self._url


BACKGROUND = (
    "select state, metadata_end,",
    "select id, beat, timeout_ms, case",
    "update lease set beat = beat +",
    "select set_config('client_min_messages'",
    "insert into report",
    "select $1::bytea",
    "select node_id, content from report",
)
REPEATED = ("set search_path", "select where", "SELECT", "WITH RECURSIVE", "select pg_backend_pid()")
"""How each connection is set up, and how the driver looks up each type."""


def _is_own(point):
    if point.statement.startswith(BACKGROUND):
        return point.kind == "Parse"
    return point.statement != "select" and not (point.statement.startswith(REPEATED) and point.occurrence > 1)


class _Case:
    def __init__(self, scene, operation, fault, point):
        self._scene, self._name, self._fault, self._point = scene, operation, fault, point
        self._standby = self._step = None

    async def run(self):
        scene = self._scene
        async with scene.cleanup:
            try:
                return await self._run()
            finally:
                for node in list(scene.running):
                    node.proxy.resume()
                    await scene.crash(node)

    async def _run(self):
        scene, fault = self._scene, self._fault
        if fault is not None and fault.endswith("standby"):
            self._standby = await asyncio.to_thread(Standby, scene.postgres, scene.cleanup)
        await scene.set_up(CONFIGS.get(self._name))
        operation = OPERATIONS[self._name](scene)
        await anext(operation)
        if fault == "lagging standby":
            await asyncio.to_thread(self._standby.fall_behind)
        scene.link.aim(self._point, self._strike)
        work = asyncio.create_task(self._operate_and_verify(operation))
        try:
            failures = [node.control.failure for node in scene.running]
            await asyncio.wait([work, *failures], return_when=asyncio.FIRST_COMPLETED)
            if fault == "lagging standby" and await self._has_halted(work):
                work.cancel()
                await scene.verify_halt()
                return []
            assert work.done(), f"a broker exited: {[one.result() for one in failures if one.done()]}"
            return work.result()
        finally:
            work.cancel()
            await asyncio.gather(work, return_exceptions=True)

    async def _has_halted(self, work):
        scene = self._scene

        async def is_halted():
            return (await scene.fetch("select state from ottla.cluster"))[0] == "halted"

        if any(node.control.failure.done() for node in (scene.victim, scene.survivor)):
            return await scene.wait(is_halted, "a broker exited without halting the cluster")
        return work.exception() is not None and await is_halted()

    async def _operate_and_verify(self, operation):
        scene = self._scene
        running = asyncio.ensure_future(anext(operation, None))
        try:
            await scene.wait(lambda: running.done() or scene.has_struck.is_set(), "the operation hangs")
            points = list(scene.link.points)
            if self._fault is None or self._step is None:
                scene.link.aim(None, None)
                await running
                return points if self._fault is None else None
            await scene.has_struck.wait()
            if self._fault == "pause":
                await scene.outlast_pause(running, self._step.connection)
            await scene.wait(running.done, "the operation hangs")
            await running
            await scene.verify()
            return points
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    async def _strike(self, step):
        self._step, scene = step, self._scene
        match self._fault:
            case "pause":
                count = len(scene.acknowledged)
                await scene.allow(lambda: len(scene.acknowledged) > count, scene.timing.before_pause)
                scene.link.pause()
            case "cut before":
                step.cut()
            case "cut after":
                await step.deliver_unanswered(scene.timing.patience)
                step.cut()
            case "refuse":
                step.refuse()
            case _:  # the primary commits the request by itself, and is then lost
                self._standby.link.cut()
                await step.deliver_unanswered(RESPONSE_SECONDS)
                await asyncio.to_thread(self._standby.take_over)
                scene.use_server(self._standby.server)
                step.cut()
        scene.has_struck.set()
