"""Makes sure that a dead-letter topic keeps its letters, which may be the only copies of their records.

A limit that the topic has of its own is somebody's choice, and stays. One that it inherits from the broker is lifted.
A topic that the worker creates also takes the largest record of its inputs, or the worker would retry that for ever.
"""

import re
import shlex
from collections.abc import Callable
from typing import Final

from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.client.admin.settings import change_settings, read_settings, read_topic_setting
from ottla.client.errors import reworded
from ottla.client.network.auto_creation import AutoCreation
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import is_outage
from ottla.client.worker.letters.letter_format import TOPIC_CONFIGS, UNLIMITED
from ottla.common.config.values import INT32_MAX
from ottla.errors import KafkaError, UnknownTopicOrPartition

_log = client_logger(__name__)

LIMITS: Final = ("retention.ms", "retention.bytes")
SIZE_LIMIT: Final = "max.message.bytes"
DEFAULT_SIZE_BYTES: Final = 1_048_588
"""Kafka's default. An input with a lower limit may still hold records from before that limit was set."""
HEADERS_BYTES: Final = 10_240
"""Room for the headers that a letter adds to its record."""
_SUFFIX: Final = ".dead"
_MAX_NAME_LENGTH: Final = 249


def default_topic(group_id: str) -> str:
    """Return `GROUP.dead` as a legal topic name. Two groups may get the same one, since a letter names its group."""
    return re.sub(r"[^a-zA-Z0-9._-]", "_", group_id)[: _MAX_NAME_LENGTH - len(_SUFFIX)] + _SUFFIX


class LetterTopic:
    """Knows how a worker's dead-letter topic is created. `is_input` returns whether the worker reads a topic."""

    def __init__(self, name: str, cluster: Cluster, is_input: Callable[[str], bool]) -> None:
        self.name = name
        self._cluster = cluster
        self._is_input = is_input

    def register(self, creation: AutoCreation) -> None:
        """Have a client create the topic with our settings, if it ever finds the topic missing."""
        creation.configs[self.name] = TOPIC_CONFIGS
        creation.optional_configs[self.name] = self._find_size_limit

    async def create_if_missing(self) -> None:
        """Create the topic, if this client may. Otherwise the first letter tries again."""
        if self._cluster.settings.allow_auto_create_topics is not False:
            creation = AutoCreation(self._cluster.connection_to)
            self.register(creation)
            await creation.create_missing(await self._cluster.ask_metadata([self.name]))

    async def _find_size_limit(self) -> dict[str, str]:
        """Return the setting that fits the largest input, or none if no input's limit can be read."""
        try:
            metadata = await self._cluster.ask_metadata(None)  # a subscription may be a pattern
            inputs = [row.name for row in metadata.topics if row.name and self._is_input(row.name)]
            values = await read_topic_setting(self._cluster, inputs, SIZE_LIMIT)
        except KafkaError as error:
            if is_outage(error):
                raise
            return {}
        limits = [int(value) for value in values.values() if isinstance(value, str) and value.isdecimal()]
        if not limits:
            return {}
        return {SIZE_LIMIT: str(min(max(DEFAULT_SIZE_BYTES, *limits) + HEADERS_BYTES, INT32_MAX))}


async def lift_default_limits(cluster: Cluster, topic: str) -> None:
    """Lift the limits that the topic is seen to inherit. Raises `KafkaError` if that is refused, or in an outage."""
    resource = ConfigResource.topic(topic)
    try:
        settings = await read_settings(cluster, resource, LIMITS)
    except KafkaError as error:
        if error.retriable and not isinstance(error, UnknownTopicOrPartition):
            raise
        return
    inherited = [name for name, one in settings.items() if one.source is not ConfigSource.TOPIC]
    lifted = {name: UNLIMITED for name in inherited if settings[name].value != UNLIMITED}
    if not lifted:
        return
    words = " ".join(f"{name}={value}" for name, value in lifted.items())
    try:
        await change_settings(cluster, resource, lifted)
    except KafkaError as error:
        problem = f"the broker's default retention would delete the dead letters in {topic}"
        remedy = f"run `ottla configs set topic {shlex.quote(topic)} {words}`, or set the limit that you want"
        raise reworded(error, f"{problem}, and this client cannot change that ({error}); {remedy}") from None
    _log.info("topic %s now has %s, so that its dead letters do not expire", topic, words)
