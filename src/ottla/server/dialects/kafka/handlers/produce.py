"""Produce v3 to v13, the general path: check and append each partition. See also `produce_fast_path`.

Topics are identified by name up to v12 and by id from v13. Checks run in Kafka's order, because the client sees the
first failure:

1. The request: transactional batches need a transactional id.
2. Each partition: it is authorized, exists and has exactly one batch in the current format.
3. The acks value, then internal topics, then the transaction (`produce_transactional`).
4. The log's validation (`Broker.append`).

With acks=0 there is no response, and any error but a refusal for lack of space closes the connection. Under
`ottla.flush.policy=fsync`, both acks=1 and acks=all wait for the flush. A partition that is listed twice is appended
once (`produce_duplicates`).

A batch that must be compressed for its topic waits for a thread, and so do the connection's later requests. Any check
may be out of date after that wait. So steps 2 to 4 are repeated, in the same turn as the append.

A request with the mirror's tagged field goes to `produce_mirror` instead.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from ottla.acls import Operation, Resource
from ottla.common.clock import Timer
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.flat.produce import (
    new_partition_produce_response,
    new_produce_response,
    new_topic_produce_response,
)
from ottla.common.protocol.messages.produce import (
    BatchIndexAndErrorMessage,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.common.protocol.mirror_tag import find_payload
from ottla.common.records.batch import ATTRIBUTES_AT, CODEC_BITS, HEADER_BYTES
from ottla.common.records.validation import ValidatedBatch, check_request, has_transactional_batch, is_slow_to_validate
from ottla.errors import (
    CorruptMessage,
    InvalidProducerIdMapping,
    InvalidRecord,
    InvalidRequiredAcks,
    InvalidTopicException,
    InvalidTxnState,
    KafkaError,
    KafkaStorageError,
    MessageTooLarge,
    NotEnoughReplicas,
    NotLeaderOrFollower,
    OutOfSpace,
    PolicyViolation,
    RecordListTooLarge,
    RecordValidationFailed,
    RequestTimedOut,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
    UnsupportedForMessageFormat,
    error_for_code,
)
from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS, format_uuid
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.topics import Topic
from ottla.server.dialects.kafka.errors import CloseConnection, error_code
from ottla.server.dialects.kafka.handlers.produce_duplicates import DuplicateMerger, is_well_formed
from ottla.server.dialects.kafka.handlers.produce_fast_path import start_commit_timeout
from ottla.server.dialects.kafka.responses import DeferredResponse, RequestContext, Settled
from ottla.server.storage_interface import Ticket

if TYPE_CHECKING:
    from ottla.server.dialects.kafka.handlers.produce_transactional import TransactionalBatches

TOPIC_IDS_FROM_VERSION: Final = 13
ZSTD_FROM_VERSION: Final = 7

ACKS_NONE: Final = 0
ACKS_LEADER: Final = 1
ACKS_ALL: Final = -1
VALID_ACKS: Final = (ACKS_NONE, ACKS_LEADER, ACKS_ALL)

PARTITIONS_PER_STEP: Final = 256

ADMIN_CLIENT_ID: Final = "__admin_client"
"""The only client id that Kafka allows to write to internal topics."""

WITHOUT_LOG_START: Final = (
    UnknownTopicOrPartition,
    NotLeaderOrFollower,
    MessageTooLarge,
    RecordListTooLarge,
    CorruptMessage,
    KafkaStorageError,
)
"""Append errors for which Kafka omits the log start offset."""

WITH_MESSAGE: Final = (OutOfSpace, PolicyViolation, UnsupportedForMessageFormat)
"""Errors that Kafka never returns for Produce, so they include an explanation."""
VERIFICATION_ERRORS: Final = (InvalidTxnState, NotEnoughReplicas)
"""Errors that stand in for a failed verification, so Kafka explains them."""


def handle(
    request: ProduceRequest, context: RequestContext, appended: Sequence[Ticket] = ()
) -> Settled | Steps[Settled]:
    """`appended` has the tickets of the first batches, if the fast path has begun the request."""
    if request.unknown_tags and (payload := find_payload(request.unknown_tags)) is not None:
        from ottla.server.dialects.kafka.handlers.produce_mirror import handle_copy

        if not context.is_long:
            copy_records(request.topic_data)
        return handle_copy(request, payload, context)
    produce = _Produce(request, context, appended)
    if context.is_long:
        return produce.run_in_steps(request)
    topics = request.topic_data
    for topic in topics:
        if not produce.scan(topic.partition_data):
            break
    if _has_duplicates(topics):
        merger = produce.merge()
        for topic in topics:
            merger.add(topic, topic.partition_data)
        topics = merger.topics()
    if produce.transaction is not None:
        copy_records(request.topic_data)
        return produce.run_transaction(topics)
    if produce.append_within_slice(topics):
        return produce.finish()
    copy_records(request.topic_data)
    return produce.append_in_steps(topics)


def copy_records(topics: list[TopicProduceData]) -> None:
    """Detach the batches from the receive buffer, which is reused while the request waits."""
    for topic in topics:
        for data in topic.partition_data:
            if data.records is not None:
                data.records = memoryview(bytearray(cast(memoryview, data.records)))


def _has_duplicates(topics: list[TopicProduceData]) -> bool:
    """Whether the request lists a topic or a partition more than once."""
    if len(topics) > 1 and len({topic.name or topic.topic_id for topic in topics}) < len(topics):
        return True
    for topic in topics:
        partitions = topic.partition_data
        if len(partitions) > 1 and len({data.index for data in partitions}) < len(partitions):
            return True
    return False


class _Produce:
    """One request in progress and its response."""

    __slots__ = (
        "_acks",
        "_appended",
        "_compressed",
        "_context",
        "_epochs",
        "_is_due",
        "_merger",
        "_partitions",
        "_refusal",
        "_response",
        "_timeout_ms",
        "_to_compress",
        "_topic_index",
        "_transactional_id",
        "_unflushed",
        "transaction",
    )

    def __init__(self, request: ProduceRequest, context: RequestContext, appended: Sequence[Ticket]) -> None:
        self._acks = request.acks
        self._appended = appended
        self._timeout_ms = request.timeout_ms
        self._context = context
        self._transactional_id = request.transactional_id
        self._refusal: KafkaError | None = None
        self.transaction: TransactionalBatches | None = None
        self._unflushed: list[tuple[PartitionProduceResponse, Ticket]] = []
        self._response = new_produce_response()
        self._merger: DuplicateMerger | None = None
        self._is_due = False  # it has waited for a time slice, and must make progress
        self._topic_index = 0  # the topic that is being appended to, and the responses of its partitions so far
        self._partitions: list[PartitionProduceResponse] = []
        self._to_compress: Partition | None = None  # the next batch's partition, if that batch must be compressed first
        self._compressed: Future[ValidatedBatch] | None = None  # the next batch, once that is done
        self._epochs: dict[Partition, int] | None = None  # the leader epochs before the first wait for compression

    def scan(self, partitions: Sequence[PartitionProduceData]) -> bool:
        """Look for a transactional batch or a corrupt batch header, which fails the whole request.

        Returns False once either is found, because Kafka stops scanning there.
        """
        try:
            for data in partitions:
                if data.records is not None and has_transactional_batch(cast(memoryview, data.records)):
                    self._begin_transaction()
                    return False
        except KafkaError as error:
            self._refusal = error
        return self._refusal is None

    def _begin_transaction(self) -> None:
        from ottla.server.dialects.kafka.handlers.produce_transactional import TransactionalBatches

        transactional_id = self._transactional_id
        if transactional_id is None or not self._context.allows(
            Operation.WRITE, Resource.TRANSACTIONAL_ID, transactional_id
        ):
            raise TransactionalIdAuthorizationFailed
        self.transaction = TransactionalBatches(transactional_id, self._context)

    def run_transaction(self, topics: list[TopicProduceData]) -> Steps[Settled]:
        """Verify the partitions that have transactional batches, then append."""
        transaction = self.transaction
        assert transaction is not None
        for topic, chunk in _chunks(topics):
            for data in chunk:
                self._enlist(transaction, topic, data)
            if self._context.is_long:
                yield
        append = self.append_in_steps(topics)
        return (yield from (transaction.verify_then(append) if self._refusal is None else append))

    def _enlist(self, transaction: TransactionalBatches, topic: TopicProduceData, data: PartitionProduceData) -> None:
        """Include a batch in the verification, unless an earlier check rejects it."""
        records = cast("memoryview | None", data.records)
        try:
            found = _find_topic(topic, self._context)
            partition = found.partition(data.index)
            if (
                records is not None
                and _refusal(found, self._acks, self._context) is None
                and _is_transactional(records, self._context)
            ):
                transaction.add(partition.topic_partition, records)
        except InvalidProducerIdMapping as error:
            self._refusal = error
        except KafkaError:
            pass  # reported when the partition is appended

    def merge(self) -> DuplicateMerger:
        """Start merging duplicate topics and partitions."""
        self._merger = DuplicateMerger(_is_zstd_allowed(self._context))
        return self._merger

    def _append_merged(self, topic: TopicProduceData, data: PartitionProduceData) -> PartitionProduceResponse | None:
        """Append one partition's records and return its response, or None if they must be compressed first."""
        result = self._append(topic, data)
        self._compressed = None
        malformed = None if self._merger is None else self._merger.malformed_duplicate(topic, data)
        return result if result is None or malformed is None else self._append(topic, malformed)

    def _append(self, topic: TopicProduceData, data: PartitionProduceData) -> PartitionProduceResponse | None:
        if len(self._partitions) < len(self._appended):  # such a request has one topic
            return _success(data.index, self._appended[len(self._partitions)], self._acks, self._unflushed)
        if self._refusal is not None:
            return _request_error(data.index, self._refusal)
        context, records = self._context, cast("memoryview | None", data.records)
        is_zstd_allowed = _is_zstd_allowed(context)
        partition: Partition | None = None
        refusal: KafkaError | None = None
        try:
            found = _find_topic(topic, context)
            if self._epochs is not None and records is not None:
                _check_still_led(found.any_partition(data.index), self._epochs, records, context)
            partition = found.partition(data.index)
            if records is None:
                raise InvalidRecord
            refusal = _refusal(found, self._acks, context)
            if self.transaction is not None and refusal is None and _is_transactional(records, context):
                refusal = self.transaction.rejection(partition.topic_partition)
            if refusal is not None:
                check_request(records, is_zstd_allowed)
                raise refusal
            if self._compressed is None and is_slow_to_validate(records, partition.rules):
                check_request(records, is_zstd_allowed)
                self._to_compress = partition
                return None
            ticket = context.broker.append(
                partition, records, is_zstd_allowed=is_zstd_allowed, compressed=self._compressed
            )
        except KafkaError as error:
            if self._acks == ACKS_NONE and isinstance(error, OutOfSpace) and partition is not None:
                return _discard(partition, error, context)
            has_reached_log = records is not None and refusal is None and is_well_formed(records, is_zstd_allowed)
            return _partition_error(data.index, error, partition if has_reached_log else None)
        return _success(data.index, ticket, self._acks, self._unflushed)

    def run_in_steps(self, request: ProduceRequest) -> Steps[Settled]:
        """Handle a large request."""
        for _, chunk in _chunks(request.topic_data):
            if not self.scan(chunk):
                break
            yield
        merger = self.merge()
        for topic, chunk in _chunks(request.topic_data):
            merger.add(topic, chunk)
            yield
        if self.transaction is not None:
            return (yield from self.run_transaction(merger.topics()))
        return (yield from self.append_in_steps(merger.topics()))

    def append_within_slice(self, topics: list[TopicProduceData]) -> bool:
        """Continue appending, and return whether all partitions are done.

        A request's size says little about its cost, because batches are decompressed. So the clock decides.
        """
        broker = self._context.broker
        time_slices, started_at = broker.time_slices, broker.clock.monotonic()
        is_slow = False
        while self._topic_index < len(topics):
            topic, partitions = topics[self._topic_index], self._partitions
            for index in range(len(partitions), len(topic.partition_data)):
                data = topic.partition_data[index]
                if not self._is_due and time_slices.is_spent() and (is_slow or _is_compressed(data)):
                    return False
                self._is_due = False
                result = self._append_merged(topic, data)
                if result is None:
                    return False
                partitions.append(result)
                is_slow = time_slices.charge(started_at)
            if partitions:
                self._response.responses.append(
                    new_topic_produce_response(name=topic.name, topic_id=topic.topic_id, partition_responses=partitions)
                )
            self._topic_index += 1
            self._partitions = []
        return True

    def append_in_steps(self, topics: list[TopicProduceData]) -> Steps[Settled]:
        has_paused = False
        while not self.append_within_slice(topics):
            partition, self._to_compress = self._to_compress, None
            if partition is None:
                yield None if has_paused else self._context.broker.time_slices.wait  # a first bare yield never pauses
            else:
                if self._epochs is None:
                    self._epochs = _leader_epochs(topics, self._context)
                data = topics[self._topic_index].partition_data[len(self._partitions)]
                self._compressed = yield from self._context.broker.compress(partition, cast(memoryview, data.records))
            self._is_due = has_paused = True
        return self.finish()

    def finish(self) -> Settled:
        if self._acks == ACKS_NONE:
            _close_on_error(self._response)
            return None
        if not self._unflushed:
            return self._response
        wait, broker = _FlushWait(self._response, self._unflushed), self._context.broker
        for topic in self._response.responses:
            wait.deferred.held_bytes += ENTRY_BYTES * len(topic.partition_responses)
        if broker.leadership.lease is not None:
            wait.timer = start_commit_timeout(broker, self._timeout_ms, wait.complete)
        return wait.deferred


def _chunks(
    topics: Sequence[TopicProduceData],
) -> Iterator[tuple[TopicProduceData, Sequence[PartitionProduceData]]]:
    """Yield each topic's partitions in chunks of one step."""
    for topic in topics:
        for start in range(0, len(topic.partition_data), PARTITIONS_PER_STEP):
            yield topic, topic.partition_data[start : start + PARTITIONS_PER_STEP]


def _leader_epochs(topics: list[TopicProduceData], context: RequestContext) -> dict[Partition, int]:
    epochs: dict[Partition, int] = {}
    for topic in topics:
        with suppress(KafkaError):  # reported when the partition is appended
            epochs.update((one, one.leader_epoch) for one in _find_topic(topic, context).partitions)
    return epochs


def _check_still_led(
    partition: Partition, epochs: dict[Partition, int], records: memoryview, context: RequestContext
) -> None:
    """Raise `NotLeaderOrFollower` unless this broker still leads the partition, and has led it throughout a wait.

    If the broker has lost the partition and got it back, the producer's earlier batches may be gone. A log accepts any
    sequence from a producer that it does not know, so this batch would overtake their retries. For the same reason,
    the connection's next batch must not overtake the retry of this one.
    """
    try:
        partition.check_leader()
        if epochs.get(partition) != partition.leader_epoch:
            raise NotLeaderOrFollower
    except NotLeaderOrFollower:
        broker = context.broker
        expires_ms = broker.clock.wall_ms() + broker.config.integer("producer.id.expiration.ms")
        broker.expected_retries.expect_batch(partition, records, expires_ms)
        raise


def _discard(partition: Partition, error: OutOfSpace, context: RequestContext) -> PartitionProduceResponse:
    """Drop a batch with acks=0 for which there is no space, and return a result that keeps the connection open.

    Closing the connection makes a producer look for the partition's new leader, which does not help here. It would also
    discard the requests that the producer has already sent behind this one, which may be for topics that have space.
    """
    name = partition.topic_partition
    if context.stats is not None:  # the producer learns nothing, so at least the operator must see the loss
        context.stats.fail(int(ApiKey.PRODUCE), error, name.topic, name.partition)
    return PartitionProduceResponse(index=name.partition, base_offset=NO_OFFSET)


def _success(
    index: int, ticket: Ticket, acks: int, unflushed: list[tuple[PartitionProduceResponse, Ticket]]
) -> PartitionProduceResponse:
    result = new_partition_produce_response(
        index=index,
        base_offset=ticket.base_offset,
        log_append_time_ms=ticket.log_append_time_ms,
        log_start_offset=ticket.log_start_offset,
    )
    if acks != ACKS_NONE and not ticket.is_durable:
        unflushed.append((result, ticket))
    return result


def _is_transactional(records: memoryview, context: RequestContext) -> bool:
    return is_well_formed(records, _is_zstd_allowed(context)) and has_transactional_batch(records)


def _is_compressed(data: PartitionProduceData) -> bool:
    records = cast("memoryview | None", data.records)
    return records is not None and len(records) >= HEADER_BYTES and records[ATTRIBUTES_AT + 1] & CODEC_BITS != 0


def _is_zstd_allowed(context: RequestContext) -> bool:
    return context.api_version >= ZSTD_FROM_VERSION


def _refusal(topic: Topic, acks: int, context: RequestContext) -> KafkaError | None:
    """Return the error that applies to an existing topic regardless of the records, if any."""
    if acks not in VALID_ACKS:
        return InvalidRequiredAcks()
    if topic.is_internal and context.client_id != ADMIN_CLIENT_ID:
        return InvalidTopicException()
    return None


def _find_topic(topic: TopicProduceData, context: RequestContext) -> Topic:
    if context.api_version >= TOPIC_IDS_FROM_VERSION:
        found = context.broker.find_topic_by_id(topic.topic_id)
        if found is None:
            raise UnknownTopicId
    else:
        found = context.broker.find_topic(topic.name)
    name = topic.name if found is None else found.name
    if not context.may_write(name, log=True):
        raise TopicAuthorizationFailed
    if found is None:
        raise UnknownTopicOrPartition
    return found


def _partition_error(index: int, error: KafkaError, rejected_by: Partition | None) -> PartitionProduceResponse:
    """Return a partition's error response. `rejected_by` is set if its log rejected the batch.

    As in Kafka, only record errors include a message; so do the errors in `WITH_MESSAGE`.
    """
    result = PartitionProduceResponse(index=index, error_code=error_code(error), base_offset=NO_OFFSET)
    if rejected_by is not None and not isinstance(error, WITHOUT_LOG_START):
        with suppress(KafkaStorageError):  # the log cannot be opened either
            result.log_start_offset = rejected_by.offsets().log_start_offset
    if isinstance(error, RecordValidationFailed):
        result.error_message = str(error)
        result.record_errors = [
            BatchIndexAndErrorMessage(batch_index=batch_index, batch_index_error_message=text)
            for batch_index, text in error.record_errors
        ]
    elif isinstance(error, WITH_MESSAGE) or (rejected_by is None and isinstance(error, VERIFICATION_ERRORS)):
        result.error_message = error.message
    return result


def _request_error(index: int, error: KafkaError) -> PartitionProduceResponse:
    """Return a partition's response if the whole request was rejected."""
    result = _partition_error(index, error, None)
    result.error_message = error.message
    return result


def _close_on_error(response: ProduceResponse) -> None:
    """With acks=0, the only way to report an error is to close the connection."""
    for topic in response.responses:
        for result in topic.partition_responses:
            if (error := error_for_code(result.error_code)) is not None:
                name = topic.name or format_uuid(topic.topic_id)
                raise CloseConnection(
                    f"a Produce request with acks=0 failed for partition {result.index} of {name[:255]!r}: {error.name}"
                )


class _FlushWait:
    """A complete response that waits until its appends are durable."""

    __slots__ = ("_response", "_unflushed", "_waiting_count", "deferred", "timer")

    def __init__(self, response: ProduceResponse, unflushed: Sequence[tuple[PartitionProduceResponse, Ticket]]) -> None:
        self.deferred = DeferredResponse()
        self.timer: Timer | None = None
        self._response = response
        self._unflushed = unflushed
        self._waiting_count = len(unflushed)
        for _, ticket in unflushed:
            ticket.on_done(self._on_settled)

    def _on_settled(self) -> None:
        self._waiting_count -= 1
        if not self._waiting_count and not self.deferred.is_complete:
            self.complete()

    def complete(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        for result, ticket in self._unflushed:
            if not ticket.is_durable:
                result.error_code = error_code(ticket.error or RequestTimedOut())
                result.base_offset = NO_OFFSET
                result.log_append_time_ms = NO_TIMESTAMP_MS
                result.log_start_offset = NO_OFFSET
        self.deferred.complete(self._response)
