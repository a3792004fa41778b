"""Value types for configuration resources and entries, and their wire conversion."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Literal, NamedTuple, Self

from ottla.common.protocol.messages.describe_configs import DescribeConfigsResource, DescribeConfigsResult
lazy from ottla.common.protocol.messages.incremental_alter_configs import AlterableConfig, AlterConfigsResource

type ConfigValue = str | None
"""None resets a setting to its default."""


class ResourceType(IntEnum):
    """The kind of a configuration resource, with its protocol code."""

    UNKNOWN = 0
    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


type ResourceTypeLike = (
    ResourceType
    | Literal[
        "topic",
        "broker",
        "broker_logger",
        "client_metrics",
        "group",
        "TOPIC",
        "BROKER",
        "BROKER_LOGGER",
        "CLIENT_METRICS",
        "GROUP",
    ]
)


class ConfigSource(IntEnum):
    """The origin of a value, with its protocol code."""

    UNKNOWN = -1
    TOPIC = 1
    BROKER = 2
    CLUSTER = 3
    FILE = 4
    DEFAULT = 5
    BROKER_LOGGER = 6
    CLIENT_METRICS = 7
    GROUP = 8


class AlterOperation(IntEnum):
    """An IncrementalAlterConfigs operation, with its protocol code."""

    SET = 0
    DELETE = 1


class ConfigResource(NamedTuple):
    """A configurable resource. A broker's name is its node id, or empty for the cluster-wide defaults."""

    type: ResourceType
    name: str

    @classmethod
    def topic(cls, name: str) -> Self:
        """Return the resource for topic `name`."""
        return cls(ResourceType.TOPIC, name)

    @classmethod
    def broker(cls, node_id: int | None) -> Self:
        """Return the resource for broker `node_id`, or for the cluster-wide defaults if it is None."""
        return cls(ResourceType.BROKER, "" if node_id is None else str(node_id))

    @classmethod
    def group(cls, group_id: str) -> Self:
        """Return the resource for group `group_id`."""
        return cls(ResourceType.GROUP, group_id)

    @classmethod
    def logger(cls, node_id: int) -> Self:
        """Return the resource for the log levels of broker `node_id`."""
        return cls(ResourceType.BROKER_LOGGER, str(node_id))

    @classmethod
    def of(cls, number: int, name: str) -> Self:
        """Return the resource for a protocol code and name. Unrecognized codes become UNKNOWN."""
        known = number in ResourceType._value2member_map_
        return cls(ResourceType(number) if known else ResourceType.UNKNOWN, name)

    @property
    def broker_to_ask(self) -> int | None:
        """The broker that must receive the request, or None for any broker."""
        is_own = self.type in (ResourceType.BROKER, ResourceType.BROKER_LOGGER) and self.name.isdecimal()
        return int(self.name) if is_own else None


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """One setting. `value` is None when it is unset or sensitive; `synonyms` are what it falls back to, in order."""

    name: str
    value: str | None
    source: ConfigSource
    is_read_only: bool
    is_sensitive: bool
    synonyms: Sequence[tuple[str, str | None, ConfigSource]]

    @property
    def is_default(self) -> bool:
        """Whether the value is the built-in default."""
        return self.source is ConfigSource.DEFAULT


def describe_rows(resources: Sequence[ConfigResource], names: Sequence[str] | None) -> list[DescribeConfigsResource]:
    """Build DescribeConfigs entries for the settings in `names`, or for all if None."""
    return [
        DescribeConfigsResource(
            resource_type=resource.type,
            resource_name=resource.name,
            configuration_keys=None if names is None else list(names),
        )
        for resource in resources
    ]


def config_entries(result: DescribeConfigsResult) -> dict[str, ConfigEntry]:
    """Return the settings of a DescribeConfigs result by name."""
    return {
        row.name: ConfigEntry(
            row.name,
            row.value,
            _source(row.config_source),
            row.read_only,
            row.is_sensitive,
            tuple((synonym.name, synonym.value, _source(synonym.source)) for synonym in row.synonyms),
        )
        for row in sorted(result.configs, key=lambda row: row.name)
    }


def alteration_rows(changes: Mapping[ConfigResource, Mapping[str, ConfigValue]]) -> list[AlterConfigsResource]:
    """Build IncrementalAlterConfigs entries for these changes."""
    return [
        AlterConfigsResource(
            resource_type=resource.type,
            resource_name=resource.name,
            configs=[
                AlterableConfig(
                    name=name,
                    config_operation=AlterOperation.DELETE if value is None else AlterOperation.SET,
                    value=value,
                )
                for name, value in settings.items()
            ],
        )
        for resource, settings in changes.items()
    ]


def _source(number: int) -> ConfigSource:
    return ConfigSource(number) if number in ConfigSource._value2member_map_ else ConfigSource.UNKNOWN
