"""Lag for the group tables, and lag as time."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import PartitionLag
from ottla.client.requests.list_offsets import available_offsets
from ottla.errors import KafkaError
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.manage.lag_causes import Cause, find_held_groups
from ottla.toolkit.manage.unread import certainly_missed, measure_all_groups, measure_progress
from ottla.toolkit.search.fetching import Ranges, read_ranges

TIME_LAG_SECONDS: Final = 1.0


class GroupRow(NamedTuple):
    """A `GroupLag` under the column names by which tables are sorted."""

    name: str
    type: str
    state: str
    topics: list[str]
    lag: int | None
    """For a queue or a required group, it includes the partitions without a commit."""
    error: KafkaError | None
    uncommitted: int
    """How many partitions of `topics` the lag leaves out."""
    missed: int
    deleted_before_start: int
    """If this is not 0, `missed` may be too low."""
    causes: list[Cause]
    """The open transactions that the group has not passed."""

    @property
    def is_stuck(self) -> bool:
        return any(cause.is_stuck for cause in self.causes)

    @property
    def may_be_stuck(self) -> bool:
        return any(cause.may_be_stuck for cause in self.causes)


async def list_groups(admin: Admin, now_ms: int, topic: str | None = None) -> list[GroupRow]:
    """Return the visible groups and then the required ones that never ran, or only the groups that read `topic`."""
    if topic is None:
        measured = await measure_all_groups(admin)
    else:  # a topic's page lists its required groups separately
        groups = await admin.groups.list_lags(topic=topic)
        by_name = await measure_progress(admin, groups, topic)
        measured = [(group, by_name[group.group_id]) for group in groups]
    held = await find_held_groups(admin, measured, now_ms, topic)
    return [
        GroupRow(
            one.group_id,
            one.group_type,
            one.state,
            sorted({*one.topics, *(partition.topic for partition in progress.awaited)}),
            progress.unread,
            one.error,
            progress.uncounted,
            certainly_missed(progress.missed),
            progress.deleted_before_start,
            held[one.group_id],
        )
        for one, progress in measured
    ]


async def time_lags(admin: Admin, rows: Sequence[PartitionLag], now_ms: int) -> dict[TopicPartition, int]:
    """Return the age in ms of each partition's oldest unread record that is not aborted, if it can be read quickly."""
    ages = {row.partition: 0 for row in rows if row.lag == 0}
    unread = {
        row.partition: range(max(row.committed or 0, row.beginning or 0), row.high_watermark or 0)
        for row in rows
        if row.lag
    }

    async def read_first(ranges: Ranges, isolation: IsolationLevel) -> None:
        async for partition, records, _ in read_ranges(admin.cluster, ranges, isolation, first_only=True):
            del unread[partition]
            if records[0].timestamp >= 0:
                ages[partition] = max(0, now_ms - records[0].timestamp)

    with suppress(KafkaError, TimeoutError):  # needs Read on the topics
        async with asyncio.timeout(TIME_LAG_SECONDS):
            stable = await available_offsets(admin.cluster, unread, LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED)
            unread = {key: offsets for key, offsets in unread.items() if key in stable}
            decided = {key: range(offsets.start, stable[key]) for key, offsets in unread.items()}
            await read_first(decided, IsolationLevel.READ_COMMITTED)
            undecided = {key: range(max(offsets.start, stable[key]), offsets.stop) for key, offsets in unread.items()}
            await read_first(undecided, IsolationLevel.READ_UNCOMMITTED)
            ages |= dict.fromkeys(unread, 0)  # only markers and aborted records are left
    return ages
