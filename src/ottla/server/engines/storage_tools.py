"""Joins the offline storage tools with the cluster metadata, which the storage package cannot decode.

The functions raise `DirectoryError` or `OSError` if the directories cannot be used at all.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.errors import KafkaStorageError
from ottla.model import METADATA_PARTITION
from ottla.server.engines.expected_logs import read_expected_logs
from ottla.server.engines.lost_topics import find_lost_topics, find_outdated
from ottla.server.storage.fs.file_names import INVENTORY
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.partitions.stale_offsets import end_of_log
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.journals import apply_journals
from ottla.server.storage.tools.rehearsal import find_expectation, find_missing
from ottla.server.storage.tools.repair import repair_partition
from ottla.server.storage.tools.repair_metadata import plan_metadata_repair
from ottla.server.storage.tools.survey import StoredLog, Survey, describe_lost_log
from ottla.server.storage.tools.verify import Kind, Verdict, Verifier

_FROM_BACKUP: Final = "only a backup can restore this"
_TOO_LATE: Final = (
    f"{_FROM_BACKUP}. This repair gives up these offsets, so repair with --from-backup only before it; afterwards, see "
    "docs/operations/repair.md#copy-lost-records-from-a-backup"
)
_NOT_GIVEN_UP: Final = (
    f"{_FROM_BACKUP}, see --from-backup. If no backup has these records, repair with --give-up-missing"
)


def take_survey(filesystem: FileSystem, paths: Sequence[str]) -> Survey:
    survey = Survey(filesystem, paths, read_expected_logs)
    if survey.home is not None and survey.expected is not None:
        survey.findings += find_outdated(survey.files, survey.home.path)
    return survey


class _LogPlan(NamedTuple):
    durable_offset: int
    given_up: list[int]
    has_inventory: bool
    verdict: Verdict | None = None


@dataclass
class Repair:
    """`ottla storage repair` without a backup. A dry run needs a survey of an overlay file system."""

    survey: Survey
    is_dry_run: bool
    gives_up_missing: bool
    cuts_metadata: bool
    findings: list[Finding] = field(default_factory=list)
    """What was wrong, and what is lost."""
    errors: list[str] = field(default_factory=list)
    """Why the repair cannot say that nothing is lost."""

    def run(self) -> None:
        survey, filesystem = self.survey, self.survey.original_files
        self.errors += [
            f"{one.path}: {one.problem}; see docs/operations/repair.md" for one in survey.findings + survey.doubts
        ]
        # This comes first, because the survey cannot be used once the files change.
        plans = [(log, self._plan(log)) for log in survey.logs if filesystem.exists(log.path)]
        needs_metadata_repair = bool(Verifier(survey).verify_metadata().findings)

        self.findings += survey.write_topic_ids(filesystem)
        directories = [LocalLogDirectory(filesystem, one.path) for one in survey.directories]
        journals = apply_journals(filesystem, directories, survey.has_topic)
        self.findings += journals.applied + journals.remaining
        self.errors += [f"{finding.path} was not fully applied" for finding in journals.remaining]
        for log in survey.lost_logs:
            finding = describe_lost_log(log)
            advice = _TOO_LATE if self.gives_up_missing else "see docs/operations/repair.md#missing-partitions"
            self.errors.append(f"{finding.path}: {finding.problem}; {advice}")
            if self.gives_up_missing:  # the broker's next start gives the directory its topic id
                filesystem.make_directory(log.path)
                filesystem.sync_directory(log.path.rpartition("/")[0])
                plans.append((log, _LogPlan(log.point.recovery_point, [], has_inventory=False)))
        if survey.home is not None and needs_metadata_repair:
            path = survey.home.partition_path(METADATA_PARTITION)
            with self._noting_failure(path):
                lost_topics = self._check_metadata(filesystem, path)
                self.findings += repair_partition(
                    filesystem,
                    path,
                    was_running=not survey.home.was_clean,
                    is_dry_run=self.is_dry_run,
                    cuts_metadata=self.cuts_metadata,
                )
                self.findings += lost_topics
        for log, plan in plans:
            if plan is not None:
                self._repair_log(filesystem, log, plan)

    def _plan(self, log: StoredLog) -> _LogPlan | None:
        plan = None
        with self._noting_failure(log.path):
            expectation, verdict = find_expectation(self.survey.files, log), Verifier(self.survey).verify_log(log)
            missing = find_missing(log, expectation, end_of_log(expectation.files, log.path))
            for one in missing:
                if not one.is_corruption:
                    is_given_up = self.gives_up_missing or one.gap_start is None  # any repair fills a log's end
                    advice = _TOO_LATE if is_given_up else _NOT_GIVEN_UP
                    self.errors.append(f"{one.finding.path}: {one.finding.problem}; {advice}")
            explained = [one.finding for one in missing if not one.is_corruption]
            losses = [one for one in verdict.of_kind(Kind.DAMAGE) if one not in explained]
            self.errors += [
                f"{one.path}: {one.problem}; a repair without a backup cannot undo that" for one in losses[:1]
            ]
            self.errors += [f"{one.path}: {one.problem}" for one in verdict.doubts]
            # Only on request, because a file cannot be put back once its gap is filled.
            given_up = [one.gap_start for one in missing if one.gap_start is not None and self.gives_up_missing]
            has_inventory = self.survey.files.exists(f"{log.path}/{INVENTORY}")
            plan = _LogPlan(expectation.durable_offset, given_up, has_inventory, verdict)
        return plan

    def _repair_log(self, filesystem: FileSystem, log: StoredLog, plan: _LogPlan) -> None:
        with self._noting_failure(log.path):
            self.findings += repair_partition(
                filesystem,
                log.path,
                plan.durable_offset,
                given_up=plan.given_up,
                start_offset=log.point.log_start_offset,
                has_current_inventory=plan.has_inventory,
                was_clean=not log.has_crashed,
                was_running=log.has_crashed,
                verdict=plan.verdict,
                is_dry_run=self.is_dry_run,
            )

    def _check_metadata(self, filesystem: FileSystem, path: str) -> list[Finding]:
        """Return the topics that the repair of the metadata log loses. Raises `KafkaStorageError` if it must not."""
        plan = plan_metadata_repair(filesystem, path)
        if plan.cause is None:
            return []
        if not plan.end_offset and plan.known_end_offset:
            raise KafkaStorageError(
                f"{plan.cause}, and no snapshot replaces the start of the log, so a cut would leave no metadata; "
                "restore it from a backup, or begin with an empty directory"
            )
        if not self.cuts_metadata:
            raise KafkaStorageError(
                f"{plan.cause}, and truncating it would lose topics and settings; "
                "restore it from a backup, or see --cut-metadata"
            )
        return [lost for one in self.survey.directories for lost in find_lost_topics(filesystem, one.path, plan)]

    @contextmanager
    def _noting_failure(self, path: str) -> Iterator[None]:
        """One log's failure must not keep the others from being repaired."""
        try:
            yield
        except (KafkaStorageError, OSError) as error:
            self.errors.append(f"{path} was not repaired: {error}")
