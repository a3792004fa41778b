"""Send input records to a topic so that a failure or a signal leaves a known prefix of the input delivered."""

import asyncio
import shlex
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final, Self

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.controller import only
from ottla.client.errors import CommitOutcomeUnknown
from ottla.client.producer.producer import Producer, ProducerSettings, enqueue_run, record_router, wait_notice
from ottla.client.producer.runs import ColumnRun
from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.times import ExactTime, format_time
from ottla.common.inputs.wording import count_text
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
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.input_record import InputRecord, InputRun
from ottla.toolkit.loading.topic_rules import TOPIC_DEFAULTS, TopicRules
from ottla.toolkit.reporting import Reporter
lazy from ottla.acls import Operation
lazy from ottla.toolkit.loading.key_placement import KeyPlacement
lazy from ottla.toolkit.manage.permissions import topic_denials
lazy from ottla.toolkit.search.decoding import may_name_schema

AUTO_CREATE_TIMEOUT_MS: Final = 900
STALL_SECONDS: Final = 5.0
"""After a stop signal, flushing is abandoned when nothing was delivered for this long."""

_ABORTED: Final = "the transaction was aborted and no record was committed"
REJECTIONS: Final = (MessageTooLarge, InvalidRecord, InvalidTimestamp)
"""The errors with which a topic rejects a record for its content."""
_RECORD_ERRORS: Final = (*REJECTIONS, UnknownTopicOrPartition)


class TopicSender:
    """Sends to one topic. As an async context manager, it starts and closes its producer and its admin client.

    After a cancellation, it delivers what has been read, or reports the loss, within `shutdown_seconds`.

    Attributes:
        producer: The underlying producer, for its counts.
        max_record_bytes: No larger record can be delivered, so readers need not buffer more.
        plain_value_doubt: Reported at the first value that names no schema. Tombstones need none.
        checks_keys: Whether to doubt a record that would miss its key. Not if the user has chosen the partitioner.
    """

    def __init__(
        self,
        producer: Producer[bytes, bytes],
        admin: Admin,
        topic: str,
        settings: ProducerSettings,
        reporter: Reporter,
        *,
        shutdown_seconds: float,
        is_quiet: bool = False,
    ) -> None:
        self.producer = producer
        self.max_record_bytes = settings.max_request_size
        self.plain_value_doubt: str | None = None
        self.checks_keys = False
        self._admin = admin
        self._reporter = reporter
        self._shutdown_seconds = shutdown_seconds
        self._connections = AsyncExitStack()
        self._topic = topic
        self._settings = settings
        self._partition_count = 0
        self._is_quiet = is_quiet
        self._rules = TopicRules({})
        self._placement: KeyPlacement | None = None
        self._sending: asyncio.Task[None] | None = None
        self._accepted_count = 0
        self._last_accepted: str | None = None

    @property
    def delivered_up_to(self) -> str | None:
        """The place in the input up to which all records were delivered. None if there are none, or there are gaps."""
        return self._last_accepted if self.producer.delivered_count == self._accepted_count else None

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as connections:
            connections.push_async_callback(self.producer.abandon)
            await self.producer.start()
            admin = await connections.enter_async_context(self._admin)
            is_new = await self._load_rules(admin)  # first, because unlike the producer it creates no topic
            await self._check_topic()
            if is_new:
                await self._load_rules(admin)
                if not self._is_quiet:
                    self._reporter.say(f"topic {self._topic!r} did not exist and was created automatically")
            self._connections = connections.pop_all()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._connections.aclose()

    @asynccontextmanager
    async def only_checking(self) -> AsyncIterator[None]:
        """Prepare for `check_all` without starting the producer, which would create the topic or fence another run."""
        async with self._admin as admin:
            try:
                self._partition_count = len((await admin.describe_topic(self._topic)).partitions)
            except UnknownTopicOrPartition:
                await self._check_new_topic(admin)
            else:
                await self._load_rules(admin)
                if denials := await topic_denials(admin, [self._topic], Operation.WRITE):
                    raise denials[self._topic]
            yield

    async def _check_new_topic(self, admin: Admin) -> None:
        """Predict the topic's automatic creation, as far as the user may read the broker's settings."""
        broker = ConfigResource.broker((await admin.describe_cluster()).brokers[0].node_id)
        settings: dict[str, str | None] = {}
        with suppress(KafkaError):
            entries = only(await admin.describe_configs([broker], ["auto.create.topics.enable", "num.partitions"]))
            settings = {name: entry.value for name, entry in entries.items()}
        if settings.get("auto.create.topics.enable") == "false":
            raise self._missing_topic()
        self._partition_count = int(settings.get("num.partitions") or INT32_MAX)
        self.checks_keys = False
        self._reporter.say(f"topic {self._topic!r} does not exist yet, so the records are not compared with its limits")

    def _missing_topic(self) -> Refused:
        return Refused(
            f"topic {self._topic!r} does not exist and was not created automatically; "
            f"try: ottla topics create {shlex.quote(self._topic)}"
        )

    async def _check_topic(self) -> None:
        with suppress(UnknownTopicOrPartition):
            await self.producer.partitions_of(self._topic, patience_ms=AUTO_CREATE_TIMEOUT_MS)
        try:  # a slow response to the request that created the topic may have used up the timeout
            self._partition_count = len(await self.producer.partitions_of(self._topic, patience_ms=0))
        except UnknownTopicOrPartition:
            raise self._missing_topic() from None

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

    async def check_all(self, chunks: AsyncIterator[Iterable[InputRun]]) -> Refused | KafkaError | None:
        """Return the first problem that sending these records is certain to meet. Nothing is sent."""
        size_bytes = 0
        partitions: set[int | None] = set()
        try:
            async for runs in chunks:
                for run in runs:
                    if not await self._is_plainly_valid(run):
                        for record in run:
                            self._check(record)
                    if self._rules.retention_bytes >= 0:
                        size_bytes += sum(map(len, filter(None, run.keys + run.values)))
                        partitions.update(run.partitions)
                    await asyncio.sleep(0)  # a signal must be handled
            self._check_total_size(size_bytes, self._partition_count if None in partitions else len(partitions))
        except (Refused, Doubt, KafkaError) as error:
            return _as_problem(error)
        return None

    async def _is_plainly_valid(self, run: InputRun) -> bool:
        """Return whether `_check` would find nothing in these records, and the topic is certain to accept them."""
        may_miss_keys = await self._may_miss_keys(run)
        return (
            not may_miss_keys
            and self.plain_value_doubt is None
            and all(number is None or number < self._partition_count for number in set(run.partitions))
            and self._rules.accepts_all(run, self._settings.max_request_size)
        )

    async def _may_miss_keys(self, run: InputRun) -> bool:
        if self._placement is None:
            may_be_compacted = self._rules.is_compacted or (not self._rules.is_known and None in run.values)
            if not (self.checks_keys and may_be_compacted and self._partition_count > 1):
                return False
            self._placement = KeyPlacement(self._admin, self._topic, self._partition_count)
        return await self._placement.may_miss(run)

    def _check(self, record: InputRecord) -> None:
        """Raise the error that a record is certain to get, or report a doubt about it."""
        if record.partition is not None and record.partition >= self._partition_count:
            raise UnknownTopicOrPartition(
                f"{record.where}: topic {self._topic!r} has {count_text(self._partition_count, 'partition')}; "
                f"partition {record.partition} does not exist"
            )
        if (error := self._rules.rejection(record, self._settings)) is not None:
            raise error
        if str(self._settings.acks) == "0" and not self._rules.is_known and self._rules.may_reject(record):
            problem = "the topic may reject this record, which acks=0 does not report; use --acks all"
            doubt(f"{record.where}: {problem}", problem, name=Mistake.SILENT_LOSS)
        if self._placement is not None:
            self._placement.check(record)
        if self.plain_value_doubt is not None:
            self._check_schema_id(record, self.plain_value_doubt)
        if record.timestamp_ms is not None and self._rules.has_expired(record.timestamp_ms):
            doubt(
                f"{record.where}: the record's time, {format_time(record.timestamp_ms)}, is already past the retention "
                f"of {self._topic} (retention.ms={self._rules.retention_ms}), so the broker may delete such records "
                "within minutes; raise retention.ms, or send them without their timestamps",
                "timestamp_ms",
                name=Mistake.EARLY_DELETION,  # a time in seconds was already reported as this kind
            )

    def _check_schema_id(self, record: InputRecord, problem: str) -> None:
        if record.value is not None and not may_name_schema(record.value, record.headers, is_key=False):
            doubt(problem, name=Mistake.WRONG_SCHEMA)
            self.plain_value_doubt = None

    def _check_total_size(self, size_bytes: int, partition_count: int) -> None:
        if self._settings.compression_type == "none" and self._rules.overflows(size_bytes, partition_count):
            doubt(
                f"the records have {size_bytes:,} bytes, but {self._topic} keeps only retention.bytes="
                f"{self._rules.retention_bytes} for each partition, so the broker would delete the first ones within "
                "minutes; raise retention.bytes",
                name=Mistake.EARLY_DELETION,
            )

    async def send_all(self, chunks: AsyncIterator[Iterable[InputRun]]) -> Refused | KafkaError | None:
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

    async def send_atomically(self, chunks: AsyncIterator[Iterable[InputRun]]) -> Refused | KafkaError | None:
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
            self._reporter.warn(
                f"{_ABORTED}; it exceeded -X transaction.timeout.ms={timeout_ms}, or another client fenced its id"
            )
            return error
        except (Refused, KafkaError) as error:
            self._reporter.say(_ABORTED)
            return error
        except asyncio.CancelledError:
            check = f"ottla transactions describe {shlex.quote(self._settings.transactional_id or '')}"
            self._reporter.warn(
                f"the transaction may or may not be committed; see: {check}" if is_committing else _ABORTED
            )
            raise
        return None

    async def _send_chunks(self, chunks: AsyncIterator[Iterable[InputRun]]) -> Refused | KafkaError | None:
        try:
            async for runs in chunks:
                self._sending = asyncio.create_task(self._send(runs))
                await asyncio.shield(self._sending)
                if self.producer.failed_count:
                    break  # flush raises the error
        except (Refused, Doubt, KafkaError) as error:
            return _as_problem(error)
        return None

    async def _send(self, runs: Iterable[InputRun]) -> None:
        for run in runs:
            if await self._is_plainly_valid(run):
                await self._send_run(run)
            else:
                for record in run:
                    self._check(record)
                    await self._send_record(record)

    async def _send_run(self, run: InputRun) -> None:
        router = record_router(self.producer)
        records = ColumnRun(router, self._topic, run.keys, run.values, run.headers, run.partitions)
        try:
            await enqueue_run(self.producer, records)
        except _RECORD_ERRORS as error:
            raise type(error)(f"{run.where(min(records.count, len(run) - 1))}: {error}") from None
        finally:
            if records.count:
                self._accepted_count += records.count
                self._last_accepted = run.where(records.count - 1)

    async def _send_record(self, record: InputRecord) -> None:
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
        except _RECORD_ERRORS as error:
            raise type(error)(f"{record.where}: {error}") from None
        self._accepted_count += 1
        self._last_accepted = record.where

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
            async with asyncio.timeout(self._shutdown_seconds - STALL_SECONDS):  # leaves time to report what is lost
                while not finishing.done() and self.producer.delivered_count > delivered:
                    delivered = self.producer.delivered_count
                    await asyncio.wait([finishing], timeout=STALL_SECONDS)
        if not finishing.done():
            await self.producer.abandon()
        (error,) = await asyncio.gather(finishing, return_exceptions=True)
        if error is not None:
            self._reporter.warn(f"some records that were read may not have been delivered: {error}")


def _as_problem(error: Refused | Doubt | KafkaError) -> Refused | KafkaError:
    if isinstance(error, MessageTooLarge):
        return MessageTooLarge(f"{str(error).rstrip('.')}; see the topic's max.message.bytes and -X max.request.size")
    return Refused(str(error)) if isinstance(error, Doubt) else error
