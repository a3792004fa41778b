"""Sealed segments: their objects in the store and their rows in the database."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing, suppress
from typing import Final

from ottla.common.records.crc32c import crc32c
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import CorruptData, StoreError
from ottla.server.cluster.store.interface import PART_BYTES, Store
from ottla.server.storage.fs.files import FileSystem, LocalFileSystem
from ottla.server.storage.remote import SealedSegment, Segment, describe_segment, log_path

BLOCK_BYTES: Final = 4 << 20
"""The unit of checksums and downloads. Part of the stored format."""
COLUMNS: Final = """base_offset, end_offset, object_key, log_bytes, index_bytes, time_index_bytes, first_timestamp,
    max_timestamp, modified_ms, aborted, checksums"""
"""The columns that correspond to the fields of `SealedSegment`."""
DOWNLOAD_ATTEMPTS: Final = 3
"""Work that needs many downloads would otherwise start over whenever one of them fails."""
RETRY_SECONDS: Final = 0.25
_CHECKSUM_BYTES: Final = 4
_LOCAL_FILES: Final = LocalFileSystem()


def block_count(sealed: SealedSegment) -> int:
    return -(-sealed.object_bytes // BLOCK_BYTES)


async def upload_segment(
    store: Store, key: str, segment: Segment, modified_ms: int, filesystem: FileSystem = _LOCAL_FILES
) -> SealedSegment:
    """Upload an inactive segment whose indexes are on disk. Raises `StoreError`, `OSError`."""
    sealed, files = describe_segment(segment, filesystem, modified_ms)
    checksums = bytearray()
    blocks = _read_blocks(filesystem, files)

    async def stream() -> AsyncIterator[bytes]:
        while block := await asyncio.to_thread(next, blocks, b""):
            checksums.extend(_checksum(block))
            yield block

    if segment.size_bytes > PART_BYTES:
        await store.put(key, stream())
    else:
        await store.put(key, b"".join([block async for block in stream()]))
    return sealed._replace(object_key=key, checksums=bytes(checksums))


def matches_files(sealed: SealedSegment, filesystem: FileSystem, stem: str) -> bool:
    """Return whether the files named `stem` plus a suffix hold the sealed segment's content."""
    files = {stem + suffix: size_bytes for suffix, (_, size_bytes) in sealed.files().items()}
    try:
        has_txn_index = sealed.matches_txn_index(filesystem, stem)
        checksums = b"".join(_checksum(block) for block in _read_blocks(filesystem, files) if block)
    except OSError:
        return False
    return has_txn_index and checksums == sealed.checksums and all(map(filesystem.exists, files))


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


async def download_range(store: Store, key: str, position: int, size_bytes: int) -> memoryview:
    """Like `Store.get_range`, with retries. Its `StoreError` names the object."""
    for _ in range(DOWNLOAD_ATTEMPTS - 1):
        with suppress(StoreError):
            return await store.get_range(key, position, size_bytes)
        await asyncio.sleep(RETRY_SECONDS)
    try:
        return await store.get_range(key, position, size_bytes)
    except StoreError as error:
        raise StoreError(f"{error} (object {key})") from None


async def download_block(store: Store, sealed: SealedSegment, number: int) -> memoryview:
    """Return one verified block. Raises `StoreError`, `CorruptData`."""
    position = number * BLOCK_BYTES
    block = await download_range(store, sealed.object_key, position, min(BLOCK_BYTES, sealed.object_bytes - position))
    if not sealed.checksums.startswith(_checksum(block), number * _CHECKSUM_BYTES):
        raise CorruptData(f"{store.name}/{sealed.object_key} fails its checksum after byte {position}")
    return block


async def download_segment(store: Store, sealed: SealedSegment, directory: str) -> None:
    """Write a segment as Kafka's files, unsynced. Raises `StoreError`, `CorruptData`, `OSError`."""
    sealed.create_files(directory)
    for number in range(block_count(sealed)):
        block = await download_block(store, sealed, number)
        await asyncio.to_thread(sealed.append_to_files, directory, number * BLOCK_BYTES, block)
    modified_ns = sealed.modified_ms * 1_000_000
    os.utime(log_path(directory, sealed.base_offset), ns=(modified_ns, modified_ns))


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


async def delete_segments_before(connection: Connection, key: PartitionKey, offset: int, from_offset: int = 0) -> None:
    """Like `delete_segments`, for those of a partition that end at or below `offset`.

    `from_offset` skips rows that were just deleted, which stay in the index during a backup.
    """
    await connection.execute(
        """with deleted as (
               delete from segment where topic_id = $1 and number = $2 and base_offset between $4 and $3
               and end_offset <= $3 returning object_key)
           insert into garbage select object_key from deleted on conflict do nothing""",
        *key,
        offset,
        from_offset,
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
