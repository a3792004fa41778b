"""Learn from a topic's latest records how its producers write."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.network.metadata import TopicInfo
from ottla.common.records.hashing import partition_for_key
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.search.decoding import MAX_DECODED_BYTES, may_name_schema
from ottla.toolkit.search.fetching import RESPONSE_BYTES, RecordRun, log_ranges, read_ranges

MAX_PARTITIONS: Final = 1000
SAMPLED_PARTITIONS: Final = 4
SAMPLED_OFFSETS: Final = 50
"""Of each partition. The very last records may be tombstones or transaction markers."""
MAX_SECONDS: Final = 5.0


@dataclass
class Sample:
    """What some of the latest records show.

    Attributes:
        with_schema: For "key" and "value", the latest record in which that part seems to name a schema.
        has_other_partitioner: Whether a key is in another partition than the one to which our producer sends it.
        latest: The latest record that has a value.
    """

    with_schema: dict[str, Record] = field(default_factory=dict)
    has_other_partitioner: bool = False
    latest: Record | None = None

    def add(self, run: RecordRun, partition_count: int) -> None:
        for record in run.records:
            if len(record.key or b"") + len(record.value or b"") > MAX_DECODED_BYTES:
                continue
            if record.value and record.timestamp >= (self.latest or record).timestamp:
                self.latest = record
            for part, data in (("key", record.key), ("value", record.value)):
                is_latest = record.timestamp >= self.with_schema.get(part, record).timestamp
                if is_latest and may_name_schema(data, record.headers, is_key=part == "key"):
                    self.with_schema[part] = record
            if record.key is not None and partition_for_key(record.key, partition_count) != run.partition.partition:
                self.has_other_partitioner = True


async def sample_topic(admin: Admin, topic: TopicInfo) -> Sample:
    """Read a few records. The sample is empty if that is not allowed, fails or takes too long."""
    sample, size = Sample(), 0
    online = [TopicPartition(topic.name, one.partition) for one in topic.partitions[:MAX_PARTITIONS] if one.leader >= 0]
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            logs = await log_ranges(admin, online, IsolationLevel.READ_UNCOMMITTED)
            ends = [(partition, log[-SAMPLED_OFFSETS:]) for partition, log in logs.items() if log]
            async for run in read_ranges(admin.cluster, dict(ends[:SAMPLED_PARTITIONS])):
                sample.add(run, len(topic.partitions))
                size += sum(len(record.key or b"") + len(record.value or b"") for record in run.records)
                if size > RESPONSE_BYTES:
                    break
    return sample
