"""`BlockedTopics`: refuses the producers that the cap has chosen under `ottla.size.cap.policy=block`, and says why.

Commits are never refused, and neither are records for mirrors or for topics in Jafka's format. Jafka's protocol cannot
report a refusal, so a Jafka client that writes to any other refused topic loses both the record and its connection.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Set

from ottla.config.log_config import LogConfig
from ottla.config.size_cap import POLICY_SETTING, may_keep
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.engine import UNLIMITED_BYTES, Space
from ottla.errors import OutOfSpace
from ottla.health.health import Health, Problem, ProblemKind, problem_of_topic
from ottla.model import TopicPartition
from ottla.storage.cleanup.cap_rules import Holder


class BlockedTopics:
    """A guard of `Space`. It stores nothing, because each check of the cap finds the topics again."""

    def __init__(self, space: Space, health: Health, setting: str, log: logging.Logger) -> None:
        """`setting` is the name of the cap."""
        self._space = space
        self._health = health
        self._setting = setting
        self._log = log
        self.refused: Set[str] = frozenset()
        space.add_guard(self._admit)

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
        if partition.topic in self.refused and may_keep(partition, config):
            raise OutOfSpace(f"{self._setting} leaves no room for more records that {partition.topic} must keep")
        return 0 if self.refused else UNLIMITED_BYTES

    def _describe(self, topic: str, holder: Holder) -> Problem:
        if len(holder.groups) > 1:
            names = " and ".join(map(repr, holder.groups))
            reason = f"the required groups {names} have not finished"
            remedy = "run the groups' consumers or raise the cap"
            release = f"remove the groups from the topic's {REQUIRED_GROUPS}"
        elif holder.groups:
            reason = f"the required group {holder.groups[0]!r} has not finished"
            remedy = "run the group's consumers or raise the cap"
            release = f"remove the group from the topic's {REQUIRED_GROUPS}"
        else:
            reason = "retention.ms=-1 keeps"
            remedy = "raise the cap"
            release = "give it a retention.ms"
        message = (
            f"{self._setting}: producers to {topic} wait, because {reason} {holder.kept_bytes} bytes of its records, "
            f"and {POLICY_SETTING} is block; {remedy}; if the records may be lost, trim the topic or {release}"
        )
        return problem_of_topic(ProblemKind.SIZE_CAP, _subject(topic), message, topic, holder.groups)


def _subject(topic: str) -> str:
    return f"producers to {topic}"
