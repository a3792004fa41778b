"""PostgreSQL connections that reconnect, time out, and report a commit only if it is durable.

A process has one `Database`. Each of its tasks, such as the one that commits records or the one that renews the lease,
has a `DatabaseSession`. A session lends its connection for a block of statements, which is called a *use*:

    async with session.use() as connection:
        await connection.execute(...)

If a use fails, the session closes its connection, and the next use opens a new one. A session never repeats a
statement, because a write may have taken effect although its response was lost. Only the caller can find that out.

## When a commit is durable

PostgreSQL first makes a commit on the primary, and then waits until the synchronous standby has it. In between, a
failover of the database would lose the commit. There are two ways to mistake such a commit for a durable one.

The first is a warning. If the wait for the standby is cancelled, for example by an operator, PostgreSQL reports success
and only adds a warning. So any warning makes a use fail when its block ends, although no statement has failed.

The second is a read. Suppose that a broker relied on one:

1. The broker commits records, and its connection breaks before the response arrives.
2. On a new connection, the broker reads that its commit is there. So it acknowledges the records to their producer.
3. The primary dies before the standby has received the commit. The standby is promoted, and the records are gone.

A session cannot prevent this, so its callers follow a rule: *after a read, commit a write before acting on the read.*
The standby receives commits in order, so once a write is confirmed, the standby has all that the read could see. The
write must be in the same use as the read. A later use may connect to the promoted standby, where the write would
succeed although the commit that was read is gone.

## Slow or dead

A connection can die without an error, as when a firewall drops its packets. So each use has a time limit. But if a slow
statement were ended at that limit, its retry would be just as slow, and would be ended too. So the limit counts only
the time without *progress* (see `progress.py`). Take a use with a limit of 10 s:

1. After each third of the limit, `Progress` checks whether bytes have moved on the connection. If so, the 10 s begin
   again.
2. At each check, `Database.note_slow_use` also asks the server, on a new connection, whether it is still working on the
   statement. That keeps the use alive too, but only until it has lasted for `Limits.work_seconds`. A wait for a lock
   counts as work, until the server fails the statement after `Limits.lock_seconds`.
3. After 10 s with neither sign, `_on_timeout` closes the connection, and the use raises `DatabaseError`.

## The locks of an abandoned connection

Closing a connection rolls back its transaction, but only if the server learns of the close. If packets vanish, the
transaction keeps its locks, and would block the retry and other brokers. A session cannot help that, so others end the
transaction after `Limits.stall_seconds`. The server does so if the transaction is idle, because `connector.py` sets a
timeout. Another Ottla process does so if the server is stuck in the middle of a request (`stalled_sessions.py`).

## A failover of the database

A former primary may keep its connections open and never confirm a commit. So after a use has outlasted its limit, new
connections try the URL's other hosts first. As soon as one of them reaches another primary, `Database.connect`
interrupts all sessions. Their current uses fail at once, and their next uses connect to the new primary.

`connector.py` passes over standbys, so a session never connects to one. But a session cannot tell whether the new
primary has all confirmed commits. The broker finds that out from what it reads, and halts the cluster if commits are
missing (`control/halt.py`).

## What the broker's health checks see

One failure is normal, since connections break now and then. A failure is *lasting* if it goes on while clients wait.
`control/monitor.py` asks `Database.lasting_failure` for such a failure, and judges whether the broker can still lead.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

import asyncpg

from ottla.common.health.waits import Waits
from ottla.server.cluster.database.connector import DRIVER_ERRORS, LIMIT_MARK, Connection, Connector, describe_error
from ottla.server.cluster.database.progress import Progress, find_working_processes
from ottla.server.cluster.database.schema import FORMAT_VERSION
from ottla.server.cluster.database.url import parse_database_url
from ottla.server.cluster.errors import ClusterError, DatabaseError, DatabaseFull, ServiceError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits

__all__ = ["Connection", "Database", "DatabaseSession"]

_RETRIED_WITHIN_SECONDS: Final = 5.0
"""If a session is not used again for this long after a failure, its caller is taken to have given up."""
_SLOWNESS_KEPT_SECONDS: Final = 600.0
"""How long `Database.slowest_seconds` remembers a slow use."""


class _Failure(NamedTuple):
    """The latest of a session's consecutive failures."""

    error: DatabaseError
    is_repeated: bool
    """Whether the use before it had failed too."""
    occurred_at: float


class Database:
    """The cluster's database. If the URL lists several hosts, connections go to the primary."""

    def __init__(self, url: str, format_version: int = FORMAT_VERSION, limits: Limits = COMMAND_LIMITS) -> None:
        """Raises `ClusterError` for a malformed URL.

        Each connection tells the server its `format_version`, and gets a lease only while the cluster has that version.
        """
        self.limits = limits
        self.url = parsed = parse_database_url(url)
        self.on_commit: Callable[[float], None] = lambda seconds: None
        """Receives the duration of each commit that `data/writer.py` makes."""
        self.confirmed_commits = 0
        """How many commits the server has confirmed that may also have renewed the lease. See `control/serving.py`."""
        self.trouble_count = 0
        """Rises whenever a use is slow or fails. The monitor then probes the database sooner."""
        self.waits = Waits()
        """Shows an operator what hangs. A broker replaces this with the `Waits` that its health checks read."""
        self.name = parsed.name
        """The URL without credentials and parameters."""
        self.sessions: set[DatabaseSession] = set()
        """The sessions that have been used and not closed."""
        self.connector = Connector(parsed, format_version, limits)
        self._retried: dict[object, ServiceError] = {}  # the latest error of each block of `retrying`
        self._host = self.connector.current_host  # the host of the sessions' connections
        self._inquiry: asyncio.Task[None] | None = None  # one question to the server serves all slow sessions
        self._slowest_seconds = 0.0
        self._slow_at = -math.inf

    def session(self, *, is_background: bool = False) -> DatabaseSession:
        """Return a new session, which connects on first use.

        Pass `is_background` if no client waits for the session's work. Its failures then never count as lasting.
        """
        return DatabaseSession(self, is_background=is_background)

    async def connect(self) -> Connection:
        """Open a connection for a session. Raises as `Connector.connect` does."""
        connection = await self.connector.connect()
        if self._host != self.connector.current_host:
            self._host = self.connector.current_host
            # The other sessions are still connected to the former primary. Each would wait there for its own timeout.
            # The session that is connecting is interrupted too, to no effect: its next `_guard` forgets the problem.
            for session in self.sessions:
                session.interrupt("moving to another host")
        return connection

    async def find_primary(self) -> None:
        """Ask all hosts which of them is the latest primary. Raises like `connect`.

        The first host that responds is not enough for a starting process. A former primary that has come back looks
        like a primary, and is revealed only by the higher timeline number of its successor.
        """
        (await self.connector.connect(asks_all=True)).terminate()
        self._host = self.connector.current_host

    @contextmanager
    def retrying(self, what: str) -> Iterator[Callable[[ServiceError], None]]:
        """Surround the attempts of a write that clients wait for. Yields a function that takes each attempt's error.

        The error counts as lasting until the block ends. A session's own count of failures would miss it: if a commit
        always fails, but the small query about its outcome always succeeds, no two uses in a row fail.
        `what` names the write for `Waits`.
        """
        write = object()
        try:
            with self.waits.begin(what, is_awaited=True, limit_seconds=self.limits.awaited_seconds):
                yield lambda error: self._retried.update({write: error})
        finally:
            self._retried.pop(write, None)

    def lasting_failure(self) -> ServiceError | None:
        """Return the error of a write or a session that keeps retrying without success while clients wait for it."""
        if self._retried:
            return next(iter(self._retried.values()))
        for session in self.sessions:
            if not session.is_background and (failure := session.lasting_failure) is not None:
                return failure
        return None

    def note_slow_use(self, limit_seconds: float, seconds: float) -> None:
        """Ask the server which statements it is working on, because a use has lasted for `seconds` so far."""
        self.trouble_count += 1
        if seconds >= limit_seconds:  # only its progress has kept the use from timing out
            self.connector.suspect_host()
            self._slowest_seconds = max(seconds, self.slowest_seconds)
            self._slow_at = time.monotonic()
        if self._inquiry is None or self._inquiry.done():
            self._inquiry = asyncio.create_task(self._inquire())

    @property
    def slowest_seconds(self) -> float:
        """The duration of the slowest recent use that outlasted its limit, or 0 if there was none."""
        return self._slowest_seconds if time.monotonic() - self._slow_at < _SLOWNESS_KEPT_SECONDS else 0.0

    async def _inquire(self) -> None:
        """Note progress for each session whose statement the server is working on.

        The question needs a new connection, since the slow one is busy. If there is a new primary, connecting finds it.
        If the question fails, no progress is noted, and the slow uses time out.
        """
        with suppress(ClusterError, *DRIVER_ERRORS):
            connection = await self.connect()
            try:
                asked_at = time.monotonic()
                async with asyncio.timeout(self.limits.ping_seconds):
                    working = await find_working_processes(connection)
            finally:
                connection.terminate()
            for session in self.sessions:
                if session.process_id in working and session.progress is not None:
                    session.progress.working_at = asked_at

    def close(self) -> None:
        """Close the connections of all sessions."""
        if self._inquiry is not None:
            self._inquiry.cancel()
        for session in list(self.sessions):
            session.close()


class DatabaseSession:
    """One connection, used by one task at a time and replaced after any failure.

    A read may see a commit that a failover of the database would lose. So act on a read only after a later write in the
    same `use` or `transaction` block has committed. The top of the module tells what goes wrong otherwise.
    """

    def __init__(self, database: Database, *, is_background: bool) -> None:
        self.is_background = is_background
        self.database = database
        self.process_id: int | None = None
        """The server's process for this connection. It is queried, because a pooler tells the driver a made-up id."""
        self.progress: Progress | None = None
        """Watches the current use, or has watched the latest."""
        self._connection: Connection | None = None
        self._lock = asyncio.Lock()
        self._problem: str | None = None
        """Why the current use must fail: a warning, a timeout or an interruption. A callback learns of these, and
        cannot raise in the task that uses the session. So `_guard` raises for it."""
        self._failure: _Failure | None = None
        self._used_at = -math.inf  # the end of the last successful use
        self._stated_seconds = database.connector.stated_seconds  # see `_state_limit`

    @property
    def lasting_failure(self) -> DatabaseError | None:
        """The latest error, if the last two uses have failed and the caller is still trying."""
        failure = self._failure
        if failure is None or not failure.is_repeated:
            return None
        is_retried = self._lock.locked() or time.monotonic() - failure.occurred_at < _RETRIED_WITHIN_SECONDS
        return failure.error if is_retried else None

    @asynccontextmanager
    async def use(self, timeout: float | None = None) -> AsyncIterator[Connection]:
        """Lend the connection, on which each statement commits by itself. Any exception closes it.

        Raises:
            DatabaseError: A statement failed, the block made no progress for `timeout` seconds (by default
                `Limits.statement_seconds`), or the server sent a warning, as for a commit that was not replicated. The
                outcome of writes is then unknown.
        """
        timeout = timeout or self.database.limits.statement_seconds
        async with self._lock:
            try:
                connection = await self._live_connection()
                with self._guard(connection, timeout):
                    await self._state_limit(connection, self._expected_seconds(timeout))
                    yield connection
            except DatabaseError as error:
                self.database.trouble_count += 1
                self._failure = _Failure(error, is_repeated=self._failure is not None, occurred_at=time.monotonic())
                raise
            self._failure = None
            self._used_at = time.monotonic()

    def use_briefly(self) -> AbstractAsyncContextManager[Connection]:
        """Like `use`, for small statements whose dead connection must be noticed within seconds."""
        return self.use(self.database.limits.query_seconds)

    def use_patiently(self) -> AbstractAsyncContextManager[Connection]:
        """Like `use`, for statements that read many rows."""
        return self.use(self.database.limits.long_query_seconds)

    @asynccontextmanager
    async def transaction(
        self, timeout: float | None = None, *, is_snapshot: bool = False
    ) -> AsyncIterator[Connection]:
        """Like `use`, in one transaction. With `is_snapshot`, all its reads see the same state."""
        async with self.use(timeout) as connection:
            await connection.execute("begin isolation level repeatable read" if is_snapshot else "begin")
            yield connection
            await connection.execute("commit")

    async def probe(self, size_bytes: int, timeout: float | None = None) -> None:
        """Send this much and receive it back. A link may pass small packets and lose large ones. Raises as `use`."""
        async with self.use(timeout) as connection:
            await connection.fetchval("select $1::bytea", bytes(size_bytes))

    def interrupt(self, reason: str) -> None:
        """Close the connection, and fail the block that is using it."""
        self._problem = reason
        self._disconnect()

    def close(self) -> None:
        """Close the connection. An open transaction is never committed."""
        self.database.sessions.discard(self)
        self._disconnect()

    async def _live_connection(self) -> Connection:
        """Return the session's connection, or a new one if there is none or it has died."""
        limits, connector = self.database.limits, self.database.connector
        if self._connection is not None and time.monotonic() - self._used_at >= limits.idle_seconds:
            # A firewall may have dropped the idle connection. The caller's write would then wait out its whole limit,
            # and have an unknown outcome. A ping has a short limit, and if it fails, `_guard` closes the connection.
            with suppress(DatabaseError), self._guard(self._connection, limits.ping_seconds):
                await self._connection.execute("select")
        if self._connection is None or self._connection.is_closed():
            self.database.sessions.add(self)
            self._connection = await self.database.connect()
            self._stated_seconds = connector.stated_seconds
            # Even adding a listener needs the guard, because it raises if the server has closed the connection already.
            with self._guard(self._connection, connector.step_seconds):
                self._connection.add_log_listener(self._on_warning)
                self.process_id = await self._connection.fetchval("select pg_backend_pid()")
        return self._connection

    def _expected_seconds(self, timeout: float) -> int:
        """Return the time that `_state_limit` asks other processes to allow for a use.

        Other processes cannot see this one's progress. On a slow link, they may end a session that is still receiving
        a large result. If the retry asked for the same time, they would end it too. So it asks for twice as long as
        the slowest recent use has lasted.
        """
        database = self.database
        return math.ceil(max(timeout, database.limits.statement_seconds, 2 * database.slowest_seconds))

    async def _state_limit(self, connection: Connection, seconds: int) -> None:
        """Tell other processes how long this one may take to receive a result.

        If this process is paused in the middle of a result, its snapshot keeps the database from being vacuumed. So
        other processes end the session after that time (`stalled_sessions.py`). The time is published as the key of an
        advisory lock, which they can read in `pg_locks`, and which disappears with the connection.
        """
        if seconds != self._stated_seconds:
            await connection.execute(
                f"select pg_advisory_lock_shared({LIMIT_MARK}, {seconds}), "
                f"pg_advisory_unlock_shared({LIMIT_MARK}, {self._stated_seconds})"
            )
            self._stated_seconds = seconds

    @contextmanager
    def _guard(self, connection: Connection, limit: float) -> Iterator[None]:
        """Give a block a time limit, close the connection if the block fails, and translate the driver's errors."""
        self._problem = None
        database = self.database
        on_slow, on_timeout = partial(database.note_slow_use, limit), partial(self._on_timeout, limit)
        self.progress = progress = Progress(connection, limit, database.limits.work_seconds, on_slow, on_timeout)
        try:
            yield
            self._raise_problem()  # after a warning, all statements have succeeded, but the use must fail
        except BaseException as error:
            # Any exception closes the connection, even a cancellation or the caller's own error. It may have left a
            # transaction open, and the next use would then run inside that transaction and commit nothing.
            was_closed = connection.is_closed()
            self._disconnect()
            if isinstance(error, asyncpg.DiskFullError):
                raise DatabaseFull(f"{self.database.name} is full ({describe_error(error)}); add space") from None
            if isinstance(error, DRIVER_ERRORS):
                self._raise_problem(describe_error(error))
            # asyncpg raises arbitrary errors if the connection closes between two steps of a query.
            if was_closed and isinstance(error, Exception) and not isinstance(error, ClusterError):
                self._raise_problem("the connection was closed")
            raise
        finally:
            progress.stop()

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    def _raise_problem(self, fallback: str | None = None) -> None:
        """Raise for `_problem`, or else for `fallback`. After a timeout, the driver knows only of a closed socket."""
        if problem := self._problem or fallback:
            raise DatabaseError(f"{self.database.name}: {problem}") from None

    def _on_timeout(self, timeout: float) -> None:
        self.database.connector.suspect_host()
        self.interrupt(f"no response within {timeout:g} s")

    def _on_warning(self, connection: Connection, message: asyncpg.PostgresLogMessage) -> None:
        """Fail the current use. Mere notices do not arrive here, because `connector.py` turns them off."""
        if connection is self._connection:  # a late warning from a replaced connection must not fail the current use
            self._problem = message.message
