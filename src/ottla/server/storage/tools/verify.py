"""Reads all files of a stopped broker, and judges them as its next start would. Changes no file.

A start reads only the newest part of each log, so it does not see a flipped bit in an old segment. This module reads
everything. It then asks a rehearsal of the start (`survey.py`) about each thing that is wrong. Only two kinds are
*remarks*, which need no repair:

* A file that the start rebuilds or creates, such as an index.
* After a crash, an invalid tail above the durable offset, if the start truncates it and no intact batch follows it.
  That is a write which was still under way.

Everything else is a *finding*. That includes a hole with intact batches behind it. A start after a power cut sets such
batches aside, but they may have been acknowledged.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from posixpath import basename

from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION
from ottla.server.storage.byte_progress import Advance
from ottla.server.storage.fs.file_names import (
    INVENTORY,
    JAFKA_SUFFIX,
    LEADER_EPOCHS,
    LOG_SUFFIX,
    FileRole,
    role_of,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.recovery_point import read_durable_offset
from ottla.server.storage.log.inventory import read_inventory
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.partition_files import PartitionFiles, WholeSegment, read_partition
from ottla.server.storage.tools.rehearsal import (
    find_expectation,
    find_missing,
    has_only_jafka_segments,
    rehearse_opening,
)
from ottla.server.storage.tools.repair_metadata import plan_metadata_repair
from ottla.server.storage.tools.survey import StoredLog, Survey, describe_lost_log


@dataclass
class Verdict:
    findings: list[Finding] = field(default_factory=list)
    remarks: list[Finding] = field(default_factory=list)
    has_torn_tail: bool = False
    """True if one of the remarks is an invalid tail."""

    def add(self, other: Verdict) -> None:
        self.findings += other.findings
        self.remarks += other.remarks
        self.has_torn_tail |= other.has_torn_tail

    def add_torn_tail(self, path: str, size_bytes: int) -> None:
        remark = f"ends in {size_bytes} bytes of a write that was under way; the next start removes them"
        self.remarks.append(Finding(path, remark, size_bytes))
        self.has_torn_tail = True


def is_derived(path: str) -> bool:
    """True for a file that can be rebuilt from the segments."""
    name = basename(path)
    return name == LEADER_EPOCHS or role_of(name) in (FileRole.INDEX, FileRole.PRODUCER_SNAPSHOT)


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
        verdict.findings += self.survey.journals.applied
        verdict.add(self.verify_metadata())
        for log in self.survey.logs:
            verdict.add(self.verify_log(log))
        return verdict

    def verify_directories(self) -> Verdict:
        """Return what is wrong outside the logs, except for the journals that a repair can apply."""
        survey = self.survey
        findings = [*survey.findings, *survey.journals.remaining, *map(describe_lost_log, survey.lost_logs)]
        return Verdict(findings, list(survey.remarks))

    def verify_log(self, log: StoredLog) -> Verdict:
        try:
            return self._verify_log(log)
        except KafkaStorageError as error:
            return Verdict([Finding(log.path, str(error))])
        except OSError as error:
            return Verdict([Finding(error.filename or log.path, f"cannot be read: {error.strerror}")])

    def _verify_log(self, log: StoredLog) -> Verdict:
        files = self.survey.files
        expectation = find_expectation(files, log)
        found = read_partition(
            expectation.files,
            log.path,
            skips_active_indexes=expectation.is_validated,
            advance=self.advance,
            whole_segments=self.whole_segments,
        )
        verdict = Verdict(found.damage + [one.finding for one in find_missing(log, expectation, found.end_offset)])
        if files.exists(f"{log.path}/{INVENTORY}") and read_inventory(files, log.path) is None:
            remark = "is corrupt, so a missing segment can go unnoticed; the next start rebuilds it"
            verdict.remarks.append(Finding(f"{log.path}/{INVENTORY}", remark))
        if found.jafka_tail is not None and not has_only_jafka_segments(files, log.path):
            # This is only a copy for Jafka's clients, which is cut back to its index whenever it is opened.
            verdict.findings.remove(found.jafka_tail)
            verdict.add_torn_tail(found.jafka_tail.path, found.jafka_tail.loses_bytes)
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
            verdict.findings = (verdict.findings or [Finding(log.path, opening.refusal)]) + found.derived
            return verdict
        if not verdict.findings and _loses_batches(opening.files, found):
            verdict.findings.append(Finding(log.path, "lacks records, so the next start sets the later ones aside"))
        for one in tail if may_be_torn else ():
            if _size_of(opening.files, one.path) <= _size_of(expectation.files, one.path) - one.loses_bytes:
                verdict.findings.remove(one)
                verdict.add_torn_tail(one.path, one.loses_bytes)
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
            return Verdict(findings + found.derived)
        verdict = _judge_derived(found, before, after)
        # Kafka notes no durable offset, so its last batch may have been acknowledged if it was written in full.
        is_complete = found.tail_start is not None and found.tail_start.is_complete_batch
        may_be_acknowledged = is_complete and not read_durable_offset(before, path, was_clean=not has_crashed)
        may_be_torn = has_crashed and not self.is_online_backup and not may_be_acknowledged
        if may_be_torn and not _loses_batches(after, found):
            verdict.findings += plan_metadata_repair(after, path).findings()
            for one in found.tail:
                verdict.add_torn_tail(one.path, one.loses_bytes)
        else:
            verdict.findings += plan_metadata_repair(before, path).findings()
        return verdict


def _loses_batches(opened: FileSystem, found: PartitionFiles) -> bool:
    """True if opening the log removes its last intact batch."""
    return found.last_batch is not None and _size_of(opened, found.last_batch.path) < found.last_batch.end


def _judge_derived(found: PartitionFiles, before: FileSystem, after: FileSystem) -> Verdict:
    verdict = Verdict()
    for one in found.derived:
        if _content_of(before, one.path) == _content_of(after, one.path):
            verdict.findings.append(one)
        else:
            verdict.remarks.append(Finding(one.path, f"{one.problem}; the next start rebuilds or removes it"))
    return verdict


def _size_of(filesystem: FileSystem, path: str) -> int:
    return filesystem.size(path) if filesystem.exists(path) else 0


def _content_of(filesystem: FileSystem, path: str) -> bytes | None:
    return filesystem.read(path) if filesystem.exists(path) else None
