"""The producer as `Consumer.transform` uses it: a record is serialized once, and may join several transactions.

A topic is looked up before its record waits for a transaction. A lookup inside the transaction would hold up the
outputs of all partitions for as long as one topic is missing. For the same reason, a write ends as soon as the metadata
shows that one of its topics is gone, although the producer would keep trying.
"""

import asyncio
from collections.abc import Mapping, Sequence, Set
from typing import Final

from ottla.client.arguments.validation import wrong_type
from ottla.client.group.membership import race
from ottla.client.group.offsets import GroupMetadata, OffsetAndMetadata
from ottla.client.network.auto_creation import AutoCreation
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.output_serializer import Output, OutputSerializer
from ottla.client.producer.preparing import prepare
from ottla.client.producer.producer import Producer
from ottla.client.producer.runs import OutputRun
from ottla.client.producer.transactions import TransactionManager, TransactionPhase
from ottla.client.runtime.logs import client_logger
from ottla.errors import KafkaError, TopicAuthorizationFailed, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition

_log = client_logger(__name__)

TOPIC_WAIT_MS: Final = 5000
"""A handler's place is occupied while a topic is being created, so a missing one is not awaited for long."""
WATCH_SECONDS: Final = 0.25
"""How often a write that has not ended looks for its topics in the cached metadata."""
_ABSENCES: Final = (UnknownTopicOrPartition, TopicAuthorizationFailed)
"""A broker reports a missing topic as forbidden if the producer asks for its creation without that permission."""


def check_transactional(producer: Producer) -> TransactionManager:
    """Refuse a producer that `transform` cannot use, or return its transactions."""
    if not isinstance(producer, Producer):
        raise wrong_type("producer", producer, "an asyncio `Producer`, like the consumer")
    transactions = producer._require_transactions()
    transactions.check_unreserved()
    if transactions.is_forgotten:
        raise RuntimeError("the producer has an open transaction; commit or abort it first")
    return transactions


def cluster_id_of(producer: Producer) -> str | None:
    return producer._cluster.cluster_id


def auto_creation_of(producer: Producer) -> AutoCreation:
    return producer._cluster.auto_creation


class OutputWriter:
    """Writes with one producer, which nothing else may use meanwhile."""

    def __init__(self, producer: Producer) -> None:
        self._transactions = check_transactional(producer)
        self.cluster = producer._cluster
        self._producer = producer
        self._router = producer._router
        self._topics = self.cluster.topics
        self.serializer = OutputSerializer(self._router, self.cluster.topics)
        self._missing_topics: set[str] = set()

    # ---- before a transaction

    async def prepare(self, output: NewRecord) -> None:
        """Look up an output's topic, and prepare its serializers."""
        await self.look_up(output.topic)
        await prepare(self._router.serializers.missing(output.topic, output.key, output.value), output.topic)

    async def look_up(self, topic: str) -> None:
        """Raise unless the topic exists or is created. Only the first lookup of a missing topic waits for it.

        So a deleted output topic comes back with default settings if the broker creates topics automatically. Otherwise
        its outputs fail with `UnknownTopicOrPartition` after `TOPIC_WAIT_MS`.
        """
        patience_ms = 0 if topic in self._missing_topics else min(TOPIC_WAIT_MS, self._producer._settings.max_block_ms)
        try:
            await self._producer.partitions_of(topic, patience_ms)
        except _ABSENCES as error:
            if topic not in self._missing_topics:
                self._missing_topics.add(topic)
                _log.warning("records with an output for topic %r fail until it is available: %s", topic, error)
            raise
        self._missing_topics.discard(topic)

    async def find_missing(self, topics: Set[str]) -> dict[str, KafkaError]:
        """Look up the topics that have left the cached metadata, and return the error of each that is missing."""
        unknown = sorted(topic for topic in topics if self._router.queues_of(topic) is None)
        self._missing_topics -= topics - set(unknown)
        missing: dict[str, KafkaError] = {}
        results = await asyncio.gather(*map(self.look_up, unknown), return_exceptions=True)
        for topic, result in zip(unknown, results, strict=True):
            if isinstance(result, _ABSENCES):
                missing[topic] = result
            elif result is not None:
                raise result
        return missing

    # ---- a transaction

    @property
    def is_in_doubt(self) -> bool:
        """Whether a commit has been requested, and its outcome is unknown."""
        return self._transactions.is_commit_in_doubt

    @property
    def has_failed(self) -> bool:
        """Whether the producer can begin no further transaction."""
        return self._transactions.state is TransactionPhase.FAILED and not self._transactions.may_resume

    @property
    def timeout_ms(self) -> int:
        return self._producer._settings.transaction_timeout_ms

    def reserve(self) -> None:
        """Keep the producer for the calling task, until that ends."""
        self._transactions.reserve()

    async def begin(self) -> None:
        await self._producer.begin_transaction()

    async def write(self, records: Sequence[Output]) -> None:
        """Send records in the open transaction, and wait for their acknowledgements.

        Raises `UnknownTopicId` if one of their topics is deleted or replaced meanwhile. That blames no record: the
        metadata may be stale, and a new topic may take all of them.
        """
        topics = {record.topic for record in records}
        ids = {topic: info.topic_id if (info := self._topics.get(topic)) else None for topic in sorted(topics)}
        try:
            await race(self._send(records), self._watch(ids))
        except UnknownTopicOrPartition:
            self._check_unchanged(ids)
            raise
        self._check_unchanged(ids)

    async def _watch(self, ids: Mapping[str, TopicId | None]) -> None:
        """The producer refreshes the metadata whenever a broker does not know a partition."""
        while True:
            await asyncio.sleep(WATCH_SECONDS)
            self._check_unchanged(ids)

    def _check_unchanged(self, ids: Mapping[str, TopicId | None]) -> None:
        for topic, topic_id in ids.items():
            info, error = self._topics.get(topic), self.cluster.topic_errors.get(topic)
            if info is not None and topic_id not in (None, info.topic_id):
                raise UnknownTopicId(f"topic {topic!r} has been deleted and created again")
            if info is None and error is not None and (isinstance(error, _ABSENCES) or not error.retriable):
                raise UnknownTopicId(str(error))

    async def _send(self, records: Sequence[Output]) -> None:
        await self._producer._append_run(OutputRun(self._router, list(records)), self._transactions.number)
        async with self.cluster.time_limit(progress=self.cluster.progress):
            await self._producer.flush()

    async def add_offsets(self, offsets: Mapping[TopicPartition, OffsetAndMetadata], group: GroupMetadata) -> None:
        await self._transactions.send_offsets(offsets, group)

    async def commit(self) -> None:
        await self._producer.commit_transaction()

    async def settle(self) -> bool:
        """End the transaction that a failure has left, and return whether it has committed after all."""
        self.cluster.check_open()
        return await self._transactions.settle(self._producer._discard)

    def abandon(self) -> None:
        """Leave the end of an open transaction to the producer's next `begin_transaction` or `close`."""
        self._transactions.abandon()
