"""Finds the records of a dead-letter topic that need no resending: receipts, and the letters that they finish.

A replay stores a receipt in each partition that has the letter, and a queue's worker in the partition of its
provisional letter. So only the rest of a letter's partition matters.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, suppress
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.worker.letters.letter_format import REPLAYED, is_letter, letter_id
from ottla.client.worker.replay_marks import NO_LETTER
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.search.fetching import Ranges, committed_ranges, log_ranges, read_ranges

SEARCH_SECONDS: Final = 5.0
"""How long a page looks for one letter's receipt."""
LABEL_SECONDS: Final = 2.0
"""How long a page looks for the receipts of the letters that it shows."""
_UNKNOWN: Final = "A replay may have finished this dead letter already; not all receipts could be read."

type Place = tuple[TopicPartition, int]


class Replayed:
    """Counts the `receipts` and the finished `letters` among the matches of a search."""

    def __init__(self) -> None:
        self.letters = self.receipts = 0
        self._unfinished: Counter[int] = Counter()
        """The matching letters without a receipt so far, by a hash of partition and id, which saves memory."""

    def add(self, partition: TopicPartition, record: Record, *, is_match: bool) -> None:
        """Take a partition's next record. A receipt finishes its letters even if it is no match itself."""
        if (finished := _finished_by(record)) is not None:
            self.receipts += is_match and finished != NO_LETTER
            self.letters += self._unfinished.pop(hash((partition, finished)), 0)
        elif is_match and is_letter(record):
            self._unfinished[hash((partition, letter_id(record)))] += 1


async def replay_warning(admin: Admin, partition: TopicPartition, record: Record) -> str:
    """Return a warning if one record is a receipt or may be a finished letter, and otherwise an empty string."""
    if is_receipt(record):
        return "This record is the receipt of a replay, and holds no data for a consumer."
    if is_mark(record):
        return "This record marks the progress of a replay, and holds no data for a consumer."
    if not is_letter(record):
        return ""
    try:
        async with asyncio.timeout(SEARCH_SECONDS):
            logs, open_transactions = await committed_ranges(admin, [partition])
            letters = {(partition, record.offset): letter_id(record)}
            if [place async for place in _finished_among(admin, letters, logs)]:
                return "A replay or its worker has already finished this dead letter, so a copy would be handled again."
            return _UNKNOWN if open_transactions else ""
    except TimeoutError, KafkaError:
        return _UNKNOWN


async def find_finished(admin: Admin, letters: Mapping[Place, bytes]) -> set[Place]:
    """Return those of the letters, given with their ids, whose receipts are found within `LABEL_SECONDS`."""
    finished: set[Place] = set()
    if letters:
        with suppress(TimeoutError, KafkaError):
            async with asyncio.timeout(LABEL_SECONDS):
                partitions = {partition for partition, _ in letters}
                logs = await log_ranges(admin, partitions, IsolationLevel.READ_COMMITTED)
                async for place in _finished_among(admin, letters, logs):
                    finished.add(place)
    return finished


async def _finished_among(admin: Admin, letters: Mapping[Place, bytes], logs: Ranges) -> AsyncIterator[Place]:
    """Yield each letter that a committed receipt follows in its log."""
    unfinished: dict[tuple[TopicPartition, bytes | None], list[int]] = {}
    rest: dict[TopicPartition, range] = {}
    for (partition, offset), wanted in sorted(letters.items()):
        unfinished.setdefault((partition, wanted), []).append(offset)
        rest.setdefault(partition, range(offset, logs[partition].stop))
    left = len(letters)
    async with aclosing(read_ranges(admin.cluster, rest, IsolationLevel.READ_COMMITTED)) as runs:
        async for run in runs:
            for record in run.records:
                offsets = unfinished.get((run.partition, _finished_by(record)), [])
                while offsets and offsets[0] < record.offset:
                    left -= 1
                    yield run.partition, offsets.pop(0)
            if not left:
                return


def is_receipt(record: Record) -> bool:
    return _finished_by(record) not in (None, NO_LETTER)


def is_mark(record: Record) -> bool:
    """A replay's mark, such as "started", has the form of a receipt, but names no letter."""
    return _finished_by(record) == NO_LETTER


def _finished_by(record: Record) -> bytes | None:
    """Return the id of the letter that a receipt finishes, or None for any other record."""
    return dict(record.headers).get(REPLAYED)
