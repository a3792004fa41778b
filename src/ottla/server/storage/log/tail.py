"""Where a log in Kafka's format is invalid or too short: gathers the facts for `judge_tail`, and acts on its verdict.

Functions raise `CorruptLog` before they change a segment, and `OSError`.
"""

import logging

from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.builder import empty_batch
from ottla.model import METADATA_TOPIC, NO_TIMESTAMP_MS
from ottla.server.storage.log.boundaries import find_lost_marker
from ottla.server.storage.log.corruption import save_removed
from ottla.server.storage.log.crash import CrashDamage, Remains, TailFacts, TailVerdict, judge_tail
from ottla.server.storage.log.derived import remove_stray_snapshots, truncate_epochs
from ottla.server.storage.log.inventory import Loss
from ottla.server.storage.log.loading import LoadingLog
from ottla.server.storage.log.scan import NO_FOLLOWING, Defect, Intact, Invalid, SegmentScanner
from ottla.server.storage.log.segment import Segment

_log = logging.getLogger(__name__)


def truncate(log: LoadingLog, segment: Segment, later: list[Segment]) -> None:
    """Remove the invalid rest of a segment and all `later` segments, if they are a torn tail."""
    _prepare_truncation(log, segment, later)
    end_offset = _end_of_intact(log, segment, later)
    later_bytes = sum(one.size_bytes for one in later)
    if later:  # first, or another crash would leave them after an undetectable gap
        log.remove_segments(later)
        del log.segments[-len(later) :]
        log.filesystem.sync_directory(log.directory)
    trim(log, segment, later_bytes)
    if segment.next_offset < end_offset:
        _give_up_offsets(log, segment, end_offset)


def trim(log: LoadingLog, segment: Segment, later_bytes: int = 0) -> None:
    """Remove the invalid rest of a segment, unconditionally, and count it together with `later_bytes`."""
    removed = segment.file.get().size() - segment.size_bytes + later_bytes
    segment.trim()
    log.truncated_bytes += removed
    _log.warning("%s: truncated %d bytes at offset %d", log.partition, removed, segment.next_offset)


def check_gap(log: LoadingLog, segment: Segment, later: list[Segment]) -> None:
    """Keep `later` segments from building on lost metadata, or deciding a transaction whose marker was lost."""
    following = later[0].base_offset
    if log.last_run.is_prechecked and following > log.log_start_offset:
        truncate(log, segment, later)
    elif problem := find_lost_marker(log.filesystem, log.directory, log.producers, following):
        if judge_tail(_facts(log, segment, Remains.SHORT, is_followed=True)) is TailVerdict.CORRUPT:
            raise log.corrupt(problem)
        truncate(log, segment, later)


def accept_torn_end(log: LoadingLog, active: Segment) -> None:
    """Handle an incomplete last batch after a clean shutdown. Any next append truncates it."""
    invalid = _prepare_truncation(log, active, [])
    _log.error(
        "%s, byte %d: incomplete batch despite a clean shutdown; ignoring %d bytes",
        active.file.path,
        invalid.position,
        invalid.end - invalid.position,
    )


def note_lost_end(log: LoadingLog, active: Segment) -> None:
    """Handle a log that ends below its durable offset. It stays as it is, so that the missing files can be put back."""
    if judge_tail(_facts(log, active, Remains.SHORT, is_followed=False)) is TailVerdict.CORRUPT:
        raise log.corrupt(
            f"{log.partition} ends at offset {active.next_offset}, below its recovery point {log.durable_offset}"
        )
    earlier = [loss for loss in log.losses if loss.stop <= active.base_offset]
    log.losses = [*earlier, Loss(active.next_offset, log.durable_offset)]


def _facts(
    log: LoadingLog, segment: Segment, remains: Remains, *, is_followed: bool, has_hole: bool = True
) -> TailFacts:
    """Describe the end of a segment's valid batches, up to which the producer state must have been replayed."""
    # The lost records could be a transaction marker, or state that a coordinator needs.
    may_be_needed = bool(log.producers.open_transactions) or log.partition.topic.startswith("__")
    return TailFacts(
        log.last_run.damage,
        remains,
        is_durable=segment.next_offset < log.durable_offset,
        is_followed=is_followed,
        has_hole=has_hole,
        can_serve_rest=not may_be_needed,
    )


def _prepare_truncation(log: LoadingLog, segment: Segment, later: list[Segment]) -> Invalid:
    """Judge what follows the valid part of `segment`, and save it unless it is just an interrupted write."""
    scanner = SegmentScanner(segment.file.get(), segment.base_offset, NO_FOLLOWING)
    invalid = scanner.invalid_at(segment.size_bytes, segment.next_offset)
    is_followed = invalid.end < scanner.size_bytes or bool(later)
    facts = _facts(log, segment, _remains_of(invalid), is_followed=is_followed, has_hole=scanner.has_hole(invalid))
    if judge_tail(facts) is TailVerdict.CORRUPT:
        raise log.corrupt(f"{segment.file.path}, {invalid.description}")
    if facts.is_durable or facts.is_followed or facts.remains is Remains.COMPLETE or not facts.has_hole:
        _save(log, segment, invalid.position)
        for one in later:
            _save(log, one, 0)
    return invalid


def _remains_of(invalid: Invalid) -> Remains:
    if invalid.is_complete_batch:
        return Remains.COMPLETE
    return Remains.SHORT if invalid.defect is Defect.INCOMPLETE else Remains.NOISE


def _save(log: LoadingLog, segment: Segment, position: int) -> None:
    file = segment.file.get()
    if position < file.size():
        path = save_removed(log.filesystem, segment.file.path, file, position, file.size())
        _log.warning("%s: saved the truncated bytes as %s", log.partition, path)


def _end_of_intact(log: LoadingLog, segment: Segment, later: list[Segment]) -> int:
    """Return the offset after the batches beyond a hole. They were acknowledged if the hole is corruption."""
    end_offset = segment.next_offset
    if log.partition.topic == METADATA_TOPIC:  # its recovery point is exact, and it allows no gap
        return end_offset
    for one in (segment, *later):
        scanner = SegmentScanner(one.file.get(), one.base_offset, NO_FOLLOWING)
        for piece in scanner.pieces(segment.size_bytes if one is segment else 0):
            if isinstance(piece, Intact) and segment.can_hold(piece.next_offset - 1):
                end_offset = max(end_offset, piece.next_offset)
    return end_offset


def _give_up_offsets(log: LoadingLog, active: Segment, end_offset: int) -> None:
    """Report the removal of intact batches. After a hole, keep their offsets from being reused.

    A mirror topic does reuse them, for the same records.
    """
    message = (
        f"{log.partition}: offsets {active.next_offset} to {end_offset - 1} were truncated at invalid bytes that "
        "are not known to have been synced before the crash; they are saved in *.removed files"
    )
    remove_stray_snapshots(log, active.next_offset)
    truncate_epochs(log, active.next_offset)
    if log.last_run.damage is CrashDamage.HOLES and not log.config.ottla_mirror:
        _extend(active, end_offset, log.epochs.latest_epoch)
    log.context.health.report(Problem(ProblemKind.TRUNCATION, log.partition, message), _log)


def _extend(active: Segment, end_offset: int, leader_epoch: int) -> None:
    filler = empty_batch(active.next_offset, end_offset - 1, leader_epoch)
    active.trim()
    active.file.get().append(filler)
    active.note_batch(len(filler), end_offset - 1, NO_TIMESTAMP_MS, beyond_limit=True)
