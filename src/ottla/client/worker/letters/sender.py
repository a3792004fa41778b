"""Sends dead letters to their topic, with producers that last for one call of `process`."""

import asyncio
from dataclasses import replace
from typing import Final, Protocol

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.errors import ClientClosed
from ottla.client.group.membership import race
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.outputs import auto_creation_of
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.client.producer.results import RecordMetadata
from ottla.client.worker.letters.letter_format import receipt_of
from ottla.client.worker.letters.topic import LetterTopic
from ottla.common.config.values import INT32_MAX
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, MessageTooLarge, RecordListTooLarge, UnknownTopicOrPartition

PLAIN: Final = ProducerSettings(linger_ms=0, max_block_ms=5000)
"""A handler's place is occupied while its record is stored, so a missing topic is not awaited for long."""
COMPRESSED: Final = replace(PLAIN, compression_type="zstd", max_request_size=INT32_MAX)
"""For large records, where only the topic's limit counts. The source topic may have taken them only compressed."""


class ProducerFactory(Protocol):
    """Makes a producer with the consumer's connection settings."""

    def __call__(self, *, settings: ProducerSettings) -> Producer: ...


class LetterSender:
    """Writes to one dead-letter topic. It connects at the first letter."""

    def __init__(self, topic: LetterTopic, new_producer: ProducerFactory) -> None:
        self._topic = topic
        self._new_producer = new_producer
        self._producers: dict[ProducerSettings, Producer] = {}
        self._is_topic_missing = False
        self._is_closed = False

    async def send(self, record: ConsumerRecord, headers: Headers) -> int:
        """Store a copy of a record with these headers, compressed if necessary, and return the copy's partition."""
        letter = NewRecord(self._topic.name, record.value, record.key, headers=headers)
        try:
            return await self._send(PLAIN, letter)
        except MessageTooLarge, RecordListTooLarge:
            return await self._send(COMPRESSED, letter)

    async def send_receipt(self, letter_id: bytes, partition: int) -> None:
        await self._send(PLAIN, receipt_of(letter_id, self._topic.name, partition))

    async def close(self) -> None:
        """Disconnect. Only abandoned records can still be on their way, and those are read again."""
        self._is_closed = True
        await asyncio.gather(*(producer.abandon() for producer in self._producers.values()))

    async def _send(self, settings: ProducerSettings, record: NewRecord[bytes, bytes]) -> int:
        """Store a record and return its partition. It gets the current time, or retention could delete it at once."""
        if self._is_closed:
            raise ClientClosed
        if settings not in self._producers:
            self._producers[settings] = self._new_producer(settings=settings)
            self._topic.register(auto_creation_of(self._producers[settings]))
        producer, topic = self._producers[settings], self._topic.name
        if self._is_topic_missing:  # each attempt would occupy a handler's place for `max_block_ms`
            await producer.partitions_of(topic, patience_ms=0)
            self._is_topic_missing = False
        stored: list[RecordMetadata] = []

        async def send() -> None:
            _, value, key, partition, headers, _ = record
            stored.append(await producer.send_and_wait(topic, value, key=key, partition=partition, headers=headers))

        try:
            await race(send(), self._raise_once_deleted(producer))
        except UnknownTopicOrPartition:
            self._is_topic_missing = True
            raise
        return stored[0].partition

    async def _raise_once_deleted(self, producer: Producer) -> None:
        """Raise when the topic no longer exists. The send would wait for it during all of `delivery_timeout_ms`."""
        while True:
            await asyncio.sleep(PLAIN.max_block_ms / 1000)
            try:
                await producer.partitions_of(self._topic.name, patience_ms=0)
            except UnknownTopicOrPartition:
                raise
            except KafkaError:  # an outage is left to the send
                continue
