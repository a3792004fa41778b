"""`Backlogs`: reports each required group that keeps records of a topic beyond their retention."""

from __future__ import annotations

import logging
from typing import NamedTuple

from ottla.broker.partition import Partition
from ottla.broker.topics import Topics
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import KafkaError
from ottla.health.health import Health, Problem, ProblemKind

_log = logging.getLogger(__name__)


class Backlog(NamedTuple):
    """The records of one partition that have expired under `retention_ms`, and that a group has not finished."""

    offsets: range
    retention_ms: int
    begins_with_record: bool
    """Whether a read has found a record at the first offset. If so, reviews skip that read until the group moves."""


class Backlogs:
    def __init__(self, topics: Topics, health: Health) -> None:
        self._topics = topics
        self._health = health
        self._backlogs: dict[tuple[str, str], dict[Partition, Backlog]] = {}  # by group and topic
        health.add_refresh(self.report)

    def find(self, group_id: str, partition: Partition) -> Backlog | None:
        return self._backlogs.get((group_id, partition.topic_partition.topic), {}).get(partition)

    def add(self, group_id: str, partition: Partition, backlog: Backlog) -> None:
        self._backlogs.setdefault((group_id, partition.topic_partition.topic), {})[partition] = backlog

    def note_finished(self, group_id: str, partition: Partition, finished_offset: int) -> None:
        backlog = self.find(group_id, partition)
        if backlog is not None and finished_offset >= backlog.offsets.stop:
            del self._backlogs[group_id, partition.topic_partition.topic][partition]

    def report(self) -> None:
        """Report a health problem for each group and topic with a backlog, and resolve those whose backlog is gone."""
        for (group_id, topic), backlogs in list(self._backlogs.items()):
            subject = f"{topic}:{group_id}"
            if any(self._still_exists(group_id, *entry) for entry in backlogs.items()):
                message = (
                    f"the required group {group_id!r} keeps records of {topic} beyond retention.ms, because it has not "
                    f"finished them; run its consumers, or remove it from the topic's {REQUIRED_GROUPS}"
                )
                problem = Problem(ProblemKind.BACKLOG, subject, message, topic=topic, group=group_id)
                self._health.report(problem, _log)
            else:
                del self._backlogs[group_id, topic]
                self._health.resolve(ProblemKind.BACKLOG, subject)

    def _still_exists(self, group_id: str, partition: Partition, backlog: Backlog) -> bool:
        """Return False if the records are gone, the topic's settings have changed, or another broker leads now."""
        config = partition.config
        try:
            return (
                partition.topic_id in self._topics.by_id
                and group_id in config.ottla_required_groups
                and "delete" in config.cleanup_policy
                and 0 <= config.retention_ms <= backlog.retention_ms
                and partition.offsets().log_start_offset < backlog.offsets.stop
            )
        except KafkaError:
            return False
