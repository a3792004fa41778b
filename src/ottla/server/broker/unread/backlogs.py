"""`Backlogs`: reports each required group that keeps records of a topic beyond their retention.

A required group that nobody runs any more makes its topic grow without limit. So the broker has a health problem for
as long as a group keeps records that `retention.ms` would have deleted.

Reviews find such a backlog (`add`), and see that the group has finished it (`note_progress`). But a partition is
reviewed only while something in it is due for deletion, and a backlog can end in other ways, such as a trim or a longer
`retention.ms`. So `report` also checks that each backlog still exists, which takes no call to a coordinator.
"""

import logging
from typing import NamedTuple

from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.errors import KafkaError
from ottla.server.broker.partition import Partition
from ottla.server.broker.topics import Topics

_log = logging.getLogger(__name__)


class Backlog(NamedTuple):
    """The expired records of one partition that a required group has not finished."""

    offsets: range
    retention_ms: int
    """The topic's `retention.ms` when the backlog was found. Under a longer one, the records may not have expired."""
    begins_with_record: bool
    """Whether a read has found a record at the first offset. If so, reviews skip that read until the group moves."""


class Backlogs:
    def __init__(self, topics: Topics, health: Health) -> None:
        self._topics = topics
        self._health = health
        self._by_group_and_topic: dict[tuple[str, str], dict[Partition, Backlog]] = {}
        """Each entry is one health problem. It stays, even without partitions, until `report` resolves the problem."""
        health.add_refresh(self.report)

    def find(self, group_id: str, partition: Partition) -> Backlog | None:
        topic = partition.topic_partition.topic
        backlogs = self._by_group_and_topic.get((group_id, topic), {})
        return backlogs.get(partition)

    def add(self, group_id: str, partition: Partition, backlog: Backlog) -> None:
        topic = partition.topic_partition.topic
        backlogs = self._by_group_and_topic.setdefault((group_id, topic), {})
        backlogs[partition] = backlog

    def note_progress(self, group_id: str, partition: Partition, first_unread: int) -> None:
        """Forget a group's backlog in a partition, if the group has finished all of it."""
        backlog = self.find(group_id, partition)
        if backlog is not None and first_unread >= backlog.offsets.stop:
            topic = partition.topic_partition.topic
            del self._by_group_and_topic[group_id, topic][partition]

    def report(self) -> None:
        """Report a health problem for each group and topic with a backlog, and resolve those whose backlog is gone."""
        for (group_id, topic), backlogs in list(self._by_group_and_topic.items()):
            subject = f"{topic}:{group_id}"
            if any(self._still_exists(group_id, partition, backlog) for partition, backlog in backlogs.items()):
                message = (
                    f"the required group {group_id!r} keeps records of {topic} beyond its retention, because it has "
                    f"not finished them; run its consumers, or remove it from the topic's {REQUIRED_GROUPS}"
                )
                problem = Problem(ProblemKind.BACKLOG, subject, message, topic=topic, group=group_id)
                self._health.report(problem, _log)
            else:
                del self._by_group_and_topic[group_id, topic]
                self._health.resolve(ProblemKind.BACKLOG, subject)

    def _still_exists(self, group_id: str, partition: Partition, backlog: Backlog) -> bool:
        """Return whether this broker still leads the partition, and the group still keeps expired records in it."""
        config = partition.config
        is_topic_deleted = partition.topic_id not in self._topics.by_id
        is_required = group_id in config.ottla_required_groups
        deletes_by_age = "delete" in config.cleanup_policy and config.retention_ms >= 0  # -1 keeps records for ever
        # The records had expired under the retention of that time, so they have also expired under a shorter one.
        is_still_expired = deletes_by_age and config.retention_ms <= backlog.retention_ms
        is_limited_by_broker = "delete" in config.cleanup_policy and config.inherits_retention_bytes
        if is_topic_deleted or not is_required or not (is_still_expired or is_limited_by_broker):
            return False
        try:
            return partition.offsets().log_start_offset < backlog.offsets.stop
        except KafkaError:  # this broker no longer serves the partition
            return False
