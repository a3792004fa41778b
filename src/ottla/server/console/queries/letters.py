"""Finds out which dead letters are unfinished, by the rule of the replay (`client/worker/replay_letters.py`).

A count needs the whole topic, which may be more than a page has time for. So the records that were stored after the
page's own letters are read first, since only those can finish them. What has not been found out is called unknown.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.network.metadata import TopicInfo
from ottla.client.worker.letters.letter_format import REPLAYED, is_letter
from ottla.client.worker.replay_letters import LetterIndex, Place, Stored
from ottla.client.worker.replay_marks import is_mark
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.model import IsolationLevel
from ottla.toolkit.manage.impact import Impact
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.search.fetching import Ranges, committed_ranges, list_offsets
from ottla.toolkit.search.letters import impact_on_letters, read_into

PAGE_SECONDS: Final = 3.0
"""How long a page reads for its labels and its count."""
SEARCH_SECONDS: Final = 15.0
"""How long it reads if the visitor has asked for the unfinished letters, or is about to resend or delete letters."""


class LetterState(StrEnum):
    UNFINISHED = "unfinished"
    FINISHED = "finished"
    REPLACED = "replaced"
    UNKNOWN = "unknown"


@dataclass
class Letters:
    """What has been read of a dead-letter topic. A letter of an aborted transaction is not among it."""

    done: dict[Place, LetterState] = field(default_factory=dict)
    """The copies that are finished or replaced. That is certain, however little has been read."""
    due: set[Place] = field(default_factory=set)
    unfinished: set[Place] = field(default_factory=set)
    """One due copy of each letter, since a replay runs only one."""
    knows_shown: bool = False
    is_complete: bool = False

    def state_at(self, partition: int, offset: int) -> LetterState | None:
        """Return the state of one of the letters that are shown."""
        if (partition, offset) in self.done:
            return self.done[partition, offset]
        if not self.knows_shown:
            return LetterState.UNKNOWN
        return LetterState.UNFINISHED if (partition, offset) in self.due else None


async def read_letters(
    admin: Admin, topic: TopicInfo, shown: Sequence[Stored] = (), *, counts_all: bool = True, is_patient: bool = False
) -> Letters:
    """Find the states of the letters that are `shown`, and then those of all others if it `counts_all`."""
    index, letters = LetterIndex(), Letters()

    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(SEARCH_SECONDS if is_patient else PAGE_SECONDS):
            logs, open_transactions = await committed_ranges(admin, partitions_of([topic]))
            later = await _since(admin, logs, shown) if shown else logs
            await read_into(index, admin, later)
            letters.knows_shown = not open_transactions  # one of them may hide a receipt
            if counts_all:
                await read_into(index, admin, {key: range(log.start, later[key].start) for key, log in logs.items()})
                letters.is_complete = not open_transactions

    for letter in index.values():
        due = []
        for copy in letter.copies:
            place = copy.partition, copy.offset
            if letter.is_due(copy):
                due.append(place)
            else:
                letters.done[place] = LetterState.FINISHED if letter.has_receipt_for(copy) else LetterState.REPLACED
        letters.due.update(due)
        letters.unfinished.update(sorted(due)[:1])
    return letters


async def _since(admin: Admin, logs: Ranges, shown: Sequence[Stored]) -> Ranges:
    """Return the end of each log that has these letters and all that follows them, by offset or by time."""
    oldest_ms = max(0, min(one.timestamp_ms for one in shown))
    by_time = await list_offsets(admin, logs, oldest_ms, IsolationLevel.READ_COMMITTED)
    ranges = {}
    for key, log in logs.items():
        starts = [by_time[key], *(one.offset for one in shown if one.partition == key.partition)]
        ranges[key] = range(min((start for start in starts if start in log), default=log.stop), log.stop)
    return ranges


async def state_of(
    admin: Admin, topic: TopicInfo, partition: int, record: Record, *, is_patient: bool = False
) -> LetterState | None:
    """Return the state of one record, or None if it is no letter."""
    if not is_letter(record):
        return None
    shown = [Stored(partition, record.offset, record.timestamp)]
    letters = await read_letters(admin, topic, shown, counts_all=False, is_patient=is_patient)
    return letters.state_at(partition, record.offset)


async def find_lost_letters(admin: Admin, topic: TopicInfo, *, is_patient: bool = False) -> Impact:
    """Find the unfinished letters that are deleted with all records of a topic."""
    return await impact_on_letters(admin, [topic], seconds=SEARCH_SECONDS if is_patient else PAGE_SECONDS)


def is_receipt(record: Record) -> bool:
    return dict(record.headers).get(REPLAYED) is not None and not is_mark(record)
