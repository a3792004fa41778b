"""The steps of a repair from a backup. Each can be repeated, so the command can be killed and run again.

1. Mend `meta.properties`, the metadata log, the topic ids and the trims, because the later steps need them.
2. Read each log, and mend those that lack something. A mended log is first flagged as corrupt, so that its indexes and
   producer snapshots get rebuilt. If they were built without the records, an aborted one could pass for committed.
3. Read the mended logs again. If nothing is lost any more, apply the journals, and rebuild the flagged logs. Otherwise
   leave both to a later repair or to the start: a journal's entries fit only once the records before them are back.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION, ZERO_TOPIC_ID
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.backup.manifest import find_manifest
from ottla.server.storage.byte_progress import StartProgress
from ottla.server.storage.from_backup.mends import Preview, Unusable, write_mend
from ottla.server.storage.from_backup.other_files import find_identity, plan_jafka_segments, plan_snapshots
from ottla.server.storage.from_backup.segments import KnownLog, Plan, SegmentPlanner
from ottla.server.storage.fs.file_names import CORRUPT_MARKER, JAFKA_SUFFIX, LOG_SUFFIX, file_offsets, log_directory_of
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.recovery_point import read_durable_offset
from ottla.server.storage.log.corruption import write_marker
from ottla.server.storage.log.inventory import Inventory, read_inventory
from ottla.server.storage.log.leader_epochs import read_epochs
from ottla.server.storage.log.scan import NO_FOLLOWING
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.logdir.checkpoint_files import (
    LOG_START_OFFSETS,
    CorruptCheckpoint,
    read_offsets,
    read_topic_id,
    write_offsets,
)
from ottla.server.storage.logdir.directory import META_PROPERTIES, DirectoryError, LocalLogDirectory
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.journals import apply_journals
from ottla.server.storage.tools.offline import scratch_copy, without_logging
from ottla.server.storage.tools.partition_files import read_partition
from ottla.server.storage.tools.rehearsal import find_absent_offsets, find_expectation
from ottla.server.storage.tools.repair import rebuild_partition, settle_files
from ottla.server.storage.tools.repair_metadata import plan_metadata_repair
from ottla.server.storage.tools.survey import ExpectedLogs, StoredLog, Survey
from ottla.server.storage.tools.verify import LOST_END, Kind, Verdict, Verifier, size_of_segments

type TakeSurvey = Callable[[FileSystem, Sequence[str]], Survey]


@dataclass
class Outcome:
    mended: list[Finding] = field(default_factory=list)
    refusals: list[Finding] = field(default_factory=list)
    """Why a file or a partition was left alone."""
    remaining: list[Finding] = field(default_factory=list)
    """What `verify` still finds."""
    doubts: list[Finding] = field(default_factory=list)
    """What may be lost although `verify` finds nothing."""

    @property
    def is_whole(self) -> bool:
        return not self.remaining and not self.doubts


class Backup:
    """The log directories of a backup, of which only some files may be present. Nothing writes to them."""

    def __init__(self, filesystem: FileSystem, paths: Sequence[str]) -> None:
        """Raises `BackupError`, `OSError`."""
        self.files = scratch_copy(filesystem)
        found = [directory for path in paths for directory in self._numbered_directories(path) or [path]]
        self.directories = [LocalLogDirectory(self.files, path) for path in found]
        manifest = find_manifest(self.files, found[0])
        self.time_ms = 0 if manifest is None else manifest.time_ms
        self.cluster_ids = set[str]() if manifest is None else {manifest.cluster_id}
        for directory in self.directories:
            with suppress(DirectoryError):
                directory.meta = directory.read_meta()
            if directory.meta is not None:
                self.cluster_ids.add(directory.meta.cluster_id)
        with suppress(DirectoryError), without_logging():  # the backup of a crashed broker may have records only there
            apply_journals(self.files, self.directories, None)

    def _numbered_directories(self, path: str) -> list[str]:
        return [f"{path}/{name}" for name in self.files.list(path) if name.isdecimal()]

    def find_log(self, log: StoredLog) -> str:
        """Return the directory with the same partition of the same topic. Raises `Unusable`, `OSError`."""
        paths = [one.partition_path(log.partition) for one in self.directories]
        paths = [path for path in paths if self.files.is_directory(path)]
        if not paths:
            raise Unusable(f"the backup has no {log.partition}")
        for path in paths:
            if ZERO_TOPIC_ID != read_topic_id(self.files, path) == log.topic_id:
                return path
        raise Unusable(f"the backup's {log.partition} has another topic id or none, so it may be a deleted topic's")

    def find_trim(self, log: StoredLog) -> int:
        """Return the offset up to which a log was trimmed at the time of the backup, or 0. Raises `OSError`."""
        with suppress(Unusable, CorruptCheckpoint):
            trims = read_offsets(self.files, f"{log_directory_of(self.find_log(log))}/{LOG_START_OFFSETS}")
            return trims.get(log.partition, 0)
        return 0


def _find_end(files: FileSystem, path: str) -> tuple[str, int]:
    """Return the name and size of a log's last segment, which compare as the ends of two copies of the log do."""
    names = files.list(path)
    suffix = LOG_SUFFIX if file_offsets(names, LOG_SUFFIX) else JAFKA_SUFFIX
    last_names = [f"{format_offset(one)}{suffix}" for one in file_offsets(names, suffix)[-1:]]
    return max(((name, files.size(f"{path}/{name}")) for name in last_names), default=("", 0))


def _read_clean_offset(survey: Survey, log: StoredLog) -> int:
    """Return the offset up to which the cleaner has noted that it has compacted a log, or 0."""
    offsets = [0]
    for directory in survey.directories:  # the partition may have been moved by hand
        with suppress(CorruptCheckpoint):
            offsets.append(directory.read_clean_offsets().get(log.partition, 0))
    return max(offsets)


class RepairFromBackup:
    """`run` raises `BackupError`, `DirectoryError` or `OSError` if it cannot begin."""

    def __init__(
        self, filesystem: FileSystem, paths: Sequence[str], backup: Backup, take_survey: TakeSurvey, *, is_dry_run: bool
    ) -> None:
        self._preview = Preview(filesystem, backup.files) if is_dry_run else None
        self._files = self._preview or filesystem
        self._paths = paths
        self._take_survey = take_survey
        self._backup = backup
        self._outcome = Outcome()

    def run(self, start_progress: StartProgress) -> Outcome:
        survey = self._take_survey(self._files, self._paths)
        self._check_cluster(survey)
        if self._mend_identities(survey):
            survey = self._take_survey(self._files, self._paths)
        if self._mend_metadata(survey):
            survey = self._take_survey(self._files, self._paths)
        self._outcome.mended += survey.write_topic_ids(self._files)
        if self._mend_trims(survey):
            survey = self._take_survey(self._files, self._paths)
        self._outcome.doubts += survey.doubts
        verifier = Verifier(survey, start_progress(size_of_segments(survey)))
        suspects = []
        for log in survey.logs:
            verdict = verifier.verify_log(log)
            self._outcome.doubts += verdict.doubts
            if log.has_crashed and self._is_behind_backup(log):
                self._outcome.doubts.append(Finding(log.path, LOST_END))
            if verdict.has(Kind.DAMAGE, Kind.TORN_TAIL, Kind.LOST_END):
                self._mend_log(survey, log, verdict)
            if verdict.findings or verdict.has(Kind.TORN_TAIL) or self._files.exists(f"{log.path}/{CORRUPT_MARKER}"):
                suspects.append(log.partition)
        survey = self._take_survey(self._files, self._paths)
        self._finish(survey, [log for log in survey.logs if log.partition in suspects])
        return self._outcome

    # ---- step 1

    def _check_cluster(self, survey: Survey) -> None:
        ours = {directory.meta.cluster_id for directory in survey.directories if directory.meta is not None}
        if ours and self._backup.cluster_ids - ours:
            raise BackupError(
                f"the backup belongs to the cluster {' and '.join(sorted(self._backup.cluster_ids))}, and the data to "
                f"{' and '.join(sorted(ours))}; use a backup of this broker"
            )

    def _mend_identities(self, survey: Survey) -> bool:
        """Return whether a file was mended."""
        wrong_paths = {finding.path for finding in survey.findings}
        damaged = [one for one in survey.directories if f"{one.path}/{META_PROPERTIES}" in wrong_paths]
        taken_ids = {one.meta.directory_id for one in survey.directories if one not in damaged and one.meta is not None}
        for directory in damaged:
            path = f"{directory.path}/{META_PROPERTIES}"
            try:
                source = find_identity(survey.files, directory, self._backup.files, self._backup.directories, taken_ids)
            except Unusable as error:
                self._outcome.refusals.append(Finding(path, str(error)))
                continue
            self._files.replace(path, self._backup.files.read(source))
            self._outcome.mended.append(Finding(path, "put back the broker's ids"))
            mended = LocalLogDirectory(self._files, directory.path).read_meta()
            assert mended is not None
            taken_ids.add(mended.directory_id)
        return bool(self._outcome.mended)

    def _mend_metadata(self, survey: Survey) -> bool:
        """Return whether a file was mended."""
        verdict = Verifier(survey).verify_metadata()
        if survey.home is None or not (verdict.findings or verdict.has(Kind.TORN_TAIL)):
            return False
        path, count = survey.home.partition_path(METADATA_PARTITION), len(self._outcome.mended)
        sources = [one.partition_path(METADATA_PARTITION) for one in self._backup.directories]
        source = next(filter(self._backup.files.is_directory, sources), None)
        if source is None:
            self._outcome.refusals.append(Finding(path, f"the backup has no {METADATA_PARTITION}"))
        elif survey.home.meta is None or not self._backup.cluster_ids:  # all clusters give this log the same topic id
            reason = f"without {META_PROPERTIES} here and in the backup, nothing shows that the cluster is the same"
            self._outcome.refusals.append(Finding(path, reason))
        else:
            self._carry_out(plan_snapshots(self._files, path, self._backup.files, source))
            facts = self._metadata_facts(path, was_clean=survey.home.was_clean)
            self._carry_out(SegmentPlanner(self._files, path, self._backup.files, source, facts).plan())
        return len(self._outcome.mended) > count

    def _mend_trims(self, survey: Survey) -> bool:
        """Return whether a file was mended. The backup gives only a lower bound, because it lacks the later trims."""
        count = len(self._outcome.mended)
        for directory in survey.directories:
            path = f"{directory.path}/{LOG_START_OFFSETS}"
            logs = [log for log in survey.logs if log_directory_of(log.path) == directory.path]
            lost = {log.partition: offset for log in logs if (offset := self._find_lost_trim(survey, log, path))}
            is_corrupt = any(one.path == path for one in survey.findings)
            if lost or is_corrupt:
                write_offsets(self._files, path, directory.read_log_start_offsets() | lost)
                self._outcome.mended.append(Finding(path, "put back the trims that the backup has"))
            if is_corrupt:
                self._outcome.doubts.append(
                    Finding(path, "was corrupt; repeat the trims that are newer than the backup")
                )
        return len(self._outcome.mended) > count

    def _find_lost_trim(self, survey: Survey, log: StoredLog, path: str) -> int:
        """Return a trim of the backup that the log has had and lacks now, or 0."""
        offset, bases = self._backup.find_trim(log), file_offsets(survey.files.list(log.path), LOG_SUFFIX)
        if offset <= max(log.point.log_start_offset, min(bases, default=0)):
            return 0
        # A trim lets retention delete records, and the backup's may be damaged too, or one that a restore has undone.
        # So the log must confirm it: a trim also removes the leader epochs below its offset.
        epochs = read_epochs(survey.files, log.path)
        if epochs and epochs[0].start_offset >= offset:
            return offset
        self._outcome.doubts.append(Finding(path, f"lacks the backup's trim of {log.partition} to offset {offset}"))
        return 0

    def _metadata_facts(self, path: str, *, was_clean: bool) -> KnownLog:
        bases = file_offsets(self._files.list(path), LOG_SUFFIX)
        snapshot_offset = plan_metadata_repair(self._files, path).snapshot_offset
        durable_offset = read_durable_offset(self._files, path, was_clean=was_clean)
        return KnownLog(
            damaged_paths={finding.path for finding in read_partition(self._files, path, whole_segments={}).damage},
            losses=find_absent_offsets(self._files, path, snapshot_offset),
            listed=None,
            start_offset=min([snapshot_offset, *bases[:1]]),
            durable_offset=durable_offset,
            end_limit=durable_offset or NO_FOLLOWING,  # this log's durable offset is exact, if it has one
            is_compacted=False,
        )

    # ---- step 2

    def _is_behind_backup(self, log: StoredLog) -> bool:
        """After a crash, a log that was cut above its durable offset looks whole. But the backup may show the cut."""
        with suppress(Unusable, OSError):
            return _find_end(self._files, log.path) < _find_end(self._backup.files, self._backup.find_log(log))
        return False

    def _mend_log(self, survey: Survey, log: StoredLog, verdict: Verdict) -> None:
        try:
            if not self._files.exists(log.path):
                raise Unusable("a crash has interrupted its move or deletion; start and stop the broker to settle that")
            source = self._backup.find_log(log)
            facts = self._log_facts(survey, log, verdict)
            with without_logging():
                settle_files(self._files, log.path)
            places = (self._files, log.path, self._backup.files, source)
            may_be_restored = survey.may_be_restored_since(self._backup.time_ms)
            plans = [
                SegmentPlanner(*places, facts).plan(),
                plan_jafka_segments(*places, may_be_restored=may_be_restored),
            ]
            if any(plan.mends for plan in plans):
                write_marker(self._files, log.path, facts.durable_offset)
            for plan in plans:
                self._carry_out(plan)
            name, size_bytes = _find_end(self._files, log.path)
            mended_ends = [(mend.path, mend.ranges[-1].stop) for plan in plans for mend in plan.mends]
            if log.has_crashed and (f"{log.path}/{name}", size_bytes) in mended_ends:
                self._outcome.doubts.append(Finding(log.path, LOST_END))
        except (Unusable, KafkaStorageError, OSError) as error:
            self._outcome.refusals.append(Finding(log.path, str(error)))

    def _log_facts(self, survey: Survey, log: StoredLog, verdict: Verdict) -> KnownLog:
        expectation = find_expectation(survey.files, log)
        inventory = read_inventory(survey.files, log.path) or Inventory()
        # After a crash, the log may have reached further than its durable offset, so all that the backup has is put
        # back. But if a restore has taken the log back since, the backup's further records are the replaced history.
        is_end_exact = log.point.recovery_point > 0 and not expectation.is_validated
        is_open_ended = not is_end_exact and not survey.may_be_restored_since(self._backup.time_ms)
        clean_offset = _read_clean_offset(survey, log)  # it also shows compaction under a policy that has changed since
        return KnownLog(
            damaged_paths={one.path for one in verdict.findings + verdict.remarks if one.loses_bytes},
            losses=[*expectation.losses, *verdict.unexplained_gaps],
            listed=inventory.segments,
            start_offset=log.point.log_start_offset,
            durable_offset=expectation.durable_offset,
            end_limit=NO_FOLLOWING if is_open_ended else expectation.durable_offset,
            is_compacted=clean_offset > 0 or self._may_be_compacted(survey, log),
            clean_offset=clean_offset,
            has_lost_end=verdict.has(Kind.LOST_END),
        )

    def _may_be_compacted(self, survey: Survey, log: StoredLog) -> bool:
        expected = survey.expected or self._backups_metadata
        return expected is None or expected.config_of(log.partition.topic).is_compacted

    @cached_property
    def _backups_metadata(self) -> ExpectedLogs | None:
        with suppress(DirectoryError):
            return self._take_survey(self._backup.files, [one.path for one in self._backup.directories]).expected
        return None

    def _carry_out(self, plan: Plan) -> None:
        self._outcome.refusals += [Finding(path, reason) for path, reason in plan.refusals.items()]
        for mend in plan.mends:  # oldest first, so that a kill leaves no gap before a file that was put back
            if self._preview is None:
                write_mend(self._files, self._backup.files, mend)
            else:
                self._preview.add(mend)
            self._outcome.mended.append(Finding(mend.path, f"put back {mend.content}"))

    # ---- step 3

    def _finish(self, survey: Survey, suspects: Sequence[StoredLog]) -> None:
        verifier = Verifier(survey)
        verdicts = [(log, verifier.verify_log(log)) for log in suspects]
        metadata = verifier.verify_metadata()
        findings = verifier.verify_directories().findings + metadata.findings
        findings += [finding for _, verdict in verdicts for finding in verdict.findings]
        # Rebuilding a log would remove its torn tail, which this repair leaves to the start.
        rebuilt = [(log, verdict) for log, verdict in verdicts if not verdict.has(Kind.TORN_TAIL)]
        rebuildable = [one for _, verdict in rebuilt for one in verdict.of_kind(Kind.REBUILDABLE)]
        if len(findings) > len(rebuildable):
            self._outcome.remaining = survey.journals.applied + findings
            return
        self._outcome.mended += [Finding(one.path, "applied its records") for one in survey.journals.applied]
        self._outcome.mended += [Finding(one.path, "rebuilt it") for one in rebuildable]
        if self._preview is not None or not (self._outcome.mended or rebuilt):
            return
        durable_offsets = [find_expectation(survey.files, log).durable_offset for log, _ in rebuilt]
        directories = [LocalLogDirectory(self._files, one.path) for one in survey.directories]
        with without_logging():
            apply_journals(self._files, directories, survey.has_topic)
            for (log, verdict), durable_offset in zip(rebuilt, durable_offsets, strict=True):
                if self._files.exists(log.path):
                    rebuild_partition(self._files, log, durable_offset, verdict)
