"""Read the settings of topics where a page or command also works without them."""

from collections.abc import Iterable, Mapping, Sequence

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.common.config.topic_settings import MIRROR, REQUIRED_GROUPS
from ottla.common.config.values import ConfigError
from ottla.errors import KafkaError, UnsupportedVersion
lazy from ottla.common.config.mirror_mark import MirrorMark
lazy from ottla.common.config.required_groups import parse_groups


async def topic_settings(
    admin: Admin, topics: Iterable[str], names: Sequence[str]
) -> dict[str, Mapping[str, ConfigEntry]]:
    """Return the settings by topic, omitting topics for which they are not allowed or not supported."""
    try:
        results = await admin.describe_configs([ConfigResource.topic(topic) for topic in topics], names)
    except UnsupportedVersion:
        return {}
    return {resource.name: entries for resource, entries in results.items() if not isinstance(entries, KafkaError)}


def required_in(settings: Mapping[str, ConfigEntry]) -> list[str]:
    """Return the groups that a topic's settings require."""
    return parse_groups(settings[REQUIRED_GROUPS].value) if REQUIRED_GROUPS in settings else []


async def required_groups(admin: Admin, topic: str) -> list[str]:
    """Return the groups that a topic requires, or none if the user may not read its settings."""
    return required_in((await topic_settings(admin, [topic], [REQUIRED_GROUPS])).get(topic, {}))


def source_in(settings: Mapping[str, ConfigEntry]) -> str | None:
    """Return the source that a mirror's settings name, or None for any other topic."""
    if MIRROR not in settings or not (text := settings[MIRROR].value):
        return None
    try:
        mark = MirrorMark.parse(text)
    except ConfigError:  # from a newer broker
        return "another cluster"
    return mark.address or f"cluster {mark.cluster_id}"


async def mirror_source(admin: Admin, topic: str) -> str | None:
    """Return a mirror's source. If the settings cannot be read, None; the broker still refuses writes."""
    return source_in((await topic_settings(admin, [topic], [MIRROR])).get(topic, {}))
