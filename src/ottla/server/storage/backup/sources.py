"""Finds the log directories that a backup reads, and checks that they are all those of one broker."""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from ottla.model import METADATA_PARTITION
from ottla.server.storage.backup.cut import directory_key
from ottla.server.storage.backup.files import BackupError, BackupFiles, is_inside
from ottla.server.storage.backup.manifest import prefixes
from ottla.server.storage.backup.state import check_usable
from ottla.server.storage.logdir.directory import CLUSTER_CACHE_MARKER, META_PROPERTIES, LocalLogDirectory

INSIDE_NAME: Final = ".backup"
"""The only place for a backup inside a log directory. A broker would take another subdirectory for misplaced data."""
IN_CLUSTER: Final = "a cluster's data is in PostgreSQL and its object store; see docs/cluster/backup.md"
_LIST_ALL: Final = "list each once, as in --data DIR,DIR, including a separate metadata.log.dir and any that is lost"


class Sources(NamedTuple):
    """The log directories, each by the prefix that its files get in the backup."""

    intact: dict[str, LocalLogDirectory]
    lost: dict[str, str]
    """What is wrong with those that are gone or unreadable. The others are backed up all the same."""
    home: LocalLogDirectory | None
    """The one with the metadata log, unless that is lost."""
    cluster_id: str

    def check_complete(self, expected: Collection[str], *, is_exact: bool) -> None:
        """Raise `BackupError` unless each of the broker's directory ids is that of an intact or a lost directory.

        A stopped broker's metadata does not list a separate `metadata.log.dir`, so that check is not exact.
        """
        keys = sorted(map(directory_key, self.intact.values()))
        missing, unknown = set(expected).difference(keys), set(keys).difference(expected)
        if len(missing) != len(self.lost) or (is_exact and unknown):
            reasons = "".join(f"{reason}; " for reason in self.lost.values())
            raise BackupError(
                f"{reasons}the broker's log directories have the ids {', '.join(sorted(expected))}, but those given "
                f"have {', '.join(keys)} (see {META_PROPERTIES}); {_LIST_ALL}"
            )


def find_sources(files: BackupFiles, paths: Sequence[str], backup: str) -> Sources:
    """Raises `BackupError`, `DirectoryError` or `OSError`."""
    intact: dict[str, LocalLogDirectory] = {}
    lost: dict[str, str] = {}
    for prefix, path in zip(prefixes(len(paths)), paths, strict=True):
        if is_inside(backup, path) and not is_inside(backup, f"{path}/{INSIDE_NAME}"):
            raise BackupError(f"{backup} is inside {path}; choose another place, or {path}/{INSIDE_NAME}")
        directory = LocalLogDirectory(files, path)
        if (loss := _read_identity(files, directory)) is None:
            intact[prefix] = directory
        else:
            lost[prefix] = loss
    if not intact:
        raise BackupError(f"{'; '.join(lost.values())}; specify the broker's data directory with --data")
    directories = list(intact.values())
    owners = {(one.meta.cluster_id, one.meta.node_id) for one in directories if one.meta is not None}
    homes = [one for one in directories if files.exists(one.partition_path(METADATA_PARTITION))]
    has_duplicate = len(set(map(directory_key, directories))) < len(directories)
    if len(owners) != 1 or has_duplicate or len(homes) > 1 or not (homes or lost):
        raise BackupError(
            f"expected all log directories of one broker, exactly one of them with {METADATA_PARTITION}, but got "
            f"{', '.join(paths)}; {_LIST_ALL}"
        )
    cluster_id, _ = owners.pop()
    return Sources(intact, lost, homes[0] if homes else None, cluster_id)


def _read_identity(files: BackupFiles, directory: LocalLogDirectory) -> str | None:
    """Set `directory.meta`, or return why the directory counts as lost."""
    try:
        check_usable(files, [directory.path])
        if files.exists(f"{directory.path}/{CLUSTER_CACHE_MARKER}"):
            raise BackupError(f"{directory.path} is only a cache: {IN_CLUSTER}")
        directory.meta = directory.read_meta()
    except PermissionError:  # the user's mistake, not the disk's
        raise
    except OSError as error:
        return f"{directory.path} cannot be read: {error.strerror}"
    return f"{directory.path} has no {META_PROPERTIES}" if directory.meta is None else None
