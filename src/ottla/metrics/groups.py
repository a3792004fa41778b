"""Metrics of groups, with kafka_exporter's names. Each broker reports the groups that it coordinates."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ottla.broker.broker import Broker
from ottla.broker.coordinators import COORDINATOR_TOPICS
from ottla.broker.groups.group import GroupType
from ottla.broker.groups.share.offsets import ShareProgress
from ottla.broker.runtime.loop import run_steps
from ottla.errors import KafkaError
from ottla.health.lag import sum_lags
from ottla.metrics.lag import LagReader
from ottla.metrics.scrape import Family, Scrape
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.system.timeouts import timeout_after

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
    "Those of them that got no dead letter, and rejected ones whose dead letter could not be written.",
    _TOPIC,
)
SHARE_STATE_SECONDS: Final = 2.0
"""How long a scrape waits for share coordinators in total."""
LOADING_SECONDS: Final = 2.0
"""How long it waits for group shards that are loading. After that, their groups are left out."""


async def collect_groups(scrape: Scrape, broker: Broker, reader: LagReader) -> None:
    with suppress(TimeoutError):
        async with timeout_after(LOADING_SECONDS):
            await run_steps(broker.time_slices, broker.coordinators.wait_for_groups())
    started = broker.coordinators.started()
    for topic in COORDINATOR_TOPICS:  # before their state is read, so that 0 means that nothing is left out
        scrape.add(LOADING, started[topic].loading_count if topic in started else 0, topic)
    if OFFSETS_TOPIC not in started:
        return
    shares = await _share_progress(broker)
    reader.begin_scrape()
    for group in list(broker.groups.groups()):
        await scrape.pause()
        try:
            committed = {
                topic: {number: one.offset for number, one in offsets.items() if one.offset >= 0}
                for topic, offsets in broker.groups.committed_offsets(group.group_id).items()
            }
        except KafkaError:  # the group has moved to another coordinator
            continue
        scrape.add(INFO, 1, group.group_id, group.group_type.lower(), group.state_name)
        scrape.add(MEMBERS, len(group.members), group.group_id)
        progress = shares.get(group.group_id, {})
        for (topic, number), one in progress.items():
            if one.start_offset >= 0:
                committed.setdefault(topic, {})[number] = one.start_offset
        for topic, offsets in committed.items():
            if offsets and broker.find_topic(topic) is not None:
                await _collect_lag(scrape, reader, group.group_id, topic, offsets, progress=progress)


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
            async with timeout_after(SHARE_STATE_SECONDS):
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
    offsets: dict[int, int],
    *,
    progress: Mapping[TopicPartition, ShareProgress],
) -> None:
    lags = []
    for number, offset in offsets.items():
        await scrape.pause()
        labels = (group_id, topic, str(number))
        scrape.add(OFFSET, offset, *labels)
        unfinished = progress.get(TopicPartition(topic, number), ShareProgress()).lag
        lag = await reader.read(TopicPartition(topic, number), offset, None if unfinished < 0 else unfinished)
        lags.append(None if lag is None else lag.records)
        if lag is not None:
            scrape.add(LAG, lag.records, *labels)
            if lag.seconds is not None:
                scrape.add(LAG_SECONDS, lag.seconds, *labels)
    scrape.add(OFFSET_SUM, sum(offsets.values()), group_id, topic)
    if (total := sum_lags(lags)) is not None:
        scrape.add(LAG_SUM, total, group_id, topic)
