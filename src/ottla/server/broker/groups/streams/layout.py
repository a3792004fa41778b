"""A topology's tasks and internal topics, derived from the partition counts of its source topics.

The counts must equal Kafka's, or the internal topics that one broker created would be rejected by the other.
"""

from collections import ChainMap
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ottla.common.protocol.internal.streams_group_records import Subtopology, TopicInfo
from ottla.common.records.hashing import java_string_hash
from ottla.errors import StreamsInvalidTopology
from ottla.server.broker.groups.streams.status import StatusCode, StreamsStatus, summarize
from ottla.server.broker.groups.streams.topology import DERIVED, Topology
from ottla.server.broker.metadata.create_topics import USE_DEFAULT, TopicSpec

MAX_TASKS: Final = 20_000


@dataclass(frozen=True, slots=True)
class Layout:
    problem: StreamsStatus | None = None
    """Why no tasks can be assigned."""
    task_counts: Mapping[str, int] = field(default_factory=dict)
    """The number of tasks of each subtopology; empty if there is a problem."""
    partitions: Mapping[str, int] = field(default_factory=dict)
    """The partition count of each required topic; empty if there is a problem."""
    missing_topics: Sequence[TopicSpec] = ()


class _PartitionCountError(Exception):
    """Topics that must have equal partition counts do not."""


def plan_layout(topology: Topology, existing: Mapping[str, int]) -> Layout:
    """Return the layout, given the partition counts of the required topics that exist.

    Raises `StreamsInvalidTopology` if the counts cannot be derived.
    """
    if absent := {name for one in topology.subtopologies.values() for name in one.source_topics} - existing.keys():
        return Layout(
            StreamsStatus(StatusCode.MISSING_SOURCE_TOPICS, f"Source topics {summarize(absent)} are missing.")
        )
    try:
        return _Planner(topology, existing).plan()
    except _PartitionCountError as error:
        return Layout(StreamsStatus(StatusCode.INCORRECTLY_PARTITIONED_TOPICS, str(error)))


class _Planner:
    def __init__(self, topology: Topology, existing: Mapping[str, int]) -> None:
        self._topology = topology
        self._existing = dict(existing)
        self._subtopologies = [topology.subtopologies[key] for key in _in_kafka_order(topology.subtopologies)]
        self._repartitioned = {
            topic.name: topic.partitions for one in self._subtopologies for topic in one.repartition_source_topics
        }
        self._fixed = {name for name, count in self._repartitioned.items() if count != DERIVED}
        self._planned = {name: self._repartitioned[name] for name in self._fixed}
        self._counts = ChainMap(self._existing, self._planned)
        self._fixed_examples = set({self._counts[name]: name for name in self._fixed}.values())
        """One topic for each distinct explicit count."""

    def plan(self) -> Layout:
        self._propagate()
        for one in self._subtopologies:
            for group in one.copartition_groups:
                self._copartition(
                    {one.source_topics[index] for index in group.source_topics}
                    | {one.repartition_source_topics[index].name for index in group.repartition_source_topics}
                )
        task_counts = {one.subtopology_id: self._task_count(one) for one in self._subtopologies}
        for one in self._subtopologies:
            self._planned.update({topic.name: task_counts[one.subtopology_id] for topic in one.state_changelog_topics})
        if missing := self._missing_topics():
            detail = f"Internal topics are missing: {summarize(topic.name for topic in missing)}"
            return Layout(StreamsStatus(StatusCode.MISSING_INTERNAL_TOPICS, detail), missing_topics=missing)
        if (total := sum(task_counts.values())) > MAX_TASKS:
            raise StreamsInvalidTopology(f"the topology has {total} tasks; the limit is {MAX_TASKS}")
        return Layout(task_counts=task_counts, partitions=self._existing)

    def _propagate(self) -> None:
        """Size each repartition topic like the largest known input of the first subtopology that writes to it."""
        pending, previous = self._subtopologies, 0
        while len(pending) != previous:
            previous = len(pending)
            pending = [one for one in pending if not self._size_sinks(one)]
        needed = set(self._repartitioned).union(*(one.repartition_sink_topics for one in pending))
        if unreachable := needed - self._planned.keys():
            raise StreamsInvalidTopology(f"no source topic leads to the repartition topics {summarize(unreachable)}")

    def _size_sinks(self, subtopology: Subtopology) -> bool:
        known = self._planned.keys() & self._topology.inputs[subtopology.subtopology_id]
        if not known and not subtopology.source_topics:
            return False
        count = max([self._planned[name] for name in known] + [self._existing[n] for n in subtopology.source_topics])
        for name in subtopology.repartition_sink_topics:
            self._planned.setdefault(name, count)
        return True

    def _copartition(self, names: set[str]) -> None:
        """Give joined topics one count: that of their sources, else the topology's explicit one, else the largest."""
        if not names:
            return
        sources = names.difference(self._repartitioned)
        deciding = sources | (names & self._fixed) if sources else self._fixed_examples
        if len({self._counts[name] for name in deciding}) > 1:
            found = summarize(f"{name} has {self._counts[name]}" for name in deciding)
            raise _PartitionCountError(f"Copartitioned topics must have equal partition counts, but {found}.")
        count = max(self._counts[name] for name in deciding or names)
        self._planned.update(dict.fromkeys(names - sources - self._fixed, count))

    def _task_count(self, subtopology: Subtopology) -> int:
        inputs = self._topology.inputs[subtopology.subtopology_id]
        if not inputs:
            raise StreamsInvalidTopology(f"subtopology {subtopology.subtopology_id:.300} has no source topic")
        return max(self._counts[name] for name in inputs)

    def _missing_topics(self) -> list[TopicSpec]:
        missing = []
        for name, topic in self._topology.internal_topics.items():
            if name not in self._existing:
                missing.append(_new_topic(topic, self._planned[name]))
            elif self._existing[name] != self._planned[name]:
                raise _PartitionCountError(
                    f"Internal topic {name} has {self._existing[name]} partitions but needs {self._planned[name]}. "
                    "Reset the application to recreate it."
                )
        return missing


def _new_topic(topic: TopicInfo, partitions: int) -> TopicSpec:
    replicas = USE_DEFAULT if topic.replication_factor == DERIVED else topic.replication_factor
    return TopicSpec(topic.name, partitions, replicas, configs=[(one.key, one.value) for one in topic.topic_configs])


def _in_kafka_order(ids: Collection[str]) -> list[str]:
    """Sort ids as a Java `HashMap` does, because Kafka's counts depend on the order in which it visits them."""
    buckets = 16
    while len(ids) > buckets * 3 // 4:
        buckets *= 2

    def bucket(key: str) -> int:
        code = java_string_hash(key)
        return (code ^ (code >> 16 & 0xFFFF)) % buckets

    return sorted(ids, key=bucket)
