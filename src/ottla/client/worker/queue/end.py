"""`until_end` for a queue: waits until the jobs that were there at the start are finished, by whichever worker.

It asks the group, because a fetch is also empty if another worker holds the remaining jobs, and that one may yet die.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from ottla.client.admin.share_groups import ShareGroups, ShareOffset
from ottla.client.network.cluster import Cluster
from ottla.client.requests.list_offsets import require_offsets
from ottla.errors import UnknownTopicOrPartition
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition

CHECK_SECONDS: Final = 0.2


async def wait_for_end(cluster: Cluster, group_id: str, topics: Sequence[str]) -> None:
    """Raises `KafkaError` if the cluster does not respond for `api_timeout_ms`."""
    ends = await _find_ends(cluster, topics)
    while ends:
        await asyncio.sleep(CHECK_SECONDS)
        offsets = await ShareGroups(cluster).offsets(group_id)
        ends = {partition: end for partition, end in ends.items() if not _is_finished(offsets.get(partition), end)}


async def _find_ends(cluster: Cluster, topics: Sequence[str]) -> dict[TopicPartition, int]:
    """Return the end of each partition that has records."""
    partitions = []
    for topic in topics:
        try:
            (info,) = await cluster.require_topics([topic])
        except UnknownTopicOrPartition:  # the subscription has logged that
            continue
        partitions += [TopicPartition(topic, row.partition) for row in info.partitions]
    starts, ends = [
        await require_offsets(cluster, dict.fromkeys(partitions, time), IsolationLevel.READ_UNCOMMITTED)
        for time in (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP)
    ]
    return {partition: end.offset for partition, end in ends.items() if end.offset > starts[partition].offset}


def _is_finished(progress: ShareOffset | None, end: int) -> bool:
    if progress is None or progress.start_offset is None:
        return False
    return progress.start_offset >= end or progress.lag == 0
