"""Metrics of groups, with kafka_exporter's names. Each broker reports the groups that it coordinates."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from ottla.common.health.lag import sum_lags
from ottla.errors import KafkaError
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.coordinators import COORDINATOR_TOPICS
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.share.offsets import ShareProgress
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.broker.topics import Topic
from ottla.server.metrics.lag import LagReader
from ottla.server.metrics.scrape import Family, Scrape

_GROUP: Final = ("consumergroup",)
_TOPIC: Final = (*_GROUP, "topic")
_PARTITION: Final = (*_TOPIC, "partition")
INFO: Final = Family("ottla_group_info", "A group's type and state.", (*_GROUP, "type", "state"))
MEMBERS: Final = Family("kafka_consumergroup_members", "Members of the group.", _GROUP)
OFFSET: Final = Family(
    "kafka_consumergroup_current_offset", "The committed offset, or a share group's start offset.", _PARTITION
)
OFFSET_SUM: Final = Family("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets.", _TOPIC)
LAG: Final = Family("kafka_consumergroup_lag", "Retained offsets that the group has not consumed.", _PARTITION)
LAG_SUM: Final = Family("kafka_consumergroup_lag_sum", "Sum of the partitions' lags.", _TOPIC)
LAG_SECONDS: Final = Family("ottla_consumergroup_lag_seconds", "Age of the next unconsumed record.", _PARTITION)
LOADING: Final = Family(
    "ottla_coordinator_loading_partitions", "Partitions whose groups or transactions are not loaded yet.", ("topic",)
)
EXHAUSTED: Final = Family(
    "ottla_share_group_exhausted_records_total",
    "Records that have reached the delivery limit. Reported by their leader, until a day after the last one.",
    _TOPIC,
)
DISCARDED: Final = Family(
    "ottla_share_group_discarded_records_total",
    "Those of them that got no dead letter from the broker, and rejected ones whose dead letter could not be written.",
    _TOPIC,
)
SHARE_STATE_SECONDS: Final = 2.0
"""How long a scrape waits for share coordinators in total."""
LOADING_SECONDS: Final = 2.0
"""How long it waits for group shards that are loading. After that, their groups are left out."""


async def collect_groups(scrape: Scrape, broker: Broker, reader: LagReader) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(LOADING_SECONDS):
            await run_steps(broker.time_slices, broker.coordinators.wait_for_groups())
    started = broker.coordinators.started()
    for name in COORDINATOR_TOPICS:  # before their state is read, so that 0 means that nothing is left out
        scrape.add(LOADING, started[name].loading_count if name in started else 0, name)
    required = await _topics_by_required_group(scrape, broker)
    if OFFSETS_TOPIC in started:
        shares = await _share_progress(broker)
        reader.begin_scrape()
        for group_id in dict.fromkeys([*(group.group_id for group in broker.groups.groups()), *required]):
            await scrape.pause()
            await _collect_group(
                scrape, broker, reader, group_id, required=required.get(group_id, []), progress=shares.get(group_id)
            )
    elif broker.find_topic(OFFSETS_TOPIC) is None:  # no group has a coordinator yet, so the leaders report
        reader.begin_scrape()
        for group_id, topics in required.items():
            for topic in topics:
                led = [number for number, partition in enumerate(topic.partitions) if partition.is_led]
                await _collect_lag(scrape, reader, group_id, topic.name, dict.fromkeys(led), progress={})


async def _topics_by_required_group(scrape: Scrape, broker: Broker) -> dict[str, list[Topic]]:
    found = defaultdict(list)
    for topic in list(broker.topics.by_name.values()):
        await scrape.pause()
        for group_id in topic.partitions[0].config.ottla_required_groups if topic.partitions else ():
            found[group_id].append(topic)
    return found


async def _collect_group(
    scrape: Scrape,
    broker: Broker,
    reader: LagReader,
    group_id: str,
    *,
    required: Iterable[Topic],
    progress: Mapping[TopicPartition, ShareProgress] | None,
) -> None:
    """Report a group that this broker coordinates. It has a lag in the `required` topics even if it has never run."""
    try:
        group = broker.groups.find(group_id)
        positions: dict[str, dict[int, int | None]] = {
            topic: {number: one.offset for number, one in offsets.items() if one.offset >= 0}
            for topic, offsets in broker.groups.committed_offsets(group_id).items()
        }
    except KafkaError:  # the group has another coordinator
        return
    if group is not None:
        scrape.add(INFO, 1, group_id, group.group_type.lower(), group.state_name)
        scrape.add(MEMBERS, len(group.members), group_id)
        if group.group_type == GroupType.SHARE and progress is None:  # unknown, which must not look like unread
            return
    progress = progress or {}
    for (name, number), one in progress.items():
        if one.start_offset >= 0:
            positions.setdefault(name, {})[number] = one.start_offset
    for topic in required:
        positions[topic.name] = dict.fromkeys(range(len(topic.partitions))) | positions.get(topic.name, {})
    for name, offsets in positions.items():
        if broker.find_topic(name) is not None:
            await _collect_lag(scrape, reader, group_id, name, offsets, progress=progress)


async def collect_given_up(scrape: Scrape, broker: Broker) -> None:
    if (shares := broker.started_shares) is None:
        return
    for labels, tally in list(shares.given_up.tallies.items()):
        await scrape.pause()
        scrape.add(EXHAUSTED, tally.exhausted, *labels)
        scrape.add(DISCARDED, tally.discarded, *labels)


async def _share_progress(broker: Broker) -> dict[str, Mapping[TopicPartition, ShareProgress]]:
    """Describe all share groups concurrently, omitting those whose state is partly unavailable."""
    found: dict[str, Mapping[TopicPartition, ShareProgress]] = {}

    async def describe(group_id: str) -> None:
        with suppress(KafkaError, TimeoutError):
            steps = broker.groups.share(group_id).describe_offsets(group_id)
            async with asyncio.timeout(SHARE_STATE_SECONDS):
                progress = await run_steps(broker.time_slices, steps)
            if not any(one.error for one in progress.values()):
                found[group_id] = progress

    await asyncio.gather(*(describe(group.group_id) for group in broker.groups.list_groups(types=[GroupType.SHARE])))
    return found


async def _collect_lag(
    scrape: Scrape,
    reader: LagReader,
    group_id: str,
    topic: str,
    offsets: Mapping[int, int | None],
    *,
    progress: Mapping[TopicPartition, ShareProgress],
) -> None:
    """Report offsets and lag by partition number. Where the offset is None, all records count as lag."""
    lags = []
    for number, offset in offsets.items():
        await scrape.pause()
        labels = (group_id, topic, str(number))
        if offset is not None:
            scrape.add(OFFSET, offset, *labels)
        unfinished = progress.get(TopicPartition(topic, number), ShareProgress()).lag
        lag = await reader.read(TopicPartition(topic, number), offset or 0, None if unfinished < 0 else unfinished)
        lags.append(None if lag is None else lag.records)
        if lag is not None:
            scrape.add(LAG, lag.records, *labels)
            if lag.seconds is not None:
                scrape.add(LAG_SECONDS, lag.seconds, *labels)
    if committed := [offset for offset in offsets.values() if offset is not None]:
        scrape.add(OFFSET_SUM, sum(committed), group_id, topic)
    if (total := sum_lags(lags)) is not None:
        scrape.add(LAG_SUM, total, group_id, topic)
