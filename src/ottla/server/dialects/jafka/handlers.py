"""Handlers for Jafka's seven requests.

Jafka validates topic names only on reads, which allows writes outside its data directory. Ottla applies Kafka's naming
rules to every request, and closes the connection if a name breaks them.

Ottla also differs from Jafka on purpose in these cases:

* A FETCH with a negative size gets error 4, where Jafka sends a malformed response.
* OFFSETS for a time starts with the newest position that is not after that time. Jafka starts one segment too early.
* OFFSETS takes a segment's age from its last flush, and not from the file's modification time.
* DELETE forgets the topic's number of partitions, which Jafka keeps until it exits.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ottla.acls import Operation
from ottla.common.records.jafka import SIZE_BYTES
from ottla.errors import InvalidTopicException, OffsetOutOfRange, UnknownTopicOrPartition
from ottla.server.broker.adapters.jafka_topics import ByteLog, JafkaTopics
from ottla.server.broker.metadata.topic_names import check_not_internal, is_legal_topic_name
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.response_memory import Claim
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.authorizer import require_anonymous
from ottla.server.dialects.jafka.codec import (
    Create,
    Delete,
    ErrorCode,
    JafkaFetch,
    JafkaOffsets,
    JafkaProduce,
    Malformed,
    MultiFetch,
    MultiProduce,
    Request,
    encode_count,
    encode_messages,
    encode_offsets,
    encode_several,
)
from ottla.server.storage_interface import Ticket

ANY_PARTITION: Final = -1
LATEST: Final = -1
EARLIEST: Final = -2
READ_BYTES: Final = 1024 * 1024
REFUSED: Final = -1
"""The result of a DELETE with a wrong password."""


class JafkaHandlers:
    """Handles requests. `is_password` authorizes a DELETE, and `random_below` chooses a partition."""

    __slots__ = ("_is_password", "_max_response_bytes", "_random_below", "topics")

    def __init__(
        self,
        topics: JafkaTopics,
        *,
        is_password: Callable[[str], bool],
        random_below: Callable[[int], int],
        max_response_bytes: int,
    ) -> None:
        self.topics = topics
        self._is_password = is_password
        self._random_below = random_below
        self._max_response_bytes = max_response_bytes

    def handle(self, request: Request, host: str) -> Steps[bytes | None]:
        """Return a request's response, or None if it has none.

        Raises `KafkaError`, `Malformed` or `OSError` to close the connection.
        """
        if isinstance(request, JafkaProduce):
            yield from self.produce(request, host)
        elif isinstance(request, JafkaFetch | MultiFetch):
            return (yield from self._read_within_memory(request, host))
        elif isinstance(request, MultiProduce):
            for produce in request.produces:
                yield from self.produce(produce, host)
                yield
        elif isinstance(request, JafkaOffsets):
            yield from self.topics.wait_for_conversion_time(request.topic)
            self._require(host, Operation.DESCRIBE, request.topic)
            return encode_offsets(self._offsets(request))
        elif isinstance(request, Create):
            is_new = self.topics.broker.find_topic(request.topic) is None
            self._require(host, Operation.CREATE if is_new else Operation.ALTER, request.topic)
            return encode_count(self._create(request))
        else:
            self._require(host, Operation.DELETE, request.topic)
            return encode_count(self._delete(request, host))
        return None

    def produce(self, request: JafkaProduce, host: str, *, is_acknowledged: bool = False) -> Steps[Ticket | None]:
        """Validate and append a message set. Returns the ticket that an acknowledgement must wait for, if any.

        Raises `KafkaError` or `OSError`.
        """
        self._require(host, Operation.WRITE, request.topic)
        _check_name(request.topic)
        check_not_internal(request.topic)
        choose = partial(self._choose, request, host)
        if is_acknowledged and self.topics.broker.config.flushes_before_ack:
            return (yield from self.topics.produce_durably(choose, request.messages))
        yield from self.topics.produce(request.topic, choose, request.messages)
        return None

    def _require(self, host: str, operation: Operation, topic: str) -> None:
        require_anonymous(self.topics.broker.authorizer, host, operation, topic)

    def _choose(self, request: JafkaProduce, host: str) -> Partition:
        """Return the target partition, creating the topic if necessary."""
        if self.topics.broker.find_topic(request.topic) is None:
            self._require(host, Operation.CREATE, request.topic)
        number = request.partition
        if number == ANY_PARTITION:
            self.topics.partition(request.topic, 0)  # creates the topic
            topic = self.topics.broker.find_topic(request.topic)
            number = self._random_below(len(topic.partitions)) if topic is not None else 0
        return self.topics.partition(request.topic, number)

    def _read_within_memory(self, request: JafkaFetch | MultiFetch, host: str) -> Steps[bytes]:
        claim = Claim(self.topics.broker.responses)
        try:
            if isinstance(request, JafkaFetch):
                response = yield from self._fetch(request, host, self._max_response_bytes, claim)
            else:
                response = yield from self._multi_fetch(request.fetches, host, claim)
        except Exception:
            claim.release()
            raise
        claim.release()
        return response

    def _multi_fetch(self, requests: Sequence[JafkaFetch], host: str, claim: Claim) -> Steps[bytes]:
        """Run fetches in order, within one shared response size limit."""
        responses: list[bytes] = []
        left_bytes = self._max_response_bytes
        for request in requests:
            responses.append((yield from self._fetch(request, host, left_bytes, claim)))
            left_bytes = max(0, left_bytes - len(responses[-1]))
            if not claim.try_grow(min(len(responses[-1]), READ_BYTES)):  # `_read` has claimed the rest
                left_bytes = 0
            yield
        return encode_several(responses)

    def _fetch(self, request: JafkaFetch, host: str, left_bytes: int, claim: Claim) -> Steps[bytes]:
        yield from self.topics.wait_for_conversion_time(request.topic)
        self._require(host, Operation.READ, request.topic)
        if not is_legal_topic_name(request.topic):
            return encode_messages(ErrorCode.UNKNOWN, b"")
        topic = self.topics.broker.find_topic(request.topic)
        if topic is None:
            return encode_messages(ErrorCode.NONE, b"")
        try:
            log = self.topics.log(topic.partition(request.partition))
            if request.max_bytes < 0:
                return encode_messages(ErrorCode.INVALID_FETCH_SIZE, b"")
            messages = yield from _read(log, request.offset, min(request.max_bytes, left_bytes), claim)
        except UnknownTopicOrPartition:
            return encode_messages(ErrorCode.WRONG_PARTITION, b"")
        except OffsetOutOfRange:
            return encode_messages(ErrorCode.OFFSET_OUT_OF_RANGE, b"")
        return encode_messages(ErrorCode.NONE, messages)

    def _offsets(self, request: JafkaOffsets) -> list[int]:
        _check_name(request.topic)
        topic = self.topics.broker.find_topic(request.topic)
        if topic is None:
            return []
        log = self.topics.log(topic.partition(request.partition))
        if request.time_ms == EARLIEST:
            return [log.start]
        time_ms = None if request.time_ms == LATEST else request.time_ms
        return log.positions_before(time_ms, max(request.max_count, 0))

    def _create(self, request: Create) -> int:
        _check_name(request.topic)
        check_not_internal(request.topic)
        if request.partitions < 0:
            raise Malformed(f"invalid partition count {request.partitions}")
        return self.topics.create(request.topic, request.partitions)

    def _delete(self, request: Delete, host: str) -> int:
        if not self._is_password(request.password):
            return REFUSED
        check_not_internal(request.topic)
        return self.topics.delete(request.topic, host)


def _check_name(topic: str) -> None:
    if not is_legal_topic_name(topic):
        raise InvalidTopicException(f"invalid topic name {topic!r}")


def _read(log: ByteLog, position: int, max_bytes: int, claim: Claim) -> Steps[bytes]:
    """Read in chunks. Raises like `ByteLog.read`, but stops early if the data is deleted or memory is short."""
    parts = [log.read(position, min(max_bytes, READ_BYTES))]
    left_bytes = max_bytes - len(parts[0])
    while left_bytes > 0 and len(parts[-1]) == READ_BYTES:
        yield
        if not claim.try_grow(READ_BYTES):
            if len(parts) * READ_BYTES >= SIZE_BYTES + int.from_bytes(parts[0][:SIZE_BYTES]):
                break
            yield from claim.grow(READ_BYTES)  # without a whole message, a client takes its fetch size for too small
        position += len(parts[-1])
        try:
            parts.append(log.read(position, min(left_bytes, READ_BYTES)))
        except OffsetOutOfRange:
            break
        left_bytes -= len(parts[-1])
    return b"".join(parts)
