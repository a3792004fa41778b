"""One compaction pass over one log.

The pass is a `worker.SteppedTask`, which `log_compaction` starts, and has one input open at a time. It reads the dirty
section's keys into the offset map until that is full, groups segments up to the segment size, and rewrites each group
through `compaction_filter`. `swap` installs the result.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import CURRENT_MAGIC, MAGIC_AT, RecordBatch
from ottla.common.records.filter import filter_batches, outlines
from ottla.common.records.legacy import LegacyBatch, split_any
from ottla.common.system.system import share_gil
from ottla.errors import KafkaStorageError
from ottla.server.storage.cleanup.compaction_filter import CleanedTransactions, CompactionFilter, last_records
from ottla.server.storage.cleanup.offset_map import OffsetMap
from ottla.server.storage.fs.file_cache import OpenFiles, SegmentFile
from ottla.server.storage.fs.file_names import CLEANED_SUFFIX, LOG_SUFFIX, OFFSET_INDEX_SUFFIX
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.index import MAX_RELATIVE_OFFSET
from ottla.server.storage.log.producer_state import decode_snapshot
from ottla.server.storage.log.segment import LOG_OVERHEAD_BYTES, Segment
from ottla.server.storage.log.txn_index import AbortedTxn, decode_aborted

READ_BYTES = 1 << 20  # not `Final`: the simulation lowers it
STEP_BYTES = 4 << 20  # not `Final`: the simulation lowers it
"""Bytes read before the thread is released for other work."""
_LENGTH_AT: Final = 8
_ANY_SIZE: Final = 2**31 - 1


class InputSegment(NamedTuple):
    """An input segment. `path` has no suffix."""

    base_offset: int
    next_offset: int
    size_bytes: int
    path: str


class CompactionPlan(NamedTuple):
    """The dirty range of a pass: [first_dirty_offset, end_offset)."""

    first_dirty_offset: int
    end_offset: int


class CompactionInput(NamedTuple):
    """All that a pass knows about its log. `aborted` is a transaction index, and `producers` a producer snapshot."""

    directory: str
    config: LogConfig
    plan: CompactionPlan
    sources: list[InputSegment]
    aborted: bytes
    producers: bytearray
    memory_bytes: int
    now_ms: int


class WrittenSegment(NamedTuple):
    """A new segment in `.cleaned` files that are synced. It has the first base offset of those that it replaces."""

    replaced: list[int]
    next_offset: int
    size_bytes: int


class PassProgress(NamedTuple):
    """The result of a step. The last one has a `result`: the first dirty offset and the next delete horizon."""

    io_bytes: int
    written: WrittenSegment | None
    result: tuple[int, int] | None


class Compaction:
    """One pass."""

    __slots__ = (
        "_bytes_read",
        "_bytes_written",
        "_config",
        "_filesystem",
        "_input",
        "_now_ms",
        "_open_input",
        "_open_output",
        "_result",
        "_steps",
    )

    def __init__(self, filesystem: FileSystem, work: CompactionInput) -> None:
        self._filesystem = filesystem
        self._input = work
        self._config = work.config
        self._now_ms = work.now_ms
        self._open_input = OpenFiles(filesystem, limit=1)
        self._open_output = OpenFiles(filesystem, limit=1)
        self._bytes_read = 0
        self._bytes_written = 0
        self._result: tuple[int, int] | None = None
        self._steps = self._run()

    def step(self) -> PassProgress:
        """Continue until `STEP_BYTES` are read, a segment is written or the pass ends.

        Raises `OSError`, or `KafkaStorageError` for a corrupt batch.
        """
        until = self._bytes_read + STEP_BYTES
        written: WrittenSegment | None = None
        while written is None and self._result is None and self._bytes_read < until:
            written = next(self._steps, None)
        return PassProgress(self._bytes_read + self._bytes_written, written, self._result)

    def release(self) -> None:
        """Close the input and an unfinished output segment, and free the offset map."""
        self._open_input.close_idle()
        self._open_output.close_idle()
        self._steps = iter(())

    def _run(self) -> Iterator[WrittenSegment | None]:
        """Yield None after each chunk, and each finished segment."""
        plan, aborted = self._input.plan, decode_aborted(self._input.aborted)
        offsets = OffsetMap(self._input.memory_bytes)
        offsets.latest_offset = plan.first_dirty_offset - 1  # earlier records are already compacted
        yield from self._read_keys(offsets, aborted)
        cleaned_up_to = max(int(offsets.latest_offset) + 1, plan.first_dirty_offset)
        # A full map ends inside a segment. The rest of it is rewritten too, with its transaction index.
        transactions = CleanedTransactions(aborted)
        producers = last_records(decode_snapshot(self._input.producers))
        retention = CompactionFilter(offsets, transactions, producers, self._now_ms, plan.end_offset)
        sources = [source for source in self._input.sources if source.base_offset < cleaned_up_to]
        for group in self._groups(sources):
            yield from self._rewrite(group, retention, transactions)
        self._result = (cleaned_up_to, retention.next_horizon_ms)

    # ---- reading keys

    def _read_keys(self, offsets: OffsetMap, aborted: list[AbortedTxn]) -> Iterator[None]:
        """Fill the offset map from the dirty range. At least one key always fits."""
        start = self._input.plan.first_dirty_offset
        transactions = CleanedTransactions([txn for txn in aborted if txn.last_offset >= start])
        for source in self._input.sources:
            if source.next_offset <= start:
                continue
            for batches in self._chunks(source):
                for batch in batches:
                    if batch.last_offset >= start and not self._put_keys(offsets, batch, start, transactions):
                        return
                yield None
            offsets.reach(source.next_offset - 1)

    def _put_keys(
        self, offsets: OffsetMap, batch: RecordBatch | LegacyBatch, start: int, transactions: CleanedTransactions
    ) -> bool:
        """Add a batch's keys to the map. Returns False if the map filled up."""
        is_data = True
        if isinstance(batch, RecordBatch):
            if batch.is_control:
                transactions.on_control_batch(batch)
                is_data = False
            else:
                is_data = not transactions.on_data_batch(batch)
        if is_data:
            for record in outlines(batch, share_gil):
                if record.key is not None and record.offset >= start:
                    if offsets.is_full:
                        return False
                    offsets.put(record.key, record.offset)
                    offsets.reach(record.offset)
        offsets.reach(batch.last_offset)
        return True

    # ---- rewriting

    def _groups(self, sources: Sequence[InputSegment]) -> Iterator[list[InputSegment]]:
        """Group adjacent segments whose bytes, index entries and offsets fit into one."""
        group: list[InputSegment] = []
        size_bytes = index_bytes = 0
        limit_bytes = self._config.max_segment_bytes
        for source in sources:
            source_index_bytes = self._index_bytes(source)
            if group and (
                size_bytes + source.size_bytes > limit_bytes
                or index_bytes + source_index_bytes > self._config.segment_index_bytes
                or source.next_offset - 1 - group[0].base_offset > MAX_RELATIVE_OFFSET
            ):
                yield group
                group, size_bytes, index_bytes = [], 0, 0
            group.append(source)
            size_bytes += source.size_bytes
            index_bytes += source_index_bytes
        if group:
            yield group

    def _index_bytes(self, source: InputSegment) -> int:
        path = source.path + OFFSET_INDEX_SUFFIX
        return self._filesystem.size(path) * 2 if self._filesystem.exists(path) else 0

    def _rewrite(
        self, group: list[InputSegment], retention: CompactionFilter, transactions: CleanedTransactions
    ) -> Iterator[WrittenSegment | None]:
        new = self._new_segment(group[0].base_offset)
        transactions.index = new.txn_index
        for source in group:
            modified_ms = self._filesystem.modified_ms(source.path + LOG_SUFFIX)
            retention.keeps_legacy_tombstones = modified_ms > self._now_ms - self._config.delete_retention_ms
            for batches in self._chunks(source):
                self._filter(batches, new, retention)
                yield None
        self._finish(new)
        yield WrittenSegment([source.base_offset for source in group], group[-1].next_offset, new.size_bytes)

    def _new_segment(self, base_offset: int) -> Segment:
        """Create an empty `.cleaned` segment, replacing leftovers of an earlier attempt."""
        config = self._config._replace(segment_index_bytes=_ANY_SIZE)  # this segment never rolls
        new = Segment(self._filesystem, self._open_output, self._input.directory, base_offset, config, CLEANED_SUFFIX)
        for path in new.paths():
            self._filesystem.remove(path + CLEANED_SUFFIX)
        new.reset()
        new.file.is_new = True
        return new

    def _filter(self, batches: list[RecordBatch | LegacyBatch], new: Segment, retention: CompactionFilter) -> None:
        config = self._config
        retained = filter_batches(
            batches, retention, now_ms=self._now_ms, delete_retention_ms=config.delete_retention_ms, pause=share_gil
        )
        if retained:
            new.file.get().append(b"".join(retained))
        for kept in retained:
            batch = RecordBatch(kept) if kept[MAGIC_AT] == CURRENT_MAGIC else LegacyBatch(kept)
            new.note_batch(len(kept), batch.last_offset, batch.max_timestamp)
            self._bytes_written += len(kept)
            if isinstance(batch, RecordBatch):
                retention.note_kept(batch)

    def _finish(self, new: Segment) -> None:
        """Write the indexes and sync the new segment."""
        file = new.file.get()
        new.become_inactive()
        file.sync()
        for path in new.paths()[1:]:
            if self._filesystem.exists(path + CLEANED_SUFFIX):
                self._filesystem.sync_file(path + CLEANED_SUFFIX)
        self._open_output.close_idle()

    def _chunks(self, source: InputSegment) -> Iterator[list[RecordBatch | LegacyBatch]]:
        """Yield a segment's validated batches, about `READ_BYTES` at a time. Raises `KafkaStorageError`."""
        # The file stays open between chunks, because a child process must ask the broker to open or close it.
        file = SegmentFile(self._open_input, source.path + LOG_SUFFIX)
        position = 0
        while position < source.size_bytes:
            left_bytes = source.size_bytes - position
            data = file.get().pread(min(READ_BYTES, left_bytes), position)
            batches = list(split_any(data))
            if not batches:  # the next batch is larger than a chunk
                size_bytes = int.from_bytes(data[_LENGTH_AT:LOG_OVERHEAD_BYTES], "big") + LOG_OVERHEAD_BYTES
                batches = list(split_any(file.get().pread(min(size_bytes, left_bytes), position)))
            if not batches:
                raise KafkaStorageError(f"{file.path} is corrupt at position {position}")
            self._check(batches, source, position)
            chunk_bytes = sum(batch.size_in_bytes for batch in batches)
            position += chunk_bytes
            self._bytes_read += chunk_bytes
            yield batches
        file.retire()

    def _check(self, batches: list[RecordBatch | LegacyBatch], source: InputSegment, position: int) -> None:
        for batch in batches:
            is_in_range = source.base_offset <= batch.last_offset < source.next_offset
            if not is_in_range or not batch.is_crc_valid():
                raise KafkaStorageError(
                    f"{source.path}{LOG_SUFFIX}: the batch at offset {batch.base_offset}, after position {position}, "
                    "is corrupt"
                )
