"""`Scan`: finds the values of some keys in one replica of a partition.

It reads uncommitted records too, because the values of aborted and open transactions are stored like any others.
Whatever it cannot read is an error, so that a failed read never passes for an erased key.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable

from ottla.client.requests.results import or_raise
from ottla.client.requests.single_fetch import records_of
from ottla.common.records.batch import RecordBatch
from ottla.common.records.legacy import LegacyBatch, split_any
from ottla.errors import CorruptMessage, OffsetOutOfRange
from ottla.model import EARLIEST_TIMESTAMP, IsolationLevel, TopicId, TopicPartition
from ottla.toolkit.erasure.keys import Keys
from ottla.toolkit.mirror.side import Side


class Scan:
    """What a replica had up to `position`. Its methods raise `KafkaError`."""

    def __init__(
        self, side: Side, partition: TopicPartition, topic_id: TopicId, follower: int | None, start: int
    ) -> None:
        """Without a `follower`, it reads from the leader."""
        self.partition = partition
        self.follower = follower
        self.position = start
        self.values: Counter[bytes] = Counter()
        """The number of values of each wanted key that has any."""
        self.without_tombstone: set[bytes] = set()
        """The keys whose last record is a value."""
        self.max_timestamp_ms = 0
        self._last_value_offsets: dict[bytes, int] = {}
        self._side = side
        self._topic_id = topic_id

    def __str__(self) -> str:
        return str(self.partition) + ("" if self.follower is None else f" on broker {self.follower}")

    async def read_to(self, end: int, keys: Keys, advance: Callable[[int], None]) -> None:
        """Continue up to `end`, and report the number of offsets read to `advance`."""
        async for batch in self._batches(self.position, end):
            self.max_timestamp_ms = max(self.max_timestamp_ms, batch.max_timestamp)
            if not (isinstance(batch, RecordBatch) and batch.is_control):
                self._examine(batch, keys)
            advance(batch.next_offset - self.position)
            self.position = batch.next_offset

    def _examine(self, batch: RecordBatch | LegacyBatch, keys: Keys) -> None:
        for record in batch.records():
            key = record.key
            if key is None:
                continue
            if key not in keys.wanted:
                if record.value is not None:
                    keys.note_other(key)
                continue
            keys.found.add(key)
            if record.value is None:
                self.without_tombstone.discard(key)
            else:
                self.values[key] += 1
                self.without_tombstone.add(key)
                self._last_value_offsets[key] = record.offset

    async def has_values(self) -> bool:
        """Whether any key's last value is still there. Compaction works from the oldest segment to the newest."""
        for offset in sorted(self._last_value_offsets.values(), reverse=True):
            batches = [batch async for batch in self._batches(offset, offset + 1)]
            if any(record.offset == offset for batch in batches for record in batch.records()):
                return True
        return False

    async def _batches(self, offset: int, end: int) -> AsyncIterator[RecordBatch | LegacyBatch]:
        side, partition = self._side, self.partition
        while offset < end:
            try:
                row = await side.fetch(
                    partition, self._topic_id, offset, IsolationLevel.READ_UNCOMMITTED, follower=self.follower
                )
            except OffsetOutOfRange:
                log_start = or_raise((await side.offsets([partition], EARLIEST_TIMESTAMP))[partition])
                if log_start <= offset:
                    raise
                offset = log_start
                continue
            if not records_of(row):
                return
            batches = [batch for batch in split_any(records_of(row)) if batch.next_offset > offset]
            if not batches:
                raise CorruptMessage(f"{self} returns no complete batch at offset {offset}")
            for batch in batches:
                if offset >= end:
                    return
                if not batch.is_crc_valid():
                    raise CorruptMessage(f"{self} cannot be searched: the batch at offset {offset} fails its checksum")
                yield batch
                offset = batch.next_offset
