"""Sealed segments: their objects in the store and their rows in the database."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cluster.data.wal import PartitionKey
from ottla.cluster.database import Connection
from ottla.cluster.errors import CorruptData
from ottla.cluster.store import PART_BYTES, ObjectStore
from ottla.config.log_config import LogConfig
from ottla.model import NO_TIMESTAMP_MS
from ottla.records.crc32c import crc32c
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.files import FileSystem, LocalFileSystem
from ottla.storage.log.segment import (
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    Segment,
    format_offset,
)
from ottla.storage.log.txn_index import encode_aborted

BLOCK_BYTES: Final = 4 << 20
"""The unit of checksums and downloads. Part of the stored format."""
COLUMNS: Final = """base_offset, end_offset, object_key, log_bytes, index_bytes, time_index_bytes, first_timestamp,
    max_timestamp, modified_ms, aborted, checksums"""
"""The columns that correspond to the fields of `SealedSegment`."""
_CHECKSUM_BYTES: Final = 4
_LOCAL_FILES: Final = LocalFileSystem()


class SealedSegment(NamedTuple):
    """A row of the table `segment`."""

    base_offset: int
    end_offset: int
    object_key: str
    log_bytes: int
    index_bytes: int
    time_index_bytes: int
    first_timestamp_ms: int
    max_timestamp_ms: int
    modified_ms: int
    aborted: bytes
    checksums: bytes

    @property
    def object_bytes(self) -> int:
        return self.log_bytes + self.index_bytes + self.time_index_bytes

    @property
    def block_count(self) -> int:
        return -(-self.object_bytes // BLOCK_BYTES)

    def files(self) -> dict[str, tuple[int, int]]:
        """Return the position and size of each file in the object, by suffix."""
        return {
            LOG_SUFFIX: (0, self.log_bytes),
            OFFSET_INDEX_SUFFIX: (self.log_bytes, self.index_bytes),
            TIME_INDEX_SUFFIX: (self.log_bytes + self.index_bytes, self.time_index_bytes),
        }


async def upload_segment(
    store: ObjectStore, key: str, segment: Segment, modified_ms: int, filesystem: FileSystem = _LOCAL_FILES
) -> SealedSegment:
    """Upload an inactive segment whose indexes are on disk. Raises `StoreError`, `OSError`."""
    segment.load_timestamps()
    first = next(segment.batches_from(0), None)
    files = {segment.file.path: segment.size_bytes}
    files |= {index.path: filesystem.size(index.path) for index in (segment.offset_index, segment.time_index)}
    checksums = bytearray()
    blocks = _read_blocks(filesystem, files)

    async def stream() -> AsyncIterator[bytes]:
        while block := await asyncio.to_thread(next, blocks, b""):
            checksums.extend(_checksum(block))
            yield block

    is_large = segment.size_bytes > PART_BYTES
    await store.put(key, stream() if is_large else b"".join([block async for block in stream()]))
    log_bytes, index_bytes, time_index_bytes = files.values()
    return SealedSegment(
        segment.base_offset,
        segment.next_offset,
        key,
        log_bytes,
        index_bytes,
        time_index_bytes,
        NO_TIMESTAMP_MS if first is None else first.max_timestamp_ms,
        segment.max_timestamp_ms,
        modified_ms,
        encode_aborted(segment.txn_index),
        bytes(checksums),
    )


def matches_files(sealed: SealedSegment, filesystem: FileSystem, stem: str) -> bool:
    """Return whether the files named `stem` plus a suffix hold the sealed segment's content."""
    files = {stem + suffix: size_bytes for suffix, (_, size_bytes) in sealed.files().items()}
    try:
        aborted = filesystem.read(stem + TXN_INDEX_SUFFIX) if sealed.aborted else b""
        checksums = b"".join(_checksum(block) for block in _read_blocks(filesystem, files) if block)
    except OSError:
        return False
    return (aborted, checksums) == (sealed.aborted, sealed.checksums) and all(map(filesystem.exists, files))


def _read_blocks(filesystem: FileSystem, files: dict[str, int]) -> Iterator[bytes]:
    block = b""
    for path, size_bytes in files.items():
        position = 0
        while position < size_bytes:
            part = read_exactly(path, position, min(size_bytes - position, BLOCK_BYTES - len(block)), filesystem)
            position += len(part)
            block += part
            if len(block) == BLOCK_BYTES:
                yield block
                block = b""
    yield block


async def download_block(store: ObjectStore, sealed: SealedSegment, number: int) -> memoryview:
    """Return one verified block. Raises `StoreError`, `CorruptData`."""
    position = number * BLOCK_BYTES
    block = await store.get_range(sealed.object_key, position, min(BLOCK_BYTES, sealed.object_bytes - position))
    if not sealed.checksums.startswith(_checksum(block), number * _CHECKSUM_BYTES):
        raise CorruptData(f"{store.name}/{sealed.object_key} fails its checksum after byte {position}")
    return block


async def download_segment(store: ObjectStore, sealed: SealedSegment, directory: str) -> None:
    """Write a segment as Kafka's files, unsynced. Raises `StoreError`, `CorruptData`, `OSError`."""
    stem = f"{directory}/{format_offset(sealed.base_offset)}"
    os.makedirs(directory, exist_ok=True)
    for suffix in sealed.files():
        Path(stem + suffix).write_bytes(b"")
    if sealed.aborted:
        Path(stem + TXN_INDEX_SUFFIX).write_bytes(sealed.aborted)
    for number in range(sealed.block_count):
        await asyncio.to_thread(_write_block, sealed, stem, number, await download_block(store, sealed, number))
    os.utime(stem + LOG_SUFFIX, ns=(sealed.modified_ms * 1_000_000, sealed.modified_ms * 1_000_000))


def _write_block(sealed: SealedSegment, stem: str, number: int, block: memoryview) -> None:
    for suffix, (position, size_bytes) in sealed.files().items():
        start = position - number * BLOCK_BYTES
        if part := block[max(start, 0) : max(start + size_bytes, 0)]:
            with open(stem + suffix, "ab") as file:
                file.write(part)


def open_downloaded(
    sealed: SealedSegment, filesystem: FileSystem, open_files: OpenFiles, directory: str, config: LogConfig
) -> Segment:
    """Return the segment that `download_segment` wrote."""
    segment = Segment(filesystem, open_files, directory, sealed.base_offset, config)
    segment.attach(sealed.log_bytes)
    segment.next_offset = sealed.end_offset
    segment.txn_index.load()
    return segment


async def insert_segment(connection: Connection, key: PartitionKey, sealed: SealedSegment) -> None:
    await connection.execute(
        f"""insert into segment (topic_id, number, {COLUMNS})
            values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)""",
        *key,
        *sealed,
    )


async def delete_segments(connection: Connection, segments: Sequence[SealedSegment]) -> None:
    """Delete rows and, atomically, mark their objects as garbage."""
    await connection.execute(
        """with deleted as (delete from segment where object_key = any($1::text[]) returning object_key)
           insert into garbage select object_key from deleted on conflict do nothing""",
        [sealed.object_key for sealed in segments],
    )


def read_exactly(path: str, position: int, size_bytes: int, filesystem: FileSystem = _LOCAL_FILES) -> bytes:
    """Return part of a file. Raises `OSError`, also if the file is too short."""
    with closing(filesystem.open(path)) as file:
        data = file.pread(size_bytes, position)
    if len(data) != size_bytes:
        raise OSError(errno.EIO, "the file was truncated", path)
    return data


def file_checksum(path: str, size_bytes: int) -> int:
    """Return the CRC-32C of the start of a file. Raises `OSError`."""
    checksum = 0
    for position in range(0, size_bytes, BLOCK_BYTES):
        checksum = crc32c(read_exactly(path, position, min(BLOCK_BYTES, size_bytes - position)), checksum)
    return checksum


def corrupt_cache(path: str) -> OSError:
    """Return the error for a cached file that must not replace the WAL's copy."""
    return OSError(errno.EIO, "the cached file differs from what was committed", path)


def _checksum(block: bytes | memoryview) -> bytes:
    return crc32c(block).to_bytes(_CHECKSUM_BYTES)
