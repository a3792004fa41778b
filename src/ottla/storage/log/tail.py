"""Decides whether recovery may cut off the end of a log, or has found corruption. See docs/design/storage.md."""

from __future__ import annotations

import logging
from enum import Enum, auto

from ottla.health import Problem, ProblemKind
from ottla.model import METADATA_TOPIC, NO_TIMESTAMP_MS, TopicPartition
from ottla.records.builder import empty_batch
from ottla.storage.log.context import LogContext
from ottla.storage.log.corruption import CorruptLog, mark_corrupt, save_removed
from ottla.storage.log.producer_state import ProducerStates
from ottla.storage.log.scan import NO_FOLLOWING, Intact, Invalid, SegmentScanner, Shape
from ottla.storage.log.segment import Segment

_log = logging.getLogger(__name__)


class Damage(Enum):
    """What the crash can have done above the durable offset, besides leaving an incomplete last batch."""

    NONE = auto()
    HOLES = auto()
    """Unsynced sectors may be zeros, and unsynced files too short."""
    ANY = auto()
    """After a failed fsync, and in Kafka's directories, which are recovered as Kafka would."""


class TailPolicy:
    """Judges one log. `producers` is its state at the place in question. All methods raise `OSError`."""

    def __init__(
        self,
        context: LogContext,
        partition: TopicPartition,
        directory: str,
        producers: ProducerStates,
        durable_offset: int,
        damage: Damage,
    ) -> None:
        self._context = context
        self._partition = partition
        self._directory = directory
        self._producers = producers
        self._durable_offset = durable_offset
        self._damage = damage

    def prepare_truncation(self, segment: Segment, later: list[Segment]) -> Invalid:
        """Raise `CorruptLog` unless everything after the valid part of `segment` may be removed.

        Saves those bytes unless they are just an interrupted write.
        """
        scanner = SegmentScanner(segment.file.get(), segment.base_offset, NO_FOLLOWING)
        invalid = scanner.invalid_at(segment.size_bytes, segment.next_offset)
        has_batches = invalid.is_complete_batch or invalid.end < scanner.size_bytes or bool(later)
        was_durable = segment.next_offset < self._durable_offset
        if was_durable:
            is_allowed = invalid.shape is Shape.INCOMPLETE and not later and self._can_skip_offsets
        elif self._damage is Damage.HOLES and has_batches:
            is_allowed = invalid.shape is Shape.INCOMPLETE or scanner.has_hole(invalid)
        else:
            is_allowed = self._damage is Damage.ANY or not has_batches
        if not is_allowed:
            raise self.corrupt(f"{segment.file.path}, {invalid.description}")
        if has_batches or was_durable or (invalid.shape is Shape.NOISE and not scanner.has_hole(invalid)):
            self._save(segment, invalid.position)
            for one in later:
                self._save(one, 0)
        return invalid

    def explains_loss_from(self, offset: int) -> bool:
        """True if the crash can have removed whole batches from this offset on."""
        return self._damage is not Damage.NONE and offset >= self._durable_offset

    def end_of_intact(self, segment: Segment, later: list[Segment]) -> int:
        """Return the offset after the batches beyond a hole. They were acknowledged if the hole is corruption."""
        end_offset = segment.next_offset
        for one in (segment, *later) if self._partition.topic != METADATA_TOPIC else ():
            scanner = SegmentScanner(one.file.get(), one.base_offset, NO_FOLLOWING)
            for piece in scanner.pieces(segment.size_bytes if one is segment else 0):
                if isinstance(piece, Intact) and segment.can_hold(piece.next_offset - 1):
                    end_offset = max(end_offset, piece.next_offset)
        return end_offset

    def finish_truncation(self, active: Segment, end_offset: int, leader_epoch: int, *, is_mirror: bool) -> None:
        """Report the removal of intact batches. After a hole, keep their offsets from being reused.

        A mirror does reuse them, for the same records.
        """
        message = (
            f"{self._partition}: offsets {active.next_offset} to {end_offset - 1} were truncated at invalid bytes that "
            "are not known to have been synced before the crash; they are saved in *.removed files"
        )
        if self._damage is Damage.HOLES and not is_mirror:
            _extend(active, end_offset, leader_epoch)
        self._context.health.report(Problem(ProblemKind.TRUNCATION, self._partition, message), _log)

    def _save(self, segment: Segment, position: int) -> None:
        file = segment.file.get()
        if position < file.size():
            path = save_removed(self._context.filesystem, segment.file.path, file, position, file.size())
            _log.warning("%s: saved the truncated bytes as %s", self._partition, path)

    @property
    def _can_skip_offsets(self) -> bool:
        """False if missing records could be a transaction marker, or state that a coordinator needs."""
        return not self._producers.open_transactions and not self._partition.topic.startswith("__")

    def skip_lost_end(self, active: Segment, leader_epoch: int) -> None:
        """Extend a log whose end is missing, as in an incomplete copy, so that no offset is reused."""
        end_offset = self._durable_offset
        problem = f"{self._partition} ends at offset {active.next_offset}, below its recovery point {end_offset}"
        if not self._can_skip_offsets or not active.can_hold(end_offset - 1):
            raise self.corrupt(problem)
        _extend(active, end_offset, leader_epoch)
        message = f"{problem}: the records in between are lost, and their offsets are skipped"
        self._context.health.report(Problem(ProblemKind.DATA_LOSS, self._partition, message), _log)

    def corrupt(self, problem: str) -> CorruptLog:
        """Mark the log as corrupt, and return the error to raise."""
        return mark_corrupt(self._context.filesystem, self._directory, problem, self._durable_offset)


def _extend(active: Segment, end_offset: int, leader_epoch: int) -> None:
    filler = empty_batch(active.next_offset, end_offset - 1, leader_epoch)
    active.trim()
    active.file.get().append(filler)
    active.note_batch(len(filler), end_offset - 1, NO_TIMESTAMP_MS, beyond_limit=True)
