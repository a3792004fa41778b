"""PostgreSQL connections that reconnect, time out, and report a commit only if it is durable."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

import asyncpg

from ottla.cluster.database.connector import DRIVER_ERRORS, LIMIT_MARK, Connection, Connector, describe_error
from ottla.cluster.database.progress import Progress, find_working_processes
from ottla.cluster.database.schema import FORMAT_VERSION
from ottla.cluster.database.url import parse_database_url
from ottla.cluster.errors import ClusterError, DatabaseError, DatabaseFull, ServiceError
from ottla.cluster.limits import COMMAND_LIMITS, Limits
from ottla.health.waits import Waits
from ottla.system.timeouts import timeout_after

__all__ = ["Connection", "Database", "DatabaseSession"]

_RETRIED_WITHIN_SECONDS: Final = 5.0
_SLOWNESS_KEPT_SECONDS: Final = 600.0


class _Failure(NamedTuple):
    """The latest of a session's consecutive failures."""

    error: DatabaseError
    is_repeated: bool
    occurred_at: float


class Database:
    """The cluster's database. If the URL lists several hosts, connections go to the primary."""

    def __init__(self, url: str, format_version: int = FORMAT_VERSION, limits: Limits = COMMAND_LIMITS) -> None:
        """Leases are granted only while the cluster has this version. Raises `ClusterError` for a malformed URL."""
        self.limits = limits
        self.url = parsed = parse_database_url(url)
        self.on_commit: Callable[[float], None] = lambda seconds: None
        """Receives the duration of each fenced commit."""
        self.confirmed_commits = 0
        """Counts the commits that may have renewed the lease in passing, once the server has confirmed them."""
        self.trouble_count = 0
        """Rises whenever the use of a session is slow or fails."""
        self.waits = Waits()
        """A broker replaces this with its own."""
        self.name = parsed.name
        """The URL without credentials and parameters."""
        self.sessions: set[DatabaseSession] = set()
        """Those that have been used and not closed."""
        self.connector = Connector(parsed, format_version, limits)
        self._retried: dict[object, ServiceError] = {}
        self._host = self.connector.current_host
        self._inquiry: asyncio.Task[None] | None = None
        self._slowest_seconds = 0.0
        self._slow_at = -math.inf

    def session(self, *, is_background: bool = False) -> DatabaseSession:
        """Return a new session, which connects on first use. No client waits for one that `is_background`."""
        return DatabaseSession(self, is_background=is_background)

    async def connect(self) -> Connection:
        """Open a connection for a session. Raises as `Connector.connect` does."""
        connection = await self.connector.connect()
        if self._host != self.connector.current_host:
            self._host = self.connector.current_host
            for session in self.sessions:  # or each would wait for its own timeout
                session.interrupt("moving to another host")
        return connection

    async def find_primary(self) -> None:
        """Wait for all hosts, because only its successor reveals a former primary. Raises like `connect`."""
        (await self.connector.connect(asks_all=True)).terminate()
        self._host = self.connector.current_host

    @contextmanager
    def retrying(self, what: str) -> Iterator[Callable[[ServiceError], None]]:
        """Surround the attempts of a write that clients wait for. Yields a function that takes each attempt's error.

        The error counts as lasting until the block ends, even if other statements succeed between the attempts.
        `what` names the write for `Waits`.
        """
        write = object()
        try:
            with self.waits.begin(what, True, self.limits.awaited_seconds):
                yield lambda error: self._retried.update({write: error})
        finally:
            self._retried.pop(write, None)

    def lasting_failure(self) -> ServiceError | None:
        """Return the error of a write or a session that keeps retrying without success while clients wait for it."""
        of_sessions = (one.lasting_failure for one in self.sessions if not one.is_background)
        return next(filter(None, (*self._retried.values(), *of_sessions)), None)

    def note_slow_use(self, limit_seconds: float, seconds: float) -> None:
        """Ask the server which statements it is working on, because a session has waited this long."""
        self.trouble_count += 1
        if seconds >= limit_seconds:
            self.connector.suspect_host()
            self._slowest_seconds, self._slow_at = max(seconds, self.slowest_seconds), time.monotonic()
        if self._inquiry is None or self._inquiry.done():
            self._inquiry = asyncio.create_task(self._inquire())

    @property
    def slowest_seconds(self) -> float:
        """How long the slowest recent use of a session lasted, if progress took any beyond its limit."""
        return self._slowest_seconds if time.monotonic() - self._slow_at < _SLOWNESS_KEPT_SECONDS else 0.0

    async def _inquire(self) -> None:
        """Use a new connection, which also finds a new primary. Without an answer, the sessions time out."""
        with suppress(ClusterError, *DRIVER_ERRORS):
            connection = await self.connect()
            try:
                asked_at = time.monotonic()
                async with timeout_after(self.limits.ping_seconds):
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

    A read may see a commit that has not reached the standby. Act on it only after a later write in the same `use` or
    `transaction` block has committed.
    """

    def __init__(self, database: Database, *, is_background: bool) -> None:
        self.is_background = is_background
        self.database = database
        self.process_id: int | None = None
        """Of the server's process. A pooler announces another one to the driver."""
        self.progress: Progress | None = None
        """Of the current or latest use."""
        self._connection: Connection | None = None
        self._lock = asyncio.Lock()
        self._problem: str | None = None
        self._failure: _Failure | None = None
        self._used_at = -math.inf
        self._stated_seconds = database.connector.stated_seconds

    @property
    def lasting_failure(self) -> DatabaseError | None:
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
                self._failure = _Failure(error, self._failure is not None, time.monotonic())
                raise
            self._failure, self._used_at = None, time.monotonic()

    def use_briefly(self) -> AbstractAsyncContextManager[Connection]:
        """Like `use`, with a limit that is short enough to replace a dead connection before the lease expires."""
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
        """Close the connection, which rolls back an open transaction."""
        self.database.sessions.discard(self)
        self._disconnect()

    async def _live_connection(self) -> Connection:
        limits, connector = self.database.limits, self.database.connector
        if self._connection is not None and time.monotonic() - self._used_at >= limits.idle_seconds:
            with suppress(DatabaseError), self._guard(self._connection, limits.ping_seconds):
                await self._connection.execute("select")
        if self._connection is None or self._connection.is_closed():
            self.database.sessions.add(self)
            self._connection, self._stated_seconds = await self.database.connect(), connector.stated_seconds
            # The server may have closed it already.
            with self._guard(self._connection, connector.step_seconds):
                self._connection.add_log_listener(self._on_warning)
                self.process_id = await self._connection.fetchval("select pg_backend_pid()")
        return self._connection

    def _expected_seconds(self, timeout: float) -> int:
        """Other processes cannot see progress. If they end a slow transfer, its retry gets twice the time."""
        database = self.database
        return math.ceil(max(timeout, database.limits.statement_seconds, 2 * database.slowest_seconds))

    async def _state_limit(self, connection: Connection, seconds: int) -> None:
        """Tell other processes how long this one waits for a result. See `stalled_sessions.py`."""
        if seconds != self._stated_seconds:
            await connection.execute(
                f"select pg_advisory_lock_shared({LIMIT_MARK}, {seconds}), "
                f"pg_advisory_unlock_shared({LIMIT_MARK}, {self._stated_seconds})"
            )
            self._stated_seconds = seconds

    @contextmanager
    def _guard(self, connection: Connection, limit: float) -> Iterator[None]:
        self._problem = None
        database = self.database
        on_slow, on_timeout = partial(database.note_slow_use, limit), partial(self._on_timeout, limit)
        self.progress = progress = Progress(connection, limit, database.limits.work_seconds, on_slow, on_timeout)
        try:
            yield
            self._raise_problem()
        except BaseException as error:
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
        if problem := self._problem or fallback:
            raise DatabaseError(f"{self.database.name}: {problem}") from None

    def _on_timeout(self, timeout: float) -> None:
        self.database.connector.suspect_host()
        self.interrupt(f"no response within {timeout:g} s")

    def _on_warning(self, connection: Connection, message: asyncpg.PostgresLogMessage) -> None:
        if connection is self._connection:
            self._problem = message.message
