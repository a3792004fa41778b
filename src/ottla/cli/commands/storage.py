"""`ottla storage`: inspect, verify and repair a log directory offline."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NoReturn

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import UNKNOWN, count_text, print_json, print_line, print_table, say, say_error
from ottla.cli.common.progress import transfer_progress
from ottla.common.system.file_modes import closed_to_others
from ottla.errors import KafkaStorageError
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.backup.manifest import find_manifest
from ottla.server.storage.backup.state import CopyState, check_usable, read_state
from ottla.server.storage.fs.files import FileSystem, LocalFileSystem
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.logdir.directory import LOCK_FILE, META_PROPERTIES, DirectoryError
from ottla.server.storage.tools.dump import Row
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.inspection import describe_directory, partition_directories
from ottla.server.storage.tools.ownership import give_to_owner, keeping_owner
lazy from ottla.server.engines.storage_tools import Repair, take_survey
lazy from ottla.server.storage.from_backup.repair import Backup, RepairFromBackup
lazy from ottla.server.storage.tools.survey import Survey
lazy from ottla.server.storage.tools.verify import Verifier, size_of_segments


@click.group()
def storage() -> None:
    """Inspect, verify and repair a log directory."""


def _split_directories(context: click.Context, parameter: click.Parameter, text: str | None) -> list[str] | None:
    """Accept DIR,DIR as `ottla backup` does, and also one directory with a comma in its name."""
    if text is None:
        return None
    existing = click.Path(exists=True, file_okay=False, path_type=Path)
    names = [text] if os.path.isdir(text) else [name.strip() for name in text.split(",")]
    paths = [Path(existing.convert(name, parameter, context)) for name in names]
    return [path.as_posix() for path in {path.resolve(): path for path in paths}.values()]


directories_argument = click.argument("directories", metavar="DIRECTORY", callback=_split_directories)
directory_argument = click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))


@storage.command(epilog=examples("ottla storage info ottla-data", "ottla storage info ottla-data --json"))
@directory_argument
@json_option
def info(directory: Path, as_json: bool) -> None:
    """Show the directory's cluster id, node id and partitions."""
    _partitions(str(directory), is_read_only=True)
    found = describe_directory(LocalFileSystem(), str(directory))
    if as_json:
        print_json(found)
        return
    for name, value in found.items():
        if name != "partitions":
            print_line(f"{name}: {_display(value)}")
    partitions: list[Row] = found["partitions"]
    print_table(
        ["partition", "topic id", "segments", "bytes", "from", "recovery point"],
        [
            (
                one["partition"],
                one["topic_id"],
                one["segments"],
                one["bytes"],
                one["first_offset"],
                one["recovery_point"],
            )
            for one in partitions
        ],
    )


@storage.command(epilog=examples("ottla storage verify backup"))
@directories_argument
@json_option
def verify(directories: list[str], as_json: bool) -> None:
    """Read every partition and list the problems found. Modifies nothing; exits 1 if there are any.

    If the broker has several directories, list them all, as DIR,DIR. What its next start mends by itself, such as an
    index that a crash has left unwritten, is only a remark on standard error.
    """
    count = sum(len(_partitions(directory, is_read_only=True)) for directory in directories)
    filesystem = read_only_filesystem()
    with _reporting(), _locked(filesystem, directories), transfer_progress() as start_progress:
        survey = _survey(filesystem, directories)
        is_online = any(_is_online_backup(filesystem, directory) for directory in directories)
        verdict = Verifier(survey, start_progress(size_of_segments(survey)), is_online).verify_all()
    for remark in verdict.remarks + verdict.doubts:
        say(f"remark: {remark.path}: {remark.problem}")
    _print_findings(verdict.findings, as_json)
    if verdict.findings:
        say("to mend this, run `ottla storage repair`, with --from-backup if you can; see docs/operations/repair.md")
    say(f"{count_text(count, 'partition')} read, {count_text(len(verdict.findings), 'finding')}")
    sys.exit(1 if verdict.findings else 0)


@storage.command(epilog=examples("ottla storage repair backup --dry-run", "ottla storage repair backup --json"))
@directories_argument
@click.option(
    "--from-backup",
    metavar="BACKUP",
    callback=_split_directories,
    help="Remove nothing. Put back what is damaged or missing and intact in this backup, and list what is still lost.",
)
@click.option("--dry-run", is_flag=True, help="Show the repairs without applying them.")
@click.option(
    "--cut-metadata",
    is_flag=True,
    help="Also truncate the metadata log. Topics and settings recorded after the corruption are lost.",
)
@click.option(
    "--give-up-missing",
    is_flag=True,
    help="Also give up the records of missing segments and partitions. No backup can put them back afterwards.",
)
@json_option
def repair(
    directories: list[str],
    from_backup: list[str] | None,
    dry_run: bool,
    cut_metadata: bool,
    give_up_missing: bool,
    as_json: bool,
) -> None:
    """Put lost records back from a backup, or remove corrupt batches. All other records keep their offsets.

    If the broker has several directories, list them all, as DIR,DIR. Try --from-backup first. It never replaces an
    intact record, and exits 1 if anything may still be lost.

    Without that option, the command gives up the corrupt batches, and then exits 1. It lists their offsets, and saves
    their bytes in *.removed files beside the segments. A transaction that may have lost its marker is aborted. The
    metadata log is the only record of the topics, so it is truncated only with --cut-metadata.

    Both kinds of repair rebuild indexes, and apply the ottla-journal.*.unapplied files where their records fit.
    """
    if from_backup is not None and (give_up_missing or cut_metadata):
        raise click.UsageError(
            "--from-backup gives nothing up, so it excludes --give-up-missing and --cut-metadata; run it first, alone"
        )
    filesystem: FileSystem = read_only_filesystem() if dry_run else LocalFileSystem()
    partitions = [path for directory in directories for path in _partitions(directory, is_read_only=dry_run)]
    owned = [] if dry_run else [*directories, *partitions]
    with _reporting(), closed_to_others(), keeping_owner(owned), _locked(filesystem, directories):
        if from_backup is not None:
            _repair_from_backup(filesystem, directories, from_backup, dry_run=dry_run, as_json=as_json)
        work = Repair(_survey(filesystem, directories), dry_run, give_up_missing, cut_metadata)
        work.run()
    if work.survey.lost_logs and give_up_missing and not dry_run:
        for directory in directories:
            give_to_owner(directory)
    _print_findings(work.findings, as_json)
    if not as_json:
        lost, verb = sum(finding.loses_bytes for finding in work.findings), "would be" if dry_run else "were"
        print_line(f"{count_text(len(work.findings), 'finding')}; {lost} bytes {verb} removed")
    for message in work.errors:
        say_error(message)
    sys.exit(1 if work.errors else 0)


def _repair_from_backup(
    filesystem: FileSystem, directories: Sequence[str], backup: Sequence[str], *, dry_run: bool, as_json: bool
) -> NoReturn:
    source = Backup(read_only_filesystem(), backup)
    work = RepairFromBackup(filesystem, directories, source, take_survey, is_dry_run=dry_run)
    with transfer_progress() as start_progress:
        outcome = work.run(start_progress)
    refusals = [one._replace(problem=f"not mended: {one.problem}") for one in outcome.refusals]
    problems = refusals + outcome.remaining if outcome.remaining else []  # a torn tail needs no backup
    problems += dict.fromkeys(outcome.doubts)
    if as_json:
        rows = [(one, True) for one in outcome.mended] + [(one, False) for one in problems]
        print_json([{**finding._asdict(), "is_mended": is_mended} for finding, is_mended in rows])
    else:
        _print_findings(outcome.mended + problems, as_json=False)
    summary = f"{count_text(len(outcome.mended), 'file')} {'would be mended' if dry_run else 'mended'}"
    if outcome.is_whole:
        say(f"{summary}, and nothing is lost")
        sys.exit(0)
    if outcome.remaining:
        summary += f", with {count_text(len(outcome.remaining), 'finding')} left; try another backup, or see"
    else:
        summary += ", but something may be lost that this backup cannot put back; see"
    say_error(f"{summary} docs/operations/repair.md")
    sys.exit(1)


def _survey(filesystem: FileSystem, directories: Sequence[str]) -> Survey:
    survey, names = take_survey(filesystem, directories), ",".join(directories)
    if survey.home is None:
        say(f"{names} has no readable cluster metadata; a broker needs it here or in another log directory")
    elif survey.expected is None:
        say(f"{names} has no readable cluster metadata, so missing partitions may go unnoticed")
    if survey.lost_logs and (survey.expected is None or len(survey.expected.directory_ids) > len(directories)):
        say("if the broker has further log directories, list them all, as DIR,DIR: a partition may have been moved")
    return survey


def _is_online_backup(filesystem: FileSystem, directory: str) -> bool:
    """A backup that has lost its manifest counts as one, which excuses the least."""
    if read_state(filesystem, directory) != CopyState.BACKUP:
        return False
    manifest = find_manifest(filesystem, directory)
    return manifest is None or manifest.is_online


def _display(value: object) -> object:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return UNKNOWN if value is None else value


def _partitions(directory: str, *, is_read_only: bool) -> list[str]:
    """Return the partition paths. Raises `click.ClickException` if this is not a log directory."""
    filesystem = LocalFileSystem()
    try:
        check_usable(filesystem, [directory], is_read_only=is_read_only)
        found = partition_directories(filesystem, directory)
    except DirectoryError as error:
        raise click.ClickException(str(error)) from None
    if not found and not filesystem.exists(f"{directory}/{META_PROPERTIES}"):
        raise click.ClickException(
            f"{directory} has neither {META_PROPERTIES} nor partitions; specify a directory from log.dirs"
        )
    return found


def _print_findings(findings: list[Finding], as_json: bool) -> None:
    if as_json:
        print_json([finding._asdict() for finding in findings])
        return
    for finding in findings:
        loses = f" ({finding.loses_bytes} bytes are lost)" if finding.loses_bytes else ""
        if finding.saved_as is not None:
            loses = f" ({finding.loses_bytes} bytes saved as {os.path.basename(finding.saved_as)})"
        print_line(f"{finding.path}: {finding.problem}{loses}")


@contextmanager
def _reporting() -> Iterator[None]:
    try:
        yield
    except (BackupError, DirectoryError, KafkaStorageError, OSError) as error:
        raise click.ClickException(str(error)) from None


@contextmanager
def _locked(filesystem: FileSystem, directories: Sequence[str]) -> Iterator[None]:
    """Hold the directories' locks to keep brokers out."""
    with ExitStack() as locks:
        for directory in directories:
            lock = filesystem.lock(f"{directory}/{LOCK_FILE}")
            if lock is None:
                say_error(f"{directory} is in use; stop the broker first")
                sys.exit(1)
            locks.callback(lock.release)
        yield
