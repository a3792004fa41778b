"""Reads all files of a stopped broker, and judges them as its next start would. Changes no file.

A start reads only the newest part of each log, so it does not see a flipped bit in an old segment. This module reads
everything. It then asks a rehearsal of the start (`survey.py`) about each thing that is wrong. Only two kinds are
*remarks*, which need no repair:

* A file that the start rebuilds or creates, such as an index.
* After a crash, an invalid tail above the durable offset, if the start truncates it and no intact batch follows it.
  That is a write which was still under way.

Everything else is a *finding*. That includes a hole with intact batches behind it. A start after a power cut sets such
batches aside, but they may have been acknowledged.

A *doubt* is a sign of loss that a healthy broker can leave too, for example in a crash. `verify` only remarks on it,
so that it raises no false alarm. But a repair is run because of a fault, and then does not say that nothing is lost.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, Self

from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION
from ottla.server.storage.byte_progress import Advance
from ottla.server.storage.fs.file_names import (
    INVENTORY,
    JAFKA_SUFFIX,
    LEADER_EPOCHS,
    LOG_SUFFIX,
    file_offsets,
    log_directory_of,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.recovery_point import read_durable_offset
from ottla.server.storage.log.inventory import Inventory, Loss, read_inventory
from ottla.server.storage.log.leader_epochs import read_epochs
from ottla.server.storage.logdir.checkpoint_files import LOG_START_OFFSETS
from ottla.server.storage.tools.derived_checks import EpochCheck
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.partition_files import PartitionFiles, WholeSegment, read_partition
from ottla.server.storage.tools.rehearsal import (
    Expectation,
    find_absent_offsets,
    find_expectation,
    find_missing,
    has_only_jafka_segments,
    rehearse_opening,
)
from ottla.server.storage.tools.repair_metadata import plan_metadata_repair
from ottla.server.storage.tools.repair_segments import Edit
from ottla.server.storage.tools.survey import StoredLog, Survey, describe_lost_log

LOST_END: Final = "later records may be lost: the log has lost its end, and after a crash no file shows where that was"


class Kind(Enum):
    """What something that is wrong means for the records."""

    DAMAGE = auto()
    """A finding that may mean a loss, or that a repair cannot mend from the log alone."""
    REBUILDABLE = auto()
    """A finding that a repair mends from the log itself, without any loss."""
    REMARK = auto()
    TORN_TAIL = auto()
    """The remark on an invalid tail."""
    DOUBT = auto()
    LOST_END = auto()
    """The doubt about the end of a log that has crashed."""


@dataclass
class Verdict:
    entries: list[tuple[Kind, Finding]] = field(default_factory=list)
    corrections: list[Edit] = field(default_factory=list)
    """What a repair writes into the fields of a batch that no checksum covers."""
    unexplained_gaps: list[Loss] = field(default_factory=list)
    """The offsets that a log with a corrupt inventory lacks."""

    @classmethod
    def of_damage(cls, *findings: Finding) -> Self:
        return cls([(Kind.DAMAGE, finding) for finding in findings])

    def note(self, kind: Kind, *findings: Finding) -> None:
        self.entries += [(kind, finding) for finding in findings]

    def note_torn_tail(self, tail: Finding) -> None:
        remark = f"ends in {tail.loses_bytes} bytes of a write that was under way; the next start removes them"
        self.note(Kind.TORN_TAIL, Finding(tail.path, remark, tail.loses_bytes))

    def excuse_as_torn(self, tail: Finding) -> None:
        """Turn damage that was noted earlier into a remark."""
        self.entries.remove((Kind.DAMAGE, tail))
        self.note_torn_tail(tail)

    def add(self, other: Verdict) -> None:
        self.entries += other.entries
        self.corrections += other.corrections
        self.unexplained_gaps += other.unexplained_gaps

    def of_kind(self, *kinds: Kind) -> list[Finding]:
        return [finding for kind, finding in self.entries if kind in kinds]

    def has(self, *kinds: Kind) -> bool:
        return bool(self.of_kind(*kinds))

    @property
    def findings(self) -> list[Finding]:
        return self.of_kind(Kind.DAMAGE, Kind.REBUILDABLE)

    @property
    def remarks(self) -> list[Finding]:
        return self.of_kind(Kind.REMARK, Kind.TORN_TAIL)

    @property
    def doubts(self) -> list[Finding]:
        return self.of_kind(Kind.DOUBT, Kind.LOST_END)


def size_of_segments(survey: Survey) -> int:
    """Return the total that `Verifier` passes to `advance`. Raises `OSError`."""
    paths = (f"{log.path}/{name}" for log in survey.logs for name in survey.files.list(log.path))
    return sum(survey.files.size(path) for path in paths if path.endswith((LOG_SUFFIX, JAFKA_SUFFIX)))


@dataclass
class Verifier:
    survey: Survey
    advance: Advance = lambda _: None
    is_online_backup: bool = False
    """Such a backup looks like the result of a crash. But the broker chose where each file ends, so no tail is torn."""
    whole_segments: Mapping[str, WholeSegment] | None = None
    """The segments that the caller has just read. With this, only the records are checked, and no derived file."""

    def verify_all(self) -> Verdict:
        verdict = self.verify_directories()
        verdict.note(Kind.DAMAGE, *self.survey.journals.applied)
        verdict.add(self.verify_metadata())
        for log in self.survey.logs:
            verdict.add(self.verify_log(log))
        return verdict

    def verify_directories(self) -> Verdict:
        """Return what is wrong outside the logs, except for the journals that a repair can apply."""
        survey = self.survey
        lost_logs = map(describe_lost_log, survey.lost_logs)
        verdict = Verdict.of_damage(*survey.findings, *survey.journals.remaining, *lost_logs)
        verdict.note(Kind.REMARK, *survey.remarks)
        verdict.note(Kind.DOUBT, *survey.doubts)
        return verdict

    def verify_log(self, log: StoredLog) -> Verdict:
        try:
            return self._verify_log(log)
        except KafkaStorageError as error:
            return Verdict.of_damage(Finding(log.path, str(error)))
        except OSError as error:
            return Verdict.of_damage(Finding(error.filename or log.path, f"cannot be read: {error.strerror}"))

    def _verify_log(self, log: StoredLog) -> Verdict:
        files = self.survey.files
        expectation = find_expectation(files, log)
        epochs = EpochCheck(read_epochs(files, log.path), log.point.log_start_offset, log.point.recovery_point)
        found = read_partition(
            expectation.files,
            log.path,
            skips_active_indexes=expectation.is_validated,
            advance=self.advance,
            whole_segments=self.whole_segments,
            durable_offset=expectation.durable_offset,
            epochs=epochs,
        )
        missing = [one.finding for one in find_missing(log, expectation, found.end_offset)]
        verdict = Verdict.of_damage(*found.damage, *missing)
        verdict.note(Kind.DOUBT, *found.doubts)
        if log.has_crashed and _lacks_end(expectation, log, found):
            verdict.note(Kind.LOST_END, Finding(log.path, LOST_END))
        if found.displaced is not None:
            verdict.corrections.append(found.displaced)
            verdict.note(Kind.REBUILDABLE, Finding(found.displaced.path, found.displaced.reason))
        _judge_inventory(verdict, files, log)
        if self.whole_segments is None:
            _judge_epochs(verdict, log, epochs)
            _judge_trim(verdict, files, log, epochs)
        if found.jafka_tail is not None and not has_only_jafka_segments(files, log.path):
            # This is only a copy for Jafka's clients, which is cut back to its index whenever it is opened.
            verdict.excuse_as_torn(found.jafka_tail)
            found.jafka_tail = None
        # The start also truncates half a batch below the durable offset, but it then reports the log's end as lost.
        is_durable = found.tail_start is not None and found.tail_start.first_offset < expectation.durable_offset
        tail = [] if is_durable else found.tail
        if found.jafka_tail is not None:
            tail = [found.jafka_tail]
        may_be_torn = log.has_crashed and not self.is_online_backup
        if self.whole_segments is not None and not (tail and may_be_torn):
            return verdict  # recovery would read the active segment a second time, and could excuse nothing

        opening = rehearse_opening(files, log)
        if opening.refusal is not None:
            if not verdict.has(Kind.DAMAGE):
                verdict.note(Kind.DAMAGE, Finding(log.path, opening.refusal))
            verdict.note(Kind.DAMAGE, *found.derived)
            return verdict
        if not verdict.has(Kind.DAMAGE) and _loses_batches(opening.files, found):
            verdict.note(Kind.DAMAGE, Finding(log.path, "lacks records, so the next start sets the later ones aside"))
        for one in tail if may_be_torn else ():
            if _size_of(opening.files, one.path) <= _size_of(expectation.files, one.path) - one.loses_bytes:
                verdict.excuse_as_torn(one)
        verdict.add(_judge_derived(found, expectation.files, opening.files))
        return verdict

    def verify_metadata(self) -> Verdict:
        """Raises `OSError`."""
        survey = self.survey
        if survey.home is None:
            return Verdict()
        path = survey.home.partition_path(METADATA_PARTITION)
        before, after = survey.original_files, survey.files
        has_crashed = not survey.home.was_clean
        found = read_partition(before, path, skips_active_indexes=has_crashed, whole_segments=self.whole_segments)
        if survey.metadata_refusal is not None:
            findings = plan_metadata_repair(before, path).findings() or [Finding(path, survey.metadata_refusal)]
            return Verdict.of_damage(*findings, *found.derived)
        verdict = _judge_derived(found, before, after)
        # Kafka notes no durable offset, so its last batch may have been acknowledged if it was written in full.
        is_complete = found.tail_start is not None and found.tail_start.is_complete_batch
        may_be_acknowledged = is_complete and not read_durable_offset(before, path, was_clean=not has_crashed)
        may_be_torn = has_crashed and not self.is_online_backup and not may_be_acknowledged
        opened = plan_metadata_repair(after, path) if may_be_torn else None
        if opened is not None and not _loses_metadata(after, found, opened.snapshot_offset):
            verdict.note(Kind.DAMAGE, *opened.findings())
            for one in found.tail:
                verdict.note_torn_tail(one)
        else:
            verdict.note(Kind.DAMAGE, *plan_metadata_repair(before, path).findings())
        return verdict


def _lacks_end(expectation: Expectation, log: StoredLog, found: PartitionFiles) -> bool:
    """True if the log has been longer. After a crash nothing shows by how much: the durable offset is a lower bound."""
    files = expectation.files
    bases = file_offsets(files.list(log.path), LOG_SUFFIX)
    if not bases:  # the first append notes its leader epoch, long before a checkpoint has the log
        return bool(read_epochs(files, log.path)) or expectation.durable_offset > 0
    has_rolled = any(one.next_offset > bases[-1] for one in (read_inventory(files, log.path) or Inventory()).segments)
    end_offset = found.end_offset if found.tail_start is None else found.tail_start.first_offset
    return has_rolled or (end_offset or 0) < expectation.durable_offset


def _judge_inventory(verdict: Verdict, files: FileSystem, log: StoredLog) -> None:
    path = f"{log.path}/{INVENTORY}"
    if not files.exists(path) or read_inventory(files, log.path) is not None:
        return
    verdict.note(Kind.REBUILDABLE, Finding(path, "is corrupt, so a lost segment can go unnoticed"))
    epochs = read_epochs(files, log.path)  # retention shortens them, so they begin where the log should
    start_offset = max(log.point.log_start_offset, epochs[0].start_offset if epochs else 0)
    verdict.unexplained_gaps = find_absent_offsets(files, log.path, start_offset)
    for gap in verdict.unexplained_gaps[:1]:
        problem = f"lacks offset {gap.start}, and only its inventory could show whether that is a loss"
        verdict.note(Kind.DAMAGE, Finding(log.path, problem))


def _judge_epochs(verdict: Verdict, log: StoredLog, epochs: EpochCheck) -> None:
    match epochs.conflicts:
        case [only]:  # the batch or the file may be wrong, so only a repair that admits a loss makes them agree
            verdict.note(Kind.DAMAGE, Finding(only.path, only.reason))
            verdict.corrections.append(only)
        case [first, _] if not epochs.has_falling_epoch:  # one wrong bit changes only one batch
            verdict.note(Kind.REBUILDABLE, Finding(f"{log.path}/{LEADER_EPOCHS}", f"is wrong: {first.reason}"))


def _judge_trim(verdict: Verdict, files: FileSystem, log: StoredLog, epochs: EpochCheck) -> None:
    """A trim also shortens the leader epochs, so they should begin where the log does."""
    trims, trim = f"{log_directory_of(log.path)}/{LOG_START_OFFSETS}", log.point.log_start_offset
    offset = next((entry.start_offset for entry in read_epochs(files, log.path)), trim)
    first_base = min(file_offsets(files.list(log.path), LOG_SUFFIX), default=trim)
    if epochs.has_unlisted_start:
        finding = Finding(trims, f"may have lost a trim of {log.partition} to offset {offset}; if so, repeat that trim")
        # A crash can undo a trim that was not yet acknowledged. But a clean shutdown always leaves the file.
        verdict.note(Kind.DOUBT if log.has_crashed or files.exists(trims) else Kind.DAMAGE, finding)
    elif trim > max(offset, first_base):  # a crash right after a trim can leave that too
        advice = f"unless you asked for that trim, write {offset} in its place"
        verdict.note(Kind.DOUBT, Finding(trims, f"may be wrong: it trims {log.partition} to offset {trim}; {advice}"))


def _loses_batches(opened: FileSystem, found: PartitionFiles) -> bool:
    """True if opening the log removes its last intact batch."""
    return found.last_batch is not None and _size_of(opened, found.last_batch.path) < found.last_batch.end


def _loses_metadata(opened: FileSystem, found: PartitionFiles, snapshot_offset: int) -> bool:
    """A start removes a log that ends below its snapshot. That loses nothing: the snapshot has those batches."""
    is_in_snapshot = found.tail_start is not None and found.tail_start.first_offset <= snapshot_offset
    return _loses_batches(opened, found) and not is_in_snapshot


def _judge_derived(found: PartitionFiles, before: FileSystem, after: FileSystem) -> Verdict:
    verdict = Verdict()
    for one in found.derived:
        if _content_of(before, one.path) == _content_of(after, one.path):
            verdict.note(Kind.REBUILDABLE, one)
        else:
            verdict.note(Kind.REMARK, Finding(one.path, f"{one.problem}; the next start rebuilds or removes it"))
    return verdict


def _size_of(filesystem: FileSystem, path: str) -> int:
    return filesystem.size(path) if filesystem.exists(path) else 0


def _content_of(filesystem: FileSystem, path: str) -> bytes | None:
    return filesystem.read(path) if filesystem.exists(path) else None
