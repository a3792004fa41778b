"""`BlockedTopics`: refuses the producers that the cap has chosen, and says why.

Commits are never refused, and neither are records for mirrors or for topics in Jafka's format. Jafka's protocol cannot
report a refusal, so a Jafka client that writes to any other refused topic loses both the record and its connection.
"""

import logging
from collections.abc import Mapping, Set

from ottla.common.config.log_config import LogConfig
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.health import Health, Problem, ProblemKind, problem_of_topic
from ottla.errors import OutOfSpace
from ottla.model import TopicPartition
from ottla.server.storage.cleanup.cap_rules import Holder
from ottla.server.storage.log.context import LogContext
from ottla.server.storage_interface import UNLIMITED_BYTES


class BlockedTopics:
    """A guard of `Space`. It stores nothing, because each check of the cap finds the topics again."""

    def __init__(self, context: LogContext, health: Health, setting: str, log: logging.Logger) -> None:
        """`setting` is the name of the cap."""
        self._context = context
        self._space = context.space
        self._health = health
        self._setting = setting
        self._log = log
        self.refused: Set[str] = frozenset()
        self._space.add_guard(self._admit)

    def close(self) -> None:
        self._space.remove_guard(self._admit)

    def block_until_checked(self, topics: Set[str]) -> None:
        """Refuse the topics that may have been blocked before a restart, or each restart would let producers in."""
        self.refused = topics
        self._space.ask_guards_again()

    def update(self, holders: Mapping[str, Holder], in_doubt: Set[str] = frozenset()) -> None:
        """Refuse these topics from now on, and accept all others, except that the topics `in_doubt` stay refused."""
        self._lift(self.refused - holders.keys() - in_doubt)
        for topic, holder in holders.items():
            self._health.report(self._describe(topic, holder), self._log)
        self.refused = self.refused | holders.keys()
        self._space.ask_guards_again()

    def forget(self, topic: str) -> None:
        """Note a deletion, so that a new topic of the same name is not refused."""
        if topic in self.refused:
            self._lift({topic})

    def _lift(self, topics: Set[str]) -> None:
        for topic in sorted(topics):
            self._health.resolve(ProblemKind.SIZE_CAP, _subject(topic))
        self.refused = self.refused - topics

    def _admit(self, partition: TopicPartition, config: LogConfig, size_bytes: int) -> int:
        if partition.topic in self.refused and self._context.cap.may_refuse(partition, config):
            raise OutOfSpace(f"{self._setting} leaves no room for more records in {partition.topic}")
        return 0 if self.refused else UNLIMITED_BYTES

    def _describe(self, topic: str, holder: Holder) -> Problem:
        if holder.groups:
            names = " and ".join(map(repr, holder.groups))
            who = f"groups {names} have" if len(holder.groups) > 1 else f"group {names} has"
            reason = f"the required {who} not finished its oldest records"
            remedy = "run the consumers or raise the cap"
            release = f"shorten its {REQUIRED_GROUPS}"
        else:
            reason = "the cap may not delete its records"
            remedy = "raise the cap"
            release = "lower its retention.ms or retention.bytes"
        message = (
            f"{self._setting}: producers to {topic} wait, because {reason}, and it takes {holder.kept_bytes} bytes; "
            f"{remedy}; if the records may be lost, trim the topic or {release}"
        )
        return problem_of_topic(ProblemKind.SIZE_CAP, _subject(topic), message, topic, holder.groups)


def _subject(topic: str) -> str:
    return f"producers to {topic}"
