"""Recognize the topics that are read-only copies of another cluster's."""

from __future__ import annotations

from collections.abc import Mapping

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry
from ottla.config.mirror_mark import MirrorMark
from ottla.config.topic_settings import MIRROR
from ottla.config.values import ConfigError
from ottla.console.queries.settings import topic_settings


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
