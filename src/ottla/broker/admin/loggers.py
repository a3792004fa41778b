"""Logger levels as Kafka's BROKER_LOGGER resource (KIP-412).

Levels last until the process exits. `root` is the `ottla` logger, so an embedding program's loggers are unaffected.
Loggers are named after their modules, and can be configured before the module is imported.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from ottla.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
from ottla.common.config.alter import ConfigOperation, check_resource
from ottla.common.config.describe import UNKNOWN_TYPE, ConfigSource, DescribedSetting
from ottla.errors import InvalidConfig, InvalidRequest, KafkaError

ROOT: Final = "root"
OURS: Final = "ottla"

MODULES: Final = (
    "ottla.broker.broker",
    "ottla.broker.coordinators",
    "ottla.broker.groups.classic.rebalance",
    "ottla.broker.groups.consumer.service",
    "ottla.broker.groups.member_log",
    "ottla.broker.groups.modern.targets",
    "ottla.broker.groups.offset_commits",
    "ottla.broker.groups.shard",
    "ottla.broker.groups.share.offsets",
    "ottla.broker.groups.streams.service",
    "ottla.broker.local_peers",
    "ottla.broker.metadata.declared_topics",
    "ottla.broker.metadata.local_controller",
    "ottla.broker.refused_times",
    "ottla.broker.runtime.background",
    "ottla.broker.runtime.shards",
    "ottla.broker.runtime.stalls",
    "ottla.broker.security.audit",
    "ottla.broker.security.authorizer",
    "ottla.broker.security.credentials",
    "ottla.broker.security.delegation_tokens",
    "ottla.broker.security.review",
    "ottla.broker.share.blockage",
    "ottla.broker.share.dead_letters",
    "ottla.broker.share.given_up",
    "ottla.broker.share.share_partition",
    "ottla.broker.topics",
    "ottla.broker.transactions.shard",
    "ottla.broker.unread.backlogs",
    "ottla.broker.unread.losses",
    "ottla.broker.unread.searches",
    "ottla.cluster.control.advertised_ports",
    "ottla.cluster.control.leadership",
    "ottla.cluster.control.leases",
    "ottla.cluster.control.monitor",
    "ottla.cluster.control.peer_network",
    "ottla.cluster.control.plane",
    "ottla.cluster.control.startup",
    "ottla.cluster.data.block_cache",
    "ottla.cluster.data.cache_watch",
    "ottla.cluster.data.compactor",
    "ottla.cluster.data.inline_budget",
    "ottla.cluster.data.leadership",
    "ottla.cluster.data.loader",
    "ottla.cluster.data.partition",
    "ottla.cluster.data.retention",
    "ottla.cluster.data.size_cap",
    "ottla.cluster.data.tasks",
    "ottla.cluster.database.migrations",
    "ottla.cluster.database.stalled_sessions",
    "ottla.cluster.services",
    "ottla.commitlog",
    "ottla.dialects.certificate_watch",
    "ottla.dialects.connection_gate",
    "ottla.dialects.jafka.conversation",
    "ottla.dialects.kafka.authentication",
    "ottla.dialects.kafka.dialect",
    "ottla.dialects.kafka.errors",
    "ottla.dialects.kafka.scram_logins",
    "ottla.dialects.kafka.session",
    "ottla.dialects.listener",
    "ottla.dialects.lite.handlers",
    "ottla.dialects.peer_listener",
    "ottla.dialects.request_memory",
    "ottla.dialects.secure",
    "ottla.dialects.stream",
    "ottla.dialects.tls",
    "ottla.engines.cluster",
    "ottla.engines.local",
    "ottla.common.health",
    "ottla.common.security.sasl.jwks",
    "ottla.common.security.sasl.oauthbearer",
    "ottla.common.security.sasl.server",
    "ottla.common.security.tls.server",
    "ottla.common.security.tls.stores",
    "ottla.storage.backup.responder",
    "ottla.storage.backup.state",
    "ottla.storage.cleanup.cleaner",
    "ottla.storage.cleanup.retention",
    "ottla.storage.cleanup.size_cap",
    "ottla.storage.directory_watch",
    "ottla.storage.disk_reserve",
    "ottla.storage.flush.failure_marker",
    "ottla.storage.flush.flusher",
    "ottla.storage.fs.file_cache",
    "ottla.storage.inventory_stamp",
    "ottla.storage.jafka.log",
    "ottla.storage.jafka.manager",
    "ottla.storage.jafka.mirror",
    "ottla.storage.jafka.topic_log",
    "ottla.storage.journal.journals",
    "ottla.storage.journal.replay",
    "ottla.storage.journal.writer",
    "ottla.storage.kraft.log",
    "ottla.storage.loader",
    "ottla.storage.log.derived",
    "ottla.storage.log.failed_reads",
    "ottla.storage.log.gaps",
    "ottla.storage.log.hold",
    "ottla.storage.log.loading",
    "ottla.storage.log.partition_log",
    "ottla.storage.log.replay",
    "ottla.storage.log.swap",
    "ottla.storage.log.tail",
    "ottla.storage.logdir.checkpointer",
    "ottla.storage.losses",
    "ottla.storage.maintenance",
    "ottla.storage.manager",
    "ottla.storage.partitions.creation",
    "ottla.storage.partitions.future_log",
    "ottla.storage.partitions.location",
    "ottla.storage.partitions.moves",
    "ottla.storage.partitions.registry",
    "ottla.storage.scrubber",
    "ottla.storage.shutdown",
    "ottla.storage.worker",
    "ottla.web.link",
)
"""The broker modules that have a logger, listed because some are imported lazily."""

LEVELS: Final = {"TRACE": 5, "DEBUG": 10, "INFO": 20, "WARN": 30, "ERROR": 40, "FATAL": 50}
"""Kafka's names of levels, lowest first, and Python's numbers for them."""


def describe_loggers(keys: Collection[str] | None = None) -> list[DescribedSetting]:
    """Describe the effective level of every logger, or of those in `keys`."""
    return [
        DescribedSetting(
            name,
            _level_name(_logger(name).getEffectiveLevel()),
            ConfigSource.DYNAMIC_BROKER_LOGGER,
            is_sensitive=False,
            read_only=False,
            config_type=UNKNOWN_TYPE,
            synonyms=(),
            documentation="",
        )
        for name in _names()
        if not keys or name in keys
    ]


def alter_logger_resources(
    alterations: Sequence[ConfigAlteration], node_id: int, *, validate_only: bool = False
) -> AlterConfigsResults:
    """Apply logger changes and return one result per resource, None for success."""
    names = [alteration.name for alteration in alterations]
    results: list[KafkaError | None] = []
    for alteration in alterations:
        try:
            if names.count(alteration.name) > 1:
                raise InvalidRequest("The request names this resource more than once.")
            check_resource(alteration.resource_type, alteration.name, node_id)
            alter_loggers(alteration.changes, validate_only=validate_only)
        except KafkaError as error:
            results.append(error)
        else:
            results.append(None)
    return results


def alter_loggers(changes: Sequence[tuple[str, int, str | None]], *, validate_only: bool = False) -> None:
    """Set logger levels atomically; DELETE restores the inherited level.

    Raises `InvalidRequest` for malformed changes, and `InvalidConfig` for an unknown logger or level.
    """
    names = [name for name, _, _ in changes]
    if len(set(names)) != len(names):
        raise InvalidRequest("a logger appears twice in the request")
    for name, operation, value in changes:
        if value is None and operation != ConfigOperation.DELETE:
            raise InvalidRequest(f"{name} needs a level")
    existing = set(_names())
    levels = [(name, _new_level(name, operation, value, existing)) for name, operation, value in changes]
    if not validate_only:
        for name, level in levels:
            _logger(name).setLevel(level)


def _new_level(name: str, operation: int, value: str | None, existing: Collection[str]) -> int:
    if operation not in (ConfigOperation.SET, ConfigOperation.DELETE):
        raise InvalidRequest(f"the level of {name} supports only SET and DELETE")
    if name not in existing:
        raise InvalidConfig(f"there is no logger {name!r}")
    if operation == ConfigOperation.DELETE:
        if name == ROOT:
            raise InvalidRequest("the root logger's level cannot be deleted")
        return logging.NOTSET
    level = LEVELS.get(value or "")
    if level is None:
        raise InvalidConfig(f"{name}: {value!r} is not a log level; expected one of {', '.join(LEVELS)}")
    return level


def _names() -> Iterator[str]:
    loggers = logging.getLogger().manager.loggerDict.items()
    created = {name for name, logger in loggers if name.startswith(f"{OURS}.") and isinstance(logger, logging.Logger)}
    yield ROOT
    yield from sorted(created.union(MODULES))


def _logger(name: str) -> logging.Logger:
    return logging.getLogger(OURS if name == ROOT else name)


def _level_name(level: int) -> str:
    """The highest of Kafka's levels that is not above this one."""
    return next((name for name, number in reversed(LEVELS.items()) if number <= level), "TRACE")
