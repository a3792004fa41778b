"""Logger levels as Kafka's BROKER_LOGGER resource (KIP-412).

Levels last until the process exits. `root` is the `ottla` logger, so an embedding program's loggers are unaffected.
Loggers are named after their modules, and can be configured before the module is imported.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from ottla.common.config.alter import ConfigOperation, check_resource
from ottla.common.config.describe import UNKNOWN_TYPE, ConfigSource, DescribedSetting
from ottla.errors import InvalidConfig, InvalidRequest, KafkaError
from ottla.server.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration

ROOT: Final = "root"
OURS: Final = "ottla"

MODULES: Final = (
    "ottla.broker.security.audit",
    "ottla.commitlog",
    "ottla.common.health",
    "ottla.common.security.sasl.jwks",
    "ottla.common.security.sasl.oauthbearer",
    "ottla.common.security.sasl.server",
    "ottla.common.security.tls.server",
    "ottla.common.security.tls.stores",
    "ottla.server.broker.broker",
    "ottla.server.broker.coordinators",
    "ottla.server.broker.groups.classic.rebalance",
    "ottla.server.broker.groups.consumer.service",
    "ottla.server.broker.groups.member_log",
    "ottla.server.broker.groups.modern.targets",
    "ottla.server.broker.groups.offset_commits",
    "ottla.server.broker.groups.shard",
    "ottla.server.broker.groups.share.offsets",
    "ottla.server.broker.groups.streams.service",
    "ottla.server.broker.local_peers",
    "ottla.server.broker.metadata.declared_topics",
    "ottla.server.broker.metadata.local_controller",
    "ottla.server.broker.refused_times",
    "ottla.server.broker.runtime.background",
    "ottla.server.broker.runtime.shards",
    "ottla.server.broker.runtime.stalls",
    "ottla.server.broker.security.authorizer",
    "ottla.server.broker.security.credentials",
    "ottla.server.broker.security.delegation_tokens",
    "ottla.server.broker.security.review",
    "ottla.server.broker.share.blockage",
    "ottla.server.broker.share.dead_letters",
    "ottla.server.broker.share.given_up",
    "ottla.server.broker.share.share_partition",
    "ottla.server.broker.topics",
    "ottla.server.broker.transactions.shard",
    "ottla.server.broker.unread.backlogs",
    "ottla.server.broker.unread.losses",
    "ottla.server.broker.unread.searches",
    "ottla.server.cluster.control.advertised_ports",
    "ottla.server.cluster.control.leadership",
    "ottla.server.cluster.control.leases",
    "ottla.server.cluster.control.monitor",
    "ottla.server.cluster.control.peer_network",
    "ottla.server.cluster.control.plane",
    "ottla.server.cluster.control.startup",
    "ottla.server.cluster.data.block_cache",
    "ottla.server.cluster.data.cache_watch",
    "ottla.server.cluster.data.compactor",
    "ottla.server.cluster.data.inline_budget",
    "ottla.server.cluster.data.leadership",
    "ottla.server.cluster.data.loader",
    "ottla.server.cluster.data.partition",
    "ottla.server.cluster.data.retention",
    "ottla.server.cluster.data.size_cap",
    "ottla.server.cluster.data.tasks",
    "ottla.server.cluster.database.migrations",
    "ottla.server.cluster.database.stalled_sessions",
    "ottla.server.cluster.services",
    "ottla.server.dialects.certificate_watch",
    "ottla.server.dialects.connection_gate",
    "ottla.server.dialects.jafka.conversation",
    "ottla.server.dialects.kafka.authentication",
    "ottla.server.dialects.kafka.dialect",
    "ottla.server.dialects.kafka.errors",
    "ottla.server.dialects.kafka.scram_logins",
    "ottla.server.dialects.kafka.session",
    "ottla.server.dialects.listener",
    "ottla.server.dialects.lite.handlers",
    "ottla.server.dialects.peer_listener",
    "ottla.server.dialects.request_memory",
    "ottla.server.dialects.secure",
    "ottla.server.dialects.stream",
    "ottla.server.dialects.tls",
    "ottla.server.engines.cluster",
    "ottla.server.engines.local",
    "ottla.server.storage.backup.responder",
    "ottla.server.storage.backup.state",
    "ottla.server.storage.cleanup.cleaner",
    "ottla.server.storage.cleanup.retention",
    "ottla.server.storage.cleanup.size_cap",
    "ottla.server.storage.directory_watch",
    "ottla.server.storage.disk_reserve",
    "ottla.server.storage.flush.failure_marker",
    "ottla.server.storage.flush.flusher",
    "ottla.server.storage.fs.file_cache",
    "ottla.server.storage.inventory_stamp",
    "ottla.server.storage.jafka.log",
    "ottla.server.storage.jafka.manager",
    "ottla.server.storage.jafka.mirror",
    "ottla.server.storage.jafka.topic_log",
    "ottla.server.storage.journal.journals",
    "ottla.server.storage.journal.replay",
    "ottla.server.storage.journal.writer",
    "ottla.server.storage.kraft.log",
    "ottla.server.storage.loader",
    "ottla.server.storage.log.derived",
    "ottla.server.storage.log.failed_reads",
    "ottla.server.storage.log.gaps",
    "ottla.server.storage.log.hold",
    "ottla.server.storage.log.loading",
    "ottla.server.storage.log.partition_log",
    "ottla.server.storage.log.replay",
    "ottla.server.storage.log.swap",
    "ottla.server.storage.log.tail",
    "ottla.server.storage.logdir.checkpointer",
    "ottla.server.storage.losses",
    "ottla.server.storage.maintenance",
    "ottla.server.storage.manager",
    "ottla.server.storage.partitions.creation",
    "ottla.server.storage.partitions.future_log",
    "ottla.server.storage.partitions.location",
    "ottla.server.storage.partitions.moves",
    "ottla.server.storage.partitions.registry",
    "ottla.server.storage.scrubber",
    "ottla.server.storage.shutdown",
    "ottla.server.storage.worker",
    "ottla.server.web.link",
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
