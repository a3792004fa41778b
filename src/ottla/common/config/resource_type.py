"""The types of config resources."""

from enum import IntEnum


class ResourceType(IntEnum):
    """A config resource type, by wire code."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32
