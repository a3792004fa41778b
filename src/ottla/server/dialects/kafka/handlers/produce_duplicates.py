"""Merge the topics and partitions that a Produce request lists more than once.

No Kafka client sends such a request. As in Kafka 4.4, the last well-formed records of a partition are appended. If the
partition also has malformed records, the response reports the error of the last of those.
"""

from collections.abc import Sequence
from typing import cast, final

from ottla.common.protocol.messages.produce import PartitionProduceData, TopicProduceData
from ottla.common.records.validation import check_request
from ottla.errors import KafkaError

type _TopicKey = tuple[str, bytes]
"""Name and id; each API version sets only one."""


def is_well_formed(records: memoryview, is_zstd_allowed: bool) -> bool:
    """Whether the records pass the request-level checks, which precede the log's validation."""
    try:
        check_request(records, is_zstd_allowed)
    except KafkaError:
        return False
    return True


@final
class DuplicateMerger:
    """Keeps each topic and partition once, at the position of its first occurrence."""

    __slots__ = ("_is_zstd_allowed", "_malformed", "_topics")

    def __init__(self, is_zstd_allowed: bool) -> None:
        self._is_zstd_allowed = is_zstd_allowed
        self._topics: dict[_TopicKey, dict[int, PartitionProduceData]] = {}
        self._malformed: dict[tuple[_TopicKey, int], PartitionProduceData] = {}

    def add(self, topic: TopicProduceData, partitions: Sequence[PartitionProduceData]) -> None:
        """Add some of a topic's partitions. Call in request order."""
        key = (topic.name, topic.topic_id)
        kept = self._topics.setdefault(key, {})
        for data in partitions:
            earlier = kept.setdefault(data.index, data)
            if earlier is not data:
                self._merge(key, kept, earlier, data)

    def _merge(
        self,
        key: _TopicKey,
        kept: dict[int, PartitionProduceData],
        earlier: PartitionProduceData,
        data: PartitionProduceData,
    ) -> None:
        partition_key = (key, data.index)
        if not self._is_well_formed(data):
            self._malformed[partition_key] = data
            return
        if not self._is_well_formed(earlier):
            self._malformed.setdefault(partition_key, earlier)
        kept[data.index] = data

    def _is_well_formed(self, data: PartitionProduceData) -> bool:
        return data.records is not None and is_well_formed(cast(memoryview, data.records), self._is_zstd_allowed)

    def topics(self) -> list[TopicProduceData]:
        """Return the merged topics."""
        return [
            TopicProduceData(name=name, topic_id=topic_id, partition_data=list(partitions.values()))
            for (name, topic_id), partitions in self._topics.items()
        ]

    def malformed_duplicate(self, topic: TopicProduceData, data: PartitionProduceData) -> PartitionProduceData | None:
        """Return the malformed duplicate whose error is reported for this partition, if any."""
        if not self._malformed:
            return None
        return self._malformed.get(((topic.name, topic.topic_id), data.index))
