"""The broker's side of a compaction pass: describes a log to a worker, and opens the segments that it has written."""

from typing import NamedTuple

from ottla.common.system.pauses import extend_retention
from ottla.server.storage.cleanup.compaction import (
    Compaction,
    CompactionInput,
    CompactionPlan,
    InputSegment,
    WrittenSegment,
)
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import CLEANED_SUFFIX
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import encode_snapshot
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.worker import Worker


class CleanedGroup(NamedTuple):
    """A new segment, in `.cleaned` files that are synced, and the base offsets of those that it replaces."""

    segment: Segment
    replaced: list[int]


def tombstone_delay_ms(log: PartitionLog, now_ms: int) -> int:
    """Return how much later than their stored horizon tombstones expire, because they have rested in a backup."""
    return extend_retention(log.config.delete_retention_ms, now_ms, log.pauses) - log.config.delete_retention_ms


class LogCompaction:
    """One pass. `step` runs on a thread; everything else on the loop."""

    def __init__(self, log: PartitionLog, worker: Worker, plan: CompactionPlan, memory_bytes: int, now_ms: int) -> None:
        """The log's inactive segments must keep their paths until they are swapped out."""
        self._filesystem = worker.filesystem
        self._directory = log.directory
        self._config = log.config
        sources = [
            InputSegment(segment.base_offset, segment.next_offset, segment.size_bytes, segment.path)
            for segment in log.segments
            if segment.next_offset <= plan.end_offset and segment is not log.active
        ]
        aborted = b"".join([segment.txn_index.encode_from(0) for segment in log.segments])
        producers = encode_snapshot(log.producers)
        # The pass runs with a clock that is set back, so that stored tombstones expire later. Those that it finds first
        # get their usual horizon, because it adds the same time to their retention.
        delay_ms = tombstone_delay_ms(log, now_ms)
        config = log.config._replace(delete_retention_ms=log.config.delete_retention_ms + delay_ms)
        work = CompactionInput(
            log.directory, config, plan, sources, aborted, producers, memory_bytes, now_ms - delay_ms
        )
        input_bytes = sum(source.size_bytes for source in sources) + len(aborted) + len(producers)
        self._task = worker.start(Compaction, work, input_bytes)
        self.io_bytes = 0
        self.result: tuple[int, int] | None = None
        """Once the pass is finished, the first dirty offset and the next delete horizon."""

    def step(self) -> CleanedGroup | None:
        """Do a bounded amount of work, and return a group if one is ready to be swapped in.

        Raises `OSError`, or `KafkaStorageError` for a corrupt batch.
        """
        self.io_bytes, written, self.result = self._task.step()
        return None if written is None else CleanedGroup(self._open(written), written.replaced)

    def _open(self, written: WrittenSegment) -> Segment:
        """The indexes stay in memory, since a swap renames their files while the segment is being read."""
        files, base_offset = self._filesystem, written.replaced[0]
        segment = Segment(files, OpenFiles(files, limit=1), self._directory, base_offset, self._config, CLEANED_SUFFIX)
        segment.size_bytes, segment.next_offset = written.size_bytes, written.next_offset
        segment.offset_index.load()
        segment.time_index.load()
        segment.txn_index.load()
        segment.max_timestamp_ms, segment.offset_of_max_timestamp = segment.time_index.last_entry
        return segment

    def release(self) -> None:
        """Close an unfinished output segment and free the offset map. No step may follow."""
        self._task.release()
