"""Crash-safe replacement of segments with their compacted version.

1. The new segment is written to `.cleaned` files and synced.
2. Its indexes, then its log, are renamed to `.swap` and the directory is synced. This commits the swap.
3. The originals are renamed to `.deleted`, oldest first, with a directory sync after each. A crash therefore
   never keeps a record while losing a later tombstone for it.
4. The indexes, then the log, lose the `.swap` suffix, with a directory sync after each.

At startup, `finish_swaps` completes committed swaps and rolls back the others.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ottla.errors import KafkaError, KafkaStorageError
from ottla.records.batch import CURRENT_MAGIC, RecordBatch
from ottla.records.legacy import LegacyBatch
from ottla.storage.fs.file_names import file_offsets, is_log_file
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.segment import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    format_offset,
    walk_batches,
)

_log = logging.getLogger(__name__)

INDEX_SUFFIXES: Final = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)
_UNFINISHED_SUFFIXES: Final = (DELETED_SUFFIX, CLEANED_SUFFIX, ".tmp")


def commit_swap(filesystem: FileSystem, directory: str, base_offset: int) -> None:
    """Step 2: `.cleaned` to `.swap`. The files must be synced. Raises `OSError`."""
    path = f"{directory}/{format_offset(base_offset)}"
    for suffix in (*INDEX_SUFFIXES, LOG_SUFFIX):
        with suppress(FileNotFoundError):
            filesystem.rename(path + suffix + CLEANED_SUFFIX, path + suffix + SWAP_SUFFIX)
    filesystem.sync_directory(directory)


def abort_swap(filesystem: FileSystem, directory: str, bases: Sequence[int]) -> None:
    """Delete the `.cleaned` files of an aborted swap. Raises `OSError`."""
    for base_offset in bases:
        for suffix in (*INDEX_SUFFIXES, LOG_SUFFIX):
            filesystem.remove(f"{directory}/{format_offset(base_offset)}{suffix}{CLEANED_SUFFIX}")


def mark_originals_deleted(filesystem: FileSystem, directory: str, bases: Sequence[int], base_offset: int) -> list[str]:
    """Step 3. Returns the `.deleted` paths. Raises `OSError`.

    Producer snapshots are deleted with their segments, except the one at the new segment's base offset.
    """
    renamed: list[str] = []
    for original in bases:
        suffixes = (*INDEX_SUFFIXES, LOG_SUFFIX, *((SNAPSHOT_SUFFIX,) if original != base_offset else ()))
        for suffix in suffixes:
            path = f"{directory}/{format_offset(original)}{suffix}"
            with suppress(FileNotFoundError):
                filesystem.rename(path, path + DELETED_SUFFIX)
                renamed.append(path + DELETED_SUFFIX)
        filesystem.sync_directory(directory)
    return renamed


def complete_swap(filesystem: FileSystem, directory: str, base_offset: int) -> None:
    """Step 4. Raises `OSError`."""
    path = f"{directory}/{format_offset(base_offset)}"
    for suffix in INDEX_SUFFIXES:
        if filesystem.exists(path + suffix + SWAP_SUFFIX):
            filesystem.rename(path + suffix + SWAP_SUFFIX, path + suffix)
        else:  # an index under this name belongs to the original
            filesystem.remove(path + suffix)
    filesystem.sync_directory(directory)
    filesystem.rename(path + LOG_SUFFIX + SWAP_SUFFIX, path + LOG_SUFFIX)
    filesystem.sync_directory(directory)


def finish_swaps(filesystem: FileSystem, directory: str) -> set[str]:
    """Complete committed swaps, delete temporary files and return the remaining file names.

    Raises `OSError`, `KafkaStorageError`.
    """
    names = set(filesystem.list(directory))
    swaps = file_offsets(names, LOG_SUFFIX + SWAP_SUFFIX)
    ends = [_end_of_swap(filesystem, directory, base_offset) for base_offset in swaps]  # before anything is removed
    for name in [name for name in names if name.endswith(_UNFINISHED_SUFFIXES) and is_log_file(name)]:
        filesystem.remove(f"{directory}/{name}")
        names.remove(name)
    for base_offset, end in zip(swaps, ends, strict=True):
        replaced = [base for base in file_offsets(names, LOG_SUFFIX) if base_offset <= base < max(end, base_offset + 1)]
        _log.warning("%s: completing the interrupted swap of segment %d", directory, base_offset)
        for path in mark_originals_deleted(filesystem, directory, replaced, base_offset):
            filesystem.remove(path)
        complete_swap(filesystem, directory, base_offset)
    if swaps:
        names = set(filesystem.list(directory))
    for name in [name for name in names if name.endswith(SWAP_SUFFIX) and is_log_file(name)]:
        original = name.removesuffix(SWAP_SUFFIX)  # it could belong to either version of the segment
        for path in (name, original):
            filesystem.remove(f"{directory}/{path}")
            names.discard(path)
    return names


def _end_of_swap(filesystem: FileSystem, directory: str, base_offset: int) -> int:
    """Return the end offset of a `.swap` segment.

    Raises `KafkaStorageError` if it is corrupt. It was synced before the rename, so that means a disk fault.
    """
    path = f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}{SWAP_SUFFIX}"
    file = filesystem.open(path)
    end, whole_bytes, size_bytes = base_offset, 0, file.size()
    try:
        for span in walk_batches(file, 0, size_bytes):
            data = file.pread(span.size_bytes, span.position)
            batch = RecordBatch(data) if span.magic >= CURRENT_MAGIC else LegacyBatch(data)
            if not batch.is_crc_valid():
                break
            end, whole_bytes = span.last_offset + 1, span.position + span.size_bytes
    except KafkaError:  # invalid batch header
        pass
    finally:
        file.close()
    if whole_bytes != size_bytes:
        raise KafkaStorageError(
            f"{path} is corrupt at byte {whole_bytes}; remove it if the original segments from offset {base_offset} "
            "still exist"
        )
    return end
