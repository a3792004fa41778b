"""Metrics of groups, with kafka_exporter's names. Each broker reports the groups that it coordinates."""

from __future__ import annotations

from typing import Final

from ottla.broker.broker import Broker
from ottla.errors import KafkaError
from ottla.metrics.lag import LagReader
from ottla.metrics.scrape import Family, Scrape
from ottla.model import OFFSETS_TOPIC, TopicPartition

_GROUP: Final = ("consumergroup",)
_TOPIC: Final = (*_GROUP, "topic")
_PARTITION: Final = (*_TOPIC, "partition")
INFO: Final = Family("ottla_group_info", "A group's type and state.", (*_GROUP, "type", "state"))
MEMBERS: Final = Family("kafka_consumergroup_members", "Members of the group.", _GROUP)
OFFSET: Final = Family("kafka_consumergroup_current_offset", "The committed offset.", _PARTITION)
OFFSET_SUM: Final = Family("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets.", _TOPIC)
LAG: Final = Family("kafka_consumergroup_lag", "Retained offsets that the group has not consumed.", _PARTITION)
LAG_SUM: Final = Family("kafka_consumergroup_lag_sum", "Sum of the partitions' lags.", _TOPIC)
LAG_SECONDS: Final = Family("ottla_consumergroup_lag_seconds", "Age of the next unconsumed record.", _PARTITION)


async def collect_groups(scrape: Scrape, broker: Broker, reader: LagReader) -> None:
    if broker.find_topic(OFFSETS_TOPIC) is None:
        return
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
        scrape.add(MEMBERS, len(getattr(group, "members", ())), group.group_id)
        for topic, offsets in committed.items():
            if offsets and broker.find_topic(topic) is not None:
                await _collect_lag(scrape, reader, group.group_id, topic, offsets)


async def _collect_lag(scrape: Scrape, reader: LagReader, group_id: str, topic: str, offsets: dict[int, int]) -> None:
    lags = []
    for number, offset in offsets.items():
        await scrape.pause()
        labels = (group_id, topic, str(number))
        scrape.add(OFFSET, offset, *labels)
        lag = await reader.read(TopicPartition(topic, number), offset)
        if lag is not None:
            lags.append(lag.records)
            scrape.add(LAG, lag.records, *labels)
            if lag.seconds is not None:
                scrape.add(LAG_SECONDS, lag.seconds, *labels)
    scrape.add(OFFSET_SUM, sum(offsets.values()), group_id, topic)
    if len(lags) == len(offsets):  # a partial sum would look like progress
        scrape.add(LAG_SUM, sum(lags), group_id, topic)
