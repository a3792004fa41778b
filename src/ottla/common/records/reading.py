"""Decode fetched log bytes as a consumer does. Shared by the client, `ottla.decode` and the log file tools.

The input starts with the batch that contains the fetch offset. The limit is the high watermark or, under
read_committed, the last stable offset if that is lower.

1. A truncated last batch is ignored without further checks.
2. A batch below the fetch offset is skipped, and one at or above the limit ends the read. Neither is checksummed.
3. Other batches are validated as a unit, checksum first. A corrupt one ends the read; earlier records are kept.
4. Records from the fetch offset to the limit are returned, except control records and, under read_committed,
   aborted records (KIP-98).

`position` follows the last returned record. `next_fetch_offset` follows the last batch read, so that trailing
compacted, aborted or control records are not fetched forever.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Final, final

from librt.strings import read_i32_be

from ottla.common.records.batch import (
    BATCH_LENGTH_AT,
    CURRENT_MAGIC,
    HEADER_BYTES,
    HEADER_TO_MAGIC_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC_AT,
    MIN_LENGTH,
    RecordBatch,
)
from ottla.common.records.control import ControlType, control_type_of
from ottla.common.records.cursor import RecordCursor
from ottla.common.records.legacy import LegacyBatch
from ottla.common.records.record import MIN_TIMESTAMP, Record
from ottla.errors import CorruptMessage, InvalidRecord, KafkaError, UnsupportedCompressionType
from ottla.model import IsolationLevel

NO_LIMIT: Final = (1 << 63) - 1
"""For Fetch responses, which the broker has already limited."""
PIECE_BYTES: Final = 1024 * 1024
"""How much the broker decodes in one step. Each piece of a batch decompresses all of it again, so it is not small."""


class Damage(Enum):
    """Why a batch is unreadable. The values are public error names."""

    CRC = "corrupt_crc"
    RECORD = "corrupt_record"
    BATCH = "corrupt_batch"
    MAGIC = "unsupported_magic"


@dataclass(frozen=True)
class ReadProblem:
    """Why a read ended early. The consumer raises `error`; `base_offset` is -1 if unknown."""

    damage: Damage
    error: KafkaError
    base_offset: int = -1
    next_offset: int = -1

    @property
    def name(self) -> str:
        return self.damage.value


type Batches = list[RecordBatch | LegacyBatch]


def split_readable(buffer: bytes | bytearray | memoryview, *, with_legacy: bool) -> tuple[Batches, ReadProblem | None]:
    """Return the complete batches of `buffer`, and the problem that follows them, if any.

    Truncation is not a problem. Formats before magic 2 are, unless `with_legacy` is set.
    """
    view = memoryview(buffer)
    batches: Batches = []
    position = 0
    while len(view) - position >= LOG_OVERHEAD_BYTES:
        front = bytes(view[position : position + HEADER_TO_MAGIC_BYTES])
        length = int(read_i32_be(front, BATCH_LENGTH_AT))
        end = position + LOG_OVERHEAD_BYTES + length
        if end > len(view):
            break
        if length < MIN_LENGTH:
            return batches, _unreadable(Damage.BATCH, f"invalid record batch length {length}")
        magic = front[MAGIC_AT]
        if magic > CURRENT_MAGIC or (magic < CURRENT_MAGIC and not with_legacy):
            return batches, _unreadable(Damage.MAGIC, f"unsupported record batch magic {magic}")
        piece = view[position:end]
        if magic < CURRENT_MAGIC:
            batches.append(LegacyBatch(piece))
        elif length < HEADER_BYTES - LOG_OVERHEAD_BYTES:
            return batches, _unreadable(Damage.BATCH, f"length {length} is too short for a v2 record batch")
        else:
            batches.append(RecordBatch(piece))
        position = end
    return batches, None


def _unreadable(damage: Damage, text: str) -> ReadProblem:
    return ReadProblem(damage, CorruptMessage(text))


@final
class Aborted:
    """Tracks aborted transactions during a read (KIP-98).

    A producer's records are aborted from the first offset that the broker lists up to the abort marker.
    """

    __slots__ = ("_ahead", "_void")

    def __init__(self, transactions: Sequence[tuple[int, int]]) -> None:
        """Takes pairs of producer id and first offset, in any order."""
        self._ahead = deque(sorted((first_offset, producer_id) for producer_id, first_offset in transactions))
        self._void: set[int] = set()

    def is_void(self, batch: RecordBatch) -> bool:
        """Return whether the batch is aborted. Call for every batch in order, including control batches."""
        if not self._ahead and not self._void:
            return False
        last_offset = batch.last_offset
        while self._ahead and self._ahead[0][0] <= last_offset:
            self._void.add(self._ahead.popleft()[1])
        if batch.is_control:
            markers = batch.decode()
            if markers and control_type_of(markers[0]) is ControlType.ABORT:
                self._void.discard(batch.producer_id)
            return False
        return batch.is_transactional and batch.producer_id in self._void

    def pass_over(self, batch: RecordBatch) -> None:
        """Skip a batch below the fetch offset. It may end a transaction; corruption in it is ignored."""
        with suppress(InvalidRecord, UnsupportedCompressionType):
            self.is_void(batch)


@final
class RecordReader:
    """Decodes batches on demand, by the rules of this module."""

    __slots__ = (
        "_aborted",
        "_batches",
        "_check_crcs",
        "_end",
        "_index",
        "_limit",
        "_piece_bytes",
        "_resume_offset",
        "decoded_bytes",
        "leader_epoch",
        "next_fetch_offset",
        "position",
        "problem",
    )

    def __init__(
        self,
        batches: Sequence[RecordBatch | LegacyBatch],
        fetch_offset: int,
        *,
        end: ReadProblem | None = None,
        limit: int = NO_LIMIT,
        aborted: Aborted | None = None,
        check_crcs: bool = True,
        piece_bytes: int | None = None,
    ) -> None:
        """`end` is the problem after the last batch, if any. Pass `aborted` only under read_committed.

        The broker bounds its work with `piece_bytes`: a batch that decompresses to more is returned in pieces of about
        that size, without headers, and is not validated as a unit.
        """
        self._piece_bytes = piece_bytes
        self._resume_offset: int | None = None  # where the latest piece ended, if not with its batch
        self._batches = batches
        self._index = 0
        self._end = end
        self._limit = limit
        self._aborted = aborted
        self._check_crcs = check_crcs
        self.decoded_bytes = 0
        """With `piece_bytes`, how much has been decompressed so far."""
        self.position = fetch_offset
        self.next_fetch_offset = fetch_offset
        self.leader_epoch = -1
        """The epoch of the last batch read, or -1."""
        self.problem: ReadProblem | None = None
        """Set when `next_records` reaches unreadable data; the offsets do not advance past it."""

    @property
    def batches_passed(self) -> int:
        return self._index

    def next_records(self) -> list[Record]:
        """Return the next batch's visible records; an empty list at the end or after setting `problem`."""
        batches = self._batches
        while self._index < len(batches):
            batch = batches[self._index]
            next_offset = batch.next_offset
            records: list[Record] = []
            if next_offset > self.next_fetch_offset:
                if isinstance(batch, RecordBatch) and batch.base_offset >= self._limit:
                    self._index = len(batches)
                    self._end = None
                    return []
                self.problem = self._problem_of(batch, records)
                if self.problem is not None:
                    return []
            elif self._aborted is not None and isinstance(batch, RecordBatch):
                self._aborted.pass_over(batch)
            if self._resume_offset is None:
                self._index += 1
            else:
                next_offset = self._resume_offset
                self._resume_offset = None
            if isinstance(batch, RecordBatch):
                self.leader_epoch = batch.partition_leader_epoch
            visible = self._within(records)
            self.next_fetch_offset = max(self.next_fetch_offset, min(self._limit, next_offset))
            if visible:
                self.position = int(visible[-1].offset) + 1
                return visible
        self.problem = self._end
        return []

    def _problem_of(self, batch: RecordBatch | LegacyBatch, records: list[Record]) -> ReadProblem | None:
        """Decode a batch's visible records into `records`, ignoring offset bounds; return any problem."""
        if self._check_crcs and not batch.is_crc_valid():
            return _problem(Damage.CRC, CorruptMessage("the batch fails its checksum"), batch)
        try:
            if isinstance(batch, LegacyBatch):
                records += batch.records()
            elif self._aborted is not None and self._aborted.is_void(batch):
                return None
            elif not batch.is_control:
                records += self._decode(batch)
        except UnsupportedCompressionType as unknown:
            return _problem(Damage.BATCH, unknown, batch)
        except InvalidRecord as damaged:
            return _problem(Damage.RECORD, damaged, batch)
        return None

    def _decode(self, batch: RecordBatch) -> list[Record]:
        piece_bytes = self._piece_bytes
        if piece_bytes is None:
            return batch.decode(is_strict=True)
        payload = batch.payload()
        self.decoded_bytes += len(payload)
        if len(payload) <= piece_bytes:
            return batch.decode_payload(payload, is_strict=True)
        cursor = RecordCursor(batch, payload)
        if not cursor.seek(self.next_fetch_offset, MIN_TIMESTAMP):
            return []
        stop = cursor.end + piece_bytes
        records = [cursor.without_headers()]
        while cursor.advance():
            if cursor.end > stop and records[0].offset < cursor.offset <= min(batch.last_offset, self._limit - 1):
                self._resume_offset = int(cursor.offset)
                break
            records.append(cursor.without_headers())
        return records

    def _within(self, records: list[Record]) -> list[Record]:
        """Drop records outside the offset bounds. This is rare, since the bounds are usually batch boundaries."""
        if not records:
            return records
        first_wanted, limit = self.next_fetch_offset, self._limit
        if records[0].offset >= first_wanted and records[-1].offset < limit:
            return records
        return [record for record in records if first_wanted <= record.offset < limit]


def _problem(damage: Damage, error: KafkaError, batch: RecordBatch | LegacyBatch) -> ReadProblem:
    base_offset = batch.base_offset if isinstance(batch, RecordBatch) else batch.last_offset
    return ReadProblem(damage, error, base_offset, batch.next_offset)


@dataclass(frozen=True)
class Decoded:
    """The result of `decode`. `lag` is the number of offsets left below the limit."""

    records: list[Record]
    position: int
    """One past the last record, or the fetch offset without any."""
    lag: int
    next_fetch_offset: int
    """The offset to fetch next: `position`, or higher if only invisible records lie between."""
    problem: ReadProblem | None = None
    """Why the rest is unreadable, or None."""

    @property
    def error(self) -> str | None:
        """`corrupt_crc`, `corrupt_record`, `corrupt_batch`, `unsupported_magic` or None."""
        return None if self.problem is None else self.problem.name


def decode(
    log_bytes: bytes | bytearray | memoryview,
    fetch_offset: int,
    high_watermark: int,
    *,
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    last_stable_offset: int | None = None,
    aborted_transactions: Sequence[tuple[int, int]] = (),
) -> Decoded:
    """Decode a log segment or the records of a Fetch response as a consumer would.

    Args:
        log_bytes: Record batches; the last may be truncated.
        fetch_offset: Records below this offset are skipped.
        high_watermark: Records at or above this offset are not returned.
        last_stable_offset: The limit under `READ_COMMITTED`; the high watermark by default.
        isolation_level: `READ_COMMITTED` hides unstable and aborted records.
        aborted_transactions: Pairs of producer id and first offset, as in a Fetch response.

    Returns:
        The visible records and the next offsets. Corrupt data never raises: it is reported in `problem`.
    """
    limit = high_watermark
    aborted: Aborted | None = None
    if IsolationLevel(isolation_level) is IsolationLevel.READ_COMMITTED:
        aborted = Aborted(aborted_transactions)
        if last_stable_offset is not None:
            limit = min(limit, last_stable_offset)
    batches, end = split_readable(log_bytes, with_legacy=False)
    reader = RecordReader(batches, fetch_offset, end=end, limit=limit, aborted=aborted)
    records: list[Record] = []
    while found := reader.next_records():
        records += found
    return Decoded(records, reader.position, max(0, limit - reader.position), reader.next_fetch_offset, reader.problem)
