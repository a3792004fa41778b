"""The producer as `Consumer.transform` uses it: a record is serialized once, and may join several transactions.

A topic is looked up before its record waits for a transaction. A lookup inside the transaction would hold up the
outputs of all partitions for as long as one topic is missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from ottla.client.arguments.validation import wrong_type
from ottla.client.group.offsets import GroupMetadata, OffsetAndMetadata
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.producer import Producer
from ottla.client.producer.router import OutgoingRecord
from ottla.client.producer.transactions import TransactionManager, TransactionPhase
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition

TOPIC_WAIT_MS: Final = 5000
"""A handler's place is occupied while a topic is being created, so a missing one is not awaited for long."""
RECORDS_PER_TURN: Final = 1000
"""Handlers, heartbeats and the sender run after this many records have been added to a transaction."""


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


class OutputWriter:
    """Writes with one producer, which nothing else may use meanwhile."""

    def __init__(self, producer: Producer) -> None:
        self._transactions = check_transactional(producer)
        self.cluster = producer._cluster
        self._producer = producer
        self._router = producer._router
        self._serializers = producer._topic_serializers
        self._topics = self.cluster.topics
        self._missing_topics: set[str] = set()

    # ---- before a transaction

    def serialize(self, output: NewRecord) -> OutgoingRecord:
        """Check and serialize an output, on any thread. `prepare` must have run unless `is_prepared` says otherwise."""
        topic, value, key, partition, headers, timestamp_ms = output
        if self._serializers is not None:
            key, value = self._serializers.serialize(topic, key, value)
        return self._router.record(topic, value, key, partition, headers, timestamp_ms)

    def raw(self, output: NewRecord[bytes, bytes]) -> OutgoingRecord:
        """Like `serialize` for a record that the serializers must not see, such as a dead letter."""
        topic, value, key, partition, headers, timestamp_ms = output
        return self._router.serialized_record(topic, value, key, partition, headers, timestamp_ms)

    def is_prepared(self, output: NewRecord) -> bool:
        """Return whether an output's topic and serializers are at hand."""
        if output.topic not in self._topics:
            return False
        return self._serializers is None or not self._serializers.missing(output.topic, output.key, output.value)

    async def prepare(self, output: NewRecord) -> None:
        """Look up an output's topic, and prepare its serializers."""
        await self.look_up(output.topic)
        if self._serializers is not None:
            for is_key in self._serializers.missing(output.topic, output.key, output.value):
                await self._serializers.prepare(output.topic, is_key)

    async def look_up(self, topic: str) -> None:
        """Raise unless the topic exists or is created. Only the first lookup of a missing topic waits for it."""
        patience_ms = 0 if topic in self._missing_topics else min(TOPIC_WAIT_MS, self._producer._settings.max_block_ms)
        try:
            await self._producer.partitions_of(topic, patience_ms)
        except UnknownTopicOrPartition:
            self._missing_topics.add(topic)
            raise

    # ---- a transaction

    @property
    def is_in_doubt(self) -> bool:
        """Whether a commit has been requested, and its outcome is unknown."""
        return self._transactions.is_commit_in_doubt

    @property
    def has_failed(self) -> bool:
        """Whether the producer can begin no further transaction."""
        return self._transactions.state is TransactionPhase.FAILED and not self._transactions.may_resume

    def reserve(self) -> None:
        """Keep the producer for the calling task, until that ends."""
        self._transactions.reserve()

    async def begin(self) -> None:
        await self._producer.begin_transaction()

    async def write(self, records: Sequence[OutgoingRecord]) -> None:
        """Send records in the open transaction, and wait for their acknowledgements."""
        producer, transactions = self._producer, self._transactions
        number, append = transactions.number, self._router.append
        for start in range(0, len(records), RECORDS_PER_TURN):
            if start:
                await asyncio.sleep(0)
            transactions.check_writable(number)
            producer._accumulator.close_old_batches()
            for record in records[start : start + RECORDS_PER_TURN]:
                if append(record) is None:
                    await self.look_up(record.topic)
                    record.transaction = number
                    await producer._place_blocking(record)
        async with self.cluster.time_limit(progress=self.cluster.progress):
            await producer.flush()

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
