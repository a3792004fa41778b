"""Finds the invalid ranges of a Jafka segment, and the intact messages after them."""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.common.records.jafka import ENTRY_BYTES, SIZE_BYTES
from ottla.common.records.jafka_reading import Walked, count_records
from ottla.errors import KafkaError
from ottla.server.storage.fs.files import File
from ottla.server.storage.jafka.segment import READ_BYTES, walk_file

_POSSIBLE_ENTRY: Final = rb"(?s)(?<=[\0-\x7f]...)\x01(?=[\0\x01])"
"""The magic byte, between a size and the attributes."""


class InvalidRange(NamedTuple):
    """The bytes up to the next intact message or the end of the file."""

    position: int
    end: int
    is_one_message: bool
    """True if the size field spans exactly this range."""


def walk_valid(file: File, position: int, limit: int) -> Walked:
    """Count the records from `position` up to `limit` or the first invalid message. Raises `OSError`."""
    end, records = position, 0
    with suppress(KafkaError):
        for walked in walk_file(lambda: file, position, limit, count_records):
            end, records = walked.end, records + walked.records
    return Walked(end, records, is_over=end == limit)


def invalid_ranges(file: File, position: int = 0) -> Iterator[InvalidRange]:
    """Yield the invalid ranges from a message boundary on. Raises `OSError`."""
    size_bytes = file.size()
    while (position := walk_valid(file, position, size_bytes).end) < size_bytes:
        end = _search(file, position + 1, size_bytes)
        yield InvalidRange(position, end, end - position >= ENTRY_BYTES and _frame_end(file, position) == end)
        position = end


def _frame_end(file: File, position: int) -> int:
    return position + SIZE_BYTES + int.from_bytes(file.pread(SIZE_BYTES, position), "big")


def _search(file: File, position: int, size_bytes: int) -> int:
    for start in range(position, size_bytes, READ_BYTES):
        for match in re.finditer(_POSSIBLE_ENTRY, file.pread(READ_BYTES + ENTRY_BYTES, start)):
            candidate = start + match.start() - SIZE_BYTES
            end = _frame_end(file, candidate)
            if end <= size_bytes and walk_valid(file, candidate, end).is_over:
                return candidate
    return size_bytes
