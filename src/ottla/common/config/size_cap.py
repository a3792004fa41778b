"""The settings of the cap on the total size, and what they mean for a topic. Both engines use them."""

from typing import Final, NamedTuple

lazy from ottla.common.config.broker_config import BrokerConfig
lazy from ottla.common.config.log_config import LogConfig
lazy from ottla.model import SCHEMAS_TOPIC, TopicPartition

SINGLE_CAP: Final = "ottla.log.max.total.bytes"
CLUSTER_CAP: Final = "ottla.cluster.max.total.bytes"
POLICY_SETTING: Final = "ottla.size.cap.policy"
MIN_SEGMENT_BYTES: Final = 256 * 1024
"""A tiny cap must not make every batch a segment."""
_SEGMENTS_PER_CAP: Final = 20


class CapSettings(NamedTuple):
    limit_bytes: int = -1
    """-1 if there is no cap."""
    deletes: bool = False
    """Whether the cap deletes unprotected records before it refuses producers, as the policy `delete` asks."""

    @classmethod
    def read(cls, settings: BrokerConfig, limit_setting: str) -> CapSettings:
        limit_bytes = settings.integer(limit_setting)
        return cls(limit_bytes, deletes=limit_bytes >= 0 and settings.text(POLICY_SETTING) == "delete")

    @property
    def is_set(self) -> bool:
        return self.limit_bytes >= 0

    @property
    def step_bytes(self) -> int:
        """A small part of the cap. The cap is checked whenever producers have written this much."""
        return max(self.limit_bytes // _SEGMENTS_PER_CAP, MIN_SEGMENT_BYTES)

    def may_refuse(self, partition: TopicPartition, config: LogConfig) -> bool:
        """Return whether a log can have kept records, for which its producers may have to wait."""
        if may_be_protected(partition, config):
            return True
        return not self.deletes and not (config.ottla_mirror or config.is_jafka or partition.topic.startswith("__"))

    def needs_small_segments(self, partition: TopicPartition, config: LogConfig) -> bool:
        """Return whether the cap relies on a log's getting smaller, which happens in whole, inactive segments.

        If a segment could be as large as the cap, a refused topic would never get below it by retention or compaction.
        Under `delete`, one unfinished record would keep all the finished records before it, and a topic that outgrows
        the room beside a backlog would lose all its records at once.
        """
        return may_delete_early(partition, config) if self.deletes else self.may_refuse(partition, config)

    def segment_bytes(self, partition: TopicPartition, config: LogConfig) -> int:
        """Return the size at which a log rolls, which the cap may lower."""
        if self.step_bytes < self.limit_bytes and self.needs_small_segments(partition, config):
            return min(config.max_segment_bytes, self.step_bytes)
        return config.max_segment_bytes


def may_delete_early(partition: TopicPartition, config: LogConfig) -> bool:
    """Return whether the policy `delete` may delete records of a log before their retention ends."""
    is_internal = partition.topic.startswith("__") or partition.topic == SCHEMAS_TOPIC
    return config.cleanup_policy == {"delete"} and not config.ottla_mirror and not is_internal


def keeps_for_ever(partition: TopicPartition, config: LogConfig) -> bool:
    """Return whether `retention.ms=-1` keeps a log's records. It means nothing without the `delete` policy."""
    return config.retention_ms < 0 and "delete" in config.cleanup_policy and not partition.topic.startswith("__")


def may_be_protected(partition: TopicPartition, config: LogConfig) -> bool:
    """Return whether a log can have protected records. A mirror has none, because its source decides what it holds."""
    return (keeps_for_ever(partition, config) or bool(config.ottla_required_groups)) and not config.ottla_mirror
