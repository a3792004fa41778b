"""IncrementalAlterConfigs and AlterConfigs for topics, brokers, groups and client metrics.

`ottla.common.config.alter` computes the new values. This module adds the checks that need metadata and builds the
records. Each resource succeeds or fails independently.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.common.config.alter import (
    AlteredResource,
    ConfigChange,
    ConfigOperation,
    alter_incrementally,
    check_resource,
    check_values,
    replace_all,
)
from ottla.common.config.broker_changes import MIN_INSYNC_REPLICAS
from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.config.resource_type import ResourceType
from ottla.errors import InvalidConfig, InvalidRequest, KafkaError, UnknownTopicOrPartition
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.features import ELIGIBLE_LEADER_REPLICAS
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import ClearElrRecord, MetadataRecord
from ottla.server.broker.metadata.topic_names import check_topic_name
lazy from ottla.common.security.reconfiguration import check_security_changes

_OPERATIONS: Final = frozenset(ConfigOperation)


class ConfigAlteration(NamedTuple):
    """The (key, operation, value) changes for one resource, with unvalidated wire codes.

    With `replaces` (AlterConfigs) the changes are the complete new config, and the operations are ignored.
    """

    resource_type: int
    name: str
    changes: Sequence[tuple[str, int, str | None]]
    replaces: bool = False

    @property
    def is_for_loggers(self) -> bool:
        """Whether this sets logger levels, which are not stored. AlterConfigs rejects that resource type."""
        return self.resource_type == ResourceType.BROKER_LOGGER and not self.replaces


type AlterConfigsResults = Sequence[KafkaError | None]
type CheckPolicy = Callable[[str, Mapping[str, str]], None]
"""Gets a topic's name and all its new settings, and raises if the topic may not have that `cleanup.policy`."""


def decide_alter_configs(
    view: MetadataView, alterations: Sequence[ConfigAlteration], config: BrokerConfig, check_policy: CheckPolicy
) -> Decision[AlterConfigsResults]:
    """Return the records and one result per alteration, in order, None for success."""
    times = Counter((alteration.resource_type, alteration.name) for alteration in alterations)
    results: list[KafkaError | None] = []
    records: list[MetadataRecord] = []
    for alteration in alterations:
        try:
            if times[alteration.resource_type, alteration.name] > 1:
                raise InvalidRequest("The request names this resource more than once.")
            records += _alter(view, alteration, config, check_policy)
        except KafkaError as error:
            results.append(error)
        else:
            results.append(None)
    return Decision(records, results)


def _alter(
    view: MetadataView, alteration: ConfigAlteration, config: BrokerConfig, check_policy: CheckPolicy
) -> list[MetadataRecord]:
    resource = check_resource(alteration.resource_type, alteration.name, view.node_id)
    current = view.configs(resource.type, resource.name)
    changes = _changed_values(current, resource, alteration)
    if resource.type is ResourceType.TOPIC and resource.name:
        check_topic_name(resource.name)
    check_values(resource, current, changes, config)
    if resource.type is ResourceType.BROKER and any(listener.is_secured for listener in config.listeners):
        _check_security(view, resource, changes, config)
    if resource.type is ResourceType.TOPIC and view.topic(resource.name) is None:
        raise UnknownTopicOrPartition(f"The topic '{resource.name}' does not exist.")
    if resource.type is ResourceType.TOPIC and "cleanup.policy" in changes:
        check_policy(resource.name, {key: text for key, text in {**current, **changes}.items() if text is not None})
    records = config_records(resource.type, resource.name, changes)
    if MIN_INSYNC_REPLICAS in changes and view.features.get(ELIGIBLE_LEADER_REPLICAS, 0) > 0:
        records += _clear_eligible_leaders(resource, changes)
    return records


def _check_security(
    view: MetadataView, resource: AlteredResource, changes: Mapping[str, str | None], config: BrokerConfig
) -> None:
    dynamic: dict[str, str] = {}
    for name in ("", str(view.node_id)):
        layer = {**view.configs(ResourceType.BROKER, name), **(changes if name == resource.name else {})}
        dynamic.update((key, text) for key, text in layer.items() if text is not None)
    try:
        check_security_changes(config, config.static.with_changes(dynamic))
    except ConfigError as error:
        raise InvalidRequest(str(error)) from None


def _changed_values(
    current: Mapping[str, str], resource: AlteredResource, alteration: ConfigAlteration
) -> dict[str, str | None]:
    if alteration.replaces:
        return replace_all(resource, current, [(key, value) for key, _, value in alteration.changes])
    changes = []
    for key, operation, value in alteration.changes:
        if operation not in _OPERATIONS:
            raise InvalidRequest(f"{key}: unknown operation {operation}.")
        changes.append(ConfigChange(key, ConfigOperation(operation), value))
    return alter_incrementally(resource, current, changes)


def _clear_eligible_leaders(resource: AlteredResource, changes: Mapping[str, str | None]) -> list[MetadataRecord]:
    """Clear the eligible leader replicas (KIP-966), which were chosen under the old min.insync.replicas."""
    if resource.type is ResourceType.BROKER and changes[MIN_INSYNC_REPLICAS] is None:
        raise InvalidConfig(f"{MIN_INSYNC_REPLICAS} of the cluster cannot be removed.")
    return [ClearElrRecord(topic_name=resource.name if resource.type is ResourceType.TOPIC else "")]
