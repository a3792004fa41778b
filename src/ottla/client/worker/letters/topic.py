"""Makes sure that a dead-letter topic keeps its letters, which may be the only copies of their records.

A limit that the topic has of its own is somebody's choice, and stays. One that it inherits from the broker is lifted.
"""

import re
import shlex
from typing import Final

from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.client.admin.settings import change_settings, read_settings
from ottla.client.errors import reworded
from ottla.client.network.auto_creation import AutoCreation
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.letters.letter_format import TOPIC_CONFIGS, UNLIMITED
from ottla.errors import KafkaError, UnknownTopicOrPartition

_log = client_logger(__name__)

LIMITS: Final = ("retention.ms", "retention.bytes")
_SUFFIX: Final = ".dead"
_MAX_NAME_LENGTH: Final = 249


def default_topic(group_id: str) -> str:
    """Return `GROUP.dead` as a legal topic name. Two groups may get the same one, since a letter names its group."""
    return re.sub(r"[^a-zA-Z0-9._-]", "_", group_id)[: _MAX_NAME_LENGTH - len(_SUFFIX)] + _SUFFIX


async def create_if_missing(cluster: Cluster, topic: str) -> None:
    """Create the topic without limits, if this client may. Otherwise the first letter tries again."""
    if cluster.settings.allow_auto_create_topics is not False:
        creation = AutoCreation(cluster.connection_to)
        creation.configs[topic] = TOPIC_CONFIGS
        await creation.create_missing(await cluster.ask_metadata([topic]))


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
