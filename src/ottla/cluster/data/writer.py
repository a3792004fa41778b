"""Fenced, numbered commits: the only way in which a broker changes a stored log.

Each commit locks the broker's lease row, and proceeds if the row is not fenced and the commit has the next number. The
lock orders it with a concurrent fence, and the number makes it safe to send again.

A WAL row carries its number itself. Updating the lease row instead would leave a row version per commit, all of which
every later commit must visit while a backup holds its snapshot. A trigger brings `lease.seq` up to date on any update.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from time import perf_counter
from typing import Final
from uuid import UUID

from ottla.cluster.data.tasks import LoggedBackoff
from ottla.cluster.data.wal import RUN_BYTES
from ottla.cluster.database import Connection
from ottla.cluster.errors import CommitsLost, DatabaseError, LeaseLost
from ottla.cluster.services import Services

_IS_NEXT: Final = "id = $1 and not fenced and last_commit(id, seq) = $2::bigint - 1"
_ADVANCE: Final = f"update lease set seq = $2, object_floor = $3 where {_IS_NEXT} returning id"
_APPEND: Final = f"""with held as (select id from lease where {_IS_NEXT} for no key update)
    insert into wal select id, $2, $3, $4, $5 from held on conflict do nothing returning seq"""
_CONFIRM: Final = "select id from lease where id = $1 and not fenced and last_commit(id, seq) >= $2 for no key update"
"""A row lock is logged and replicated like any other write."""
_TOUCH: Final = "update lease set seq = seq where id = $1 returning seq, fenced"
"""A read could see a commit that the standby lacks. This update waits until everything before it is replicated."""


class LeaseWriter:
    """Commits one change at a time and retries it until its outcome is known.

    Commits raise `LeaseLost` or `CommitsLost`. They may be cancelled only when the lease is abandoned.
    """

    def __init__(self, services: Services, lease: UUID) -> None:
        self.lease = lease
        self.confirmed_seq = 0
        self.appended_runs = 0
        self.inline_bytes = 0
        self._services = services
        self._session = services.database.session()
        self._lock = asyncio.Lock()
        self._next_object = 0
        self._open_objects: set[int] = set()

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

    async def append(self, directory: bytes, object_key: str | None, inline: bytes | None) -> None:
        """Commit a WAL row, in one round trip."""

        async def attempt(seq: int) -> bool:
            async with self._session.use() as connection:
                return bool(await connection.fetch(_APPEND, self.lease, seq, directory, object_key, inline))

        async with self._lock:
            await self._commit(attempt)
        self.appended_runs += len(directory) // RUN_BYTES
        self.inline_bytes += len(inline or b"")

    async def change(
        self, statements: Callable[[Connection], Awaitable[None]], is_valid: Callable[[], bool] = lambda: True
    ) -> bool:
        """Commit a transaction if `is_valid` still holds after all earlier commits. Returns whether it did."""

        async def attempt(seq: int) -> bool:
            async with self._session.transaction() as connection:
                if not await connection.fetch(_ADVANCE, self.lease, seq, self.object_floor):
                    return False
                await statements(connection)
            return True

        async with self._lock:
            if not is_valid():
                return False
            await self._commit(attempt)
        return True

    async def wait_for_earlier_commits(self) -> None:
        async with self._lock:
            pass

    async def confirm_reads(self, connection: Connection) -> None:
        """Ensure that what was read on `connection` survives a database failover, and that the lease still holds."""
        if not await connection.fetch(_CONFIRM, self.lease, self.confirmed_seq):
            await self._has_committed(connection, self.confirmed_seq)

    def close(self) -> None:
        self._session.close()

    async def _commit(self, attempt: Callable[[int], Awaitable[bool]]) -> None:
        started_at = perf_counter()
        seq = self.confirmed_seq + 1
        backoff = LoggedBackoff("a commit")
        is_unknown = False
        while True:
            try:
                if (is_unknown and await self._resolve()) or await attempt(seq):
                    break
            except DatabaseError as error:
                await backoff.wait(error)
            is_unknown = True
        self.confirmed_seq = seq
        self._services.database.on_commit(perf_counter() - started_at)

    async def _resolve(self) -> bool:
        async with self._session.use() as connection:
            return await self._has_committed(connection, self.confirmed_seq)

    async def _has_committed(self, connection: Connection, confirmed_seq: int) -> bool:
        """Return whether the commit after `confirmed_seq` took effect."""
        row = await connection.fetchrow(_TOUCH, self.lease)
        if row is not None and row["seq"] < confirmed_seq:
            raise CommitsLost(
                f"the database has lost confirmed commits: this broker's last is number {row['seq']} (expected "
                f"{confirmed_seq}); was an asynchronous standby promoted, or a backup restored?"
            )
        if row is None or row["fenced"]:
            raise LeaseLost("this broker's lease was fenced")
        return bool(row["seq"] > confirmed_seq)
