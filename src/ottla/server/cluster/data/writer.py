"""Fenced, numbered commits: the only way in which a broker changes a stored log.

Each commit locks the broker's lease row, and proceeds if the row is not fenced and the commit has the next number. The
lock orders it with a concurrent fence, and the number makes it safe to send again.

A WAL row carries its number itself, so a commit of several rows takes as many numbers. Updating the lease row instead
would leave a row version per commit, all of which every later commit must visit while a backup holds its snapshot. A
trigger brings `lease.seq` up to date on any update.

A renewal and a commit lock the same row, so with a slow database each would take twice as long if they took turns.
Commits therefore renew the lease themselves: a WAL row whenever that is due, and the others always.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from time import perf_counter
from typing import Final, NamedTuple
from uuid import UUID

from ottla.server.cluster.data.commit_watch import CommitWatch
from ottla.server.cluster.data.tasks import LoggedBackoff
from ottla.server.cluster.data.wal import RUN_BYTES
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import ClusterError, CommitsLost, DatabaseError, DatabaseFull, LeaseLost
from ottla.server.cluster.services import Services
from ottla.server.cluster.store.database_store import has_object
from ottla.server.cluster.store.interface import StoredObject

PAUSE_FACTOR: Final = 3
"""Packing gives way to commits: it pauses this many times as long as it ran."""

_FENCE: Final = """with held as (
    select id from lease where id = $1 and not fenced and last_commit(id, seq) = $2::bigint - 1 for no key update)"""
"""Begins every commit. Whatever follows takes its rows from `held`, and so has no effect if that is empty."""
_RENEW: Final = "update lease set beat = beat + 1 from held where lease.id = held.id"
_INSERT: Final = """insert into wal select id, $2 + place - 1, directory, key, case when key is null then $5::bytea end
    from held, unnest($3::bytea[], $4::text[]) with ordinality as new (directory, key, place)
    on conflict do nothing returning seq"""
"""The inline bytes are in no array, which the server would copy and might spill to its disk."""
_APPEND: Final = f"{_FENCE} {_INSERT}"
_RENEW_AND_APPEND: Final = f"{_FENCE}, renewed as ({_RENEW}) {_INSERT}"
_ADVANCE: Final = f"""{_FENCE} update lease set seq = $2, object_floor = $3, beat = beat + 1
    from held where lease.id = held.id returning seq"""
_CONFIRM: Final = "select id from lease where id = $1 and not fenced and last_commit(id, seq) >= $2 for no key update"
"""A row lock is logged and replicated like any other write."""
_TOUCH: Final = "update lease set seq = seq where id = $1 returning seq, fenced"
"""A read could see a commit that the standby lacks. This update waits until everything before it is replicated."""
_CAUSES: Final = "was an asynchronous standby promoted, or a backup restored?"


class WalRow(NamedTuple):
    directory: bytes
    payload: bytes | StoredObject


class LeaseWriter:
    """Commits one change at a time and retries it until its outcome is known.

    Commits raise `LeaseLost`, `CommitsLost` or another `ClusterError` that ends the lease. They may be cancelled only
    when the lease is abandoned.
    """

    def __init__(self, services: Services, lease: UUID, watch: CommitWatch) -> None:
        self.lease = lease
        self.confirmed_seq = 0
        self.appended_runs = 0
        self.inline_bytes = 0
        self.direct_bytes = 0
        """Of the records that were committed by sealing them, without a WAL row."""
        self._services = services
        self._watch = watch
        self._session = services.database.session()
        self._lock = asyncio.Lock()
        self._change_turn = asyncio.Lock()
        """Lets one change at a time wait for `_lock`, so that records never queue behind several."""
        self._next_object = 0
        self._open_objects: set[int] = set()
        self._renewal_seconds = services.database.limits.renewal_seconds
        self._renewed_at = perf_counter()
        self._last_commit_seconds = 0.0
        self._commit_started_at = math.inf

    @property
    def commit_seconds(self) -> float:
        """How long the latest commit took, or the current one if that has already taken longer."""
        return max(self._last_commit_seconds, perf_counter() - self._commit_started_at)

    @contextmanager
    def new_object(self) -> Iterator[str]:
        """Reserve an object key. The collector spares the object until the block ends; commit it before that."""
        number = self._next_object
        self._next_object += 1
        self._open_objects.add(number)
        try:
            yield self._services.object_key(self.lease, number)
        finally:
            self._open_objects.remove(number)

    @property
    def object_floor(self) -> int:
        return min(self._open_objects, default=self._next_object)

    async def append(self, rows: Sequence[WalRow]) -> None:
        """Commit WAL rows together, of which at most one is inline. Calls must not overlap."""
        directories = [row.directory for row in rows]
        keys = [None if isinstance(row.payload, bytes) else row.payload.key for row in rows]
        uploads = [row.payload for row in rows if not isinstance(row.payload, bytes)]
        inline = b"".join(row.payload for row in rows if isinstance(row.payload, bytes))

        async def attempt(seq: int) -> bool:
            async with self._session.use() as connection:
                for upload in uploads:
                    await self._check_upload(connection, upload)
                return bool(await connection.fetch(self._next_append(), self.lease, seq, directories, keys, inline))

        async def commit() -> None:
            async with self._lock:
                await self._commit(attempt, len(rows))

        with self._watch.timing():
            await self._retry_while_full(commit)
        self.appended_runs += sum(map(len, directories)) // RUN_BYTES
        self.inline_bytes += len(inline)

    async def change(
        self,
        statements: Callable[[Connection], Awaitable[None]],
        is_valid: Callable[[], bool] = lambda: True,
        *,
        upload: StoredObject | None = None,
    ) -> bool:
        """Commit a transaction if `is_valid` still holds when its turn comes. Returns whether it did.

        `upload` is the new object that the statements name, if any.
        """

        async def attempt(seq: int) -> bool:
            async with self._session.transaction() as connection:
                if not await connection.fetch(_ADVANCE, self.lease, seq, self.object_floor):
                    return False
                await self._check_upload(connection, upload)
                await statements(connection)
            return True

        async def commit() -> bool:
            async with self._change_turn, self._lock:
                if not is_valid():
                    return False
                with self._watch.timing():  # records wait behind this commit
                    await self._commit(attempt)
                return True

        return await self._retry_while_full(commit)

    @asynccontextmanager
    async def giving_way(self, *, unless: Callable[[], bool]) -> AsyncIterator[None]:
        """Surround a step of packing, and pause afterwards if it competed with commits of records."""
        before, started_at = (self.appended_runs, self.direct_bytes), perf_counter()
        yield
        if self._services.store.is_in_database and (self.appended_runs, self.direct_bytes) != before and not unless():
            max_seconds = self._services.database.limits.max_pause_seconds
            await asyncio.sleep(min((perf_counter() - started_at) * PAUSE_FACTOR, max_seconds))

    async def wait_for_earlier_commits(self) -> None:
        async with self._lock:
            pass

    async def confirm_reads(self, connection: Connection) -> None:
        """Ensure that what was read on `connection` survives a database failover, and that the lease still holds."""
        if not await connection.fetch(_CONFIRM, self.lease, self.confirmed_seq):
            await self._has_committed(connection, self.confirmed_seq)

    def close(self) -> None:
        self._session.close()

    def _next_append(self) -> str:
        if perf_counter() - self._renewed_at < self._renewal_seconds:
            return _APPEND
        self._renewed_at = perf_counter()
        return _RENEW_AND_APPEND

    async def _check_upload(self, connection: Connection, upload: StoredObject | None) -> None:
        """An upload into the database is no numbered commit, so only this check reveals that a failover lost it."""
        if upload is not None and self._services.store.is_in_database and not await has_object(connection, *upload):
            await self._has_committed(connection, self.confirmed_seq)  # the uploads of a fenced lease are collected
            raise CommitsLost(f"the database has lost the object {upload.key}; {_CAUSES}")

    async def _retry_while_full[T](self, commit: Callable[[], Awaitable[T]]) -> T:
        """While the database is full, let other commits pass, such as those of retention, which may still fit."""
        backoff = LoggedBackoff("a commit")
        with self._services.database.retrying("a commit to the database") as note_failure:
            while True:
                try:
                    return await commit()
                except DatabaseFull as error:
                    note_failure(error)
                    await backoff.wait(error)

    async def _commit(self, attempt: Callable[[int], Awaitable[bool]], numbers: int = 1) -> None:
        """Commit under the next `numbers` numbers. Raises `DatabaseFull` if that did not happen and no longer can."""
        seq = self.confirmed_seq + 1
        backoff = LoggedBackoff("a commit")
        is_unknown = False
        with self._timing(), self._services.database.retrying("a commit to the database") as note_failure:
            while True:
                try:
                    if (is_unknown and await self._resolve()) or await attempt(seq):
                        break
                except DatabaseError as error:
                    if isinstance(error, DatabaseFull) and (not is_unknown or await self._skip_number(seq)):
                        raise
                    note_failure(error)
                    await backoff.wait(error)
                is_unknown = True
        self.confirmed_seq += numbers
        self._services.database.confirmed_commits += 1
        self._services.database.on_commit(self._last_commit_seconds)

    @contextmanager
    def _timing(self) -> Iterator[None]:
        self._commit_started_at = started_at = perf_counter()
        try:
            yield
        finally:
            self._last_commit_seconds, self._commit_started_at = perf_counter() - started_at, math.inf

    async def _skip_number(self, seq: int) -> bool:
        """Use up a number, so that a delayed attempt cannot commit under it. Returns False if one has done so."""
        try:
            async with self._session.transaction() as connection:
                # An append only locks the row, so an update that had waited for it would not check the number again.
                await connection.execute("select from lease where id = $1 for no key update", self.lease)
                is_skipped = bool(await connection.fetch(_ADVANCE, self.lease, seq, self.object_floor))
        except DatabaseError as error:  # there is no telling whether this or the attempt has the number
            raise ClusterError(f"the outcome of a commit is unknown: {error}") from None
        if is_skipped:
            self.confirmed_seq = seq
        return is_skipped

    async def _resolve(self) -> bool:
        async with self._session.use() as connection:
            return await self._has_committed(connection, self.confirmed_seq)

    async def _has_committed(self, connection: Connection, confirmed_seq: int) -> bool:
        """Return whether the commit after `confirmed_seq` took effect."""
        row = await connection.fetchrow(_TOUCH, self.lease)
        if row is not None and row["seq"] < confirmed_seq:
            raise CommitsLost(
                f"the database has lost confirmed commits: this broker's last is number {row['seq']} (expected "
                f"{confirmed_seq}); {_CAUSES}"
            )
        if row is None or row["fenced"]:
            raise LeaseLost("this broker's lease was fenced")
        return bool(row["seq"] > confirmed_seq)
