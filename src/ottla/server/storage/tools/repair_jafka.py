"""Replaces the corrupt messages of a Jafka log with placeholders.

The format cannot express a gap: Jafka clients address messages by byte position, and Kafka offsets are counted. So a
corrupt range is overwritten with the same number of bytes and records, whose values are empty or all zeros.
"""

import gzip
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from typing import Final

from ottla.common.records.jafka import CODEC_BITS, ENTRY_BYTES, GZIP, SIZE_BYTES, build_set
from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.jafka.index import PositionIndex
from ottla.server.storage.jafka.scan import InvalidRange, invalid_ranges, walk_valid
from ottla.server.storage.jafka.segment import READ_BYTES, find_starts, segment_path
from ottla.server.storage.log.corruption import save_removed
from ottla.server.storage.tools.finding import Finding

_ATTRIBUTES_AT: Final = SIZE_BYTES + 1


def repair_jafka_segments(filesystem: FileSystem, directory: str) -> Iterator[Finding]:
    """Repair every segment and yield what was lost. Raises `KafkaStorageError`, `OSError`."""
    starts = find_starts(filesystem, directory)
    with closing(PositionIndex(filesystem, OpenFiles(filesystem), directory)) as positions:
        for start, following in pairwise([*starts, positions.last.position if positions else 0]):
            path = segment_path(directory, start)
            with closing(filesystem.open(path)) as file:
                while (missing := following - start - file.size()) > 0:  # treat missing bytes as corrupt ones
                    file.append(b"\xff" * min(missing, READ_BYTES))
                for invalid in invalid_ranges(file):
                    is_tail = start == starts[-1] and invalid.end == file.size() and not invalid.is_one_message
                    saved = save_removed(filesystem, path, file, invalid.position, invalid.end)
                    outcome = _replace(file, start, invalid, positions, is_tail=is_tail)
                    file.sync()
                    yield Finding(path, f"byte {invalid.position}: {outcome}", invalid.end - invalid.position, saved)


def _replace(file: File, start: int, invalid: InvalidRange, positions: PositionIndex, *, is_tail: bool) -> str:
    size_bytes = invalid.end - invalid.position
    count = _indexed_count(file, start, invalid, positions)
    if count is None and is_tail:
        file.truncate(invalid.position)
        positions.remove_after(start + invalid.position)
        return "incomplete message"
    if (
        count is None
        and invalid.is_one_message
        and not file.pread(1, invalid.position + _ATTRIBUTES_AT)[0] & CODEC_BITS
    ):
        count = 1
    note = ""
    if count is None or count < 1:
        count = max(size_bytes // ENTRY_BYTES, 1)
        positions.remove_after(start + invalid.position)
        note = "; their true number is unknown, so later Kafka offsets may have changed"
    file.pwrite(_placeholders(count, size_bytes), invalid.position)
    return f"corrupt messages are replaced by {count} placeholder(s){note}"


def _indexed_count(file: File, start: int, invalid: InvalidRange, positions: PositionIndex) -> int | None:
    """Return the number of lost records, if the index entries around them tell it."""
    after = positions.reaching(start + invalid.end)
    if after is None or after.position > start + file.size():
        return None
    before = positions.at_position(start + invalid.position)
    if not start <= before.position <= start + invalid.position:
        return None
    earlier = walk_valid(file, before.position - start, invalid.position)
    later = walk_valid(file, invalid.end, after.position - start)
    return after.kafka_offset - before.kafka_offset - earlier.records - later.records if later.is_over else None


def _placeholders(count: int, size_bytes: int) -> bytes:
    leading = bytearray(build_set([b""] * (count - 1)))
    if len(leading) + ENTRY_BYTES > size_bytes:  # the originals were compressed
        leading = bytearray(build_set([gzip.compress(leading)]))
        leading[_ATTRIBUTES_AT] = GZIP
    padding = size_bytes - len(leading) - ENTRY_BYTES
    if padding < 0:
        raise KafkaStorageError(f"{count} placeholder(s) do not fit into {size_bytes} bytes; restore it from a backup")
    return bytes(leading) + build_set([bytes(padding)])
