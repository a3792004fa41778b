"""Which records, batches and markers compaction retains. The rules are Kafka's.

* A record is retained unless the offset map has a later offset for its key.
* A tombstone is retained until its batch's delete horizon, which the first pass sets.
* Aborted records are removed. A marker is retained while records of its transaction may remain, and then until its own
  delete horizon (KIP-534).
* Each producer's last batch is retained, if only as a header, because it stores the sequence.
* So is the last batch of a pass, or consumers of a log without later records would never reach its end.
* Records without a key, written before the topic was compacted, are removed.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final, final

from mypy_extensions import mypyc_attr

from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import ControlType, marker_of
from ottla.common.records.filter import BatchRetention
from ottla.common.records.legacy import LegacyBatch
from ottla.common.records.record import Record
from ottla.errors import InvalidRecord
from ottla.server.storage.cleanup.offset_map import OffsetMap
from ottla.server.storage.log.producer_state import ProducerState
from ottla.server.storage.log.txn_index import AbortedTxn, TransactionIndex

_NEVER_MS: Final = 2**63 - 1


@final
@mypyc_attr(acyclic=True)  # one is built for every producer
class LastRecord:
    """Where a producer's newest data batch ends (None when only markers are known), and its epoch."""

    __slots__ = ("last_data_offset", "producer_epoch")

    def __init__(self, last_data_offset: int | None, producer_epoch: int) -> None:
        self.last_data_offset = last_data_offset
        self.producer_epoch = producer_epoch


def last_records(producers: Iterable[ProducerState]) -> dict[int, LastRecord]:
    """Return the last batch of every active producer."""
    return {state.producer_id: LastRecord(state.last_data_offset, state.producer_epoch) for state in producers}


class CleanedTransactions:
    """Tracks transactions while a log is scanned in offset order."""

    __slots__ = ("_aborted", "_committed", "_observed", "_upcoming", "index")

    def __init__(self, aborted: Iterable[AbortedTxn]) -> None:
        """`aborted` are the transactions with records in the scanned range; their markers may come after it."""
        self.index: TransactionIndex | None = None
        """Receives the aborted transactions whose markers are retained."""
        self._upcoming = deque(sorted(set(aborted), key=lambda txn: txn.first_offset))
        self._aborted: dict[int, AbortedTxn] = {}
        """Aborted transactions whose marker has not been reached, by producer id."""
        self._observed: set[int] = set()
        """The producers in `_aborted` for which a data batch was seen."""
        self._committed: set[int] = set()

    def on_data_batch(self, batch: RecordBatch) -> bool:
        """Process a data batch. Returns True if it belongs to an aborted transaction."""
        self._begin_up_to(batch.last_offset)
        if not batch.is_transactional:
            return False
        if batch.producer_id in self._aborted:
            self._observed.add(batch.producer_id)
            return True
        self._committed.add(batch.producer_id)
        return False

    def on_control_batch(self, batch: RecordBatch) -> bool:
        """Process a control batch. Returns True if no data of its transaction remains."""
        self._begin_up_to(batch.last_offset)
        try:
            marker = marker_of(batch)
        except InvalidRecord:
            return False
        if marker is None:
            return True  # an earlier pass removed its record
        producer_id = batch.producer_id
        if marker.type is not ControlType.ABORT:
            is_empty = producer_id not in self._committed
            self._committed.discard(producer_id)
            return is_empty
        aborted = self._aborted.pop(producer_id, None)
        if aborted is None or producer_id not in self._observed:
            return True
        self._observed.discard(producer_id)
        if self.index is not None:
            self.index.append(aborted)
        return False

    def _begin_up_to(self, offset: int) -> None:
        while self._upcoming and self._upcoming[0].first_offset <= offset:
            txn = self._upcoming.popleft()
            self._aborted.setdefault(txn.producer_id, txn)


class CompactionFilter:
    """The `records.filter.RetentionFilter` of one pass."""

    __slots__ = (
        "_discards",
        "_end_offset",
        "_last_records",
        "_now_ms",
        "_offsets",
        "_transactions",
        "keeps_legacy_tombstones",
        "next_horizon_ms",
    )

    def __init__(
        self,
        offsets: OffsetMap,
        transactions: CleanedTransactions,
        producers: Mapping[int, LastRecord],
        now_ms: int,
        end_offset: int,
    ) -> None:
        self.keeps_legacy_tombstones = True
        """Whether the current segment retains magic 0 and 1 tombstones, which have no delete horizon."""
        self.next_horizon_ms = _NEVER_MS
        """The earliest future delete horizon among retained batches."""
        self._offsets = offsets
        self._transactions = transactions
        self._last_records = producers
        self._now_ms = now_ms
        self._end_offset = end_offset
        self._discards = False

    def check_batch(self, batch: RecordBatch | LegacyBatch) -> tuple[BatchRetention, bool]:
        if isinstance(batch, LegacyBatch):
            self._discards = False
            return BatchRetention.DELETE_EMPTY, False
        horizon_ms = batch.delete_horizon_ms
        if batch.is_control:
            is_empty = self._transactions.on_control_batch(batch)
            self._discards = is_empty and horizon_ms is not None and horizon_ms <= self._now_ms
        else:
            is_empty = False
            self._discards = self._transactions.on_data_batch(batch)
        if batch.next_offset == self._end_offset or (batch.has_producer_id and self._is_producers_last(batch)):
            return BatchRetention.RETAIN_EMPTY, is_empty
        return BatchRetention.DELETE if self._discards else BatchRetention.DELETE_EMPTY, is_empty

    def note_kept(self, batch: RecordBatch) -> None:
        """Track the delete horizon of a retained batch."""
        horizon_ms = batch.delete_horizon_ms
        if horizon_ms is not None and self._now_ms <= horizon_ms < self.next_horizon_ms:
            self.next_horizon_ms = horizon_ms

    def should_retain(self, batch: RecordBatch | LegacyBatch, record: Record) -> bool:
        if self._discards:
            return False
        if isinstance(batch, RecordBatch) and batch.is_control:
            return True
        if record.offset > self._offsets.latest_offset:
            return True
        if record.key is None or record.offset < self._offsets.get(record.key):
            return False
        return record.value is not None or self._keeps_tombstones_of(batch)

    def _keeps_tombstones_of(self, batch: RecordBatch | LegacyBatch) -> bool:
        if isinstance(batch, LegacyBatch):
            return self.keeps_legacy_tombstones
        horizon_ms = batch.delete_horizon_ms
        return horizon_ms is None or self._now_ms < horizon_ms

    def _is_producers_last(self, batch: RecordBatch) -> bool:
        last = self._last_records.get(batch.producer_id)
        if last is None:
            return False
        if last.last_data_offset is not None:
            return batch.last_offset == last.last_data_offset
        return batch.is_control and batch.producer_epoch == last.producer_epoch
