"""Finds the records of a dead-letter topic that need no resending: receipts, and the letters that they finish.

A replay stores a receipt in each partition that has the letter, and a queue's worker in the partition of its
provisional letter. So only the rest of a letter's partition matters.
"""

from __future__ import annotations

from collections import Counter
from contextlib import aclosing
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.worker.letters.letter_format import REPLAYED, is_letter, letter_id
from ottla.client.worker.replay_marks import NO_LETTER
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.records.record import Record
from ottla.search.fetching import committed_ranges, read_ranges
from ottla.system.timeouts import timeout_after

SEARCH_SECONDS: Final = 5.0
"""How long a page looks for one letter's receipt."""
_UNKNOWN: Final = "A replay may have finished this dead letter already; not all receipts could be read."


class Replayed:
    """Counts the `receipts` and the finished `letters` among the matches of a search."""

    def __init__(self) -> None:
        self.letters = self.receipts = 0
        self._unfinished: Counter[int] = Counter()
        """The matching letters without a receipt so far, by a hash of partition and id, which saves memory."""

    def add(self, partition: TopicPartition, record: Record, *, is_match: bool) -> None:
        """Take a partition's next record. A receipt finishes its letters even if it is no match itself."""
        if (finished := _finished_by(record)) is not None:
            is_mark = finished == NO_LETTER  # a replay's mark has the form of a receipt, but names no letter
            self.receipts += is_match and not is_mark
            self.letters += self._unfinished.pop(hash((partition, finished)), 0)
        elif is_match and is_letter(record):
            self._unfinished[hash((partition, letter_id(record)))] += 1


async def replay_warning(admin: Admin, partition: TopicPartition, record: Record) -> str:
    """Return a warning if one record is a receipt or may be a finished letter, and otherwise an empty string."""
    if _finished_by(record) is not None:
        return "This record is the receipt of a replay, and holds no data for a consumer."
    if not is_letter(record):
        return ""
    try:
        async with timeout_after(SEARCH_SECONDS):
            logs, open_transactions = await committed_ranges(admin, [partition])
            if await _has_receipt(admin, partition, record, logs[partition].stop):
                return "A replay or its worker has already finished this dead letter, so a copy would be handled again."
            return _UNKNOWN if open_transactions else ""
    except (TimeoutError, KafkaError):
        return _UNKNOWN


async def _has_receipt(admin: Admin, partition: TopicPartition, letter: Record, end: int) -> bool:
    """Return whether a committed receipt follows a letter before the offset `end`."""
    wanted, rest = letter_id(letter), {partition: range(letter.offset, end)}
    async with aclosing(read_ranges(admin.cluster, rest, IsolationLevel.READ_COMMITTED)) as runs:
        async for run in runs:
            if wanted in map(_finished_by, run.records):
                return True
    return False


def _finished_by(record: Record) -> bytes | None:
    """Return the id of the letter that a receipt finishes, or None for any other record."""
    return dict(record.headers).get(REPLAYED)
