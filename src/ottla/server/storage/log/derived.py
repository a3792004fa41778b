"""Loads or rebuilds the derived state of the segments that recovery trusts: leader epochs, indexes and producers.

The segments that it validates get theirs from `replay`. Functions raise `OSError`, and `KafkaError` for corruption.
"""

import logging
from functools import partial
from typing import Final

from ottla.common.records.batch import HEADER_BYTES, RecordBatch
from ottla.errors import KafkaError
from ottla.server.storage.fs.file_names import OFFSET_INDEX_SUFFIX, SNAPSHOT_SUFFIX, TIME_INDEX_SUFFIX, file_offsets
from ottla.server.storage.log.boundaries import skip_deleted_batches
from ottla.server.storage.log.loading import LoadingLog, write_if_space
from ottla.server.storage.log.producer_state import CorruptSnapshot, ProducerStates, decode_snapshot, encode_snapshot
from ottla.server.storage.log.replay import replay_batch
from ottla.server.storage.log.scan import Defect
from ottla.server.storage.log.segment import CURRENT_MAGIC, Segment
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint

_NEVER_MS: Final = 2**63 - 1

_log = logging.getLogger(__name__)

# ---- leader epochs


def load_epochs(log: LoadingLog) -> None:
    """Read the leader epochs, or rebuild them from all batches if their file is missing or corrupt."""
    try:
        log.epochs.load()
    except CorruptCheckpoint as error:
        _log.warning("%s; rebuilding it from the log", error)
    else:
        if log.epochs.entries or not any(segment.size_bytes for segment in log.segments):
            return
    try:
        for segment in log.segments:
            _replay_epochs(log, segment)
    except KafkaError as error:
        _log.warning("%s: leader epochs were only partly rebuilt: %s", log.partition, error)
    log.epochs.truncate_from_start(log.log_start_offset)  # as the trim did, which a repair relies on
    log.write_epochs(log.epochs.store)


def _replay_epochs(log: LoadingLog, segment: Segment) -> None:
    file = segment.file.get()
    for span in segment.batches_from(0):
        if span.magic >= CURRENT_MAGIC:
            batch = RecordBatch(file.pread(HEADER_BYTES, span.position))
            if batch.partition_leader_epoch > log.epochs.latest_epoch:
                log.epochs.replay(batch.partition_leader_epoch, batch.base_offset)


def truncate_epochs(log: LoadingLog, end_offset: int) -> None:
    log.write_epochs(partial(log.epochs.truncate_from_end, end_offset))


# ---- indexes


def rebuild_missing_indexes(log: LoadingLog, count: int) -> None:
    """Rebuild the missing indexes of the first `count` segments."""
    for segment_index, segment in enumerate(log.segments[:count]):
        if not all(log.has_file(segment.base_offset, suffix) for suffix in (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX)):
            if not len(segment.txn_index):  # it may have been deleted with the other indexes
                _rebuild_txn_index(log, segment_index)
            else:  # a killed broker may have rebuilt it, and its name must be durable before the offset index exists
                log.filesystem.sync_directory(log.directory)
            segment.load_indexes()
            sync_indexes(log, segment)


def rebuild_corrupt_txn_indexes(log: LoadingLog, count: int) -> None:
    """Rebuild the corrupt transaction indexes of the first `count` segments."""
    for segment_index in map(log.segments.index, log.corrupt_txn_indexes):
        if segment_index < count:
            _rebuild_txn_index(log, segment_index)


def _rebuild_txn_index(log: LoadingLog, segment_index: int) -> None:
    segment = log.segments[segment_index]
    segment.txn_index.clear()
    replay_alone(log, segment_index, indexed=segment)
    segment.txn_index.replace()


def sync_indexes(log: LoadingLog, segment: Segment) -> None:
    """Sync rebuilt indexes, which the next startup trusts."""
    for path in segment.take_unsynced_indexes():
        log.filesystem.sync_file(path)


# ---- producers


def load_producers(log: LoadingLog, producers: ProducerStates, segment_index: int) -> None:
    """Restore producer state up to the segment at `segment_index`, from a snapshot and the batches after it."""
    earlier = log.segments[:segment_index]
    first_offset = log.segments[0].base_offset if log.segments else 0
    end_offset = earlier[-1].next_offset if earlier else first_offset
    from_offset = _load_snapshot(log, producers, first_offset, end_offset)
    for segment in earlier:
        if segment.next_offset > from_offset:
            _replay_producers(log, producers, segment, from_offset, None)
    if any(from_offset < segment.base_offset for segment in log.segments[: segment_index + 1]):  # may be compacted
        drop_compacted_transactions(log, producers, segment_index, end_offset)


def replay_alone(log: LoadingLog, segment_index: int, *, indexed: Segment | None = None) -> ProducerStates:
    """Return the producer state after one segment, leaving the log's own alone. `indexed` receives its aborts."""
    producers, segment = ProducerStates(_NEVER_MS), log.segments[segment_index]
    load_producers(log, producers, segment_index)
    _replay_producers(log, producers, segment, segment.base_offset, indexed)
    return producers


def drop_compacted_transactions(log: LoadingLog, producers: ProducerStates, count: int, following: int) -> None:
    """Apply `skip_deleted_batches` to the state after the first `count` segments, which end at `following`."""
    if producers.has_transactions:
        skip_deleted_batches(log.filesystem, log.directory, producers, log.segments[:count], following)


def _replay_producers(
    log: LoadingLog, producers: ProducerStates, segment: Segment, from_offset: int, indexed: Segment | None
) -> None:
    file = segment.file.get()
    for span in segment.batches_from(segment.position_from(from_offset)):
        if span.magic >= CURRENT_MAGIC:
            batch = RecordBatch(file.pread(span.size_bytes, span.position))
            if batch.has_producer_id and not batch.is_crc_valid():  # it could turn an abort into a commit
                raise log.corrupt(f"{segment.file.path}, byte {span.position}: {Defect.CHECKSUM.value}")
            replay_batch(producers, indexed, batch)


def _load_snapshot(log: LoadingLog, producers: ProducerStates, first_offset: int, end_offset: int) -> int:
    """Load the latest valid snapshot up to `end_offset` and return its offset, or else 0. Deletes corrupt ones."""
    for offset in reversed(file_offsets(log.names, SNAPSHOT_SUFFIX)):
        if first_offset <= offset <= end_offset:  # an earlier one would miss the markers of deleted segments
            path = log.path(offset, SNAPSHOT_SUFFIX)
            try:
                states = decode_snapshot(log.filesystem.read(path))
            except CorruptSnapshot as error:
                _log.warning("deleting %s: %s", path, error)
                log.remove_file(offset, SNAPSHOT_SUFFIX)
            else:
                producers.load(states, log.context.clock.wall_ms())
                return offset
    return 0


def has_corrupt_snapshot(log: LoadingLog, offset: int) -> bool:
    if not log.has_file(offset, SNAPSHOT_SUFFIX):
        return False
    try:
        decode_snapshot(log.filesystem.read(log.path(offset, SNAPSHOT_SUFFIX)))
    except CorruptSnapshot:
        return True
    return False


def replace_snapshot(log: LoadingLog, offset: int) -> None:
    """The old snapshot may cover lost batches, so that a later startup would take their retries for duplicates."""
    path = log.path(offset, SNAPSHOT_SUFFIX)
    if not write_if_space(partial(log.filesystem.replace, path, bytes(encode_snapshot(log.producers)))):
        log.filesystem.remove(path)


def remove_stray_snapshots(log: LoadingLog, end_offset: int) -> None:
    """Delete all snapshots but the latest up to `end_offset` and the earlier ones at segment boundaries."""
    offsets = file_offsets(log.names, SNAPSHOT_SUFFIX)
    newest = max((offset for offset in offsets if offset <= end_offset), default=0)
    kept = {segment.base_offset for segment in log.segments}
    # A crash during a roll or a shutdown can tear the latest. After a clean shutdown, it has been loaded already.
    if newest not in kept and not (log.last_run.needs_validation and has_corrupt_snapshot(log, newest)):
        kept.add(newest)
    for offset in offsets:
        if offset > end_offset or offset not in kept:
            log.remove_file(offset, SNAPSHOT_SUFFIX)
