"""Send input records to a topic so that a failure or a signal leaves a known prefix of the input delivered."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Final, Self

from ottla.cli.commands.produce.input_record import InputRecord
from ottla.cli.commands.produce.topic_rules import TOPIC_DEFAULTS, TopicRules
from ottla.cli.common.options import cluster_settings
from ottla.cli.common.output import SHUTDOWN_SECONDS, Refused, count_text, say, warn
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.client.errors import CommitOutcomeUnknown
from ottla.client.partitioner import KEY_PLACEMENTS
from ottla.client.producer.producer import Producer, ProducerSettings, wait_notice
from ottla.errors import (
    InvalidProducerEpoch,
    InvalidRecord,
    InvalidTimestamp,
    InvalidTxnState,
    KafkaError,
    MessageTooLarge,
    ProducerFenced,
    UnknownTopicOrPartition,
)
from ottla.inputs.doubts import Doubt, doubt, only_warning
from ottla.inputs.times import ExactTime, format_time
from ottla.model import TopicPartition
from ottla.system.timeouts import timeout_after

__all__ = ["REJECTIONS", "InputRecord", "TopicSender"]

AUTO_CREATE_TIMEOUT_MS: Final = 900
STALL_SECONDS: Final = 5.0
"""After a stop signal, flushing is abandoned when nothing was delivered for this long."""
DRAIN_SECONDS: Final = SHUTDOWN_SECONDS - STALL_SECONDS
"""It is also abandoned after this long, so that the command reports what is lost before it is forced to exit."""

_CHECKS_PER_TURN: Final = 500
"""Converting one chunk can take seconds, so the check lets the event loop handle signals after this many records."""
_ABORTED: Final = "the transaction was aborted and no record was committed"
REJECTIONS: Final = (MessageTooLarge, InvalidRecord, InvalidTimestamp)
"""The errors with which a topic rejects a record for its content."""


class TopicSender:
    """A producer for one topic, used as an async context manager.

    Attributes:
        producer: The underlying producer, for its counts.
        max_record_bytes: No larger record can be delivered, so readers need not buffer more.
        plain_value_warning: Printed at the first value that names no schema. Tombstones need none.
    """

    def __init__(self, bootstrap: str, topic: str, settings: ProducerSettings, *, is_quiet: bool = False) -> None:
        self.producer = Producer(bootstrap, settings=settings, cluster=cluster_settings(allow_auto_create_topics=True))
        self.max_record_bytes = settings.max_request_size
        self.plain_value_warning: str | None = None
        self._bootstrap = bootstrap
        self._topic = topic
        self._settings = settings
        self._partition_count = 0
        self._is_quiet = is_quiet
        self._rules = TopicRules({})
        self._has_reported_expiry = False
        self._sending: asyncio.Task[None] | None = None
        self._accepted_count = 0
        self._last_accepted: str | None = None

    @property
    def delivered_up_to(self) -> str | None:
        """The place in the input up to which all records were delivered. None if there are none, or there are gaps."""
        return self._last_accepted if self.producer.delivered_count == self._accepted_count else None

    async def __aenter__(self) -> Self:
        try:
            await self.producer.start()
            async with Admin(self._bootstrap, cluster=cluster_settings()) as admin:
                is_new = await self._load_rules(admin)  # first, because unlike the producer it creates no topic
                await self._check_topic()
                if is_new:
                    await self._load_rules(admin)
                    if not self._is_quiet:
                        say(f"topic {self._topic!r} did not exist and was created automatically")
        except BaseException:
            await self.producer.abandon()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.producer.abandon()

    async def _check_topic(self) -> None:
        with suppress(UnknownTopicOrPartition):
            await self.producer.partitions_of(self._topic, patience_ms=AUTO_CREATE_TIMEOUT_MS)
        try:  # a slow response to the request that created the topic may have used up the timeout
            self._partition_count = len(await self.producer.partitions_of(self._topic, patience_ms=0))
        except UnknownTopicOrPartition:
            raise Refused(
                f"topic {self._topic!r} does not exist and was not created automatically; "
                f"try: ottla topics create {self._topic}"
            ) from None

    async def _load_rules(self, admin: Admin) -> bool:
        """Return whether the topic is known to be missing."""
        resource = ConfigResource.topic(self._topic)
        entries = None
        with suppress(KafkaError):  # producing does not require DescribeConfigs
            entries = (await admin.describe_configs([resource], list(TOPIC_DEFAULTS))).get(resource)
        if entries is None or isinstance(entries, KafkaError):
            return isinstance(entries, UnknownTopicOrPartition)
        self._rules = TopicRules({name: entry.value for name, entry in entries.items() if entry.value})
        if "max.message.bytes" in entries and self._settings.compression_type == "none":
            self.max_record_bytes = min(self.max_record_bytes, self._rules.max_bytes)
        return False

    async def check_all(self, chunks: AsyncIterator[Iterable[InputRecord]]) -> Refused | KafkaError | None:
        """Return the first problem that sending these records is certain to meet. Nothing is sent."""
        try:
            async for records in chunks:
                for count, record in enumerate(records, 1):
                    self._check(record)
                    if count % _CHECKS_PER_TURN == 0:
                        await asyncio.sleep(0)
        except (Refused, Doubt, KafkaError) as error:
            return _as_problem(error)
        return None

    def _check(self, record: InputRecord) -> None:
        self._report_doubts(record)
        if record.partition is not None and record.partition >= self._partition_count:
            raise UnknownTopicOrPartition(
                f"{record.where}: topic {self._topic!r} has {count_text(self._partition_count, 'partition')}; "
                f"partition {record.partition} does not exist"
            )
        if (error := self._rules.rejection(record, self._settings)) is not None:
            raise error

    async def send_all(self, chunks: AsyncIterator[Iterable[InputRecord]]) -> Refused | KafkaError | None:
        """Deliver records up to the first failure, and return it. If cancelled, first deliver what has been read."""
        try:
            problem = await self._send_chunks(chunks)
            await self.producer.flush()
        except KafkaError as error:
            return error
        except asyncio.CancelledError:
            await self._drain()
            raise
        return problem

    async def send_atomically(self, chunks: AsyncIterator[Iterable[InputRecord]]) -> Refused | KafkaError | None:
        """Deliver all records in one transaction. A failure, which is returned, or cancellation aborts it."""
        is_committing = False
        try:
            async with self.producer.transaction():
                try:
                    problem = await self._send_chunks(chunks)
                finally:
                    if self._sending is not None:
                        self._sending.cancel()
                if problem is not None:
                    raise problem
                await self.producer.flush()
                is_committing = True
        except CommitOutcomeUnknown as error:
            return error
        except (ProducerFenced, InvalidProducerEpoch, InvalidTxnState) as error:
            timeout_ms = self._settings.transaction_timeout_ms
            warn(f"{_ABORTED}; it exceeded -X transaction.timeout.ms={timeout_ms}, or another client fenced its id")
            return error
        except (Refused, KafkaError) as error:
            say(_ABORTED)
            return error
        except asyncio.CancelledError:
            check = f"ottla transactions describe {self._settings.transactional_id}"
            warn(f"the transaction may or may not be committed; see: {check}" if is_committing else _ABORTED)
            raise
        return None

    async def _send_chunks(self, chunks: AsyncIterator[Iterable[InputRecord]]) -> Refused | KafkaError | None:
        try:
            async for records in chunks:
                self._sending = asyncio.create_task(self._send(records))
                await asyncio.shield(self._sending)
                if self.producer.failed_count:
                    break  # flush raises the error
        except (Refused, Doubt, KafkaError) as error:
            return _as_problem(error)
        return None

    async def _send(self, records: Iterable[InputRecord]) -> None:
        for record in records:
            self._report_doubts(record)
            if self.plain_value_warning is not None:
                self._warn_if_plain(record, self.plain_value_warning)
            if record.timestamp_ms is not None and not self._has_reported_expiry:
                self._warn_if_expired(record.where, record.timestamp_ms)
            # A rejected record fails its whole batch while later batches succeed, so send a risky one on its own.
            is_risky = self._rules.may_reject(record)
            if is_risky:
                await self.producer.flush()
            try:
                delivery = await self.producer.enqueue(
                    self._topic,
                    record.value,
                    key=record.key,
                    partition=record.partition,
                    headers=record.headers,
                    timestamp_ms=None if record.timestamp_ms is None else ExactTime(record.timestamp_ms),
                )
                if is_risky:
                    await self.producer.flush()
                    await delivery
            except (*REJECTIONS, UnknownTopicOrPartition) as error:
                raise type(error)(f"{record.where}: {error}") from None
            self._accepted_count += 1
            self._last_accepted = record.where

    def _report_doubts(self, record: InputRecord) -> None:
        if record.origin is not None and record.key is not None and record.partition is None:
            self._check_placement(record.where, record.key, record.origin)
        if str(self._settings.acks) == "0" and self._rules.may_reject(record):
            problem = "the topic may reject this record, which acks=0 does not report; use --acks all"
            doubt(f"{record.where}: {problem}", problem)

    def _warn_if_plain(self, record: InputRecord, warning: str) -> None:
        from ottla.search.decoding import may_name_schema

        if record.value is not None and not may_name_schema(record.value, record.headers, is_key=False):
            warn(warning)
            self.plain_value_warning = None

    def _warn_if_expired(self, where: str, timestamp_ms: int) -> None:
        if not self._rules.has_expired(timestamp_ms):
            return
        self._has_reported_expiry = True
        problem = (
            f"{where}: the record's time, {format_time(timestamp_ms)}, is already past the retention of {self._topic} "
            f"(retention.ms={self._rules.retention_ms}), so the broker may delete such records within minutes; "
            "raise retention.ms, or send them without their timestamps"
        )
        with only_warning():  # a copy keeps the times that were stored
            doubt(problem, "timestamp_ms")  # a time in seconds was already reported as this kind

    def _check_placement(self, where: str, key: bytes, origin: TopicPartition) -> None:
        new = KEY_PLACEMENTS[self._settings.partitioner](key, self._partition_count)
        if origin.topic == self._topic and new not in (None, origin.partition):
            doubt(
                f"{where}: the record is from partition {origin.partition}, but its key sends it to partition {new}, "
                "where it does not replace or delete the original; add --keep-partition to prevent that",
                "moved keys",
            )

    async def _drain(self) -> None:
        async def finish() -> None:
            try:
                if self._sending is not None:
                    await self._sending
            finally:
                await self.producer.flush()

        finishing = asyncio.create_task(finish())
        delivered = -1
        with wait_notice(self.producer), suppress(TimeoutError):
            async with timeout_after(DRAIN_SECONDS):
                while not finishing.done() and self.producer.delivered_count > delivered:
                    delivered = self.producer.delivered_count
                    await asyncio.wait([finishing], timeout=STALL_SECONDS)
        if not finishing.done():
            await self.producer.abandon()
        (error,) = await asyncio.gather(finishing, return_exceptions=True)
        if error is not None:
            warn(f"some records that were read may not have been delivered: {error}")


def _as_problem(error: Refused | Doubt | KafkaError) -> Refused | KafkaError:
    if isinstance(error, MessageTooLarge):
        return MessageTooLarge(f"{str(error).rstrip('.')}; see the topic's max.message.bytes and -X max.request.size")
    return Refused(str(error)) if isinstance(error, Doubt) else error
