"""Read the settings of topics where a page or command also works without them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.errors import KafkaError, UnsupportedVersion


async def topic_settings(
    admin: Admin, topics: Iterable[str], names: Sequence[str]
) -> dict[str, Mapping[str, ConfigEntry]]:
    """Return the settings by topic, omitting topics for which they are not allowed or not supported."""
    try:
        results = await admin.describe_configs([ConfigResource.topic(topic) for topic in topics], names)
    except UnsupportedVersion:
        return {}
    return {resource.name: entries for resource, entries in results.items() if not isinstance(entries, KafkaError)}
