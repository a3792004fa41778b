"""Crash-safe replacement of segments with their compacted version.

1. The new segment is written to `.cleaned` files and synced.
2. Its indexes, then its log, are renamed to `.swap` and the directory is synced. This commits the swap.
3. The originals are renamed to `.deleted`, oldest first, with a directory sync after each. A crash therefore
   never keeps a record while losing a later tombstone for it.
4. The indexes, then the log, lose the `.swap` suffix, with a directory sync after each.

At startup, `finish_swaps` completes committed swaps and rolls back the others.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    FileRole,
    file_offsets,
    is_log_file,
    role_of,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.scan import intact_prefix
from ottla.server.storage.log.segment import format_offset

_log = logging.getLogger(__name__)

INDEX_SUFFIXES: Final = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)


def commit_swap(filesystem: FileSystem, directory: str, base_offset: int) -> None:
    """Step 2: `.cleaned` to `.swap`. The files must be synced. Can be repeated. Raises `OSError`."""
    path = f"{directory}/{format_offset(base_offset)}"
    for suffix in (*INDEX_SUFFIXES, LOG_SUFFIX):
        with suppress(FileNotFoundError):
            filesystem.rename(path + suffix + CLEANED_SUFFIX, path + suffix + SWAP_SUFFIX)
    filesystem.size(path + LOG_SUFFIX + SWAP_SUFFIX)  # raises if it is missing: the originals must then stay
    filesystem.sync_directory(directory)


def abort_swap(filesystem: FileSystem, directory: str) -> None:
    """Delete the `.cleaned` files of an aborted swap. Raises `OSError`."""
    for name in filesystem.list(directory):
        if name.endswith(CLEANED_SUFFIX) and is_log_file(name):
            filesystem.remove(f"{directory}/{name}")


class SwapCompletion:
    """Steps 3 and 4. The originals and their replacement share names, so no finished rename may be repeated."""

    def __init__(self, filesystem: FileSystem, directory: str, originals: Sequence[int], base_offset: int) -> None:
        self.deleted: list[str] = []
        """The `.deleted` paths so far."""
        self._filesystem = filesystem
        self._steps: deque[Callable[[], None]] = deque()
        sync = partial(filesystem.sync_directory, directory)
        for original in originals:
            # The producer snapshot at the new segment's base offset stays valid.
            suffixes = (*INDEX_SUFFIXES, LOG_SUFFIX, *((SNAPSHOT_SUFFIX,) if original != base_offset else ()))
            stem = f"{directory}/{format_offset(original)}"
            self._steps.extend([*(partial(self._mark_deleted, stem + suffix) for suffix in suffixes), sync])
        stem = f"{directory}/{format_offset(base_offset)}"
        self._steps.extend([*(partial(self._install_index, stem + suffix) for suffix in INDEX_SUFFIXES), sync])
        self._steps.extend([partial(filesystem.rename, stem + LOG_SUFFIX + SWAP_SUFFIX, stem + LOG_SUFFIX), sync])

    def run(self) -> None:
        """Run the remaining steps. Raises `OSError`; another call then continues with the one that failed."""
        while self._steps:
            self._steps[0]()
            self._steps.popleft()

    def _mark_deleted(self, path: str) -> None:
        with suppress(FileNotFoundError):
            self._filesystem.rename(path, path + DELETED_SUFFIX)
            self.deleted.append(path + DELETED_SUFFIX)

    def _install_index(self, path: str) -> None:
        try:
            self._filesystem.rename(path + SWAP_SUFFIX, path)
        except FileNotFoundError:  # an index under this name belongs to the original
            self._filesystem.remove(path)


def finish_swaps(filesystem: FileSystem, directory: str) -> set[str]:
    """Complete committed swaps, delete temporary files and return the remaining file names.

    Raises `OSError`, `KafkaStorageError`.
    """
    names = set(filesystem.list(directory))
    swaps = file_offsets(names, LOG_SUFFIX + SWAP_SUFFIX)
    ends = [_end_of_swap(filesystem, directory, base_offset) for base_offset in swaps]  # before anything is removed
    for name in [name for name in names if role_of(name) in (FileRole.OBSOLETE, FileRole.TEMPORARY)]:
        filesystem.remove(f"{directory}/{name}")
        names.remove(name)
    for base_offset, end in zip(swaps, ends, strict=True):
        filesystem.sync_directory(directory)  # a killed broker may not have synced the commit
        replaced = [base for base in file_offsets(names, LOG_SUFFIX) if base_offset <= base < max(end, base_offset + 1)]
        _log.warning("%s: completing the interrupted swap of segment %d", directory, base_offset)
        # A crash can leave any subset of the indexes, and a missing transaction index alone would go unnoticed.
        filesystem.remove(f"{directory}/{format_offset(base_offset)}{OFFSET_INDEX_SUFFIX}{SWAP_SUFFIX}")
        completion = SwapCompletion(filesystem, directory, replaced, base_offset)
        completion.run()
        for path in completion.deleted:
            filesystem.remove(path)
    if swaps:
        names = set(filesystem.list(directory))
    for name in [name for name in names if name.endswith(SWAP_SUFFIX) and is_log_file(name)]:
        original = name.removesuffix(SWAP_SUFFIX)  # it could belong to either version of the segment
        # The offset index goes first, because all indexes are rebuilt without it. The `.swap` file goes last, so
        # that an interrupted rollback is repeated.
        for path in (name.partition(".")[0] + OFFSET_INDEX_SUFFIX, original, name):
            filesystem.remove(f"{directory}/{path}")
            filesystem.sync_directory(directory)
            names.discard(path)
    return names


def _end_of_swap(filesystem: FileSystem, directory: str, base_offset: int) -> int:
    """Return the end offset of a `.swap` segment.

    Raises `KafkaStorageError` if it is corrupt. It was synced before the rename, so that means a disk fault.
    """
    prefix = intact_prefix(filesystem, directory, base_offset, SWAP_SUFFIX)
    if not prefix.is_whole:
        raise KafkaStorageError(
            f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}{SWAP_SUFFIX} is corrupt at byte "
            f"{prefix.size_bytes}; remove it if the original segments from offset {base_offset} still exist"
        )
    return prefix.end_offset
