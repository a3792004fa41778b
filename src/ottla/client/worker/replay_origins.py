"""Finds the dead letters that a replay must not run, because their key has changed since.

In a compacted topic, the latest record of a key is the truth. Suppose that revision 1 of a document has become a dead
letter, and the worker has then saved revision 2. To run the letter would put the document back to revision 1. So the
replay reads each such partition once, from its oldest due letter to its end, and judges each letter by what it finds:

| At the letter's offset | Without a later record of its key | With a later record of its key |
|---|---|---|
| Its own record | Current | Outdated |
| No record, because compaction has removed it | Outdated, unless the letter is a tombstone | Outdated |
| Nothing is known, as after retention or a failed read | Unchecked | Outdated |
| Another record, as in a recreated topic | Unchecked | Unchecked |

Compaction removes a record only for a later one of its key. That may have been a tombstone, which has since expired, so
the missing record is then the only sign that the key was deleted. A tombstone also disappears without any later record.
Its key is then still deleted, so the letter of a tombstone has to run. An offset can also lack a record because of
damage or a transaction's marker, as in a recreated topic. A consumer cannot tell that from compaction.

An unchecked letter runs, since it may be the only copy of its record. An outage is raised, so that it runs nothing.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from ottla.client.admin.settings import read_topic_setting
from ottla.client.consumer.open_transactions import written_ends
from ottla.client.consumer.records import ConsumerBatch
from ottla.client.errors import BlockedByTransaction, ClientClosed
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.outage import is_outage
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import TopicPartition


class ReadingConsumer(AbstractAsyncContextManager[object], Protocol):
    """The public calls of `Consumer` that a replay uses."""

    async def partitions_of(self, topic: str) -> list[TopicPartition]: ...

    async def assign(self, partitions: Iterable[TopicPartition]) -> None: ...

    async def beginning_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]: ...

    async def end_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]: ...

    async def position(self, partition: TopicPartition) -> int: ...

    def seek(self, partition: TopicPartition, offset: int) -> None: ...

    def seek_to_beginning(self) -> None: ...

    def batches(self, *, join_batches: bool, until_end: bool) -> AsyncIterator[ConsumerBatch]: ...

    async def close(self) -> None: ...


class Origin(NamedTuple):
    """What a letter with a key says about the record that failed."""

    partition: TopicPartition
    offset: int
    timestamp_ms: int | None
    key: bytes
    is_tombstone: bool


@dataclass(slots=True)
class Verdicts:
    """The result of the check. Every letter that is not outdated may run."""

    outdated: set[bytes] = field(default_factory=set)
    unchecked: dict[bytes, str] = field(default_factory=dict)
    """Letters by their ids, each with the reason."""
    unread_topics: set[str] = field(default_factory=set)
    """The topics that are not compacted, or whose settings cannot be read. All their letters run."""


class _Findings:
    """What one partition holds at the offsets and for the keys of its letters. No I/O."""

    def __init__(self) -> None:
        self.origins: dict[bytes, Origin] = {}
        self.read_offsets = range(0)
        """The offsets of which no committed record can have been missed."""
        self.failure: KafkaError | None = None
        """What has kept the read from the partition's end."""
        self._latest_offsets: dict[bytes | None, int] = {}
        self._records: dict[int, tuple[bytes | None, int] | None] = {}
        """The key and timestamp that were found at each letter's offset."""

    def add_letter(self, letter_id: bytes, origin: Origin) -> None:
        self.origins[letter_id] = origin
        self._latest_offsets[origin.key] = -1
        self._records[origin.offset] = None

    def read(self, batch: ConsumerBatch) -> None:
        for record in batch.records:
            if record.key in self._latest_offsets:
                self._latest_offsets[record.key] = record.offset
            if record.offset in self._records:
                self._records[record.offset] = record.key, record.timestamp

    def judge(self, verdicts: Verdicts) -> None:
        """Apply the table of the module's description."""
        for letter_id, origin in self.origins.items():
            found, place = self._records[origin.offset], f"{origin.partition}@{origin.offset}"
            is_removed = found is None and origin.offset in self.read_offsets
            if found is not None and (found[0] != origin.key or origin.timestamp_ms not in (None, found[1])):
                verdicts.unchecked[letter_id] = f"{place} holds another record"
            elif self._latest_offsets[origin.key] > origin.offset or (is_removed and not origin.is_tombstone):
                verdicts.outdated.add(letter_id)
            elif self.failure is not None:
                verdicts.unchecked[letter_id] = f"{origin.partition.topic} cannot be read: {self.failure}"
            elif origin.offset not in self.read_offsets:
                verdicts.unchecked[letter_id] = f"{place} is outside the log"


async def check_origins(cluster: Cluster, consumer: ReadingConsumer, origins: Mapping[bytes, Origin]) -> Verdicts:
    """Judge the letters with these ids. `consumer` reads committed records, and waits for open transactions."""
    verdicts = Verdicts()
    topics = {origin.partition.topic for origin in origins.values()}
    policies = await read_topic_setting(cluster, sorted(topics), "cleanup.policy")
    findings: dict[str, dict[TopicPartition, _Findings]] = defaultdict(lambda: defaultdict(_Findings))
    for letter_id, origin in origins.items():
        topic = origin.partition.topic
        if isinstance(policy := policies[topic], KafkaError):
            _raise_if_outage(policy)
            verdicts.unchecked[letter_id] = f"the settings of {topic} cannot be read: {policy}"
        elif "compact" in policy:
            findings[topic][origin.partition].add_letter(letter_id, origin)
    verdicts.unread_topics = topics - findings.keys()

    for topic, of_topic in findings.items():  # one at a time, so that a forbidden topic hides nothing of the others
        try:
            await _read(cluster, consumer, topic, of_topic)
        except KafkaError as error:
            _raise_if_outage(error)
            for of_partition in of_topic.values():
                of_partition.failure = error
        for of_partition in of_topic.values():
            of_partition.judge(verdicts)
    return verdicts


async def _read(
    cluster: Cluster, consumer: ReadingConsumer, topic: str, findings: Mapping[TopicPartition, _Findings]
) -> None:
    """Read each partition of a topic from its oldest letter on."""
    partitions = [partition for partition in await consumer.partitions_of(topic) if partition in findings]
    if not partitions:
        return
    starts = await consumer.beginning_offsets(partitions)
    ends = await written_ends(cluster, partitions, None)
    await consumer.assign(partitions)
    for partition in partitions:
        oldest = min(origin.offset for origin in findings[partition].origins.values())
        consumer.seek(partition, min(max(oldest, starts[partition]), ends[partition]))
    try:
        async for batch in consumer.batches(join_batches=True, until_end=True):
            findings[batch.partition].read(batch)
    except BlockedByTransaction as error:  # all that the transactions do not hide has been read, and still counts
        for partition in partitions:
            if await consumer.position(partition) < ends[partition]:
                findings[partition].failure = error
    # Retention may have deleted records during the read. They must not look as if compaction had removed them.
    starts = await consumer.beginning_offsets(partitions)
    for partition in partitions:
        findings[partition].read_offsets = range(starts[partition], await consumer.position(partition))


def _raise_if_outage(error: KafkaError) -> None:
    """Raise an error that the next replay may not meet. A deleted topic may stay deleted."""
    if isinstance(error, ClientClosed) or (is_outage(error) and not isinstance(error, UnknownTopicOrPartition)):
        raise error
