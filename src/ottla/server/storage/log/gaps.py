"""The *gaps* of an open log: offsets whose records are lost or damaged, and which an operator may still get back.

To a consumer, missing offsets look like the result of compaction, so it would go on behind them and never return. Not
every client verifies checksums either. So a read ends before a gap, and a read within the gap fails. The error is
`CORRUPT_MESSAGE`, which clients pass to the application. After `OFFSET_OUT_OF_RANGE` they would jump to the end.

A gap ends when its file is restored or repaired, or when the log's start offset passes it.
"""

import logging
from collections.abc import Sequence
from typing import Final

from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.errors import CorruptMessage
from ottla.model import TopicPartition
from ottla.server.storage.log.corruption import REMEDY
from ottla.server.storage.log.inventory import Damage, Loss
from ottla.server.storage.log.reader import read_segments
from ottla.server.storage.log.segment_list import SegmentList
from ottla.server.storage_interface import ReadLimit, ReadResult

LOSS_REMEDY: Final = (
    "stop the broker, and run `ottla storage repair` with --from-backup or else with --give-up-missing; "
    "see docs/operations/repair.md"
)
CLIENT_REMEDY: Final = "the broker's operator can run `ottla storage repair`; see docs/operations/repair.md"
_MAX_NAMED: Final = 3

_log = logging.getLogger(__name__)


class Gaps:
    """One log's gaps, and the problems that report them. A log without any gap has no such object."""

    def __init__(self, health: Health, partition: TopicPartition) -> None:
        self.losses: list[Loss] = []
        self.damage: list[Damage] = []
        self._health = health
        self._partition = partition

    def __bool__(self) -> bool:
        return bool(self.losses or self.damage)

    def _in_order(self) -> list[Loss | Damage]:
        gaps: list[Loss | Damage] = [*self.losses, *self.damage]
        return sorted(gaps, key=lambda gap: gap.start)

    def report_losses(self, losses: Sequence[Loss], directory: str, *, refuses_writes: bool) -> None:
        self.losses = list(losses)
        effect = "Consumers stop there"
        if refuses_writes:
            effect += ", and the partition takes no writes, because these were its newest records"
        message = (
            f"{self._partition}: the records at {_describe(losses)} are missing, because files in {directory} are "
            f"gone or cut short. {effect}: {LOSS_REMEDY}"
        )
        self._health.report(Problem(ProblemKind.DATA_LOSS, self._partition, message, refuses_writes), _log)

    def report_damage(self, damage: Sequence[Damage]) -> None:
        """Replace the known damage."""
        self.damage = sorted(damage)
        if not damage:
            self._health.resolve(ProblemKind.DAMAGED_RECORDS, self._partition)
            return
        message = f"{self._partition}: the records at {_describe(damage)} are damaged. Consumers stop there: {REMEDY}"
        self._health.report(Problem(ProblemKind.DAMAGED_RECORDS, self._partition, message), _log)

    def forget_below(self, log_start_offset: int) -> None:
        self.losses = [loss for loss in self.losses if loss.stop > log_start_offset]
        if not self.losses:
            self._health.resolve(ProblemKind.DATA_LOSS, self._partition)
        self.report_damage([one for one in self.damage if one.stop > log_start_offset])

    def read(self, segments: SegmentList, offset: int, limit: ReadLimit) -> ReadResult:
        """Like `read_segments`, but not beyond the next gap. Raises `CorruptMessage` if nothing lies before it."""
        gap = next((gap for gap in self._in_order() if gap.stop > offset), None)
        if gap is None or limit.up_to_offset <= max(offset, gap.start):
            return read_segments(segments, offset, limit)
        before_gap = ReadLimit(limit.max_bytes, gap.start, limit.at_least_one_batch, limit.prefers_span)
        before_gap.lists_aborted = limit.lists_aborted
        result = read_segments(segments, offset, before_gap)
        if not result.available_bytes:  # the offset is in the gap, or compaction has removed the records before it
            raise self._refusal(gap)
        result.is_behind = True  # so that the fetch does not wait for more
        return result

    def check_search(self, found_offset: int) -> None:
        """Raise `CorruptMessage` if a search by time has ended right behind a gap, which may hold the true result."""
        for gap in self._in_order():
            if gap.start <= found_offset <= gap.stop:
                raise self._refusal(gap)

    def _refusal(self, gap: Loss | Damage) -> CorruptMessage:
        state = "missing" if isinstance(gap, Loss) else "damaged"
        return CorruptMessage(f"{self._partition}: the records at {_describe([gap])} are {state}; {CLIENT_REMEDY}")


def _describe(gaps: Sequence[Loss | Damage]) -> str:
    ranges = ", ".join(f"{gap.start} to {gap.stop - 1}" for gap in gaps[:_MAX_NAMED])
    return f"offsets {ranges}" + (f" and {len(gaps) - _MAX_NAMED} more places" if len(gaps) > _MAX_NAMED else "")
