"""Validate a produced batch and prepare it for the log.

The checks run in Kafka's order, so that the first failure gives Kafka's error:

1. Request: exactly one batch of magic 2. Trailing bytes that cannot be a second batch are dropped.
2. Log: base offset 0, size and checksum.
3. Header: offsets match the count, clients send no control batch, a producer id has a sequence.
4. Records: structure, keys on a compacted topic, timestamps and sizes.

A batch that keeps its codec is scanned once and modified in place; otherwise it is decoded and rebuilt. Storage checks
sequences, epochs, transactions and the segment size. Where Kafka has no specific error or stores unreadable data, this
raises `InvalidRecord` or `UnsupportedCompressionType` (`docs/differences.md`).
"""

import struct
from typing import Final, final

from librt.strings import read_i16_be, read_i32_be, read_i64_be
from mypy_extensions import i64, mypyc_attr

from ottla.common.records.batch import (
    ATTRIBUTES_AT,
    BASE_OFFSET_AT,
    BASE_SEQUENCE_AT,
    BASE_TIMESTAMP_AT,
    CODEC_BITS,
    CONTROL_BIT,
    CRC_AT,
    CURRENT_MAGIC,
    HEADER_BYTES,
    KNOWN_ATTRIBUTE_BITS,
    LAST_OFFSET_DELTA_AT,
    MAGIC_AT,
    MAX_TIMESTAMP_AT,
    PRODUCER_EPOCH_AT,
    PRODUCER_ID_AT,
    RECORD_COUNT_AT,
    RECORDS_AT,
    TIMESTAMP_TYPE_BIT,
    TRANSACTIONAL_BIT,
    RecordBatch,
    next_batch_size,
    size_from_front,
)
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import DEFAULT_LEVELS, Codec, inflate
from ottla.common.records.control import marker_of
from ottla.common.records.crc32c import crc32c
from ottla.common.records.cursor import RecordCursor, records_without_headers
from ottla.common.records.legacy import split_any
from ottla.common.records.record import RecordWalk, walk_records
from ottla.common.records.rules import ProduceRules, check_each_record
from ottla.common.system.system import share_gil
from ottla.errors import (
    CorruptMessage,
    DecompressionLimitExceeded,
    InvalidRecord,
    MessageTooLarge,
    UnsupportedCompressionType,
)
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_TIMESTAMP_MS, AppendOrigin, TimestampType

__all__ = ["ProduceRules", "ValidatedBatch", "check_request", "has_transactional_batch", "validate_produced"]

_CLIENT: Final = AppendOrigin.CLIENT
_NONE: Final = 0
_ZSTD: Final = 4
_SMALL_BATCH_BYTES: Final = 2048
"""Copying this much costs no more than looking at the codec first."""
_QUICK_REBUILD_BYTES = 1024  # not `Final`: the simulation lowers it
"""Even the highest levels compress this much within a few milliseconds."""
_DEFAULT_LEVEL_FACTOR: Final = 16
"""The default levels manage this many times more, which is the default `batch.size` of Kafka's producer."""
_CRC: Final = struct.Struct(">I")
_ATTRIBUTES: Final = struct.Struct(">h")
_TIMESTAMP: Final = struct.Struct(">q")


@final
@mypyc_attr(acyclic=True)
class ValidatedBatch:
    """A valid batch and the metadata needed to append it.

    `buffer` is one writable batch: the request's memory, or new memory if `is_rebuilt`. The base offset and leader
    epoch are not yet stamped. `log_append_time_ms` is -1 under CreateTime. `max_timestamp_offset_delta` belongs to the
    first record with the largest timestamp.
    """

    __slots__ = (
        "base_sequence",
        "buffer",
        "count",
        "is_control",
        "is_rebuilt",
        "is_transactional",
        "last_offset_delta",
        "log_append_time_ms",
        "max_timestamp_ms",
        "max_timestamp_offset_delta",
        "producer_epoch",
        "producer_id",
    )

    def __init__(
        self,
        buffer: memoryview,
        header: bytes,
        *,
        max_timestamp_ms: i64,
        max_timestamp_offset_delta: i64,
        log_append_time_ms: i64,
        is_rebuilt: bool,
    ) -> None:
        attributes = i64(read_i16_be(header, ATTRIBUTES_AT))
        self.buffer = buffer
        self.last_offset_delta = i64(read_i32_be(header, LAST_OFFSET_DELTA_AT))
        self.count = i64(read_i32_be(header, RECORD_COUNT_AT))
        self.max_timestamp_ms = max_timestamp_ms
        self.max_timestamp_offset_delta = max_timestamp_offset_delta
        self.producer_id = read_i64_be(header, PRODUCER_ID_AT)
        self.producer_epoch = i64(read_i16_be(header, PRODUCER_EPOCH_AT))
        self.base_sequence = i64(read_i32_be(header, BASE_SEQUENCE_AT))
        self.is_transactional = attributes & TRANSACTIONAL_BIT != 0
        self.is_control = attributes & CONTROL_BIT != 0
        self.log_append_time_ms = log_append_time_ms
        self.is_rebuilt = is_rebuilt

    def renew_append_time(self, now_ms: i64) -> None:
        """Under LogAppendTime, replace the time of the validation, so that the log's times do not run backwards."""
        if self.log_append_time_ms != NO_TIMESTAMP_MS:
            self.log_append_time_ms = now_ms
            self.max_timestamp_ms = now_ms
            _set_max_timestamp(self.buffer, now_ms)


def is_slow_to_validate(records: memoryview, rules: ProduceRules) -> bool:
    """Return whether `validate_produced` would change the batch's codec, and the batch may have many bytes."""
    if rules.codec is None or len(records) < HEADER_BYTES:
        return False
    source = records[ATTRIBUTES_AT + 1] & CODEC_BITS
    factor = _DEFAULT_LEVEL_FACTOR if rules.has_default_level else 1
    return source != rules.codec and (source != _NONE or len(records) > factor * _QUICK_REBUILD_BYTES)


def has_transactional_batch(records: bytes | bytearray | memoryview) -> bool:
    """Return whether a partition's first batch is transactional.

    Raises `CorruptMessage` for an invalid length or magic, which fails the entire request.
    """
    front = bytes(records[: ATTRIBUTES_AT + 2])
    if size_from_front(front, len(records)) < 0 or front[MAGIC_AT] != CURRENT_MAGIC:
        return False
    return front[ATTRIBUTES_AT + 1] & TRANSACTIONAL_BIT != 0


def check_request(view: memoryview, is_zstd_allowed: bool) -> i64:
    """Return the size of the one batch of magic 2 that a Produce request may carry for a partition.

    What follows it is ignored when it is too short to be a batch. Raises `InvalidRecord`, `CorruptMessage` and, for
    zstd before Produce version 7 (KIP-110), `UnsupportedCompressionType`.
    """
    return _check_one_batch(view, bytes(view[: ATTRIBUTES_AT + 2]), is_zstd_allowed)


def _check_one_batch(view: memoryview, front: bytes, is_zstd_allowed: bool) -> i64:
    """Like `check_request`, given a copy of the first bytes."""
    size = size_from_front(front, len(view))
    if size < 0:
        raise InvalidRecord("the request has no complete record batch for the partition")
    if front[MAGIC_AT] != CURRENT_MAGIC:
        raise InvalidRecord("the request has records of an older format than record batches (magic 2)")
    if not is_zstd_allowed and front[ATTRIBUTES_AT + 1] & CODEC_BITS == _ZSTD:
        raise UnsupportedCompressionType("zstd needs version 7 of Produce")
    if size < len(view) and next_batch_size(view, size) >= 0:
        raise InvalidRecord("the request has more than one record batch for the partition")
    return size


def _check_coordinator_batch(view: memoryview) -> i64:
    """Return the size of a coordinator's single batch, which must be intact."""
    batches = list(split_any(view))
    if not all(batch.is_crc_valid() for batch in batches):
        raise CorruptMessage("a record batch fails its checksum")
    if len(batches) != 1 or batches[0].magic != CURRENT_MAGIC:
        raise InvalidRecord(f"expected one record batch of magic 2, found {len(batches)} batches")
    return batches[0].size_in_bytes


def validate_produced(
    records: bytearray | memoryview,
    rules: ProduceRules,
    now_ms: i64,
    *,
    origin: AppendOrigin = AppendOrigin.CLIENT,
    is_zstd_allowed: bool = True,
    inflate_limit: int | None = None,
) -> ValidatedBatch:
    """Validate a batch for the leader's log and finalize all fields but the base offset and leader epoch.

    `records` is modified in place. `origin` is CLIENT or COORDINATOR. Raises `CorruptMessage`, `MessageTooLarge`,
    `InvalidRecord` or `UnsupportedCompressionType`; for individual records, `RecordValidationFailed` with the code of
    `InvalidRecord` or `InvalidTimestamp`.
    """
    view = records if isinstance(records, memoryview) else memoryview(records)
    is_client = origin is _CLIENT
    batch = _copy_out(view, rules)
    size = _check_one_batch(view, batch, is_zstd_allowed) if is_client else _check_coordinator_batch(view)
    if size != len(view):
        view = view[:size]
        batch = _copy_out(view, rules)
    if size < HEADER_BYTES:
        raise CorruptMessage(f"record batch of {size} bytes is shorter than its header ({HEADER_BYTES})")
    if is_client and read_i64_be(batch, BASE_OFFSET_AT) != 0:
        raise InvalidRecord(f"a produced batch must have base offset 0, not {read_i64_be(batch, BASE_OFFSET_AT)}")
    _check_size(size, rules)
    if crc32c(view[ATTRIBUTES_AT:]) != i64(read_i32_be(batch, CRC_AT)) & 0xFFFFFFFF:
        raise CorruptMessage("a record batch fails its checksum")
    _check_header(view, batch, is_client)
    limit = rules.max_inflated_bytes if inflate_limit is None else min(inflate_limit, rules.max_inflated_bytes)
    return _validate_records(view, batch, rules, now_ms, limit)


def _copy_out(view: memoryview, rules: ProduceRules) -> bytes:
    """Copy the batch to `bytes`, which is faster to index; only the header if its records are not read from there."""
    size = len(view)
    if size > rules.max_message_bytes or (size > _SMALL_BATCH_BYTES and view[ATTRIBUTES_AT + 1] & CODEC_BITS):
        return view[:HEADER_BYTES].tobytes()
    return view.tobytes()


def _check_size(size: i64, rules: ProduceRules) -> None:
    if size > rules.max_message_bytes:
        raise MessageTooLarge(f"the batch has {size} bytes, but max.message.bytes is {rules.max_message_bytes}")


def _check_header(view: memoryview, header: bytes, is_client: bool) -> None:
    """Check that the header fields are consistent."""
    count = i64(read_i32_be(header, RECORD_COUNT_AT))
    if count < 0:
        raise InvalidRecord(f"invalid record count {count} (expected at least 1)")
    if not is_client:
        marker_of(RecordBatch(view))
        return
    last_offset_delta = i64(read_i32_be(header, LAST_OFFSET_DELTA_AT))
    if count == 0 or last_offset_delta != count - 1:
        raise InvalidRecord(f"a batch of {count} records cannot have the last offset delta {last_offset_delta}")
    if i64(read_i16_be(header, ATTRIBUTES_AT)) & CONTROL_BIT:
        raise InvalidRecord("clients may not write control batches")
    if read_i64_be(header, PRODUCER_ID_AT) > NO_PRODUCER_ID and i64(read_i32_be(header, BASE_SEQUENCE_AT)) < 0:
        raise InvalidRecord(f"producer {read_i64_be(header, PRODUCER_ID_AT)} sent a batch without a sequence number")


def _validate_records(
    view: memoryview, batch: bytes, rules: ProduceRules, now_ms: i64, inflate_limit: int
) -> ValidatedBatch:
    attributes = i64(read_i16_be(batch, ATTRIBUTES_AT))
    source: i64 = attributes & CODEC_BITS
    target: i64 = source if rules.codec is None else int(rules.codec)
    if source == _NONE and attributes & CONTROL_BIT:
        target = _NONE  # control batches are never compressed
    payload, records_at = batch, i64(RECORDS_AT)
    if source != _NONE:
        payload, records_at = _inflate(source, view, inflate_limit), 0
    count = i64(read_i32_be(batch, RECORD_COUNT_AT))
    walk = walk_records(payload, count, read_i64_be(batch, BASE_TIMESTAMP_AT), records_at)
    if source != _NONE and walk.largest_bytes > rules.max_record_bytes:
        raise InvalidRecord(
            f"a record of {walk.largest_bytes} bytes exceeds the topic's limit of {rules.max_record_bytes}"
        )
    if attributes & TIMESTAMP_TYPE_BIT:
        _spread_append_time(walk, batch)
    if _may_violate_rules(walk, attributes, rules, now_ms):
        is_marked: bool = attributes & TIMESTAMP_TYPE_BIT != 0
        records = records_without_headers(RecordCursor(RecordBatch(batch), payload[records_at:]))
        check_each_record(records, rules, int(now_ms), is_marked_append_time=is_marked)
    if source != target:
        return _rebuild(payload[records_at:], batch, Codec.of(target), rules, now_ms)
    if source != _NONE and (walk.misplaced_count or read_i64_be(batch, BASE_OFFSET_AT) != 0):
        raise InvalidRecord("the offsets in the batch do not count up from 0")
    return _finish_in_place(view, batch, walk, rules, now_ms)


def _inflate(codec: i64, view: memoryview, limit_bytes: int) -> bytes:
    try:
        return inflate(int(codec), view[RECORDS_AT:], limit_bytes)
    except DecompressionLimitExceeded:  # producers split a batch on this error, and drop it on `InvalidRecord`
        raise MessageTooLarge(f"the batch decompresses to more than {limit_bytes} bytes") from None


def _spread_append_time(walk: RecordWalk, header: bytes) -> None:
    """All records of a batch marked LogAppendTime have the header's maximum as their time."""
    append_time = read_i64_be(header, MAX_TIMESTAMP_AT)
    walk.max_timestamp = append_time
    walk.min_timestamp = append_time


def _may_violate_rules(walk: RecordWalk, attributes: i64, rules: ProduceRules, now_ms: i64) -> bool:
    """Return whether the records must be checked individually for key or timestamp violations."""
    if rules.is_compacted and walk.keyless_count:
        return True
    if rules.is_append_time:
        return attributes & TIMESTAMP_TYPE_BIT != 0
    if walk.min_timestamp < 0:  # absent, or so extreme that differences overflow
        return True
    return walk.max_timestamp - now_ms > rules.after_max_ms or now_ms - walk.min_timestamp > rules.before_max_ms


def _finish_in_place(
    view: memoryview, header: bytes, walk: RecordWalk, rules: ProduceRules, now_ms: i64
) -> ValidatedBatch:
    """Set the timestamp type from the topic and the maximum timestamp from the records.

    The header and checksum are rewritten only on a change, which also clears reserved attribute bits.
    """
    max_timestamp: i64 = now_ms if rules.is_append_time else walk.max_timestamp
    if max_timestamp < NO_TIMESTAMP_MS:
        max_timestamp = NO_TIMESTAMP_MS
    attributes = i64(read_i16_be(header, ATTRIBUTES_AT))
    is_marked: bool = attributes & TIMESTAMP_TYPE_BIT != 0
    if is_marked != rules.is_append_time or read_i64_be(header, MAX_TIMESTAMP_AT) != max_timestamp:
        wanted = TIMESTAMP_TYPE_BIT if rules.is_append_time else 0
        attributes = attributes & KNOWN_ATTRIBUTE_BITS & ~TIMESTAMP_TYPE_BIT | wanted
        _ATTRIBUTES.pack_into(view, ATTRIBUTES_AT, attributes)
        _set_max_timestamp(view, max_timestamp)
    return ValidatedBatch(
        view,
        header,
        max_timestamp_ms=max_timestamp,
        max_timestamp_offset_delta=(
            walk.first_offset_delta if rules.is_append_time else walk.max_timestamp_offset_delta
        ),
        log_append_time_ms=now_ms if rules.is_append_time else NO_TIMESTAMP_MS,
        is_rebuilt=False,
    )


def _set_max_timestamp(view: memoryview, timestamp: i64) -> None:
    """Change the header's maximum timestamp, and compute the checksum again."""
    _TIMESTAMP.pack_into(view, MAX_TIMESTAMP_AT, timestamp)
    _CRC.pack_into(view, CRC_AT, crc32c(view[ATTRIBUTES_AT:]))


def _check_producer(header: bytes) -> None:
    """Reject inconsistent producer fields, on which Kafka's batch builder fails without an error code."""
    attributes = i64(read_i16_be(header, ATTRIBUTES_AT))
    if read_i64_be(header, PRODUCER_ID_AT) == NO_PRODUCER_ID:
        if attributes & TRANSACTIONAL_BIT:
            raise InvalidRecord("a transactional batch needs a producer id")
        return
    if read_i16_be(header, PRODUCER_EPOCH_AT) == NO_PRODUCER_EPOCH:
        raise InvalidRecord("a batch with a producer id needs a producer epoch")
    if read_i32_be(header, BASE_SEQUENCE_AT) < 0 and not attributes & CONTROL_BIT:
        raise InvalidRecord("a batch with a producer id needs a sequence number")


def _rebuild(payload: bytes, header: bytes, codec: Codec, rules: ProduceRules, now_ms: i64) -> ValidatedBatch:
    """Re-encode the records with the topic's codec and consecutive offsets from 0."""
    _check_producer(header)
    attributes = i64(read_i16_be(header, ATTRIBUTES_AT))
    builder = BatchBuilder(
        codec=codec,
        level=rules.level if rules.level is not None else DEFAULT_LEVELS.get(codec),
        timestamp_type=TimestampType.LOG_APPEND_TIME if rules.is_append_time else TimestampType.CREATE_TIME,
        producer_id=read_i64_be(header, PRODUCER_ID_AT),
        producer_epoch=read_i16_be(header, PRODUCER_EPOCH_AT),
        base_sequence=read_i32_be(header, BASE_SEQUENCE_AT),
        is_transactional=attributes & TRANSACTIONAL_BIT != 0,
        is_control=attributes & CONTROL_BIT != 0,
    )
    max_timestamp: i64 = NO_TIMESTAMP_MS
    max_offset_delta: i64 = 0
    cursor = RecordCursor(RecordBatch(header), payload)
    while cursor.advance():
        share_gil()  # this may be a thread, for which the event loop would otherwise wait until the last record
        record = cursor.decode()
        if record.timestamp < NO_TIMESTAMP_MS:
            raise InvalidRecord(f"invalid record timestamp {record.timestamp}")
        offset_delta = builder.append(record.timestamp, record.key, record.value, record.headers)
        if record.timestamp > max_timestamp:
            max_timestamp = record.timestamp
            max_offset_delta = offset_delta
    if rules.is_append_time:
        max_timestamp = now_ms
        max_offset_delta = 0
        builder.set_append_time(now_ms)
    view = memoryview(bytearray(builder.build()))
    _check_size(len(view), rules)
    return ValidatedBatch(
        view,
        bytes(view[:HEADER_BYTES]),
        max_timestamp_ms=max_timestamp,
        max_timestamp_offset_delta=max_offset_delta,
        log_append_time_ms=now_ms if rules.is_append_time else NO_TIMESTAMP_MS,
        is_rebuilt=True,
    )
