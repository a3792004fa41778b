"""The lag of all groups in a few requests, and lag as time."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.controller import call_all_brokers
from ottla.client.admin.groups import CLASSIC, SHARE, PartitionLag
from ottla.client.group.offsets import BATCHED_GROUPS_FROM, TOPIC_IDS_FROM
from ottla.console.queries.fetching import read_ranges
from ottla.console.queries.partitions import Offsets, chunks, offsets_at, total
from ottla.errors import KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from ottla.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse

GROUPS_PER_REQUEST: Final = 50
TIME_LAG_SECONDS: Final = 1.0
TIME_LAG_WINDOW: Final = 100
"""How many offsets to search for the oldest unread record; markers and compaction leave gaps."""


@dataclass(slots=True)
class GroupRow:
    """A group. `lag` is None without commits, after an `error`, or if a partition is unavailable."""

    name: str
    type: str
    state: str
    committed: Offsets = field(default_factory=dict)
    share_lags: Offsets = field(default_factory=dict)
    error: KafkaError | None = None
    lag: int | None = None

    @property
    def topics(self) -> list[str]:
        return sorted({partition.topic for partition in self.committed})


async def list_groups(admin: Admin) -> list[GroupRow]:
    """Return the visible groups by name, with their commits but without lag."""
    responses = await call_all_brokers(admin.cluster, ApiKey.LIST_GROUPS, ListGroupsRequest(), ListGroupsResponse)
    groups: dict[str, GroupRow] = {}
    for node_id, response in responses.items():
        rows = [GroupRow(row.group_id, row.group_type.lower() or CLASSIC, row.group_state) for row in response.groups]
        for chunk in chunks(rows, GROUPS_PER_REQUEST):
            batched = await _fetch_batch(admin, node_id, [row.name for row in chunk if row.type != SHARE])
            await asyncio.gather(*(_load_commits(admin, row) for row in chunk if row.name not in batched))
            for row in chunk:
                row.committed = batched.get(row.name, row.committed)
                groups[row.name] = row
    return [groups[name] for name in sorted(groups)]


async def _fetch_batch(admin: Admin, node_id: int, names: Sequence[str]) -> dict[str, Offsets]:
    """Return the commits of the groups for which one request to their coordinator succeeds."""
    connection = await admin.cluster.connection_to(node_id)
    version = connection.version_for(ApiKey.OFFSET_FETCH, TOPIC_IDS_FROM - 1)
    if version < BATCHED_GROUPS_FROM or not names:
        return {}
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=name, topics=None) for name in names])
    response = await connection.send(ApiKey.OFFSET_FETCH, request, version)
    assert isinstance(response, OffsetFetchResponse)
    return {
        group.group_id: {
            TopicPartition(topic.name, row.partition_index): row.committed_offset
            for topic in group.topics
            for row in topic.partitions
            if row.committed_offset >= 0
        }
        for group in response.groups
        if not group.error_code
    }


async def _load_commits(admin: Admin, group: GroupRow) -> None:
    try:
        if group.type == SHARE:
            shared = await admin.share_groups.offsets(group.name)
            group.committed = {key: start for key, (start, _) in shared.items() if start is not None}
            group.share_lags = {key: lag for key, (_, lag) in shared.items() if lag is not None}
        else:
            group.committed = {key: one.offset for key, one in (await admin.groups.committed(group.name)).items()}
    except KafkaError as error:
        group.error = error


async def measure_lag(admin: Admin, groups: Sequence[GroupRow], also: Iterable[TopicPartition] = ()) -> Offsets:
    """Set each group's `lag`. Return the end offsets of their partitions and of those in `also`."""
    partitions = dict.fromkeys([*also, *(key for group in groups for key in group.committed)])
    ends = await offsets_at(admin, partitions, LATEST_TIMESTAMP)
    behind = {key: None for group in groups for key, offset in group.committed.items() if offset < ends.get(key, 0)}
    starts = await offsets_at(admin, behind, EARLIEST_TIMESTAMP)
    for group in groups:
        lags = [
            group.share_lags.get(key, max(0, ends[key] - max(offset, starts.get(key, 0)))) if key in ends else None
            for key, offset in group.committed.items()
            if key.topic in admin.cluster.topics
        ]
        group.lag = total(lags) if lags else None
    return ends


async def time_lags(admin: Admin, rows: Sequence[PartitionLag], now_ms: int) -> dict[TopicPartition, int]:
    """Return the age in ms of each partition's oldest unread record, as far as it can be read quickly."""
    ages = {row.partition: 0 for row in rows if row.lag == 0}
    ranges = {}
    for row in rows:
        if row.lag:
            start = max(row.committed or 0, row.beginning or 0)
            ranges[row.partition] = range(start, start + min(row.lag, TIME_LAG_WINDOW))
    with suppress(KafkaError, TimeoutError):  # needs Read on the topics
        async with asyncio.timeout(TIME_LAG_SECONDS):
            async for partition, records in read_ranges(admin.cluster, ranges):
                if records[0].timestamp >= 0:
                    ages.setdefault(partition, max(0, now_ms - records[0].timestamp))
    return ages
