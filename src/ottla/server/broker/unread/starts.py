"""`RequiredStarts`: the offsets at which OffsetFetch lets a required group start.

A consumer applies its reset policy if it has no offset, or one below the log start. The usual policy is "latest",
which would skip the backlog. So OffsetFetch gives a required group at least the log start offset.

The leader is never asked for that offset. A consumer fetches the offsets of all its partitions in one request, so one
unavailable leader would stop it on every partition. The engine stores the offset where every broker can read it.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from ottla.common.config.required_groups import parse_groups
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.view import BrokerView

READ_SECONDS: Final = 5.0
"""How long a cluster's database may take to return stored log start offsets."""
PARTITIONS_PER_READ: Final = 200


class RequiredStarts:
    def __init__(self, broker: BrokerView) -> None:
        self._broker = broker
        self._topics_by_group: dict[str, list[str]] | None = None
        """A cache, because a tool asks for the offsets of thousands of groups in a row. None if it is outdated."""

    def on_topics_changed(self) -> None:
        self._topics_by_group = None

    def topics_of(self, group_id: str) -> Sequence[str]:
        """Return the topics that require a group."""
        if self._topics_by_group is None:
            self._topics_by_group = defaultdict(list)
            for topic in self._broker.image.topics():
                if REQUIRED_GROUPS in topic.configs:
                    for required in parse_groups(topic.configs[REQUIRED_GROUPS]):
                        self._topics_by_group[required].append(topic.name)
        return self._topics_by_group.get(group_id, ())

    def find(self, group_id: str, topic: str, numbers: Iterable[int]) -> Steps[dict[int, int | None]]:
        """Return the log start offsets of a topic's partitions, by their numbers.

        The result is empty if the topic does not require the group, and it leaves out partitions that do not exist.
        An offset is None if a cluster's database does not respond.
        """
        partitions = self._broker.partitions_of(topic)
        if not partitions or group_id not in partitions[0].config.ottla_required_groups:
            return {}
        starts: dict[int, int | None] = {}
        not_served = []
        existing_numbers = set(numbers).intersection(range(len(partitions)))
        for number in sorted(existing_numbers):
            try:
                starts[number] = self._broker.partition(topic, number).offsets().log_start_offset
            except KafkaError:  # another broker leads the partition, or its log cannot be opened
                not_served.append(TopicPartition(topic, number))
            yield  # the call may have opened a log
        for first in range(0, len(not_served), PARTITIONS_PER_READ):
            chunk = not_served[first : first + PARTITIONS_PER_READ]
            stored = yield from self._read_stored(chunk)
            for name in chunk:
                starts[name.partition] = stored.get(name)
            yield
        return starts

    def _read_stored(self, partitions: Sequence[TopicPartition]) -> Steps[dict[TopicPartition, int]]:
        reply: Promise[dict[TopicPartition, int]] = Promise()
        self._broker.read_start_offsets(partitions, reply.resolve)
        deadline = self._broker.clock.monotonic() + READ_SECONDS
        return reply.wait_until(self._broker.timers, deadline, default={})
