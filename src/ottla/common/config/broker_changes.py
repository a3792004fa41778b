"""Validation of dynamic broker settings (KIP-226).

Errors are INVALID_REQUEST, except that a per-broker `min.insync.replicas` is INVALID_CONFIG (KIP-966). Unknown settings
accept any value. Unlike Kafka, Ottla rejects changes to Java classes and listeners.
"""

from collections.abc import Mapping
from typing import Final

from ottla.common.config.broker_config import EVERY_DIRECTORY, BrokerConfig
from ottla.common.config.broker_settings import BROKER_SETTINGS, DYNAMIC_ONLY_SETTINGS, LISTENER_PREFIX, broker_setting
from ottla.common.config.setting import CLASS, PER_BROKER, READ_ONLY, Setting, inheritors
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.common.config.values import ConfigError, Value
from ottla.errors import InvalidConfig, InvalidRequest

MIN_INSYNC_REPLICAS: Final = "min.insync.replicas"

THREAD_COUNTS: Final = frozenset(
    {
        "background.threads",
        "log.cleaner.threads",
        "num.io.threads",
        "num.network.threads",
        "num.recovery.threads.per.data.dir",
        "num.replica.fetchers",
        "remote.log.manager.copier.thread.pool.size",
        "remote.log.manager.expiration.thread.pool.size",
        "remote.log.manager.follower.thread.pool.size",
        "remote.log.reader.threads",
    }
)
"""Settings that one change may at most double or halve."""

ABOVE_ZERO: Final = frozenset({"max.connections", "max.connection.creation.rate"})
"""Settings that cannot be altered to 0, because no client could connect to undo it."""

FOR_ONE_LISTENER: Final = ("ssl.certificate.", "ssl.key.", "ssl.keystore.", "ssl.truststore.")
"""Prefixes of the key store settings, which can only be altered per listener."""

LISTENERS: Final = frozenset({"listeners", "listener.security.protocol.map"})
"""Settings that are dynamic in Kafka but not in Ottla."""

MIN_DEDUPE_BYTES: Final = 1024 * 1024
"""The lower bound for each cleaner thread."""


def check_broker_changes(values: Mapping[str, str], name: str, broker: BrokerConfig) -> None:
    """Validate settings for the broker `name`, or for all brokers if it is empty.

    Raises `InvalidRequest` or `InvalidConfig`.
    """
    for key in values:
        _check_scope(key, name)
    try:
        for key, text in values.items():
            setting = broker_setting(key) or DYNAMIC_ONLY_SETTINGS.get(key)
            if setting is not None:
                _check_value(key, setting, setting.parse(text), broker)
        _check_together(broker.with_changes(values))
    except ConfigError as error:
        raise InvalidRequest(str(error)) from None
    if name and MIN_INSYNC_REPLICAS in values:
        raise InvalidConfig(f"{MIN_INSYNC_REPLICAS} is set for all brokers or for a topic, not for one broker")


def _check_scope(key: str, name: str) -> None:
    setting = broker_setting(key)
    if setting is None:
        return
    if setting.update_mode is READ_ONLY and not key.startswith(LISTENER_PREFIX):
        raise InvalidRequest(f"{key} cannot be changed while the broker runs")
    if key.startswith(FOR_ONE_LISTENER):
        raise InvalidRequest(f"{key} can only be changed per listener; use {LISTENER_PREFIX}<name>.{key}")
    if not name and setting.update_mode is PER_BROKER:
        raise InvalidRequest(f"{key} can only be set per broker, not cluster-wide")


def _check_value(key: str, setting: Setting, value: Value, broker: BrokerConfig) -> None:
    for topic_setting in inheritors(TOPIC_SETTINGS, setting.name):  # a default for topics must be valid for topics
        topic_setting.check(key, value)
    if key in LISTENERS and value != broker.get(key):
        raise ConfigError(f"{key} cannot be changed while the broker runs; restart it with the new value")
    if setting.type is CLASS and value != broker.get(setting.name):
        raise ConfigError(f"{key}: Ottla cannot load Java classes")
    if key == "metric.reporters" and isinstance(value, tuple) and not set(value) <= set(broker.items(key)):
        raise ConfigError(f"{key}: Ottla cannot load Java classes")
    if setting.name in ABOVE_ZERO and value == 0:
        raise ConfigError(f"{key}: 0 would block all connections; use at least 1")
    if key in THREAD_COUNTS and isinstance(value, int):
        now = broker.integer(key)
        if not max(now // 2, 1) <= value <= now * 2:
            raise ConfigError(f"{key}: {value} is not between half and double the current value ({now})")


def _check_together(changed: BrokerConfig) -> None:
    """Validate constraints between settings."""
    changed.check_limits()
    dedupe = "log.cleaner.dedupe.buffer.size"
    # Kafka's default counts here, so that a memory limit makes no change invalid.
    size = changed.integer(dedupe) if dedupe in changed.raw else BROKER_SETTINGS[dedupe].default
    if isinstance(size, int) and size <= MIN_DEDUPE_BYTES * changed.integer("log.cleaner.threads"):
        raise ConfigError(f"{dedupe}: {size} is not above 1 MiB for each cleaner thread")
    for directory in changed.items("cordoned.log.dirs"):
        if directory != EVERY_DIRECTORY and directory not in changed.log_dirs:
            raise ConfigError(f"cordoned.log.dirs: {directory} is not one of the data directories")
