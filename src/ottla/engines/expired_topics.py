"""Finds the topics of a restored directory that will lose records to retention when a broker starts on it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from ottla.config.broker_config import BrokerConfig
from ottla.config.current_config import CurrentConfig
from ottla.config.log_config import LogConfig
from ottla.config.resource_type import ResourceType
from ottla.engines.expected_logs import read_metadata
from ottla.errors import KafkaError
from ottla.storage.cleanup.retention import SegmentInfo, age_ms
from ottla.storage.fs.file_names import JAFKA_SUFFIX, LOG_SUFFIX, file_offsets
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.segment import format_offset, walk_batches
from ottla.storage.logdir.directory import LocalLogDirectory


class ExpiredTopic(NamedTuple):
    topic: str
    retention_ms: int
    is_own_setting: bool
    """True if the topic has its own `retention.ms`, which no setting of the broker overrides."""
    required_groups: tuple[str, ...] = ()
    """If there are any, only the records that all of them have finished are deleted."""


def find_expired_topics(
    filesystem: FileSystem, paths: Sequence[str], config: BrokerConfig, now_ms: int
) -> list[ExpiredTopic] | None:
    """Return the topics with a segment past its retention, or None if no directory has readable metadata.

    `config` has the broker's static settings. Raises `OSError` or `DirectoryError`.
    """
    state = next(filter(None, (read_metadata(filesystem, path) for path in paths)), None)
    if state is None:
        return None
    settings = CurrentConfig(config)
    settings.change(state.configs(ResourceType.BROKER, str(state.node_id)), state.configs(ResourceType.BROKER, ""))
    expired: dict[str, ExpiredTopic] = {}
    for directory in (LocalLogDirectory(filesystem, path) for path in paths):
        for partition in directory.partitions():
            topic = state.topic(partition.topic)
            if topic is None or topic.name in expired:
                continue
            log_config = settings.log_config(topic.configs)
            if _has_expired(filesystem, directory.partition_path(partition), log_config, now_ms):
                expired[topic.name] = ExpiredTopic(
                    topic.name,
                    log_config.retention_ms,
                    "retention.ms" in topic.configs,
                    log_config.ottla_required_groups,
                )
    return sorted(expired.values())


def _has_expired(filesystem: FileSystem, log_path: str, config: LogConfig, now_ms: int) -> bool:
    """Retention deletes from the front, so the oldest segment with records decides."""
    deletes = bool(config.cleanup_policy) if config.is_jafka else "delete" in config.cleanup_policy
    if not deletes or config.retention_ms < 0:
        return False
    suffix = JAFKA_SUFFIX if config.is_jafka else LOG_SUFFIX
    for base in file_offsets(filesystem.list(log_path), suffix):
        path = f"{log_path}/{format_offset(base)}{suffix}"
        if size_bytes := filesystem.size(path):
            # Jafka's format has no timestamps. Its segments age from their last flush, like their files.
            newest_ms = 0 if config.is_jafka else _newest_timestamp(filesystem, path)
            segment = SegmentInfo(base, size_bytes, newest_ms, filesystem.modified_ms(path))
            return age_ms(segment, now_ms) > config.retention_ms
    return False


def _newest_timestamp(filesystem: FileSystem, path: str) -> int:
    """Read the batches' headers, because a backup lacks the time index of an active segment."""
    newest_ms = 0
    with closing(filesystem.open(path)) as file, suppress(KafkaError):  # a torn end
        for batch in walk_batches(file, 0, file.size()):
            newest_ms = max(newest_ms, batch.max_timestamp_ms)
    return newest_ms
