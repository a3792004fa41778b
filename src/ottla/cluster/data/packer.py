"""Replaces many small WAL rows with one object sorted by partition.

This takes inline bytes out of the database, shortens restores, and frees objects that are mostly sealed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.segments import read_exactly
from ottla.cluster.data.wal import PartitionKey, Run, delete_rows, encode_directory, read_live_runs
from ottla.cluster.data.writer import LeaseWriter
from ottla.cluster.database import Connection, Session
from ottla.cluster.store import ObjectStore
from ottla.records.crc32c import crc32c
from ottla.storage.log.segment import LOG_SUFFIX, format_offset

PACK_BYTES: Final = 16 << 20
PACK_ROWS: Final = 10_000
LARGE_ROW_BYTES: Final = 4 << 20
"""A row with this much unsealed data is not worth rewriting."""


class _Pack:
    """The rows to replace and their live runs, merged where they adjoin."""

    def __init__(self, last_seq: int) -> None:
        self.last_seq = last_seq
        self.seqs: list[int] = []
        self.runs: dict[PartitionKey, list[Run]] = {}
        self.size_bytes = 0

    def add(self, seq: int, runs: Sequence[Run]) -> None:
        self.seqs.append(seq)
        for run in runs:
            self.size_bytes += run.size_bytes
            merged = self.runs.setdefault(run.key, [])
            if merged and (merged[-1].segment_base, merged[-1].end_offset) == (run.segment_base, run.base_offset):
                size_bytes = merged[-1].size_bytes + run.size_bytes
                merged[-1] = merged[-1]._replace(
                    size_bytes=size_bytes, end_offset=run.end_offset, appended_ms=run.appended_ms
                )
            else:
                merged.append(run)

    def read(self, directories: Mapping[PartitionKey, str]) -> tuple[bytes, bytes]:
        """Return the directory and the payload, from the cached segments. Raises `OSError`."""
        runs, parts = [], []
        for key in sorted(self.runs):
            for run in self.runs[key]:
                path = f"{directories[key]}/{format_offset(run.segment_base)}{LOG_SUFFIX}"
                parts.append(read_exactly(path, run.position, run.size_bytes))
                runs.append(run._replace(checksum=crc32c(parts[-1])))
        return encode_directory(runs), b"".join(parts)


class Packer:
    """Visits each row of its lease once. Rows that hold a partition which has moved away are left to the collector."""

    def __init__(self, writer: LeaseWriter, store: ObjectStore, session: Session) -> None:
        self._writer = writer
        self._store = store
        self._session = session
        self._visited_seq = 0
        self._pack_seqs: set[int] = set()

    @property
    def is_behind(self) -> bool:
        return self._writer.confirmed_seq - self._visited_seq >= PACK_ROWS

    async def pack(self, partitions: Iterable[LedPartition]) -> None:
        """Pack the rows committed so far."""
        directories = {partition.key: partition.log.directory for partition in partitions}
        end_seq = self._writer.confirmed_seq
        while self._visited_seq < end_seq:
            async with self._session.use(timeout=60) as connection:
                pack = await self._choose(connection, directories, end_seq)
                await self._writer.confirm_reads(connection)
            if pack.seqs:
                try:
                    directory, payload = await asyncio.to_thread(pack.read, directories)
                except FileNotFoundError:  # sealed and evicted, moved or deleted meanwhile; the next pass sees that
                    return
                await self._replace(pack.seqs, directory, payload)
            self._visited_seq = pack.last_seq
            self._pack_seqs = {seq for seq in self._pack_seqs if seq > pack.last_seq}

    async def _choose(self, connection: Connection, directories: Mapping[PartitionKey, str], end_seq: int) -> _Pack:
        pack = _Pack(self._visited_seq)
        while pack.last_seq < end_seq:
            page = await read_live_runs(connection, self._writer.lease, pack.last_seq)
            if not page:
                pack.last_seq = end_seq
            for seq, runs in page.items():
                pack.last_seq = min(seq, end_seq)
                is_small = 0 < sum(run.size_bytes for run in runs) < LARGE_ROW_BYTES and seq not in self._pack_seqs
                if seq <= end_seq and is_small and all(run.key in directories for run in runs):
                    pack.add(seq, runs)
                    if pack.size_bytes >= PACK_BYTES or len(pack.seqs) >= 2 * PACK_ROWS:
                        return pack
        return pack

    async def _replace(self, seqs: Sequence[int], directory: bytes, payload: bytes) -> None:
        lease = self._writer.lease

        async def statements(connection: Connection) -> None:
            await delete_rows(connection, lease, seqs)
            await connection.execute(
                "insert into wal select id, seq, $2, $3 from lease where id = $1", lease, directory, key
            )

        with self._writer.new_object() as key:
            await self._store.put(key, payload)
            await self._writer.change(statements)
        self._pack_seqs.add(self._writer.confirmed_seq)
