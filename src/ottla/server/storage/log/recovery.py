"""Loads one partition's files into a `PartitionLog`, and recovers them after a crash.

A log is a directory of *segments*, which are files of batches, named after their first offset. Appends go to the last,
*active* segment, until the log *rolls* to a new one. The other files are *derived* from the segments, and can be
rebuilt: the indexes, the leader epochs, and the producer snapshots, which hold each producer's sequence numbers.

A crash can leave half a batch at the end of the log, and derived files that do not match the segments. Recovery must
mend both without losing an acknowledged record. To read the whole log would take too long, so a running broker notes a
*recovery point* in a checkpoint file from time to time. Below that offset, the records are known to be on disk.

## One ordinary recovery

A log has the segments 0, 100 and 200, and its recovery point is 150. The power fails while the batch at offset 230 is
being written. `_run_passes` then takes these steps:

1. It finds the files, and compares them with the *inventory*, which lists the segments that the log must have.
2. It chooses the *scope*, which is the part of the log that must be read. That is segment 100, which contains the
   recovery point, and segment 200. Segment 0 is *trusted*: its batches are not checked.
3. It loads the derived state as of offset 100, such as the producer snapshot of that offset.
4. It *validates* the scope: it checks each batch, and rebuilds the derived state from it. The batch at 230 is
   incomplete. Such a *torn tail* was never made durable, so it is truncated.
5. It syncs segments 100 and 200, so that the records which the log is about to serve survive the next power cut.
6. It checks that no transaction marker was lost at the end of a trusted segment.
7. It removes the derived state beyond offset 230, and opens the log. The next record gets the offset 230.

## Other cases

* After a clean shutdown the scope is empty. Only the end of the active segment is read, to find the next offset.
* A segment can hold 1 GiB. So flushes also store *resume points*, which are copies of the derived state in the middle
  of the active segment. If there is one in the scope, validation starts there (`resume_points.py`).
* Invalid bytes are truncated only if the crash explains them, as it does for an incomplete last batch. It does not
  explain an invalid batch at offset 120, which was on disk. Recovery then raises `CorruptLog`, leaves the segments as
  they are, and flags the log as corrupt. A flagged log is validated in full. `crash.py` has all the rules.
* Records can also become durable in the journal, without a sync of their segment. The *durable offset* is the recovery
  point, or the end of the log's records in the journal if that is higher. Both say that the records below them must
  exist. But only the recovery point says that their indexes are right too, so only it decides the scope.
* If records below the durable offset are missing, the log opens with a *gap* at which reads fail (`gaps.py`). If they
  were its newest records, it also takes no writes. Nothing fills the gap, so that the files can be put back.
* If many logs need recovery, startup first syncs the whole *volume* (file system) with one call. Step 5 then has little
  or nothing left to do. `_sync_validated` explains when.

## What happens to each kind of file

* An index is rebuilt if it is missing, truncated, corrupt or from another segment. Only `ottla storage verify` notices
  the loss of a transaction index, because many segments have none.
* The producer snapshot N holds the state at offset N. The latest valid one is loaded, and later batches are replayed.
* `leader-epoch-checkpoint` is truncated if it is ahead of the log, extended from the validated batches if it lags, and
  rebuilt from all batches if it is missing or corrupt.
* The log starts at its first segment, or at the offset in `log-start-offset-checkpoint` if that is higher.
* `.deleted` files are obsolete. `.cleaned` and `.tmp` files are incomplete, and their originals exist.
* A `.log.swap` is a complete result of compaction, and replaces the segments in its offset range (`swap.py`).
* If the log is flagged for a failed flush, the affected segments are first copied to new files (`failure_marker.py`).
"""

from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.server.storage.flush.failure_marker import mark_failed_flush, write_again, write_file_again
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import (
    CORRUPT_MARKER,
    LOG_SUFFIX,
    PARTITION_METADATA,
    RESUME_POINTS,
    SNAPSHOT_SUFFIX,
    file_offsets,
    log_directory_of,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log import derived, tail
from ottla.server.storage.log.boundaries import ends_early, find_lost_marker
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import CorruptLog, clear_marker
from ottla.server.storage.log.gaps import LOSS_REMEDY, Gaps
from ottla.server.storage.log.inventory import Damage
from ottla.server.storage.log.inventory_writer import InventoryWriter
from ottla.server.storage.log.leader_epochs import EpochEntry
from ottla.server.storage.log.loading import LoadingLog, LoadPoint, find_files, write_if_space
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.replay import replay_segment
from ottla.server.storage.log.resume_points import ResumePoint, ResumeWriter, read_resume_point
from ottla.server.storage.log.scan import NO_FOLLOWING, SegmentScanner
from ottla.server.storage.log.segment import Segment, format_offset


class _Scope(NamedTuple):
    """The part of a log that recovery validates. Everything before it is trusted."""

    segment_index: int
    """The first segment to validate, as an index into `log.segments`. All later segments are validated too."""
    resume: ResumePoint | None = None
    """If set, the batches of that first segment are validated only from this resume point on."""
    is_covered_by_volume_sync: bool = False
    """True if startup has synced the whole volume, and the scope is only the active segment.

    The segment's records then need no sync of their own. Its rebuilt indexes need not be written either, because a
    running log also keeps the indexes of its active segment in memory.
    """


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
    steps = load_in_steps(context, partition, directory, config, point, producer_expiration_ms, open_files)
    return next(filter(None, steps))  # skips the None that is yielded between steps


def load_in_steps(
    context: LogContext,
    partition: TopicPartition,
    directory: str,
    config: LogConfig,
    point: LoadPoint,
    producer_expiration_ms: int,
    open_files: OpenFiles | None = None,
) -> Iterator[PartitionLog | None]:
    """Like `load_log`, but in steps. The generator yields None between two steps, and finally yields the opened log.

    The caller may close the generator before its end. The files are then as a kill at that moment would leave them.
    """
    producers = ProducerStates(producer_expiration_ms)
    log = LoadingLog(context, open_files or context.open_files, partition, directory, config, point, producers)
    try:
        opened = yield from _run_passes(log)
    except (OSError, KafkaError, GeneratorExit) as error:
        for segment in log.segments:
            segment.retire()  # closes its file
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
            break  # this segment begins the scope, unless the log is flagged as corrupt and so is read in full
    return size_bytes


def _run_passes(log: LoadingLog) -> Generator[None, None, PartitionLog]:
    """Take the steps that the top of the module lists. Other work may run at each `yield`."""
    yield from find_files(log)
    yield
    scope = _choose_scope(log)
    _load_trusted(log, scope)
    yield
    stored_epochs = log.epochs.entries  # to see afterwards whether validation has changed them
    _validate(log, scope)
    next_flush_from = _sync_validated(log, scope, stored_epochs)
    _check_trusted_boundaries(log, scope)
    is_reset = _settle_end(log)
    return _open(log, scope, next_flush_from, is_reset=is_reset)


# ---- choosing what to validate


def _choose_scope(log: LoadingLog) -> _Scope:
    if not log.last_run.needs_validation:
        return _Scope(len(log.segments))  # after a clean shutdown, the scope is empty

    # Start at the segment with the last record below the recovery point. Suppose that the recovery point is 200, and
    # that the log has just rolled from segment 100 to segment 200. The indexes of segment 100 are synced only by the
    # flush after that roll, which may not have happened. So segment 100 must be validated too.
    last_synced_offset = log.recovery_point - 1
    segment_index = log.segment_index_of(last_synced_offset)
    resume = _find_resume_point(log, log.segments[segment_index:])
    if resume is not None:
        segment_index = log.segment_index_of(resume.base_offset)

    # The indexes of an earlier segment must be written and synced, and no earlier sync of the volume covers that.
    is_only_active = segment_index == len(log.segments) - 1
    return _Scope(segment_index, resume, is_covered_by_volume_sync=log.last_run.is_synced and is_only_active)


def _find_resume_point(log: LoadingLog, segments: list[Segment]) -> ResumePoint | None:
    """Return the log's latest resume point, if it still matches one of these segments."""
    if not _uses_resume_points(log) or RESUME_POINTS not in log.names:
        return None
    resume = read_resume_point(log.filesystem, log.directory)
    if resume is not None and any(resume.describes(segment) for segment in segments):
        return resume
    return None


def _uses_resume_points(log: LoadingLog) -> bool:
    """Return False for the metadata log and for a log that is flagged as corrupt. Recovery skips no batch of those."""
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
    if scope.resume is None:  # a resume point brings its own producer state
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
        if end < active.size_bytes:  # an incomplete batch despite the clean shutdown, which `_settle_end` judges
            active.size_bytes = end
            active.has_torn_end = active.is_full = True
        first = next(active.batches_from(0), None)
    except KafkaStorageError as error:
        raise log.corrupt(f"{active.file.path}: {error}") from error
    if first is not None:
        active.rolling_timestamp_ms = first.max_timestamp_ms


# ---- validating


def _validate(log: LoadingLog, scope: _Scope) -> None:
    """Validate the scope's batches, truncate a torn tail, and write the derived files."""
    may_lack_batches = log.last_run.was_corrupt
    for segment_index in range(scope.segment_index, len(log.segments)):
        segment = log.segments[segment_index]
        resume = scope.resume if segment_index == scope.segment_index else None
        has_gap = _recover_segment(log, segment_index, resume)
        if has_gap:
            may_lack_batches = True
        if segment is log.segments[-1]:  # it may have become the last one just now, by a truncation
            if not scope.is_covered_by_volume_sync or log.truncated_bytes:
                write_if_space(segment.store_indexes)
            return
        segment.store_indexes()
        # The producer snapshot after this segment may list batches that the log no longer has. A later startup would
        # load it, take a producer's retry of such a batch for a duplicate, and not append that batch. And a crash
        # during the roll may have torn the snapshot, which is the only copy once retention has deleted this segment.
        next_base_offset = log.segments[segment_index + 1].base_offset
        if may_lack_batches or derived.has_corrupt_snapshot(log, next_base_offset):
            derived.replace_snapshot(log, next_base_offset)


def _recover_segment(log: LoadingLog, segment_index: int, resume: ResumePoint | None) -> bool:
    """Validate one segment, and deal with any invalid bytes at its end.

    Returns whether there is a *gap*: offsets that are missing between its valid batches and the next segment.
    """
    segment = log.segments[segment_index]
    later = log.segments[segment_index + 1 :]
    next_base_offset = later[0].base_offset if later else NO_FOLLOWING

    # The replay stops at the first invalid batch. It lowers `segment.size_bytes` to there, but leaves the file alone.
    file_bytes = segment.size_bytes
    replay_segment(segment, log.producers, log.epochs, next_base_offset, resume)
    if later:
        derived.drop_compacted_transactions(log, log.producers, segment_index + 1, next_base_offset)
    is_cut_short = bool(later) and any(loss.start == segment.next_offset for loss in log.losses)  # a known loss
    has_invalid_bytes = segment.size_bytes != file_bytes and not is_cut_short
    has_gap = bool(later) and segment.next_offset < next_base_offset

    if not has_invalid_bytes:
        if has_gap:  # compaction leaves gaps too, so this need not be a loss
            tail.check_gap(log, segment, later)
    elif later and not has_gap:
        # No offset is missing, so the invalid bytes held no record. Kafka leaves such padding if it has preallocated
        # the file. Cut off only those bytes, and keep the later segments.
        tail.trim(log, segment)
    else:
        # Remove the invalid bytes and all later segments, or raise `CorruptLog` if the crash does not explain them.
        tail.truncate(log, segment, later)
    return has_gap


# ---- syncing


def _sync_validated(log: LoadingLog, scope: _Scope, stored_epochs: list[EpochEntry]) -> int | None:
    """Make the validated records durable, or leave that to the log's next flush.

    Returns None, or the offset from which the records are left to that flush.

    That a record can be read does not show that it is on disk. After a kill, it may be only in the page cache. Its
    producer got no response, and sends it again. The log recognizes the duplicate, and acknowledges it without an
    append. If the record were still not on disk, a power cut would now lose an acknowledged record.

    Two independent questions decide what must be done:

    1. Has a sync of these records already returned successfully? If not, the segments are synced here.
    2. Can a sync be believed? An earlier fsync may have failed, and the process may have died before it could record
       that. Linux then treats the pages as written, so every later sync succeeds without writing them. Records to which
       this may have happened are *in doubt*. They must be written again, and only a sync after that counts.

    | Already synced | Records in doubt | What is done |
    | --- | --- | --- |
    | No | No | Sync, as after a power cut |
    | No | Yes | Write them again and sync, as after a kill in the middle of a flush |
    | Yes | No | Nothing |
    | Yes | Yes | Write them again, and leave the sync to the next flush |
    """
    validated = log.segments[scope.segment_index :]
    if not validated:
        return None
    end_offset = validated[-1].next_offset

    # Question 1. A truncation has changed the files after any earlier sync, so it always needs a new one.
    was_synced = scope.is_covered_by_volume_sync or end_offset <= log.recovery_point
    is_already_synced = was_synced and not log.truncated_bytes

    # Question 2. The records below the durable offset are safe, and those below the log's start are deleted. The doubt
    # matters only if this log promises that acknowledged records are on disk, which is what `syncs` tells.
    doubt_start = max(log.durable_offset, log.log_start_offset)
    has_records_in_doubt = (
        log.last_run.may_hide_failed_fsync and log.context.syncs(log.partition) and end_offset > doubt_start
    )
    if has_records_in_doubt:
        _write_again_from(log, doubt_start, scope.resume)
        if not is_already_synced:
            # `_write_again_from` has also written the file with the topic id. The log may acknowledge a retry as soon
            # as it is open, before any flush. So that file must be synced now, like the segments.
            with suppress(FileNotFoundError):
                log.filesystem.sync_file(f"{log.directory}/{PARTITION_METADATA}")

    # Validation has rebuilt the transaction indexes, and may have changed the epochs. No earlier sync covers those, so
    # they are stored in every row of the table.
    has_rebuilt_txn_index = any(len(segment.txn_index) for segment in validated)
    if not is_already_synced or has_rebuilt_txn_index:
        _sync_segments(log, validated)
    if not is_already_synced or log.epochs.entries != stored_epochs:
        log.write_epochs(log.epochs.store)

    if is_already_synced and has_records_in_doubt:
        # The volume was synced before these records were written again, so they need one more sync. After a crash this
        # can apply to thousands of logs, and syncing each one here would block all clients. So the log's next flush
        # does it, and a producer's retry of these records waits for that flush.
        return doubt_start
    return None


def _write_again_from(log: LoadingLog, offset: int, resume: ResumePoint | None) -> None:
    """Write the topic id and the validated records from `offset` on again, so that the next fsync covers them."""
    write_file_again(log.filesystem, f"{log.directory}/{PARTITION_METADATA}")
    # A resume point says that a flush has covered the batches before it, so those batches are left out.
    first_offset = offset if resume is None else max(offset, resume.base_offset)
    first_index = log.segment_index_of(first_offset)
    for segment in log.segments[first_index:]:
        if segment.next_offset > offset:
            start = max(segment.position_from(offset), _bytes_before_resume_point(segment, resume))
            write_again(segment.file.get(), start, segment.size_bytes)


def _bytes_before_resume_point(segment: Segment, resume: ResumePoint | None) -> int:
    """Return the resume point's position in this segment's file, or 0 if the point is not in this segment."""
    if resume is not None and resume.base_offset == segment.base_offset:
        return resume.prefix.size_bytes
    return 0


def _sync_segments(log: LoadingLog, segments: list[Segment]) -> None:
    """Sync segments, their indexes and their names: a killed process may have left them only in the page cache."""
    for segment in segments:
        file = segment.file.get()
        try:
            segment.file.sync(file)
        except OSError:
            # A second fsync would succeed without writing, so flag the log for the next attempt to open it.
            mark_failed_flush(log.filesystem, log.directory, segments[0].base_offset)
            raise
    for segment in segments:
        is_txn_index_stored = True  # `_validate` has stored it, unless this is the active segment
        if segment is log.segments[-1]:
            # On a full disk, the active segment's transaction index stays in memory, so that the log can open and
            # retention can free space. That is safe, because the recovery after another crash rebuilds this index.
            is_txn_index_stored = write_if_space(segment.txn_index.store)
        if is_txn_index_stored:
            segment.txn_index.sync()
        derived.sync_indexes(log, segment)
    for segment in segments[1:]:  # the flush after the roll would have synced the producer snapshot at its start
        if log.has_file(segment.base_offset, SNAPSHOT_SUFFIX):
            with suppress(FileNotFoundError):  # on a full disk, `_validate` removes an outdated one
                log.filesystem.sync_file(log.path(segment.base_offset, SNAPSHOT_SUFFIX))
    for path in _directory_and_parent(log):
        log.filesystem.sync_directory(path)


def _directory_and_parent(log: LoadingLog) -> list[str]:
    """Return the directories to sync so that the names of the log's files, and of the log itself, are durable."""
    return [log.directory, log_directory_of(log.directory)]


# ---- checking the trusted segments' boundaries


def _check_trusted_boundaries(log: LoadingLog, scope: _Scope) -> None:
    """Raise `CorruptLog` if a transaction marker was lost between a trusted segment and the next segment.

    Without the marker that aborted a transaction, the producer's next commit would commit the aborted records too.
    """
    # Unless a segment is known to be missing, skip the logs in which the search is unlikely to find anything. In a
    # compacted log gaps are normal, and a log without transactions has no markers.
    if not log.has_lost_segment and (log.config.is_compacted or not _has_used_transactions(log)):
        return
    inactive = log.segments[:-1]
    trusted = inactive[: scope.segment_index]
    for segment_index, segment in enumerate(trusted):
        if ends_early(log.filesystem, segment):
            producers = derived.replay_alone(log, segment_index)
            derived.drop_compacted_transactions(log, producers, segment_index + 1, segment.next_offset)
            if problem := find_lost_marker(log.filesystem, log.directory, producers, segment.next_offset):
                raise log.corrupt(problem)


def _has_used_transactions(log: LoadingLog) -> bool:
    has_aborted_transaction = any(len(segment.txn_index) for segment in log.segments)
    if has_aborted_transaction:
        return True
    # A producer has a coordinator epoch once a marker was written for it, and a first offset in an open transaction.
    return any(state.coordinator_epoch >= 0 or state.current_txn_first_offset is not None for state in log.producers)


# ---- settling the end


def _settle_end(log: LoadingLog) -> bool:
    """Decide the offset that the next record gets, and remove the derived state beyond that offset.

    That offset must not be below the log's start offset or its durable offset, or offsets would be used twice.

    Returns True if the log has been *reset*: it had no segment that reaches its start offset, and got an empty one.
    """
    if log.segments and log.segments[-1].has_torn_end:
        tail.accept_torn_end(log, log.segments[-1])
    is_reset = not log.segments or log.segments[-1].next_offset < log.log_start_offset
    if is_reset and log.log_start_offset < log.durable_offset:
        raise log.corrupt(f"all records below offset {log.durable_offset} are missing")
    if is_reset:
        _restart_empty(log)
    active = log.segments[-1]
    if len(active.offset_index):  # corruption may have put the last batch's offset below that of an earlier batch
        active.next_offset = max(active.next_offset, active.offset_index.last_offset + 1)
    if active.next_offset < log.durable_offset:
        tail.note_lost_end(log, active)
    if log.losses and log.partition.topic.startswith("__"):  # a coordinator reads its segments directly, and needs all
        raise log.corrupt(f"the records from offset {log.losses[0].start} are missing")
    if log.last_run.was_corrupt:
        clear_marker(log.filesystem, log.directory)  # the whole log has now passed validation
    # Lost records keep their epochs. By those, a repair tells whether a backup has the same records at their offsets.
    derived.truncate_epochs(log, max(active.next_offset, log.durable_offset))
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


def _open(log: LoadingLog, scope: _Scope, next_flush_from: int | None, *, is_reset: bool) -> PartitionLog:
    """Build the log, and tell it what recovery has left to its first flush."""
    first_offset = min([log.segments[0].base_offset, *(loss.start for loss in log.losses)])
    opened = PartitionLog(
        log.context,
        log.partition,
        log.directory,
        log.config,
        segments=log.segments,
        log_start_offset=max(log.log_start_offset, first_offset),
        log_end_offset=max(log.segments[-1].next_offset, log.durable_offset),
        epochs=log.epochs,
        producers=log.producers,
    )
    opened.truncated_bytes = log.truncated_bytes
    if next_flush_from is not None:
        opened.note_unsynced_from(next_flush_from)
    opened.pending_flush.has_epoch = log.has_unwritten_epochs  # the disk was too full for the file of leader epochs
    # A new segment's name is durable only once its directory is synced. `_settle_end` may have created the segment just
    # now. An empty log's segment may also come from an earlier attempt to open the log, which ended before that sync.
    if is_reset or not opened.size_bytes:
        opened.pending_flush.add_created(files=(), directories=_directory_and_parent(log))
    if _uses_resume_points(log):
        opened.resume_writer = _new_resume_writer(log, scope.resume, is_synced=next_flush_from is None)
    if log.partition.topic != METADATA_TOPIC:
        _restore_gaps(log, opened)
        _attach_inventory(log, opened)
    return opened


def _restore_gaps(log: LoadingLog, opened: PartitionLog) -> None:
    """Have the log refuse the offsets that are lost, and those that the scrubber had found damaged."""
    if log.losses:
        has_lost_end = opened.active.next_offset < opened.log_end_offset
        opened.gaps = Gaps(log.context.health, log.partition)
        opened.gaps.report_losses(log.losses, log.directory, refuses_writes=has_lost_end)
        if has_lost_end:
            opened.refuse_appends(KafkaStorageError(f"{log.partition} has lost its newest records: {LOSS_REMEDY}"))
    for base_offset, damage in groupby(log.inventory.damage, key=lambda one: one.base_offset):
        segment = opened.segment_at(base_offset)
        opened.note_damage(base_offset, [one for one in damage if _is_still_damaged(segment, one)])


def _is_still_damaged(segment: Segment, damage: Damage) -> bool:
    scanner = SegmentScanner(segment.file.get(), segment.base_offset, NO_FOLLOWING)
    return damage.position < segment.size_bytes and scanner.intact_at(damage.position, damage.start) is None


def _attach_inventory(log: LoadingLog, opened: PartitionLog) -> None:
    """A log with a single segment needs no inventory, because its recovery point says what it must hold."""
    writer = opened.inventory = InventoryWriter(log.filesystem, log.inventory)
    current = writer.describe(opened, opened.flushed_offset)
    if current.losses != log.inventory.losses:  # now, because the journal and orphaned indexes tell of a loss only once
        writer.after_sync(opened, opened.flushed_offset)()
    elif (current.segments, current.damage) != (log.inventory.segments, log.inventory.damage):
        opened.note_outdated_inventory()


def _new_resume_writer(log: LoadingLog, resume: ResumePoint | None, *, is_synced: bool) -> ResumeWriter:
    """Return the object with which the log's flushes will store resume points."""
    active = log.segments[-1]
    path = active.path if RESUME_POINTS in log.names else None
    writer = ResumeWriter(log.filesystem, path, _bytes_before_resume_point(active, resume))
    if log.last_run.needs_validation and is_synced:
        # Store a point now, if one is due, so that the next recovery need not validate the same batches again. If their
        # sync was left to the next flush, that flush stores the point. Otherwise the flush could fail just before a
        # second kill, and the next recovery would trust the point instead of writing those batches again.
        writer.take(active, log.producers)
        writer.store(log.directory)
    return writer
