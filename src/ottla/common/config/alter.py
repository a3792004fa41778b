"""Computes and validates the config changes of IncrementalAlterConfigs and AlterConfigs.

Kafka's order of checks is `check_resource`, the operations (`alter_incrementally` or `replace_all`), the topic name,
`check_values`, then whether the topic exists. The caller checks the topic and stores the result atomically.

As in Kafka 4.4, unknown names and invalid values give INVALID_CONFIG for topics and groups, and mostly INVALID_REQUEST
for brokers and client metrics. An unknown name may be set on a broker and deleted anywhere.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from ottla.common.config.broker_changes import check_broker_changes
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import broker_setting
from ottla.common.config.client_metrics_settings import validate_client_metrics_configs
from ottla.common.config.group_settings import validate_group_configs
from ottla.common.config.required_groups import check_group_count, stored_form
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.setting import LIST, Setting
from ottla.common.config.topic_settings import FORMAT, MIRROR, REQUIRED_GROUPS, TOPIC_SETTINGS, validate_topic_configs
from ottla.common.config.values import JAVA_BLANKS
from ottla.errors import InvalidConfig, InvalidRequest

MAX_VALUE_BYTES: Final = 32_767
"""The longest string of the protocol and the metadata log. Only APPEND can produce a longer value."""

_NODE_ID: Final = r"[+-]?[0-9]{1,10}"


class ConfigOperation(IntEnum):
    """An operation on one setting (KIP-339)."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(NamedTuple):
    """One requested change. `value` is ignored for DELETE."""

    name: str
    operation: ConfigOperation
    value: str | None


class AlteredResource(NamedTuple):
    """A topic, group, client metrics subscription or broker. An empty broker name means all brokers."""

    type: ResourceType
    name: str


def check_resource(resource_type: int, name: str, node_id: int) -> AlteredResource:
    """Parse a resource. Raises `InvalidRequest` for an unknown type or another broker; topics are not checked."""
    try:
        kind = ResourceType(resource_type)
    except ValueError:
        raise InvalidRequest(f"resources of type {resource_type} have no settings") from None
    if kind is ResourceType.BROKER_LOGGER or (kind is ResourceType.BROKER and name):
        return AlteredResource(kind, _this_broker(name, node_id))
    return AlteredResource(kind, name)


def alter_incrementally(
    resource: AlteredResource, current: Mapping[str, str], changes: Sequence[ConfigChange]
) -> dict[str, str | None]:
    """Return the new value of each changed setting, None for a deleted one.

    Unchanged values are omitted except for brokers, where repeating a value reloads key stores. Raises `InvalidRequest`
    for malformed changes, and `InvalidConfig` for APPEND or SUBTRACT on a non-list.
    """
    _check_names(resource, [change.name for change in changes])
    for change in changes:
        if change.value is None and change.operation is not ConfigOperation.DELETE:
            raise InvalidRequest(f"{change.name} needs a value")
    result = {change.name: _apply(resource.type, change, current.get(change.name)) for change in changes}
    if resource.type is ResourceType.BROKER:
        return result
    return {name: value for name, value in result.items() if value != current.get(name)}


def replace_all(
    resource: AlteredResource, current: Mapping[str, str], values: Sequence[tuple[str, str | None]]
) -> dict[str, str | None]:
    """Return the changes that leave exactly `values` set (AlterConfigs). Raises `InvalidRequest`."""
    if resource.type is ResourceType.BROKER_LOGGER:
        raise InvalidRequest("logger levels require IncrementalAlterConfigs")
    _check_names(resource, [name for name, _ in values])
    result: dict[str, str | None] = {name: None for name in current if name not in (FORMAT, MIRROR)}
    for name, value in values:
        if value is None:
            raise InvalidRequest(f"{name} needs a value")
        result[name] = _value_to_store(resource.type, name, value, current.get(name))
    return {name: value for name, value in result.items() if value != current.get(name)}


def check_values(
    resource: AlteredResource, current: Mapping[str, str], changes: Mapping[str, str | None], broker: BrokerConfig
) -> None:
    """Validate the resource's complete config after `changes`. Raises `InvalidConfig` or `InvalidRequest`."""
    for name, text in changes.items():
        if text is not None and len(text.encode(errors="replace")) > MAX_VALUE_BYTES:
            raise InvalidConfig(f"{name}: the value would be longer than {MAX_VALUE_BYTES} bytes")
    values = _merged(current, changes)
    if resource.type is ResourceType.BROKER:
        check_broker_changes({name: text for name, text in changes.items() if text is not None}, resource.name, broker)
    elif not resource.name:
        raise InvalidRequest("the resource has no name")
    elif resource.type is ResourceType.TOPIC:
        validate_topic_configs(values)
        if MIRROR not in current:  # a mirror takes the list that its source has stored, however long it is
            check_group_count(current.get(REQUIRED_GROUPS), changes.get(REQUIRED_GROUPS))
        if FORMAT in changes:
            raise InvalidConfig(f"{FORMAT}: the format cannot be changed after the topic is created")
        if MIRROR in changes:
            raise InvalidConfig(f"{MIRROR} cannot be changed; `ottla mirror promote` makes a mirror writable")
    elif resource.type is ResourceType.GROUP:
        validate_group_configs(values, broker)
    elif resource.type is ResourceType.CLIENT_METRICS:
        validate_client_metrics_configs(values)
    else:
        raise InvalidRequest("logger levels are not stored in the metadata")


def _this_broker(name: str, node_id: int) -> str:
    """Normalize this broker's id; Kafka also accepts `+1` and `01`."""
    if re.fullmatch(_NODE_ID, name) is None:
        raise InvalidRequest(f"a broker id must be an integer, not {name!r}")
    if int(name) != node_id:
        raise InvalidRequest(f"{name!r} is not this broker, which is {node_id}")
    return str(node_id)


def _check_names(resource: AlteredResource, names: Sequence[str]) -> None:
    if len(set(names)) != len(names):
        raise InvalidRequest(f"a setting of {resource.name!r} appears twice in the request")


def _list_setting(resource_type: ResourceType, name: str) -> Setting | None:
    """Return the setting if it supports APPEND and SUBTRACT: in Kafka, lists of topics and brokers."""
    setting = None
    if resource_type is ResourceType.TOPIC:
        setting = TOPIC_SETTINGS.get(name)
    elif resource_type is ResourceType.BROKER:
        setting = broker_setting(name)
    return setting if setting is not None and setting.type is LIST else None


def _apply(resource_type: ResourceType, change: ConfigChange, old: str | None) -> str | None:
    if change.operation is ConfigOperation.DELETE or change.value is None:
        return None
    value = _value_to_store(resource_type, change.name, change.value, old)
    if change.operation is ConfigOperation.SET:
        return value
    setting = _list_setting(resource_type, change.name)
    if setting is None:
        verb = "append to" if change.operation is ConfigOperation.APPEND else "subtract from"
        raise InvalidConfig(f"cannot {verb} {change.name}: it is not a list")
    # For an unset list Kafka starts from its default, ignoring the broker's synonyms.
    text = old if old is not None else setting.format(setting.effective_default)
    combine = _appended if change.operation is ConfigOperation.APPEND else _subtracted
    return ",".join(combine(_parts(text or ""), _parts(value)))


def _value_to_store(resource_type: ResourceType, name: str, value: str, old: str | None) -> str:
    """AlterConfigs sends every value again, also to change another one. So a value that is stored stays as it is."""
    return stored_form(name, value) if resource_type is ResourceType.TOPIC and value != old else value


def _appended(parts: list[str], added: list[str]) -> list[str]:
    present = set(parts)
    return parts + [part for part in dict.fromkeys(added) if part not in present]


def _subtracted(parts: list[str], removed: list[str]) -> list[str]:
    """As in Kafka, each item of `removed` removes only its first occurrence."""
    to_remove = Counter(removed)
    remaining = []
    for part in parts:
        if to_remove[part]:
            to_remove[part] -= 1
        else:
            remaining.append(part)
    return remaining


def _parts(text: str) -> list[str]:
    return [part for part in (piece.strip(JAVA_BLANKS) for piece in text.split(",")) if part]


def _merged(current: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    kept = {name: value for name, value in current.items() if name not in changes}
    return kept | {name: value for name, value in changes.items() if value is not None}
