"""Replaces many small WAL rows with one object sorted by partition.

This takes inline bytes out of the database and shortens restores. Rows that have an object already are left alone,
because sealing will upload their records a second time, unless they are so fragmented that a restore would be slow.
If the database is the store, packing takes nothing out of it, so inline rows of large runs are left alone too.

    Row             Packed
    inline          always; in the database store, only if one of its runs is below `LARGE_INLINE_RUN_BYTES`
    with an object  if its live runs are below `SMALL_OBJECT_BYTES` in total, or `SMALL_RUN_BYTES` on average
    a pack          never again

For example, three rows hold the runs `A:0-9 B:0-4`, `A:10-19` and `B:5-7 A:20-29`, given as partition and offsets.
Their pack is one row with the two runs `A:0-29 B:0-7`, unless a segment was rolled in between.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ottla.common.records.crc32c import crc32c
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.segments import corrupt_cache, read_exactly
from ottla.server.cluster.data.wal import PartitionKey, Run, delete_rows, encode_directory, read_live_runs
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.store.interface import Store, StoredObject
from ottla.server.storage.remote import log_path

PACK_BYTES: Final = 16 << 20
DATABASE_PACK_BYTES: Final = 2 << 20
"""Commits wait while a pack's rows are deleted. In the database store, where a PUT has no price, packs are smaller."""
PACK_ROWS: Final = 10_000
PACK_RUNS: Final = 50_000
"""This many new rows or runs are packed early, because a restore holds all runs in memory."""
PACK_INLINE_BYTES: Final = 1 << 30
"""So are this many inline bytes. Waiting for them lets busy partitions be sealed without being packed first."""
SMALL_OBJECT_BYTES: Final = 256 << 10
SMALL_RUN_BYTES: Final = 4 << 10
LARGE_INLINE_RUN_BYTES: Final = 8 << 10


class _Pack:
    """The rows to replace and their live runs, in groups that adjoin within a segment."""

    def __init__(self, last_seq: int, min_bytes: int) -> None:
        self.last_seq = last_seq
        self._min_bytes = min_bytes
        self.seqs: list[int] = []
        self._groups: dict[PartitionKey, list[list[Run]]] = {}
        self._size_bytes = 0
        self._run_count = 0

    @property
    def is_full(self) -> bool:
        """More rows are committed between a pack becoming due and being chosen, so it takes twice the due counts."""
        large_runs_bytes = len(self._groups) * LARGE_INLINE_RUN_BYTES  # a large run for each partition
        full_bytes = min(max(self._min_bytes, large_runs_bytes), PACK_BYTES)
        return self._size_bytes >= full_bytes or len(self.seqs) >= 2 * PACK_ROWS or self._run_count >= 2 * PACK_RUNS

    def add(self, seq: int, runs: Sequence[Run]) -> None:
        self.seqs.append(seq)
        self._run_count += len(runs)
        for run in runs:
            self._size_bytes += run.size_bytes
            groups = self._groups.setdefault(run.key, [])
            begins_segment = run.position == 0
            if groups and not begins_segment and groups[-1][-1].end_offset == run.base_offset:
                groups[-1].append(run)
            else:
                groups.append([run])

    def read(self, directories: Mapping[PartitionKey, str]) -> tuple[bytes, bytes]:
        """Return the directory and the payload, from the cached segments. Raises `OSError`."""
        merged = [_merge(group, directories[key]) for key in sorted(self._groups) for group in self._groups[key]]
        return encode_directory(run for run, _ in merged), b"".join(data for _, data in merged)


def _merge(runs: Sequence[Run], directory: str) -> tuple[Run, bytes]:
    first, last = runs[0], runs[-1]
    path = log_path(directory, first.segment_base)
    data = read_exactly(path, first.position, last.position + last.size_bytes - first.position)
    view = memoryview(data)
    for run in runs:
        start = run.position - first.position
        if crc32c(view[start : start + run.size_bytes]) != run.checksum:
            raise corrupt_cache(path)
    merged = last._replace(
        position=first.position, base_offset=first.base_offset, size_bytes=len(data), checksum=crc32c(data)
    )
    return merged, data


def _is_fragmented(runs: Sequence[Run]) -> bool:
    return sum(run.size_bytes for run in runs) < max(SMALL_OBJECT_BYTES, len(runs) * SMALL_RUN_BYTES)


class Packer:
    """Visits each row of its lease once. Rows that hold a partition which has moved away are left to the collector."""

    def __init__(self, writer: LeaseWriter, store: Store, session: DatabaseSession) -> None:
        self._writer = writer
        self._store = store
        self._session = session
        self._visited_seq = 0
        self._visited_runs = 0
        self._visited_inline_bytes = 0
        self._pack_seqs: set[int] = set()

    @property
    def is_behind(self) -> bool:
        return (
            self._writer.confirmed_seq - self._visited_seq >= PACK_ROWS
            or self._writer.appended_runs - self._visited_runs >= PACK_RUNS
            or self._writer.inline_bytes - self._visited_inline_bytes >= PACK_INLINE_BYTES
        )

    async def pack(self, partitions: Iterable[LedPartition]) -> None:
        """Pack the rows committed so far."""
        directories = {partition.key: partition.log.directory for partition in partitions}
        end_seq = self._writer.confirmed_seq
        end_runs = self._writer.appended_runs
        end_bytes = self._writer.inline_bytes
        while self._visited_seq < end_seq:
            pack = await self._choose(directories, end_seq)
            if pack.seqs:
                try:
                    directory, payload = await asyncio.to_thread(pack.read, directories)
                except FileNotFoundError:  # sealed and evicted, moved or deleted meanwhile; the next pass sees that
                    return
                async with self._writer.giving_way(unless=lambda: self._writer.appended_runs - end_runs >= PACK_RUNS):
                    await self._replace(pack.seqs, directory, payload)
            self._visited_seq = pack.last_seq
            self._pack_seqs = {seq for seq in self._pack_seqs if seq > pack.last_seq}
        self._visited_runs, self._visited_inline_bytes = end_runs, end_bytes

    async def _read_page(self, after_seq: int) -> tuple[dict[int, list[Run]], set[int]]:
        """Return the live runs of the next rows, and which rows are inline. Rows without live runs are deleted."""
        lease = self._writer.lease
        async with self._session.use_patiently() as connection:
            page = await read_live_runs(connection, lease, after_seq)
            inline = "select seq from wal where lease = $1 and seq = any($2::bigint[]) and object_key is null"
            inline_seqs = {seq for (seq,) in await connection.fetch(inline, lease, list(page))}
            if dead := [seq for seq, runs in page.items() if not runs]:
                await delete_rows(connection, lease, dead)
            await self._writer.confirm_reads(connection)
        return page, inline_seqs

    async def _choose(self, directories: Mapping[PartitionKey, str], end_seq: int) -> _Pack:
        pack = _Pack(self._visited_seq, DATABASE_PACK_BYTES if self._store.is_in_database else PACK_BYTES)
        while pack.last_seq < end_seq:
            page, inline_seqs = await self._read_page(pack.last_seq)
            if not page:
                pack.last_seq = end_seq
            for seq, runs in page.items():
                pack.last_seq = min(seq, end_seq)
                is_wanted = self._is_worth_packing(seq, runs, is_inline=seq in inline_seqs)
                are_all_led = all(run.key in directories for run in runs)
                if runs and seq <= end_seq and is_wanted and are_all_led:
                    pack.add(seq, runs)
                    if pack.is_full:
                        return pack
        return pack

    def _is_worth_packing(self, seq: int, runs: Sequence[Run], *, is_inline: bool) -> bool:
        if not is_inline:
            return _is_fragmented(runs) and seq not in self._pack_seqs
        # A small run may belong to a quiet partition, which would keep the whole row for an hour.
        return not self._store.is_in_database or any(run.size_bytes < LARGE_INLINE_RUN_BYTES for run in runs)

    async def _replace(self, seqs: Sequence[int], directory: bytes, payload: bytes) -> None:
        lease = self._writer.lease

        async def statements(connection: Connection) -> None:
            await delete_rows(connection, lease, seqs)
            await connection.execute(
                "insert into wal select id, seq, $2, $3 from lease where id = $1", lease, directory, key
            )

        with self._writer.new_object() as key:
            await self._store.put(key, payload)
            await self._writer.change(statements, upload=StoredObject(key, len(payload)))
        self._pack_seqs.add(self._writer.confirmed_seq)
