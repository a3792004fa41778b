"""Create the topics of `ottla.topics` at startup, and report how existing ones differ from their declarations.

An existing topic keeps its partitions and settings: more partitions would move keys, and other settings could delete
records. Adding `retention.ms=-1` to the declaration of an existing topic therefore protects nothing, so the broker
refuses to start. But an operator may also lower the retention of a declared topic with a command, and that must not
prevent the next start. To tell the two apart, each start stores the declared settings, and checks only the new ones.

Every broker of a cluster runs this after it has joined, so any of them may be the one that creates a topic. All
brokers must therefore have the same declarations. A topic never gets more replicas than there are brokers.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.declared_topics import DECLARED_TOPICS, DeclaredTopic, parse_declared_topics
from ottla.common.config.log_config import LogConfig
from ottla.common.config.required_groups import describe_misspelling, looks_misspelled, parse_groups, stored_form
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import REQUIRED_GROUPS, TOPIC_SETTINGS
from ottla.common.config.values import ConfigError, Value
from ottla.errors import KafkaError, TopicAlreadyExists
from ottla.server.broker.metadata.auto_create import topic_to_create
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.create_topics import TopicCreation, TopicSpec, config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView, TopicImage
from ottla.server.broker.metadata.leaders import target_replicas
from ottla.server.broker.metadata.placement import eligible_brokers
from ottla.server.broker.metadata.reassign_partitions import RequestedReassignment, decide_reassignments
from ottla.server.broker.metadata.restore_mark import NO_BROKER
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably

_PREFIX: Final = "ottla.declared."
"""The declared settings of the last start are stored beside the restore mark, as `ottla.declared.TOPIC:NAME`."""

_log = logging.getLogger(__name__)


def create_declared_topics(metadata: MetadataController) -> Steps[None]:
    """Create the missing topics durably, unless the broker is read-only.

    Raises `ConfigError` if that fails, or if an existing topic keeps less than a newly declared setting would.
    """
    config = metadata.settings.values
    declared = parse_declared_topics(config.text(DECLARED_TOPICS) or "")
    if not metadata.is_read_only:
        try:
            yield from _create(metadata, [_definition(topic, config) for topic in declared])
            for topic in declared:
                _check_new_settings(metadata, topic)
            yield from _store_settings(metadata, declared)
        except KafkaError as error:
            raise ConfigError(f"cannot create the declared topics: {error.message}") from error
    for topic in declared:
        if (existing := metadata.view.topic(topic.name)) is None:
            _log.warning("the declared topic %s is not created, because the broker is read-only", topic.name)
        elif differences := "; ".join(_differences(metadata, topic, existing)):
            _log.warning("topic %s differs from its declaration and is left as it is: %s", topic.name, differences)


def _definition(topic: DeclaredTopic, config: BrokerConfig) -> TopicSpec:
    """Start from the automatic definition, which has the settings that an internal topic needs."""
    default = topic_to_create(topic.name, config)
    return TopicSpec(
        topic.name,
        topic.partitions or default.num_partitions,
        topic.replicas or default.replication_factor,
        configs=[*default.configs, *topic.configs.items()],
    )


def _create(metadata: MetadataController, topics: Sequence[TopicSpec]) -> Steps[None]:
    view = metadata.view
    broker_count = max(len(eligible_brokers(view)), 1)
    missing = [
        topic._replace(replication_factor=min(topic.replication_factor, broker_count))
        for topic in topics
        if view.topic(topic.name) is None
    ]
    if missing:
        # At the first start, no metadata is durable yet. If a power cut kept only the new partitions, the next start
        # would take the metadata for lost. So wait until it is durable, by making a change without records.
        yield from durably(metadata.change(lambda: Decision((), None)))
        results = yield from durably(metadata.create_topics_in_steps(missing))
        for name, result in results.items():
            if isinstance(result, TopicCreation):
                _log.info("declared topic created", extra={"topic": name, "partitions": result.num_partitions})
                for group_id in filter(looks_misspelled, parse_groups(result.configs.get(REQUIRED_GROUPS))):
                    _log.warning("in the declared topic %s, %s", name, describe_misspelling(group_id))
            elif not isinstance(result, TopicAlreadyExists):  # another broker was first
                raise ConfigError(f"cannot create the declared topic {name}: {result.message}")
    if view.is_clustered:
        factors = {topic.name: topic.replication_factor for topic in topics}
        yield from durably(metadata.change(partial(_decide_more_replicas, view, factors)))


def _decide_more_replicas(view: MetadataView, factors: Mapping[str, int]) -> Decision[object]:
    """Complete the replica lists of topics that were created before enough brokers had joined. No data moves."""
    brokers = eligible_brokers(view)
    reassignments = []
    for topic in filter(None, map(view.topic, factors)):
        for partition in topic.partitions:
            replicas = target_replicas(partition)
            spare = sorted(brokers.difference(replicas))
            if spare and len(replicas) < factors[topic.name]:
                first = partition.partition % len(spare)
                target = [*replicas, *spare[first:], *spare[:first]][: factors[topic.name]]
                reassignments.append(RequestedReassignment(topic.name, partition.partition, target))
    return Decision(decide_reassignments(view, reassignments, allow_replication_factor_change=True).records, None)


def _differences(metadata: MetadataController, topic: DeclaredTopic, existing: TopicImage) -> Iterator[str]:
    if topic.partitions not in (None, len(existing.partitions)):
        yield f"it has {len(existing.partitions)} partition(s), not {topic.partitions}"
    replicas = len(target_replicas(existing.partitions[0]))
    if topic.replicas is not None and topic.replicas != replicas:
        if topic.replicas < replicas:
            yield f"it has {replicas} replicas, not {topic.replicas}"
        elif not metadata.view.is_clustered:  # in a cluster, the next brokers to start add themselves
            yield f"it has 1 replica, not {topic.replicas}, because there is one broker"
    if topic.configs:
        actual = {entry.name: entry.value for entry in metadata.describe_topic_configs(existing.configs)}
        for name, text in topic.configs.items():
            if _comparable(name, actual.get(name)) != _comparable(name, stored_form(name, text)):
                yield f"{name} is {actual.get(name)}, not {text}"


def _check_new_settings(metadata: MetadataController, topic: DeclaredTopic) -> None:
    """Raise `ConfigError` if the topic deletes more than it would with a setting that the last start did not have."""
    existing = metadata.view.topic(topic.name)
    if existing is None:  # a client of another broker has just deleted it
        return
    stored = _read_stored_settings(metadata.view)
    actual = metadata.settings.log_config(existing.configs)
    lacking = [
        f"{name}={text}"
        for name, text in topic.configs.items()
        if stored.get(_stored_name(topic, name)) != text
        and _keeps_more(metadata.settings.log_config({**existing.configs, name: stored_form(name, text)}), actual)
    ]
    if lacking:
        raise ConfigError(
            f"topic {topic.name} exists without {', '.join(lacking)}, so it would lose records that its declaration "
            "keeps; remove that from the declaration, and set it with `ottla topics alter` if you need it"
        )


def _stored_name(topic: DeclaredTopic, setting: str) -> str:
    return f"{_PREFIX}{topic.name}:{setting}"


def _read_stored_settings(view: MetadataView) -> dict[str, str]:
    return {
        name: text for name, text in view.configs(ResourceType.BROKER, NO_BROKER).items() if name.startswith(_PREFIX)
    }


def _store_settings(metadata: MetadataController, declared: Sequence[DeclaredTopic]) -> Steps[None]:
    stored = _read_stored_settings(metadata.view)
    current = {_stored_name(topic, name): text for topic in declared for name, text in topic.configs.items()}
    if changes := {name: current.get(name) for name in stored | current if stored.get(name) != current.get(name)}:
        decision = Decision(config_records(ResourceType.BROKER, NO_BROKER, changes), None)
        yield from durably(metadata.change(lambda: decision))


def _keeps_more(declared: LogConfig, actual: LogConfig) -> bool:
    if not actual.cleanup_policy <= declared.cleanup_policy:
        return True
    if "delete" not in actual.cleanup_policy:
        return False
    limits = ((declared.retention_ms, actual.retention_ms), (declared.retention_bytes, actual.retention_bytes))
    has_higher_limit = any(limit >= 0 and not 0 <= wanted <= limit for wanted, limit in limits)
    return has_higher_limit or not set(declared.ottla_required_groups) <= set(actual.ottla_required_groups)


def _comparable(name: str, text: str | None) -> Value:
    value = None if text is None else TOPIC_SETTINGS[name].parse_stored(text)
    return tuple(sorted(value)) if isinstance(value, tuple) else value
