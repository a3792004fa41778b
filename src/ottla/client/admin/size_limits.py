"""Estimates in which partitions a lower size cap or `retention.bytes` deletes records that required groups still need.

The protocol reveals the size of a log, but not those of its segments. So all records of a log count as equally large.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ResourceType
from ottla.client.admin.controller import only
from ottla.client.admin.retention import Retention, retention_after, topics_of, value_after
from ottla.client.admin.sizes import leader_sizes, partitions_of
from ottla.client.admin.standing import Standing
from ottla.client.admin.topic_settings import required_in, source_in, topic_settings
from ottla.config.size_cap import CLUSTER_CAP, POLICY_SETTING, SINGLE_CAP
from ottla.config.topic_settings import MIRROR, REQUIRED_GROUPS
from ottla.config.values import INT64_MAX
from ottla.model import TopicPartition

CLUSTER_STORE: Final = "ottla.cluster.store"
_CAP_SETTINGS: Final = (SINGLE_CAP, CLUSTER_CAP, POLICY_SETTING)
_PARTITION_LIMITS: Final = ("retention.bytes", "log.retention.bytes")
_TOPIC_SETTINGS: Final = ("cleanup.policy", "retention.ms", "retention.bytes", MIRROR, REQUIRED_GROUPS)


class _Cap(NamedTuple):
    """A size cap that may delete unread records, once they take more than `spared_bytes`."""

    limit_bytes: int
    spared_bytes: int


class _Topic(NamedTuple):
    """A topic's settings before and after the change."""

    old: Retention
    new: Retention


@dataclass(frozen=True)
class SizeLimits:
    """The limits that a change lowers, and the logs to which they apply."""

    required: Mapping[str, list[str]]
    """The required groups of the topics from which those limits can delete."""
    cap: _Cap | None
    topics: Mapping[str, _Topic]
    sizes: Mapping[TopicPartition, int]

    @property
    def has_sizes(self) -> bool:
        """False if the user may not read the sizes of logs."""
        return bool(self.sizes)

    def find_endangered(self, standings: Iterable[Standing]) -> set[TopicPartition]:
        """Return the partitions whose backlog does not fit the limits, or all with a backlog if sizes are unknown."""
        backlog_bytes: dict[TopicPartition, int] = {}
        for standing in standings:
            for one in standing.available():
                if one.unread and one.stored:
                    unread_share = (one.stored.stop - one.first_unread) / len(one.stored)
                    estimate = int(self.sizes.get(one.partition, 0) * unread_share)
                    backlog_bytes[one.partition] = max(estimate, backlog_bytes.get(one.partition, 0))
        if not self.has_sizes:
            return set(backlog_bytes)
        endangered = {one for one, size in backlog_bytes.items() if size > self.topics[one.topic].new.size_bytes}
        if self.cap is not None and self._kept_bytes(backlog_bytes) > self.cap.spared_bytes:
            endangered.update(one for one in backlog_bytes if not self.topics[one.topic].new.is_compacted)
        return endangered

    def _kept_bytes(self, backlog_bytes: Mapping[TopicPartition, int]) -> int:
        """Estimate what the cap tries to spare: the backlogs, and topics without a time limit."""
        kept_bytes = 0
        for partition, size in self.sizes.items():
            topic = self.topics.get(partition.topic)
            if topic is None or topic.new.is_compacted:
                continue
            if topic.new.has_no_time_limit:
                kept_bytes += size
            else:
                kept_bytes += backlog_bytes.get(partition, 0)
        return kept_bytes


async def find_lower_limits(
    admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None]
) -> SizeLimits | None:
    """Return None if the change lowers no limit for a topic with required groups. Raises `KafkaError`."""
    if resource.type not in (ResourceType.TOPIC, ResourceType.BROKER):
        return None
    try:
        cap = await _find_lower_cap(admin, resource, changes)
        if cap is None and changes.keys().isdisjoint(_PARTITION_LIMITS):
            return None
        return await _find_limits(admin, resource, changes, cap)
    except ValueError:  # the broker refuses the change
        return None


async def _find_limits(
    admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None], cap: _Cap | None
) -> SizeLimits | None:
    described = await topics_of(admin, resource)
    settings = await topic_settings(admin, [topic.name for topic in described], _TOPIC_SETTINGS)
    if not any(map(required_in, settings.values())):
        return None
    topics = {
        name: _Topic(retention_after(entries, resource, {}), retention_after(entries, resource, changes))
        for name, entries in settings.items()
        if source_in(entries) is None  # a mirror follows its source
    }
    measured = described if cap is None else await admin.list_topics(include_internal=True)
    sizes = await leader_sizes(admin, partitions_of(measured))
    if cap is not None and sizes and sum(sizes.values()) <= cap.limit_bytes:
        cap = None
    required = {
        name: sorted(topic.new.required_groups)
        for name, topic in topics.items()
        if cap is not None or topic.new.size_bytes < topic.old.size_bytes
    }
    return SizeLimits(required, cap, topics, sizes)


async def _find_lower_cap(admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None]) -> _Cap | None:
    """Return the cap after the change, if it is lower than before or no longer blocks producers."""
    if resource.type is not ResourceType.BROKER or changes.keys().isdisjoint(_CAP_SETTINGS):
        return None
    broker = resource if resource.name else ConfigResource.broker((await admin.describe_cluster()).brokers[0].node_id)
    entries = only(await admin.describe_configs([broker], [*_CAP_SETTINGS, CLUSTER_STORE]))
    old_bytes, new_bytes = _deleting_cap(entries, resource, {}), _deleting_cap(entries, resource, changes)
    if new_bytes >= old_bytes:
        return None
    return _Cap(new_bytes, new_bytes // 2)


def _deleting_cap(
    entries: Mapping[str, ConfigEntry], resource: ConfigResource, changes: Mapping[str, str | None]
) -> int:
    """Return the total size above which a broker may delete unread records after these changes."""
    values = {name: (value_after(entry, resource, changes, name) or "").strip() for name, entry in entries.items()}
    limit_bytes = int(values.get(CLUSTER_CAP if values.get(CLUSTER_STORE) else SINGLE_CAP) or -1)
    return INT64_MAX if limit_bytes < 0 or values.get(POLICY_SETTING) == "block" else limit_bytes
