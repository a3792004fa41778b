"""The speed of a cluster's store without a broker or a client, over the link that the broker uses."""

import os
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Final

import asyncpg

from benchmarks.target import LoadFailed
from ottla.common.system.system import retain_freed_memory
from ottla.server.cluster.data.block_cache import READ_AHEAD_BYTES
from ottla.server.cluster.data.segments import BLOCK_BYTES
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.store.database_store import CHUNK_BYTES
from ottla.server.cluster.store.object_store import ObjectStore
from ottla.server.storage.remote import SealedSegment

_SELECT: Final = "select data from ottla.chunk where object_key = $1 and number between $2 and $3"


async def insert_rate(database: str, row_bytes: int, seconds: float) -> float:
    """Return the MB/s of one INSERT at a time."""
    connection, row = await asyncpg.connect(database), os.urandom(row_bytes)
    try:
        await connection.execute("create table public.bare (data bytea)")
        await connection.execute("alter table public.bare alter data set storage external")
        count, began = 0, time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            await connection.execute("insert into public.bare values ($1)", row)
            count += 1
        await connection.execute("drop table public.bare")
    finally:
        await connection.close()
    return count * row_bytes / 1e6 / elapsed


async def select_rate(database: str, segments: Sequence[SealedSegment], concurrency: int) -> float:
    """Return the MB/s of reading the segments with one SELECT per block."""
    async with AsyncExitStack() as stack:
        idle = [await asyncpg.connect(database) for _ in range(concurrency)]
        for connection in idle:
            stack.push_async_callback(connection.close)

        async def select(key: str, position: int, size_bytes: int) -> int:
            connection = idle.pop()
            first, last = position // CHUNK_BYTES, (position + size_bytes - 1) // CHUNK_BYTES
            rows = await connection.fetch(_SELECT, key, first, last)
            idle.append(connection)
            return sum(len(data) for (data,) in rows)

        return await _read_rate(select, segments, concurrency)


async def get_rate(url: str, segments: Sequence[SealedSegment], concurrency: int) -> float:
    """Return the MB/s of reading the segments with one GET per block."""
    store = ObjectStore(url)

    async def get(key: str, position: int, size_bytes: int) -> int:
        return len(await store.get_range(key, position, size_bytes))

    return await _read_rate(get, segments, concurrency)


async def _read_rate(
    read: Callable[[str, int, int], Awaitable[int]], segments: Sequence[SealedSegment], concurrency: int
) -> float:
    async def read_block(block: tuple[SealedSegment, int]) -> None:
        sealed, position = block
        size_bytes = min(BLOCK_BYTES, sealed.object_bytes - position)
        if await read(sealed.object_key, position, size_bytes) != size_bytes:
            raise LoadFailed(f"{sealed.object_key} is incomplete after byte {position}")

    blocks = [(sealed, position) for sealed in segments for position in range(0, sealed.object_bytes, BLOCK_BYTES)]
    retain_freed_memory(READ_AHEAD_BYTES)  # as a broker does
    began = time.monotonic()
    await for_each(blocks, read_block, concurrency)
    return sum(sealed.object_bytes for sealed in segments) / 1e6 / (time.monotonic() - began)
