"""PostgreSQL connections that reconnect, time out, and report a commit only if it is durable."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, TypeAlias

import asyncpg

from ottla.cluster.errors import ClusterError, DatabaseError

Connection: TypeAlias = asyncpg.Connection

TIMEOUT_SECONDS: Final = 10.0
CONNECT_SECONDS: Final = 5.0

_SERVER_SETTINGS: Final = {
    "application_name": "ottla",
    "search_path": "ottla",
    # Durability and fencing depend on these three, whatever the server's defaults are.
    "synchronous_commit": "on",
    "client_min_messages": "warning",
    "default_transaction_isolation": "read committed",
    # A paused broker must release its lease row, or it could not be fenced.
    "idle_in_transaction_session_timeout": "5s",
    # Abandoned statements must not pile up behind a commit that waits for a standby.
    "lock_timeout": "8s",
}
_HOST: Final = r"(?:\[[\w:.%]+\]|[\w.%-]*)(?::\d{1,5})?"
_URL: Final = rf"postgres(?:ql)?://(?:[^@/?#]*@)?(?P<address>{_HOST}(?:,{_HOST})*(?:/[\w.%$+-]*)?)(?:\?[^@#]*)?"
_INVALID_URL: Final = (
    "ottla.cluster.database is not a valid URL; expected postgresql://USER:PASSWORD@HOST:PORT/DATABASE, with special "
    "characters percent-encoded"
)
_FAILURES: Final = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


class Database:
    """The cluster's database. If the URL lists several hosts, connections go to the primary."""

    def __init__(self, url: str) -> None:
        """Raises `ClusterError` for a malformed URL."""
        match = re.fullmatch(_URL, url)
        if match is None:
            raise ClusterError(_INVALID_URL)
        self.on_commit: Callable[[float], None] = lambda seconds: None
        """Receives the duration of each fenced commit."""
        self.name = f"postgresql://{match['address']}"
        """The URL without credentials and parameters."""
        self._url = url
        self._connections: set[Connection] = set()

    def session(self) -> Session:
        """Return a new session, which connects on first use."""
        return Session(self)

    async def connect(self) -> Connection:
        """Open a connection for a session. Raises `DatabaseError`, or `ClusterError` for invalid URL parameters."""
        try:
            connection = await asyncpg.connect(
                self._url, timeout=CONNECT_SECONDS, server_settings=_SERVER_SETTINGS, target_session_attrs="primary"
            )
        except _FAILURES as error:
            raise DatabaseError(f"cannot connect to {self.name}: {_describe(error)}") from None
        except (ValueError, OverflowError, IndexError):  # their messages quote parts of the URL
            raise ClusterError(_INVALID_URL) from None
        self._connections.add(connection)
        connection.add_termination_listener(self._connections.discard)
        return connection

    def close(self) -> None:
        """Close the connections of all sessions."""
        while self._connections:
            self._connections.pop().terminate()


class Session:
    """One connection, used by one task at a time and replaced after any failure.

    A read may see a commit that has not reached the standby. Act on it only after a later write in the same `use` or
    `transaction` block has committed.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._connection: Connection | None = None
        self._lock = asyncio.Lock()
        self._problem: str | None = None

    @asynccontextmanager
    async def use(self, timeout: float = TIMEOUT_SECONDS) -> AsyncIterator[Connection]:
        """Lend the connection, on which each statement commits by itself. Any exception closes it.

        Raises:
            DatabaseError: A statement failed, the block exceeded `timeout` seconds, or the server sent a warning, as
                it does for a commit that was not replicated. The outcome of writes is then unknown.
        """
        async with self._lock:
            if self._connection is None or self._connection.is_closed():
                self._connection = await self._database.connect()
                self._connection.add_log_listener(self._on_warning)
            self._problem = None
            timer = asyncio.get_running_loop().call_later(timeout, self._on_timeout, timeout)
            try:
                yield self._connection
                self._raise_problem()
            except BaseException as error:
                self.close()
                if isinstance(error, _FAILURES):
                    self._raise_problem(_describe(error))
                raise
            finally:
                timer.cancel()

    @asynccontextmanager
    async def transaction(
        self, timeout: float = TIMEOUT_SECONDS, *, is_snapshot: bool = False
    ) -> AsyncIterator[Connection]:
        """Like `use`, in one transaction. With `is_snapshot`, all its reads see the same state."""
        async with self.use(timeout) as connection:
            await connection.execute("begin isolation level repeatable read" if is_snapshot else "begin")
            yield connection
            await connection.execute("commit")

    def close(self) -> None:
        """Close the connection, which rolls back an open transaction."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    def _raise_problem(self, fallback: str | None = None) -> None:
        if problem := self._problem or fallback:
            raise DatabaseError(f"{self._database.name}: {problem}") from None

    def _on_warning(self, connection: Connection, message: asyncpg.PostgresLogMessage) -> None:
        if connection is self._connection:
            self._problem = message.message

    def _on_timeout(self, timeout: float) -> None:
        self._problem = f"no response within {timeout:g} s"
        self.close()


def _describe(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    return str(error).partition("\n")[0] or type(error).__name__
