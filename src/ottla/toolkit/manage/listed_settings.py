"""Reads a broker's settings for a person to see, including Ottla's own.

Tools compare the response to DescribeConfigs with Kafka's list of settings. So a broker leaves most `ottla.*` settings
out, unless they are set dynamically. This module puts them back, for the command line and the console.

A topic's `ottla.*` settings are listed only when they are set. Scripts rely on that: they test whether a topic has
required groups, or copy all its settings to another topic, whose required groups an empty default would remove.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.admin.controller import only
from ottla.common.config.broker_settings import OTTLA_SETTINGS
from ottla.common.config.effects import OTTLA_PREFIX
from ottla.errors import KafkaError

LOOKUP_SECONDS: Final = 5.0


class Override(NamedTuple):
    """A broker's own value, which takes precedence over the default for all brokers."""

    node_id: int
    entry: ConfigEntry


async def ottla_broker_settings(admin: Admin, broker: ConfigResource) -> dict[str, ConfigEntry]:
    """Return all `ottla.*` settings of one broker. Apache Kafka has none. Raises `KafkaError`."""
    names = [name for name in OTTLA_SETTINGS if name.startswith(OTTLA_PREFIX)]
    return only(await admin.describe_configs([broker], names))


async def find_overrides(admin: Admin, names: Sequence[str]) -> list[Override]:
    """Return the brokers' own values of these settings. A broker that does not answer in time is left out."""
    if not names:
        return []
    overrides: list[Override] = []

    async def ask(node_id: int) -> None:
        with suppress(KafkaError):
            entries = only(await admin.describe_configs([ConfigResource.broker(node_id)], names))
            overrides.extend(Override(node_id, one) for one in entries.values() if one.source is ConfigSource.BROKER)

    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(LOOKUP_SECONDS):
            brokers = (await admin.describe_cluster()).brokers
            await asyncio.gather(*(ask(broker.node_id) for broker in brokers))
    return sorted(overrides, key=lambda one: (one.entry.name, one.node_id))
