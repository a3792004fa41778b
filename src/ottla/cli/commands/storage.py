"""`ottla storage`: inspect, verify and repair a log directory offline."""

import os
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import UNKNOWN, count_text, print_json, print_line, print_table, say, say_error
from ottla.errors import KafkaStorageError
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.storage.backup.state import check_usable
from ottla.storage.fs.files import FileSystem, LocalFileSystem
from ottla.storage.fs.read_only import read_only_filesystem
from ottla.storage.inventory_stamp import has_current_inventories
from ottla.storage.journal.file import unapplied_names
from ottla.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.storage.journal.replay import replay_journal
from ottla.storage.logdir.directory import CLEAN_SHUTDOWN, META_PROPERTIES, DirectoryError, LocalLogDirectory
from ottla.storage.partitions.location import read_recovery_points
from ottla.storage.tools.completeness import Missing, find_missing, read_trims
from ottla.storage.tools.dump import Row
from ottla.storage.tools.finding import Finding
from ottla.storage.tools.inspection import describe_directory, partition_directories
from ottla.storage.tools.ownership import give_to_owner, keeping_owner
from ottla.storage.tools.repair import partition_of, repair_partition
from ottla.storage.tools.repair_metadata import plan_metadata_repair
from ottla.storage.tools.verify import verify_partition
lazy from ottla.engines.expected_logs import read_expected_logs
lazy from ottla.engines.lost_topics import find_lost_topics, find_outdated

_IN_USE_HINT = "stop the broker first"


@click.group()
def storage() -> None:
    """Inspect, verify and repair a log directory."""


directory_argument = click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))


@storage.command(epilog=examples("ottla storage info ottla-data", "ottla storage info ottla-data --json"))
@directory_argument
@json_option
def info(directory: Path, as_json: bool) -> None:
    """Show the directory's cluster id, node id and partitions."""
    _partitions(directory, is_read_only=True)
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
@directory_argument
@json_option
def verify(directory: Path, as_json: bool) -> None:
    """Read every partition and list the problems found. Modifies nothing; exits 1 if there are any."""
    paths = _partitions(directory, is_read_only=True)
    filesystem = read_only_filesystem()
    with _locked(filesystem, directory):
        journals = _replay_journals(filesystem, directory)
        findings = journals.applied + journals.remaining
        for path in paths:
            findings += verify_partition(filesystem, path, was_running=_was_running(filesystem, directory))
        findings += [one.finding for one in _find_missing(filesystem, directory)]
    _print_findings(findings, as_json)
    say(f"{count_text(len(paths), 'partition')} read, {count_text(len(findings), 'finding')}")
    sys.exit(1 if findings else 0)


@storage.command(epilog=examples("ottla storage repair backup --dry-run", "ottla storage repair backup --json"))
@directory_argument
@click.option("--dry-run", is_flag=True, help="Show the repairs without applying them.")
@click.option(
    "--cut-metadata",
    is_flag=True,
    help="Also truncate the metadata log. Topics and settings recorded after the corruption are lost.",
)
@click.option(
    "--give-up-missing",
    is_flag=True,
    help="Also give up the records of missing segments and partitions. Their files must not be put back afterwards.",
)
@json_option
def repair(directory: Path, dry_run: bool, cut_metadata: bool, give_up_missing: bool, as_json: bool) -> None:
    """Remove corrupt batches and rebuild indexes. All other records keep their offsets.

    Lists the lost offsets, and saves the removed bytes in *.removed files beside the segments. A transaction that may
    have lost its marker is aborted. Intact partitions are not modified. The metadata log is the only record of the
    topics, so it is truncated only with --cut-metadata; otherwise the command exits 1.

    The records in ottla-journal.*.unapplied files are restored first, where they continue their segments.
    """
    filesystem: FileSystem = read_only_filesystem() if dry_run else LocalFileSystem()
    paths = _partitions(directory, is_read_only=dry_run)
    with keeping_owner([] if dry_run else [str(directory), *paths]), _locked(filesystem, directory):
        journals = _replay_journals(filesystem, directory)
        findings = journals.applied + journals.remaining
        missing = _find_missing(filesystem, directory)
        errors = [_describe_missing(one, paths, give_up_missing) for one in missing if not one.is_corruption]
        created = []
        if give_up_missing:  # only on request: once a gap is filled, its file cannot be put back from a backup
            created = _create_missing_partitions(filesystem, directory, missing)
        errors += [f"{finding.path} was not fully applied" for finding in journals.remaining]
        log_directory = LocalLogDirectory(filesystem, str(directory))
        was_clean, durable_offsets = log_directory.read_clean_shutdown(), read_recovery_points(log_directory)
        start_offsets = read_trims(log_directory)
        has_inventories = has_current_inventories(filesystem, str(directory))
        for path in (*paths, *created):
            partition = partition_of(path)
            lacks = [one for one in missing if one.partition == partition]
            try:
                lost_topics = []
                if partition.topic == METADATA_TOPIC:
                    lost_topics = _check_metadata(filesystem, directory, path, may_cut=cut_metadata)
                durable_offset = max(
                    durable_offsets.get(partition, 0),
                    journals.end_offsets.get(partition, 0),
                    *(one.end_offset for one in lacks),
                )
                findings += repair_partition(
                    filesystem,
                    path,
                    durable_offset,
                    given_up=[one.gap_start for one in lacks if one.gap_start is not None and give_up_missing],
                    start_offset=start_offsets.get(partition, 0),
                    has_current_inventory=has_inventories,
                    was_clean=was_clean,
                    was_running=_was_running(filesystem, directory),
                    is_dry_run=dry_run,
                    cuts_metadata=cut_metadata,
                )
                findings += lost_topics
            except (KafkaStorageError, OSError) as error:
                errors.append(f"{path} was not repaired: {error}")
    if created and not dry_run:
        give_to_owner(str(directory))
    _print_findings(findings, as_json)
    if not as_json:
        lost = sum(finding.loses_bytes for finding in findings)
        print_line(f"{count_text(len(findings), 'finding')}; {lost} bytes {'would be' if dry_run else 'were'} removed")
    for message in errors:
        say_error(message)
    sys.exit(1 if errors else 0)


def _describe_missing(missing: Missing, partitions: Collection[str], gives_up_missing: bool) -> str:
    """Say how a backup can restore the records. A repair always fills the gap at the end of a partition."""
    message = f"{missing.finding.path}: {missing.finding.problem}; only a backup can restore this"
    if missing.partition is None:
        return message
    if gives_up_missing or missing.finding.path in partitions:
        return (
            f"{message}. This repair gives up these offsets, so put the backup's file back only before it; "
            "afterwards, see docs/operations/repair.md#copy-lost-records-from-a-backup"
        )
    return f"{message}. If no backup has these records, repair with --give-up-missing"


def _create_missing_partitions(filesystem: FileSystem, directory: Path, missing: list[Missing]) -> list[str]:
    """Return the paths of the new directories. The broker's next start gives each its topic id."""
    paths = [f"{directory}/{one.partition}" for one in missing if one.partition is not None]
    created = [path for path in dict.fromkeys(paths) if not filesystem.exists(path)]
    for path in created:
        filesystem.make_directory(path)
    filesystem.sync_directory(str(directory))
    return created


def _was_running(filesystem: FileSystem, directory: Path) -> bool:
    exists = filesystem.exists
    return exists(f"{directory}/{META_PROPERTIES}") and not exists(f"{directory}/{CLEAN_SHUTDOWN}")


class _Journals(NamedTuple):
    applied: list[Finding]
    """The `.unapplied` files from which records were restored."""
    remaining: list[Finding]
    end_offsets: dict[TopicPartition, int]
    """The offsets that the journals show to be durable."""


def _replay_journals(filesystem: FileSystem, directory: Path) -> _Journals:
    """Replay the journal and then the `.unapplied` files, among which it is now if it was stale."""
    log_directory, found = LocalLogDirectory(filesystem, str(directory)), _Journals([], [], {})
    if not filesystem.exists(f"{directory}/{JOURNAL}") and not unapplied_names(filesystem, str(directory)):
        return found
    expected = read_expected_logs(filesystem, str(directory))
    has_topic = None if expected is None else expected.topic_ids.__contains__
    try:
        found.end_offsets.update(replay_journal(filesystem, log_directory, [log_directory], has_topic).end_offsets)
    except DirectoryError as error:
        raise click.ClickException(str(error)) from None
    for name in unapplied_names(filesystem, str(directory)):
        path = f"{directory}/{name}"
        try:
            replayed = replay_journal(filesystem, log_directory, [log_directory], has_topic, name)
        except DirectoryError as error:
            found.remaining.append(Finding(path, str(error).removeprefix(f"{path} ")))
            continue
        for partition, end_offset in replayed.end_offsets.items():
            found.end_offsets[partition] = max(end_offset, found.end_offsets.get(partition, 0))
        if replayed.restored_bytes:
            problem = f"has {replayed.restored_bytes} bytes of records that the segments lack; a repair restores them"
            found.applied.append(Finding(path, problem))
        if replayed.problem is not None:
            found.remaining.append(Finding(path, replayed.problem))
    return found


def _check_metadata(filesystem: FileSystem, directory: Path, path: str, *, may_cut: bool) -> list[Finding]:
    """Return the topics that repairing the metadata log loses. Raises `KafkaStorageError` if it must not be cut."""
    plan = plan_metadata_repair(filesystem, path)
    if plan.cause is None:
        return []
    if not plan.end_offset and plan.known_end_offset:
        raise KafkaStorageError(
            f"{plan.cause}, and no snapshot replaces the start of the log, so a cut would leave no metadata; "
            "restore it from a backup, or begin with an empty directory"
        )
    if not may_cut:
        raise KafkaStorageError(
            f"{plan.cause}, and truncating it would lose topics and settings; "
            "restore it from a backup, or see --cut-metadata"
        )
    return list(find_lost_topics(filesystem, str(directory), plan))


def _find_missing(filesystem: FileSystem, directory: Path) -> list[Missing]:
    expected = read_expected_logs(filesystem, str(directory))
    if expected is None and filesystem.exists(f"{directory}/{METADATA_TOPIC}-0"):
        say(f"{directory} has no readable cluster metadata, so missing partitions may go unnoticed")
    elif expected is None:
        say(f"{directory} has no readable cluster metadata; a broker needs it here or in another log directory")
    outdated = () if expected is None else find_outdated(filesystem, str(directory))
    return [*map(Missing, outdated), *find_missing(filesystem, str(directory), expected)]


def _display(value: object) -> object:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return UNKNOWN if value is None else value


def _partitions(directory: Path, *, is_read_only: bool) -> list[str]:
    """Return the partition paths. Raises `click.ClickException` if this is not a log directory."""
    filesystem = LocalFileSystem()
    if not directory.is_dir():
        raise click.ClickException(f"{directory} is not a directory")
    try:
        check_usable(filesystem, [str(directory)], is_read_only=is_read_only)
        found = partition_directories(filesystem, str(directory))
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
def _locked(filesystem: FileSystem, directory: Path) -> Iterator[None]:
    """Hold the directory's lock to keep brokers out."""
    lock = filesystem.lock(f"{directory}/.lock")
    if lock is None:
        say_error(f"{directory} is in use; {_IN_USE_HINT}")
        sys.exit(1)
    try:
        yield
    finally:
        lock.release()
