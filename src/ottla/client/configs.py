"""Released import path of `ottla.client.admin.configs`."""

from ottla.client.admin.configs import (
    AlterOperation,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    ConfigValue,
    ResourceType,
    alteration_rows,
    config_entries,
    describe_rows,
)

__all__ = [
    "AlterOperation",
    "ConfigEntry",
    "ConfigResource",
    "ConfigSource",
    "ConfigValue",
    "ResourceType",
    "alteration_rows",
    "config_entries",
    "describe_rows",
]
