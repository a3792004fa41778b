"""Loads one partition's files into a `PartitionLog`, recovering them after an unclean shutdown.

`_run_passes` lists the passes in order. Writers maintain these invariants, and the passes restore them:

* Segments are named after their base offset and do not overlap. The last one is active.
* After a clean shutdown only the end of the last segment is read. Otherwise batches are validated from the segment
  with the last flushed batch on, or from a later resume point (see `resume_points`).
* Invalid bytes are a torn tail, which is truncated, only if the crash explains them (see `crash`).
  Anything else raises `CorruptLog` and leaves the segments as they are.
* Indexes are derived data, rebuilt if missing, truncated, corrupt or from another segment. The loss of a transaction
  index alone cannot be detected.
* Producer snapshot N holds the state at offset N. The latest valid one is loaded and later batches are replayed.
* `leader-epoch-checkpoint` is truncated if it is ahead of the log, extended from the validated batches if it lags, and
  rebuilt from all batches if it is missing or corrupt.
* The log start offset is the larger of the first base offset and the one in `log-start-offset-checkpoint`.
* `.deleted` files are obsolete. `.cleaned` and `.tmp` files are incomplete, and their originals exist.
* After a failed flush, the affected segments are rewritten first (see `failure_marker`).
* A `.log.swap` is complete and durable, and replaces the segments in its offset range (see `swap`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import NamedTuple

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.storage.flush.failure_marker import mark_failed_flush, write_again, write_file_again
from ottla.storage.fs.file_cache import OpenFiles
from ottla.storage.fs.file_names import (
    CORRUPT_MARKER,
    LOG_SUFFIX,
    PARTITION_METADATA,
    RESUME_POINTS,
    file_offsets,
    log_directory_of,
)
from ottla.storage.fs.files import FileSystem
from ottla.storage.log import derived, tail
from ottla.storage.log.boundaries import ends_early, find_lost_marker
from ottla.storage.log.context import LogContext
from ottla.storage.log.corruption import CorruptLog, clear_marker
from ottla.storage.log.leader_epochs import EpochEntry
from ottla.storage.log.loading import LoadingLog, LoadPoint, find_files, write_if_space
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.producer_state import ProducerStates
from ottla.storage.log.replay import replay_segment
from ottla.storage.log.resume_points import ResumePoint, ResumeWriter, read_resume_point
from ottla.storage.log.scan import NO_FOLLOWING
from ottla.storage.log.segment import Segment, format_offset


class _Scope(NamedTuple):
    """Recovery validates the segments from `segment_index` on, except batches before `resume`. It trusts the rest."""

    segment_index: int
    resume: ResumePoint | None = None
    is_synced: bool = False
    """True if it is all on disk already, and its indexes may stay in memory."""


def load_log(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    point: LoadPoint,
    producer_expiration_ms: int,
    open_files: OpenFiles | None = None,
) -> PartitionLog:
    """Open a partition's directory, which may be empty. Raises `CorruptLog` or another `KafkaStorageError`.

    A recovery thread must pass its own `open_files`; call `PartitionLog.share_files` afterwards.
    """
    return next(
        filter(None, load_in_steps(context, partition, directory, config, point, producer_expiration_ms, open_files))
    )


def load_in_steps(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    point: LoadPoint,
    producer_expiration_ms: int,
    open_files: OpenFiles | None = None,
) -> Iterator[PartitionLog | None]:
    """Like `load_log`, but yield None between steps, and last the log. Dropping it earlier is as safe as a kill."""
    producers = ProducerStates(producer_expiration_ms)
    log = LoadingLog(context, open_files or context.open_files, partition, directory, config, point, producers)
    try:
        opened = yield from _run_passes(log)
    except (OSError, KafkaError, GeneratorExit) as error:
        for segment in log.segments:
            segment.retire()
        if isinstance(error, GeneratorExit):
            raise
        error_type = KafkaStorageError if isinstance(error, OSError) else CorruptLog
        raise error_type(f"{partition} in {directory} cannot be opened: {error}") from error
    yield opened


def bytes_to_validate(filesystem: FileSystem, directory: str, recovery_point: int) -> int:
    """Return the size of the segments that recovery would read. Raises `OSError`."""
    size_bytes = 0
    names = filesystem.list(directory)
    for base_offset in reversed(file_offsets(names, LOG_SUFFIX)):
        size_bytes += filesystem.size(f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}")
        if base_offset < recovery_point and CORRUPT_MARKER not in names:
            break
    return size_bytes


def _run_passes(log: LoadingLog) -> Generator[None, None, PartitionLog]:
    yield from find_files(log)
    yield
    scope = _choose_scope(log)
    _load_trusted(log, scope)
    yield
    stored_epochs = log.epochs.entries
    _validate(log, scope)
    unsynced_offset = _sync_validated(log, scope, stored_epochs)
    _check_trusted_boundaries(log, scope)
    is_reset = _settle_end(log)
    return _open(log, scope, unsynced_offset, is_reset=is_reset)


# ---- choosing what to validate


def _choose_scope(log: LoadingLog) -> _Scope:
    if not log.last_run.needs_validation:
        return _Scope(len(log.segments))
    # A segment that ends at the recovery point counts too: only the flush after its roll syncs its indexes.
    segment_index = log.segment_index_of(log.recovery_point - 1)
    resume = _find_resume_point(log, log.segments[segment_index:])
    if resume is not None:
        segment_index = log.segment_index_of(resume.base_offset)
    # The active segment's indexes may stay in memory, as in normal operation. Those of other segments may not.
    return _Scope(segment_index, resume, is_synced=log.last_run.is_synced and segment_index == len(log.segments) - 1)


def _find_resume_point(log: LoadingLog, unsynced: list[Segment]) -> ResumePoint | None:
    if not _uses_resume_points(log) or RESUME_POINTS not in log.names:
        return None
    resume = read_resume_point(log.filesystem, log.directory)
    return resume if resume is not None and any(map(resume.describes, unsynced)) else None


def _uses_resume_points(log: LoadingLog) -> bool:
    """False for the logs that are validated in full."""
    return log.partition.topic != METADATA_TOPIC and not log.last_run.was_corrupt


# ---- loading the trusted segments


def _load_trusted(log: LoadingLog, scope: _Scope) -> None:
    """Bring the derived state up to the start of the scope."""
    if log.segments:
        log.producers.begin_recovery(log.context.clock)
    derived.load_epochs(log)
    if log.segments and not log.last_run.needs_validation:
        _find_end(log, log.segments[-1])
    derived.rebuild_missing_indexes(log, scope.segment_index)
    if scope.resume is None:
        derived.load_producers(log, log.producers, scope.segment_index)
    derived.rebuild_corrupt_txn_indexes(log, scope.segment_index)


def _find_end(log: LoadingLog, active: Segment) -> None:
    """Find the active segment's end by reading the batch headers from its last index entry on."""
    try:
        active.load_indexes()
        end = active.offset_index.lookup(active.offset_index.last_offset).position
        for span in active.batches_from(end):
            active.next_offset = max(active.next_offset, span.last_offset + 1)
            end = span.position + span.size_bytes
        if end < active.size_bytes:
            active.size_bytes = end
            active.has_torn_end = active.is_full = True
        first = next(active.batches_from(0), None)
    except KafkaStorageError as error:
        raise log.corrupt(f"{active.file.path}: {error}") from error
    if first is not None:
        active.rolling_timestamp_ms = first.max_timestamp_ms


# ---- validating


def _validate(log: LoadingLog, scope: _Scope) -> None:
    """Replay the scope's batches, truncate a torn tail, and write the derived files."""
    may_lack_batches = log.last_run.was_corrupt
    for segment_index in range(scope.segment_index, len(log.segments)):
        segment = log.segments[segment_index]
        resume = scope.resume if segment_index == scope.segment_index else None
        may_lack_batches |= _validate_segment(log, segment_index, resume)
        if segment is log.segments[-1]:  # possibly because the later ones were just removed
            if not scope.is_synced or log.truncated_bytes:
                write_if_space(segment.store_indexes)
            return
        segment.store_indexes()
        if may_lack_batches:
            derived.replace_snapshot(log, log.segments[segment_index + 1].base_offset)


def _validate_segment(log: LoadingLog, segment_index: int, resume: ResumePoint | None) -> bool:
    """Replay one segment and deal with its end. Returns True if offsets are missing before the next one."""
    segment, later = log.segments[segment_index], log.segments[segment_index + 1 :]
    size_bytes, following = segment.size_bytes, later[0].base_offset if later else NO_FOLLOWING
    replay_segment(segment, log.producers, log.epochs, following, resume)
    if later:
        derived.drop_compacted_transactions(log, log.producers, segment_index + 1, following)
    has_gap = bool(later) and segment.next_offset < following
    if segment.size_bytes == size_bytes:
        if has_gap:
            tail.check_gap(log, segment, later)
    elif later and not has_gap:  # only padding
        tail.trim(log, segment)
    else:
        tail.truncate(log, segment, later)
    return has_gap


# ---- syncing


def _sync_validated(log: LoadingLog, scope: _Scope, stored_epochs: list[EpochEntry]) -> int | None:
    """Make the validated records durable. Returns the offset from which that is left to the log's next flush.

    That a record can be read does not show that it is on disk. After a kill, it may be only in the page cache:

    * The process may have died before its fsync. Syncing the segment is then enough.
    * The fsync may have failed, and the process died before it could record that. Linux then treats the pages as clean,
      so another fsync would succeed without writing them. Such records are *in doubt*, and must first be written again.

    An idempotent producer that got no response sends those records again. The log recognizes the duplicate, and
    acknowledges it without an append. If the records were not durable by then, a power cut would lose them.
    """
    validated = log.segments[scope.segment_index :]
    if not validated:
        return None
    end_offset = validated[-1].next_offset

    # The records have been synced if startup has synced the whole volume, or if the recovery point covers them all.
    # A truncation has changed the files since, so it needs a sync in either case.
    was_synced = scope.is_synced or end_offset <= log.recovery_point
    is_on_disk = was_synced and not log.truncated_bytes

    # Only records above the durable offset can be in doubt. They matter only if the log promises durable appends.
    certain_offset = max(log.durable_offset, log.log_start_offset)
    is_in_doubt = (
        log.last_run.may_hide_failed_fsync and log.context.syncs(log.partition) and end_offset > certain_offset
    )
    if is_in_doubt:
        _write_again_from(log, certain_offset, scope.resume)
        if not is_on_disk:
            # The segments are synced below, so a retry of these records will be acknowledged without a flush.
            # The file with the topic id was also written again, and so it cannot wait for that flush either.
            with suppress(FileNotFoundError):
                log.filesystem.sync_file(f"{log.directory}/{PARTITION_METADATA}")

    # Validation has rebuilt the transaction indexes and may have changed the epochs. No earlier sync covers that.
    has_rebuilt_txn_index = any(len(segment.txn_index) for segment in validated)
    if not is_on_disk or has_rebuilt_txn_index:
        _sync_segments(log, validated)
    if not is_on_disk or log.epochs.entries != stored_epochs:
        log.write_epochs(log.epochs.store)

    if is_in_doubt and is_on_disk:
        # These records were written again after the sync of the volume. After a crash this can apply to thousands of
        # logs, and syncing each one here would block all clients. The next flush does it, and retries wait for that.
        return certain_offset
    return None


def _write_again_from(log: LoadingLog, offset: int, resume: ResumePoint | None) -> None:
    """Write the topic id and the validated records from `offset` on again, so that the next fsync covers them."""
    write_file_again(log.filesystem, f"{log.directory}/{PARTITION_METADATA}")
    for segment in log.segments[log.segment_index_of(max(offset, resume.base_offset if resume else 0)) :]:
        if segment.next_offset > offset:
            start = max(segment.position_from(offset), _skipped_bytes(segment, resume))
            write_again(segment.file.get(), start, segment.size_bytes)


def _skipped_bytes(segment: Segment, resume: ResumePoint | None) -> int:
    return resume.prefix.size_bytes if resume is not None and resume.base_offset == segment.base_offset else 0


def _sync_segments(log: LoadingLog, segments: list[Segment]) -> None:
    """Sync segments, their indexes and their names: a killed process may have left them only in the page cache."""
    for segment in segments:
        file = segment.file.get()
        try:
            segment.file.sync(file)
        except OSError:
            mark_failed_flush(log.filesystem, log.directory, segments[0].base_offset)
            raise
    for segment in segments:
        if segment is not log.segments[-1] or write_if_space(segment.txn_index.store):
            segment.txn_index.sync()
        derived.sync_indexes(log, segment)
    for path in _directory_and_parent(log):
        log.filesystem.sync_directory(path)


def _directory_and_parent(log: LoadingLog) -> list[str]:
    return [log.directory, log_directory_of(log.directory)]


# ---- checking the trusted segments' boundaries


def _check_trusted_boundaries(log: LoadingLog, scope: _Scope) -> None:
    """Look for lost transaction markers after each trusted segment, unless that is unlikely to be needed."""
    if not log.has_lost_segment and (log.config.is_compacted or not _has_used_transactions(log)):
        return
    for segment_index, segment in enumerate(log.segments[:-1][: scope.segment_index]):
        if ends_early(log.filesystem, segment):
            producers = derived.replay_alone(log, segment_index)
            derived.drop_compacted_transactions(log, producers, segment_index + 1, segment.next_offset)
            if problem := find_lost_marker(log.filesystem, log.directory, producers, segment.next_offset):
                raise log.corrupt(problem)


def _has_used_transactions(log: LoadingLog) -> bool:
    return any(len(segment.txn_index) for segment in log.segments) or any(
        state.coordinator_epoch >= 0 or state.current_txn_first_offset is not None for state in log.producers
    )


# ---- settling the end


def _settle_end(log: LoadingLog) -> bool:
    """Make the log reach its start offset and its durable offset, and remove the derived state beyond its end.

    Returns True if it had to restart with a new segment.
    """
    if log.segments and log.segments[-1].has_torn_end:
        tail.accept_torn_end(log, log.segments[-1])
    is_reset = not log.segments or log.segments[-1].next_offset < log.log_start_offset
    if is_reset:
        _restart_empty(log)
    active = log.segments[-1]
    if len(active.offset_index):  # corruption may have made the offsets decrease
        active.next_offset = max(active.next_offset, active.offset_index.last_offset + 1)
    if active.next_offset < log.durable_offset:
        tail.skip_lost_end(log, active)
        _sync_segments(log, [active])
    if log.last_run.was_corrupt:
        clear_marker(log.filesystem, log.directory)
    derived.truncate_epochs(log, active.next_offset)
    derived.remove_stray_snapshots(log, active.next_offset)
    return is_reset


def _restart_empty(log: LoadingLog) -> None:
    """Replace all segments with an empty one at the log start offset."""
    log.remove_segments(log.segments)
    log.producers.clear()
    segment = log.new_segment(log.log_start_offset)
    segment.create(log.config)
    log.segments = [segment]


# ---- opening


def _open(log: LoadingLog, scope: _Scope, unsynced_offset: int | None, *, is_reset: bool) -> PartitionLog:
    """Build the log, and tell it what its first flush must make up for."""
    opened = PartitionLog(
        log.context,
        log.partition,
        log.directory,
        log.config,
        segments=log.segments,
        log_start_offset=max(log.log_start_offset, log.segments[0].base_offset),
        log_end_offset=log.segments[-1].next_offset,
        epochs=log.epochs,
        producers=log.producers,
    )
    opened.truncated_bytes = log.truncated_bytes
    if unsynced_offset is not None:
        opened.note_unsynced_from(unsynced_offset)
    opened.pending_flush.has_epoch = log.has_unwritten_epochs
    if is_reset or not opened.size_bytes:  # an earlier attempt may have created the segment
        opened.pending_flush.add_created((), _directory_and_parent(log))
    if _uses_resume_points(log):
        opened.resume_writer = _new_resume_writer(log, scope.resume)
    return opened


def _new_resume_writer(log: LoadingLog, resume: ResumePoint | None) -> ResumeWriter:
    active = log.segments[-1]
    path = active.path if RESUME_POINTS in log.names else None
    writer = ResumeWriter(log.filesystem, path, _skipped_bytes(active, resume))
    if log.last_run.needs_validation:  # what was just validated and synced need not be read again
        writer.take(active, log.producers)
        writer.store(log.directory)
    return writer
