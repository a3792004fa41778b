"""Estimates in which partitions a lower `retention.bytes` deletes records that required groups still need.

Only the topic's own limit can do that. The protocol reveals the size of a log, but not those of its segments, so all
records of a log count as equally large.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ConfigSource, ResourceType
from ottla.client.admin.retention import retention_after, topics_of
from ottla.client.admin.sizes import leader_sizes, partitions_of
from ottla.client.admin.standing import Standing
from ottla.client.admin.topic_settings import source_in, topic_settings
from ottla.config.topic_settings import MIRROR, REQUIRED_GROUPS
from ottla.model import TopicPartition

_LIMIT: Final = "retention.bytes"
_TOPIC_SETTINGS: Final = ("cleanup.policy", "retention.ms", _LIMIT, MIRROR, REQUIRED_GROUPS)


class SizeLimit(NamedTuple):
    """A topic's new limit for each partition, and what it applies to."""

    limit_bytes: int
    required_groups: list[str]
    sizes: Mapping[TopicPartition, int]
    """Empty if the user may not read the sizes of logs."""

    def find_endangered(self, standings: Iterable[Standing]) -> set[TopicPartition]:
        """Return the partitions whose backlog does not fit the limit, or all with a backlog if sizes are unknown."""
        endangered = set()
        for standing in standings:
            for one in standing.available():
                if one.unread and one.stored:
                    unread_share = (one.stored.stop - one.first_unread) / len(one.stored)
                    if not self.sizes or self.sizes.get(one.partition, 0) * unread_share > self.limit_bytes:
                        endangered.add(one.partition)
        return endangered


async def find_lower_limit(
    admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None]
) -> SizeLimit | None:
    """Return None unless the change gives a topic with required groups a lower limit. Raises `KafkaError`."""
    if resource.type is not ResourceType.TOPIC or changes.get(_LIMIT) is None:
        return None
    entries = (await topic_settings(admin, [resource.name], _TOPIC_SETTINGS)).get(resource.name)
    if entries is None or source_in(entries) is not None:  # a mirror follows its source
        return None
    try:
        old, new = retention_after(entries, resource, {}), retention_after(entries, resource, changes)
    except ValueError:  # the broker refuses the change
        return None
    had_own_limit = _LIMIT in entries and entries[_LIMIT].source is ConfigSource.TOPIC
    if not new.required_groups or not new.has_size_limit or (had_own_limit and new.size_bytes >= old.size_bytes):
        return None
    sizes = await leader_sizes(admin, partitions_of(await topics_of(admin, resource)))
    return SizeLimit(new.size_bytes, sorted(new.required_groups), sizes)
