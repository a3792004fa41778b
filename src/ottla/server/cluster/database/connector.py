"""Finds the primary among a database's hosts, and gives each connection the settings that durability depends on."""

import asyncio
import math
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

import asyncpg

from ottla.server.cluster.database import name_lookup
from ottla.server.cluster.database.url import INVALID_URL, DatabaseUrl
from ottla.server.cluster.errors import ClusterError, DatabaseError
from ottla.server.cluster.limits import Limits

type Connection = asyncpg.Connection

SESSION_MARK: Final = int.from_bytes(b"ottla-s")
"""A shared advisory lock that tells Ottla's sessions from those of other programs."""
LIMIT_MARK: Final = int.from_bytes(b"ottl")
"""The first key of a shared advisory lock whose second key tells other processes how long a session is awaited."""
DRIVER_ERRORS: Final = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)

_SETTINGS: Final = {
    "search_path": "ottla",
    # Durability and fencing depend on these three, whatever the defaults of the server, the role or the URL are.
    "synchronous_commit": "on",
    "client_min_messages": "warning",
    "default_transaction_isolation": "read committed",
    # Sessions have their own timeouts.
    "statement_timeout": "0",
    # Connections that were abandoned in a network failure must not use up the server's slots for hours.
    "tcp_keepalives_idle": "30",
    "tcp_keepalives_interval": "10",
    "tcp_keepalives_count": "3",
}
_MAX_TIMEOUT_MS: Final = 2**31 - 1
UNAVAILABLE_FUNCTION: Final = (
    asyncpg.FeatureNotSupportedError,
    asyncpg.SyntaxOrAccessError,
    asyncpg.ObjectNotInPrerequisiteStateError,
)
_IS_READ_ONLY: Final = "current_setting('transaction_read_only')::boolean"
_BACKUP_PROGRAMS: Final = "'pg_basebackup', 'pg_receivewal', 'barman_streaming_backup', 'barman_receive_wal'"
HAS_STANDBY: Final = f"""exists (
    select from pg_stat_replication, lower(current_setting('synchronous_standby_names')) as names
    where coalesce(sync_state <> 'async', strpos(names, lower(application_name)) > 0
                   or (strpos(names, '*') > 0 and application_name not in ({_BACKUP_PROGRAMS}))))"""
"""Whether a server is connected that can confirm commits. Backups and other subscribers have rows there too.

An ordinary role sees only their names. If any name is accepted, backups are recognised by their default names.
"""
_LACKS_STANDBY: Final = f"""current_setting('synchronous_standby_names') <> '' and (
    not {HAS_STANDBY}
    or exists (select from pg_stat_activity where wait_event = 'SyncRep' and query_start < now() - interval '2 s'))"""
"""An ordinary role sees only the waits of its own sessions."""
_URL_ERRORS: Final = (ValueError, OverflowError, IndexError)
"""Their messages quote parts of the URL."""
_POOLING_ROUNDS: Final = 4
_FORMER: Final = "the server is a former primary"


class _Primary(NamedTuple):
    """Each promotion raises the timeline. It is empty if the URL has one host, or the server hides it."""

    connection: Connection
    system_id: int = 0
    timeline: str = ""
    lacks_standby: bool = False


class _WouldConnect(Exception):
    pass


class _OfflineLoop:
    """Stops asyncpg once it has read its arguments, for which it has no public function."""

    def create_future(self) -> asyncio.Future[None]:
        return asyncio.get_running_loop().create_future()

    async def create_connection(self, factory: object, host: str, port: int, **options: object) -> NoReturn:
        raise _WouldConnect if 0 <= port <= 0xFFFF else OverflowError

    def __getattr__(self, name: str) -> NoReturn:
        """Any other use ends the check too, so that a later asyncpg cannot keep a broker from starting."""
        raise _WouldConnect


class Connector:
    """Opens connections, starting with the host that last gave one."""

    def __init__(self, url: DatabaseUrl, format_version: int, limits: Limits) -> None:
        self.current_host = 0
        self.former_primaries: list[str] = []
        """The URLs of the hosts that also acted as primaries when all were asked."""
        self.step_seconds = url.connect_seconds * limits.stretch if url.connect_seconds else limits.connect_seconds
        self.stated_seconds = math.ceil(limits.statement_seconds)
        """What a new connection states under `LIMIT_MARK`."""
        self._url = url
        self._limits = limits
        self._set_up_statements = (
            f"{_set_statements(limits)} set ottla.format_version = {format_version}; "
            f"select pg_advisory_lock_shared({SESSION_MARK}), "
            f"pg_advisory_lock_shared({LIMIT_MARK}, {self.stated_seconds})"
        )
        self._hosts_with_own_sessions: set[int] = set()
        self._is_suspect = False
        self._timelines: dict[int, str] = {}
        """The latest of each installation. A new one, as pg_upgrade creates, counts from 1 again."""

    @property
    def current_name(self) -> str:
        return self._url.host_names[self.current_host]

    def suspect_host(self) -> None:
        """Try the other hosts first. A primary whose standby was promoted accepts connections but never commits."""
        self._is_suspect = True

    async def check_url(self) -> None:
        """Have the driver read the URL and the files that it names, without connecting. Raises as `connect`."""
        for url in self._url.host_urls:
            try:
                with suppress(_WouldConnect):
                    await asyncpg.connect(url, loop=_OfflineLoop(), target_session_attrs="any")
            except DRIVER_ERRORS as error:
                raise DatabaseError(f"cannot connect to {self._url.name}: {describe_error(error)}") from None
            except _URL_ERRORS:
                raise ClusterError(INVALID_URL) from None

    async def connect(self, *, asks_all: bool = False) -> Connection:
        """Connect to the first primary that responds and is not known to be replaced, or with `asks_all` to the latest.

        Raises `DatabaseError`, or `ClusterError` for invalid URL parameters or an unsuitable pooler.
        """
        untried = sorted(
            range(len(self._url.host_urls)), key=lambda host: host != self.current_host, reverse=self._is_suspect
        )
        attempts: dict[int, asyncio.Task[_Primary]] = {}
        try:
            while untried or not all(attempt.done() for attempt in attempts.values()):
                while untried:
                    host = untried.pop(0)
                    attempts[host] = asyncio.create_task(self._connect_to(host))
                    if not asks_all:
                        break
                pending = [attempt for attempt in attempts.values() if not attempt.done()]
                until = asyncio.ALL_COMPLETED if asks_all else asyncio.FIRST_COMPLETED
                timeout = None if asks_all else self._limits.next_host_seconds
                await asyncio.wait(pending, timeout=timeout, return_when=until)
                primaries, reasons = self._judge(attempts)
                if primaries:
                    host = min(primaries, key=lambda one: primaries[one].lacks_standby)
                    if asks_all:
                        self.former_primaries = [self._url.host_urls[one] for one in reasons if reasons[one] == _FORMER]
                    self.current_host, self._is_suspect = host, False
                    return attempts.pop(host).result().connection
        finally:
            for attempt in attempts.values():
                attempt.cancel()
                attempt.add_done_callback(_discard)
        raise DatabaseError(f"cannot connect to {self._url.name}: {'; '.join(reasons[one] for one in sorted(reasons))}")

    def _judge(self, attempts: dict[int, asyncio.Task[_Primary]]) -> tuple[dict[int, _Primary], dict[int, str]]:
        """Return the usable hosts among the finished attempts, and why the others are not."""
        primaries, reasons = {}, {}
        for host, attempt in attempts.items():
            if attempt.done():
                try:
                    primary = attempt.result()
                except DatabaseError as error:
                    reasons[host] = str(error)
                    continue
                if primary.timeline < self._timelines.get(primary.system_id, ""):
                    reasons[host] = _FORMER
                else:
                    primaries[host] = primary
        return primaries, reasons

    async def _connect_to(self, host: int) -> _Primary:
        try:
            connection = await self._open(host)
            try:
                await self._check_pooling(host, connection)
                async with asyncio.timeout(self.step_seconds):
                    return await self._set_up(connection)
            except BaseException:
                connection.terminate()
                raise
        except DRIVER_ERRORS as error:
            raise DatabaseError(describe_error(error)) from None
        except _URL_ERRORS:
            raise ClusterError(INVALID_URL) from None
        except AttributeError:  # raised inside asyncpg
            raise DatabaseError("the connection was closed") from None

    async def _open(self, host: int) -> Connection:
        return await name_lookup.connect(
            self._url.host_urls[host], lookup_seconds=self._limits.lookup_seconds, connect_seconds=self.step_seconds
        )

    async def _check_pooling(self, host: int, connection: Connection) -> None:
        """Refuse a pooler that shares server sessions, before any setting can reach its other clients."""
        if host in self._hosts_with_own_sessions:
            return
        other = await self._open(host)
        try:
            if not await _have_own_sessions(connection, other, self.step_seconds):
                raise ClusterError(
                    f"{self._url.host_names[host]} is a pooler in transaction or statement mode, which loses the "
                    "settings that make commits durable; use pool_mode=session, or connect to PostgreSQL directly"
                )
        finally:
            other.terminate()
        self._hosts_with_own_sessions.add(host)

    async def _set_up(self, connection: Connection) -> _Primary:
        await connection.execute(self._set_up_statements)
        # A read-only role can still inspect a cluster, but a host that was made read-only must yield to the others.
        is_alone = len(self._url.host_urls) == 1
        if await _holds(connection, "pg_is_in_recovery()"):
            raise DatabaseError("the server is not the primary")
        if is_alone:
            return _Primary(connection)
        if await _holds(connection, _IS_READ_ONLY):
            raise DatabaseError("the server is read-only")
        system_id, timeline = 0, ""
        with suppress(*UNAVAILABLE_FUNCTION):  # some managed services hide their WAL
            ((system_id, timeline),) = await connection.fetch(
                "select system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8) from pg_control_system()"
            )
            self._timelines[system_id] = max(timeline, self._timelines.get(system_id, ""))
        return _Primary(connection, system_id, timeline, await is_standby_missing(connection))


def _set_statements(limits: Limits) -> str:
    """Return the settings as statements, because a pooler rejects or silently drops startup parameters."""
    timeouts = {
        # A paused broker must release its lease row, or it could not be fenced. See also `stalled_sessions.py`.
        "idle_in_transaction_session_timeout": limits.stall_seconds,
        # Abandoned statements must not pile up behind a commit that waits for a standby.
        "lock_timeout": limits.lock_seconds,
        # Keepalives do not apply while a result is unsent, and its snapshot would stop all vacuuming for 15 minutes.
        "tcp_user_timeout": limits.work_seconds,
    }
    values = {name: f"{min(round(seconds * 1000), _MAX_TIMEOUT_MS)}ms" for name, seconds in timeouts.items()}
    return "".join(f"set {name} = '{value}';" for name, value in (_SETTINGS | values).items())


async def is_standby_missing(connection: Connection) -> bool:
    """Return whether commits wait for a synchronous standby that is not connected or does not respond."""
    with suppress(*UNAVAILABLE_FUNCTION):
        return await _holds(connection, _LACKS_STANDBY)
    return False


async def _have_own_sessions(first: Connection, second: Connection, step_seconds: float) -> bool:
    """Return False if a pooler shares server sessions between connections, or moves a connection between them."""
    async with asyncio.timeout(step_seconds):
        unnamed = await first.prepare("select pg_backend_pid()", name="")  # a named one would stay in the session
        is_first = f"pg_backend_pid() = {await unnamed.fetchval():d}"
    for _ in range(_POOLING_ROUNDS):
        async with asyncio.timeout(step_seconds):
            if not await _holds(first, is_first) or await _holds(second, is_first):
                return False
    return True


def describe_error(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, asyncpg.TooManyConnectionsError):
        return f"{error} (a lost synchronous standby can cause this, because waiting commits keep their connections)"
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    return str(error).partition("\n")[0] or type(error).__name__


async def _holds(connection: Connection, condition: str) -> bool:
    """Evaluate a condition without a prepared statement, so that it works through any pooler."""
    return bool(await connection.execute(f"select where {condition}") == "SELECT 1")


def _discard(attempt: asyncio.Task[_Primary]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().connection.terminate()
