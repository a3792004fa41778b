"""The store of `ottla.cluster.store=database`: objects as rows of the table `chunk`.

Each chunk commits by itself. PostgreSQL flushes and replicates its log in order, so a lease renewal or a commit of
records waits for at most one chunk per connection instead of whole objects. An interrupted upload leaves a truncated
object that no row references, which is collected like any other orphan.
"""

import asyncio
import secrets
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Sequence
from time import perf_counter
from typing import Any, Final

from ottla.server.cluster.database.sessions import Connection, Database
from ottla.server.cluster.errors import CorruptData, DatabaseError, DatabaseFull, MissingObject, StoreError, StoreFull
from ottla.server.cluster.store.interface import Store, StoredObject
from ottla.server.cluster.store.transfers import TransferQueue

DATABASE_STORE: Final = "database"
"""The value of `ottla.cluster.store` that selects this store."""
CHUNK_BYTES: Final = 1 << 20
"""The size of all chunks of an object but the last. Part of the stored format."""
CONNECTIONS: Final = 4
READ_CHUNKS: Final = 4
DELETE_CHUNKS: Final = 4
"""Deleting a chunk can log as many bytes as writing it."""
DELETE_KEYS: Final = 16
LIST_KEYS: Final = 200

# Writes begin with `_TURN`. A commit that waits for a lost standby keeps its server process even if its client has
# given up. It also keeps this lock, so that further attempts time out instead of using up the server's connections.
_TURN: Final = "turn as materialized (select pg_advisory_xact_lock($1))"
_INSERT: Final = "insert into chunk select $2, $3, $4 from turn on conflict (object_key, number)"
_PUT: Final = f"with {_TURN} {_INSERT} do update set data = excluded.data"
_PUT_LAST: Final = f"""with {_TURN}, trimmed as (delete from chunk where object_key = $2 and number > $3)
    {_INSERT} do update set data = excluded.data
    returning (select count(*) from chunk where object_key = $2 and number < $3)"""
_PUT_IF_ABSENT: Final = f"with {_TURN} {_INSERT} do nothing"
_DELETE: Final = f"""with {_TURN} delete from chunk using turn where (object_key, number) in (
    select object_key, number from chunk where object_key = any($2::text[]) limit {DELETE_CHUNKS}) returning true"""
_READ: Final = f"""select case when $2::bigint <= start and start + length(data) <= $3::bigint then data
    else substr(data, greatest($2 - start, 0)::integer + 1,
                (least($3 - start, {CHUNK_BYTES}) - greatest($2 - start, 0))::integer) end
    from chunk, lateral (select number::bigint * {CHUNK_BYTES}) as place (start)
    where object_key = $1 and number between $2 / {CHUNK_BYTES} and ($3 - 1) / {CHUNK_BYTES} order by number"""
"""A whole chunk stays a reference until it is sent. `substr` would copy it, and sorting the copies spills to disk."""
_SIZE: Final = f"""select coalesce(sum(size) filter (where start = number::bigint * {CHUNK_BYTES}), 0)::bigint from (
    select number, length(data) as size, sum(length(data)) over (order by number) - length(data) as start
    from chunk where object_key = key) as chunks"""
"""An object counts as truncated at its first missing chunk."""
_STAT: Final = f"select ({_SIZE}) from (select object_key from chunk where object_key = $1 limit 1) as found (key)"
_LIST: Final = f"""select key, ({_SIZE}) from (
    select distinct object_key from chunk where object_key > $1 and starts_with(object_key, $2)
    order by 1 limit {LIST_KEYS}) as page (key) order by key"""


async def has_object(connection: Connection, key: str, size_bytes: int) -> bool:
    """Return whether the server behind this connection has the whole object."""
    return bool(await connection.fetchval(_STAT, key) == size_bytes)


class DatabaseStore(Store):
    """Has its own connections, which requests take turns at, a statement at a time. They close with the database."""

    is_in_database = True

    def __init__(self, database: Database) -> None:
        super().__init__("ottla.chunk", DATABASE_STORE, database.limits)
        self._idle = deque((database.session(is_background=True), secrets.randbits(63)) for _ in range(CONNECTIONS))
        """Sessions with the keys of their locks. The last is used first, so that an idle broker opens only one."""
        self._turns = asyncio.Semaphore(CONNECTIONS)

    async def within[T](self, request: Awaitable[T], seconds: float | None) -> T:
        """The sessions have their own limit, and can see whether a statement makes progress."""
        return await request

    async def probe(self, key: str, size_bytes: int, seconds: float) -> None:
        await self._run("transfer", "select $1::bytea", bytes(size_bytes))

    async def put(self, key: str, data: bytes | AsyncIterator[bytes], *, is_awaited: bool = False) -> None:
        started_at = perf_counter()
        await self._write(key, data, self._awaited_uploads if is_awaited else self._other_uploads)
        self.on_upload(perf_counter() - started_at)

    async def replace(self, key: str, data: bytes) -> None:
        await self._write(key, data, self._other_uploads)

    async def put_if_absent(self, key: str, data: bytes) -> None:
        assert len(data) <= CHUNK_BYTES
        self.requests["put"] += 1
        await self._run("put", _PUT_IF_ABSENT, key, 0, data)

    async def get(self, key: str) -> bytes:
        self.requests["get"] += 1
        parts = [await self._read(key, 0, CHUNK_BYTES)]
        while len(parts[-1]) == CHUNK_BYTES:
            parts.append(await self._read(key, len(parts) * CHUNK_BYTES, (len(parts) + 1) * CHUNK_BYTES))
        if not parts[0]:
            await self._size(key)  # tells a missing object from an empty one
        return b"".join(parts)

    async def get_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        if not size_bytes:
            return memoryview(b"")
        self.requests["get"] += 1
        end, step = position + size_bytes, READ_CHUNKS * CHUNK_BYTES
        async with self.downloads.turn(size_bytes):
            parts = [await self._read(key, start, min(start + step, end)) for start in range(position, end, step)]
        data = b"".join(parts)
        if len(data) != size_bytes:
            raise CorruptData(f"{self.name}/{key} has {await self._size(key)} bytes (expected {end})")
        return memoryview(data)

    async def list(self, prefix: str) -> AsyncIterator[Sequence[StoredObject]]:
        self.requests["list"] += 1
        after = folder = f"{prefix.rstrip('/')}/" if prefix else ""
        while rows := await self._run("list", _LIST, after, folder):
            yield [StoredObject(*row) for row in rows]
            after = rows[-1][0]

    async def delete(self, keys: Sequence[str]) -> None:
        for start in range(0, len(keys), DELETE_KEYS):
            self.requests["delete"] += 1
            while len(await self._run("delete", _DELETE, keys[start : start + DELETE_KEYS])) == DELETE_CHUNKS:
                pass

    async def _write(self, key: str, data: bytes | AsyncIterator[bytes], queue: TransferQueue) -> None:
        """Any statement may safely arrive again or late, because a repeated upload has the same content."""
        self.requests["put"] += 1
        number, rest = 0, memoryview(data if isinstance(data, bytes) else b"")
        while True:
            while len(rest) > CHUNK_BYTES:
                async with queue.turn(CHUNK_BYTES):
                    await self._run("put", _PUT, key, number, rest[:CHUNK_BYTES])
                number, rest = number + 1, rest[CHUNK_BYTES:]
            if isinstance(data, bytes) or (part := await anext(data, None)) is None:
                break
            rest = memoryview(b"".join((rest, part)))
        async with queue.turn(len(rest)):
            ((earlier_chunks,),) = await self._run("put", _PUT_LAST, key, number, rest)
        if earlier_chunks != number:  # the promotion of an asynchronous standby took some back
            self.failure_count += 1
            raise StoreError(f"{self.name}/{key} lost {number - earlier_chunks} chunk(s) during its upload")

    async def _read(self, key: str, start: int, end: int) -> bytes:
        return b"".join([part for (part,) in await self._run("get", _READ, key, start, end)])

    async def _size(self, key: str) -> int:
        if not (rows := await self._run("get", _STAT, key)):
            raise MissingObject(f"{self.name}/{key} does not exist")
        return int(rows[0][0])

    async def _run(self, operation: str, statement: str, *arguments: object) -> Sequence[Any]:
        async with self._turns:
            slot = session, lock = self._idle.pop()
            give_back = self._idle.appendleft  # after a failure, connections that still work come first
            try:
                async with session.use() as connection:
                    turn = (lock,) if operation in ("put", "delete") else ()
                    rows: Sequence[Any] = await connection.fetch(statement, *turn, *arguments)
                give_back = self._idle.append
            except DatabaseError as error:
                self.failure_count += 1
                kind = StoreFull if isinstance(error, DatabaseFull) else StoreError
                raise kind(f"cannot {operation} objects in {self.name}: {error}") from None
            finally:
                give_back(slot)
        return rows
