"""Finds the unfinished dead letters of a topic, by the rule of the replay (`client/worker/replay_letters.py`).

An unfinished letter may be the only copy of its record, so the commands and the console count these letters before
they delete records. A count reads the whole topic, because a letter's receipt can be anywhere after it.

Nothing marks a topic as a dead-letter topic, and an ordinary topic may be huge. So a topic is only read if one of its
oldest or latest records is a letter or a receipt. If the user may not read a topic, it passes for an ordinary one.

That sample may show no record at all, for example during a failover. The topic is then read if it keeps its records
for ever, because a worker gives its dead-letter topic that setting.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import aclosing, suppress
from itertools import batched
from typing import Final

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.admin.lag import measure_without_commits
from ottla.client.network.metadata import TopicInfo
from ottla.client.worker.letters.letter_format import REPLAYED, UNLIMITED, is_letter
from ottla.client.worker.replay_letters import LetterIndex
from ottla.common.inputs.wording import count_text
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.manage.impact import Impact
from ottla.toolkit.manage.permissions import topic_denials
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.manage.topic_settings import topic_settings
from ottla.toolkit.search.fetching import Ranges, committed_ranges, read_ranges

SAMPLE_SECONDS: Final = 10.0
_SAMPLED_PARTITIONS: Final = 8
_SAMPLED_OFFSETS: Final = 10
"""At each end of a partition. The very last offsets may hold transaction markers."""
_TOPICS_AT_ONCE: Final = 8
_RETENTION: Final = "retention.ms"


async def read_into(index: LetterIndex, admin: Admin, ranges: Ranges) -> None:
    """Add the committed letters and receipts at these offsets of one topic. Raises `KafkaError`."""
    async with aclosing(read_ranges(admin.cluster, ranges, IsolationLevel.READ_COMMITTED)) as runs:
        async for run in runs:
            for record in run.records:
                index.add(run.partition.partition, record)


async def impact_on_letters(
    admin: Admin,
    topics: Iterable[TopicInfo],
    before: Mapping[TopicPartition, int] | None = None,
    *,
    seconds: float | None = None,
) -> Impact:
    """Find the unfinished letters that are deleted with all records of these topics, or with those below `before`.

    If a dead-letter topic cannot be read to its end, or not within `seconds`, it is taken to lose letters.
    """
    harms: list[str | None] = []
    for some in batched(topics, _TOPICS_AT_ONCE):
        harms += await asyncio.gather(*(_find_harm(admin, topic, before, seconds) for topic in some))
    return Impact([harm for harm in harms if harm is not None])


async def _find_harm(
    admin: Admin, topic: TopicInfo, before: Mapping[TopicPartition, int] | None, seconds: float | None
) -> str | None:
    if not await _may_have_letters(admin, topic):
        return None
    count = None
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(seconds):
            count = await _count_deleted(admin, topic, before)
    if count == 0:
        return None
    reason = "An unfinished letter may be the only copy of its record, so replay the topic first"
    if count is None:
        return f"this may delete unfinished dead letters of {topic.name}, which could not be counted. {reason}"
    return f"this deletes {count_text(count, 'unfinished dead letter')} of {topic.name}. {reason}"


async def _may_have_letters(admin: Admin, topic: TopicInfo) -> bool:
    """Judge by a few records from both ends of the topic, or by its retention if none of them can be read."""
    has_ordinary_records = False
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(SAMPLE_SECONDS):
            if await topic_denials(admin, [topic.name], Operation.READ):  # the broker would log each refused fetch
                return False
            rows = await measure_without_commits(admin.cluster, partitions_of([topic]))
            logs = [(row.partition, row.stored) for row in rows if row.stored]
            for partition, log in logs[:_SAMPLED_PARTITIONS]:
                for offsets in (log[-_SAMPLED_OFFSETS:], log[:_SAMPLED_OFFSETS]):
                    records = await _records_at(admin, partition, offsets)
                    if any(is_letter(record) or REPLAYED in dict(record.headers) for record in records):
                        return True
                    has_ordinary_records |= bool(records)
    if has_ordinary_records:
        return False
    settings = (await topic_settings(admin, [topic.name], [_RETENTION])).get(topic.name, {})
    return _RETENTION in settings and settings[_RETENTION].value == UNLIMITED


async def _records_at(admin: Admin, partition: TopicPartition, offsets: range) -> list[Record]:
    records: list[Record] = []
    with suppress(KafkaError):  # if these records are corrupt, for example, others may still show a letter
        async with aclosing(read_ranges(admin.cluster, {partition: offsets})) as runs:
            async for run in runs:
                records += run.records
    return records


async def _count_deleted(admin: Admin, topic: TopicInfo, before: Mapping[TopicPartition, int] | None) -> int | None:
    """Count the letters that lose all their due copies. Return None if an open transaction may hide some of them."""
    logs, open_transactions = await committed_ranges(admin, partitions_of([topic]))
    if before is None:
        before = {partition: log.stop for partition, log in logs.items()}
        is_hidden = bool(open_transactions)
    else:
        is_hidden = any(offset > logs[partition].stop for partition, offset in before.items())
    if is_hidden:
        return None
    index = LetterIndex()
    await read_into(index, admin, logs)
    first_kept = {partition.partition: offset for partition, offset in before.items()}
    count = 0
    for letter in index.values():
        due = [copy for copy in letter.copies if letter.is_due(copy)]
        if due and all(copy.offset < first_kept.get(copy.partition, 0) for copy in due):
            count += 1
    return count
