"""What a dry run can foresee beyond the comparison of both clusters. Each check takes the source's topic settings."""

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import batched
from typing import Final

from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.common.config.log_config import LogConfig
from ottla.common.config.replication import OFFSETS_FACTOR, replication_problems
from ottla.common.config.values import INT64_MAX
from ottla.errors import KafkaError, OffsetOutOfRange
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicId, TopicPartition
from ottla.toolkit.mirror.creation import create_mirror
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.resume import PARTITIONS_PER_CHECK, is_old_format, old_format
from ottla.toolkit.mirror.settings import is_copied
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.survey import Survey, value_of

type Settings = Mapping[str, Mapping[str, ConfigEntry]]

READ_ATTEMPTS: Final = 5
RETRY_SECONDS: Final = 0.2
_AFTER_MAX: Final = "message.timestamp.after.max.ms"
_DIFFERENCE_MAX: Final = "message.timestamp.difference.max.ms"
"""The only limit before Kafka 3.6, which Ottla does not have."""
_FORMAT_VERSION: Final = "message.format.version"
_OLD_VERSION: Final = r"0\.(8|9|10)\b"


async def refused_topics(source: Side, target: Side, survey: Survey, settings: Settings) -> dict[str, str]:
    """Return why the target would refuse to create mirrors with these settings."""
    refused = {}
    for name in settings:
        if name not in survey.mirrors:
            values = {one.name: one.value or "" for one in settings[name].values() if is_copied(one)}
            if problem := await create_mirror(source, target, survey.originals[name].topic, values, is_dry=True):
                refused[name] = problem
    return refused


async def unreadable_records(
    source: Side, survey: Survey, settings: Settings, copied: Mapping[TopicPartition, int]
) -> dict[TopicPartition, str]:
    """Return the partitions whose records after `copied` are in an old format, or cannot be read.

    It samples the first, a middle and the last batch, since a topic's format changes rarely.
    """
    found: dict[TopicPartition, str] = {}
    topic_ids = {
        TopicPartition(name, one.partition): survey.originals[name].topic.topic_id
        for name in settings
        for one in survey.originals[name].topic.partitions
    }
    for chunk in batched(list(topic_ids), PARTITIONS_PER_CHECK):
        starts, ends = await source.offsets(chunk, EARLIEST_TIMESTAMP), await source.offsets(chunk, LATEST_TIMESTAMP)
        samples = {}
        for key in chunk:
            start, end = starts[key], ends[key]
            if not (isinstance(start, int) and isinstance(end, int)):
                found[key] = f"the source does not report its offsets: {end if isinstance(start, int) else start}"
            elif (first := max(start, copied.get(key, 0))) < end:
                samples[key] = sorted({first, (first + end) // 2, end - 1})
        while samples := {key: offsets for key, offsets in samples.items() if offsets and key not in found}:
            found |= await _read(source, {key: (topic_ids[key], offsets.pop(0)) for key, offsets in samples.items()})
    for key in topic_ids:
        if re.match(_OLD_VERSION, version := value_of(settings[key.topic], _FORMAT_VERSION)):
            found.setdefault(key, f"{_FORMAT_VERSION}={version} can store a format that cannot be mirrored; raise it")
    return found


async def _read(source: Side, wanted: Mapping[TopicPartition, tuple[TopicId, int]]) -> dict[TopicPartition, str]:
    found = {}
    for attempt in range(1, READ_ATTEMPTS + 1):
        again = {}
        for key, batch in (await source.batches_at(wanted)).items():
            if not isinstance(batch, KafkaError):
                if is_old_format(batch):
                    found[key] = old_format(wanted[key][1]).reason
            elif isinstance(batch, OffsetOutOfRange):  # it has just expired
                continue
            elif batch.retriable and attempt < READ_ATTEMPTS:
                again[key] = wanted[key]
            else:
                found[key] = f"they cannot be read on the source: {batch}"
        if not (wanted := again):
            break
        await asyncio.sleep(RETRY_SECONDS)
        await source.refresh()
    return found


async def future_timestamps(source: Side, target: Side, settings: Settings) -> dict[str, str]:
    """Return the topics that accept timestamps further in the future than the target does by default.

    Such records are copied, but their producers would fail after the promotion.
    """
    limit_ms = await _broker_setting(target, f"log.{_AFTER_MAX}", LogConfig().message_timestamp_after_max_ms)
    found, exposed = {}, []
    for name, one in settings.items():
        accepted_ms = int(value_of(one, _AFTER_MAX) or value_of(one, _DIFFERENCE_MAX) or INT64_MAX)
        if accepted_ms <= limit_ms or value_of(one, "message.timestamp.type") == "LogAppendTime":
            continue
        if _AFTER_MAX not in one:
            exposed.append(name)
        elif one[_AFTER_MAX].is_default:
            found[name] = (
                f"they keep the source's {_AFTER_MAX}, but topics that you create on the target refuse timestamps more "
                f"than {limit_ms} ms ahead"
            )
    remedy = f"more than {limit_ms} ms ahead, which the target will refuse from producers; raise its log.{_AFTER_MAX}"
    keys = [TopicPartition(name, one.partition) for name in exposed for one in source.cluster.topics[name].partitions]
    offsets = await source.offsets(keys, wall_ms() + limit_ms + 1)
    ahead = {key.topic for key, offset in offsets.items() if isinstance(offset, int) and offset >= 0}
    return found | {name: f"the source {'has' if name in ahead else 'accepts'} timestamps {remedy}" for name in exposed}


async def refused_groups(target: Side, setting: str = OFFSETS_FACTOR) -> str | None:
    """Return why the target cannot create the topic for offsets whose replication factor is `setting`, if so."""
    factor = await _broker_setting(target, setting, 1)
    count = len((await target.admin.describe_cluster()).brokers)
    return next(iter(replication_problems({setting: factor}, count, target.cluster.topics)), None)


async def _broker_setting(target: Side, name: str, default: int) -> int:
    with suppress(KafkaError):
        broker = ConfigResource.broker((await target.admin.describe_cluster()).brokers[0].node_id)
        entries = (await target.admin.describe_configs([broker], [name]))[broker]
        if not isinstance(entries, KafkaError) and (value := value_of(entries, name)):
            return int(value)
    return default
