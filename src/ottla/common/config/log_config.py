"""The typed config of a topic's logs: one field for each topic setting that the broker reads."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.required_groups import GroupIds
from ottla.common.config.setting import Setting
from ottla.common.config.topic_settings import JAFKA_FORMAT, KAFKA_FORMAT, TOPIC_SETTINGS
from ottla.common.config.values import INT64_MAX, ConfigError, Value
from ottla.model import TimestampType

TIMESTAMP_TYPES: Final = {"CreateTime": TimestampType.CREATE_TIME, "LogAppendTime": TimestampType.LOG_APPEND_TIME}


class LogConfig(NamedTuple):
    """The settings of every partition of a topic. Sizes are in bytes and times in milliseconds."""

    cleanup_policy: frozenset[str] = frozenset({"delete"})
    compression_gzip_level: int = -1
    compression_lz4_level: int = 9
    compression_type: str = "producer"
    compression_zstd_level: int = 3
    delete_retention_ms: int = 86_400_000
    errors_deadletterqueue_group_enable: bool = False
    file_delete_delay_ms: int = 60_000
    flush_messages: int = INT64_MAX
    flush_ms: int = INT64_MAX
    index_interval_bytes: int = 4096
    internal_segment_bytes: int | None = None
    max_compaction_lag_ms: int = INT64_MAX
    max_decompressed_message_bytes: int = 2_147_483_639
    max_message_bytes: int = 1_048_588
    message_timestamp_after_max_ms: int = 3_600_000
    message_timestamp_before_max_ms: int = INT64_MAX
    message_timestamp_type: TimestampType = TimestampType.CREATE_TIME
    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    min_insync_replicas: int = 1
    preallocate: bool = False
    retention_bytes: int = -1
    retention_ms: int = 604_800_000
    segment_bytes: int = 1_073_741_824
    segment_index_bytes: int = 10_485_760
    segment_jitter_ms: int = 0
    segment_ms: int = 604_800_000
    ottla_format: str = KAFKA_FORMAT
    ottla_mirror: str = ""
    ottla_mirror_eager_compaction: bool = False
    ottla_required_groups: tuple[str, ...] = ()
    inherits_retention_bytes: bool = False
    """Whether `retention_bytes` is a limit of the broker, to which a required group's records do not give way."""

    @property
    def is_jafka(self) -> bool:
        """Whether the topic is stored in Jafka's format."""
        return self.ottla_format == JAFKA_FORMAT

    @property
    def max_segment_bytes(self) -> int:
        return self.internal_segment_bytes or self.segment_bytes

    @property
    def is_compacted(self) -> bool:
        """Whether the cleanup policy includes compaction."""
        return "compact" in self.cleanup_policy

    @property
    def is_compacted_eagerly(self) -> bool:
        """Whether the cleaner rolls the active segment. No client can write the record that would roll a mirror's."""
        return self.ottla_mirror_eager_compaction and bool(self.ottla_mirror) and self.is_compacted

    @classmethod
    def resolve(cls, broker: BrokerConfig, dynamic: Mapping[str, str], overrides: Mapping[str, str]) -> LogConfig:
        """Resolve a topic's config from its overrides, the `dynamic` and static broker settings, then defaults.

        A stored value that is no longer valid counts as unset.
        """
        values: dict[str, Any] = {}
        for field in SETTING_FIELDS:
            setting = TOPIC_SETTINGS[field.replace("_", ".")]
            text = overrides.get(setting.name)
            value = None if text is None else setting.parse_stored(text)
            if value is None:
                value = _inherited(setting, broker, dynamic)
                if field == "retention_bytes":
                    values["inherits_retention_bytes"] = isinstance(value, int) and value >= 0
            values[field] = value
        values["cleanup_policy"] = frozenset(values["cleanup_policy"])
        values["ottla_required_groups"] = GroupIds(values["ottla_required_groups"])
        values["message_timestamp_type"] = TIMESTAMP_TYPES[values["message_timestamp_type"]]
        if values["ottla_mirror"]:  # it follows the source's log start instead, so it outlives a lost source
            values["retention_ms"] = values["retention_bytes"] = -1
        config = cls(**values)
        if config.is_compacted_eagerly:
            return config._replace(min_compaction_lag_ms=0, min_cleanable_dirty_ratio=0.0)
        return config


SETTING_FIELDS: Final = tuple(field for field in LogConfig._fields if field != "inherits_retention_bytes")
"""The fields that are named after a topic setting."""


def _inherited(setting: Setting, broker: BrokerConfig, dynamic: Mapping[str, str]) -> Value:
    """The value of the first synonym that is set, in the topic setting's own unit."""
    for synonym in setting.synonyms:
        text = dynamic.get(synonym.name)
        changed = None if text is None else _allowed(setting, BROKER_SETTINGS[synonym.name].parse_stored(text))
        value = broker.explicit(synonym.name) if changed is None else changed
        if isinstance(value, int) and not isinstance(value, bool):
            return synonym.in_our_unit(value)
        if value is not None:
            return value
    return setting.effective_default


def _allowed(setting: Setting, value: Value) -> Value:
    """Return the value if it is valid for a topic. Dynamic settings already use the topic's unit."""
    try:
        return None if value is None else setting.check(setting.name, value)
    except ConfigError:
        return None
