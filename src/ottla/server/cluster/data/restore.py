"""Rebuilds the unsealed segments of logs from the WAL, byte for byte as their previous leader had them."""

import asyncio
import os
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.records.crc32c import crc32c
from ottla.model import TopicPartition
from ottla.server.cluster.data.manifest import Manifest, StoredRun, WalRow
from ottla.server.cluster.data.segments import download_range
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import CorruptData, MissingObject, StoreError
from ottla.server.cluster.store.interface import Store
from ottla.server.storage.remote import (
    CorruptStoredLog,
    LogContext,
    PartitionLog,
    RolledSegment,
    StoredLog,
    TailSegment,
    log_path,
    restore_log,
)

CONCURRENT_DOWNLOADS: Final = 8
REQUEST_BYTES: Final = 8 << 20
"""Runs within this distance in one object, or inline payloads up to this total, are fetched with one request."""


async def download_tails(
    store: Store, session: DatabaseSession, manifests: Iterable[Manifest], directories: Mapping[PartitionKey, str]
) -> dict[PartitionKey, CorruptData | StoreError]:
    """Write the `.log` files of each manifest's tail into its directory, unsynced.

    Returns:
        The partitions whose tails are incomplete, corrupt or unreadable. Their manifests may merely be outdated.

    Raises:
        DatabaseError: A query failed.
        OSError: A file cannot be written.
    """
    download = _Download(store, session, directories)
    for manifest in manifests:
        download.add(manifest)
    await download.run()
    return download.failures


class _Download:
    """Works by WAL row instead of by partition, because a row holds runs of many partitions."""

    def __init__(self, store: Store, session: DatabaseSession, directories: Mapping[PartitionKey, str]) -> None:
        self.failures: dict[PartitionKey, CorruptData | StoreError] = {}
        self._store = store
        self._session = session
        self._directories = directories
        self._runs: defaultdict[WalRow, list[StoredRun]] = defaultdict(list)

    def add(self, manifest: Manifest) -> None:
        try:
            manifest.check()
        except CorruptData as error:
            self.failures[manifest.key] = error
            return
        for stored in manifest.tail:
            self._runs[stored.row].append(stored)

    async def run(self) -> None:
        await for_each(self._inline_groups(), self._fetch_inline, 2)
        await for_each(self._object_ranges(), self._fetch_range, CONCURRENT_DOWNLOADS)

    def _inline_groups(self) -> Iterable[list[WalRow]]:
        groups: defaultdict[int, list[WalRow]] = defaultdict(list)
        total_bytes = 0
        for row in self._runs:
            if row.inline_size is not None:
                total_bytes += row.inline_size
                groups[total_bytes // REQUEST_BYTES].append(row)
        return groups.values()

    def _object_ranges(self) -> Iterator[list[StoredRun]]:
        for row, runs in self._runs.items():
            if row.object_key is not None:
                ranges: defaultdict[int, list[StoredRun]] = defaultdict(list)
                for stored in sorted(runs, key=attrgetter("position")):
                    ranges[stored.position // REQUEST_BYTES].append(stored)
                yield from ranges.values()

    async def _fetch_inline(self, rows: Sequence[WalRow]) -> None:
        async with self._session.use() as connection:
            found = await connection.fetch(
                """select lease, seq, inline_bytes
                   from wal join unnest($1::uuid[], $2::bigint[]) as wanted (lease, seq) using (lease, seq)""",
                [row.lease for row in rows],
                [row.seq for row in rows],
            )
        payloads = {(lease, seq): payload for lease, seq, payload in found}
        parts = (
            (stored, memoryview(payloads.get((row.lease, row.seq), b""))[stored.position :])
            for row in rows
            for stored in self._runs[row]
        )
        await asyncio.to_thread(self._write, parts)

    async def _fetch_range(self, runs: Sequence[StoredRun]) -> None:
        key, start = runs[0].row.object_key, runs[0].position
        assert key is not None
        if all(stored.run.key in self.failures for stored in runs):
            return
        try:
            data = await download_range(self._store, key, start, runs[-1].position + runs[-1].run.size_bytes - start)
        except (MissingObject, StoreError) as error:
            self.failures.update((stored.run.key, error) for stored in runs)
        except CorruptData as error:  # truncated, so the earlier runs may be intact
            if len(runs) == 1:
                self.failures[runs[0].run.key] = error
            else:
                await self._fetch_range(runs[: len(runs) // 2])
                await self._fetch_range(runs[len(runs) // 2 :])
        else:
            await asyncio.to_thread(self._write, ((stored, data[stored.position - start :]) for stored in runs))

    def _write(self, parts: Iterable[tuple[StoredRun, memoryview]]) -> None:
        """Verify and write runs, each given with the bytes from its start on."""
        files: defaultdict[tuple[str, int], list[tuple[int, memoryview]]] = defaultdict(list)
        for (run, row, _), rest in parts:
            data = rest[: run.size_bytes]
            if len(data) == run.size_bytes and crc32c(data) == run.checksum:
                files[self._directories[run.key], run.segment_base].append((run.position, data))
            else:
                self.failures[run.key] = CorruptData(f"WAL row {row.seq} of lease {row.lease} fails its checksum")
        for (directory, base_offset), writes in files.items():
            os.makedirs(directory, exist_ok=True)
            path = log_path(directory, base_offset)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
                for position, data in writes:
                    file.seek(position)
                    file.write(data)


def open_log(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    manifest: Manifest,
    *,
    has_sealed_files: bool,
    producer_expiration_ms: int = 2**62,
) -> tuple[PartitionLog, list[RolledSegment]]:
    """Open a manifest's downloaded files; see `restore_log`. Raises `CorruptData`, `OSError`."""
    last_runs = {stored.run.segment_base: stored.run for stored in manifest.tail}.values()
    tail = [
        TailSegment(run.segment_base, run.end_offset, run.position + run.size_bytes, run.appended_ms)
        for run in last_runs
    ]
    sealed = manifest.segments if has_sealed_files else []
    stored = StoredLog(manifest.log_start, manifest.end_offset, sealed, manifest.checkpoint, tail)
    try:
        return restore_log(context, partition, directory, config, stored, producer_expiration_ms=producer_expiration_ms)
    except CorruptStoredLog as error:
        raise CorruptData(str(error)) from error
