"""Which log directories a read-only broker serves when it is given a backup.

A read-only broker cannot end a transaction that was open in the directory, so `read_committed` consumers stop there. A
partition that the backup left out as corrupt is served empty, and only this broker's log warns of that.
"""

import os
from collections.abc import Sequence

from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.backup.manifest import directories_in, read_manifest
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.logdir.directory import META_PROPERTIES


def complete_backup(paths: Sequence[str]) -> list[str]:
    """Return all log directories of a backup if `paths` name it or only some of them, and otherwise `paths`.

    The partitions of a directory that is left out would be served as empty ones.
    """
    named = {os.path.realpath(path) for path in paths if path}
    for backup in named | {os.path.dirname(path) for path in named}:
        directories = _log_directories(backup)
        if directories and (named == {backup} or named < set(directories)):
            return directories
    return list(paths)


def _log_directories(backup: str) -> list[str]:
    """Return the subdirectories that have data. There are none unless this is a backup of several log directories."""
    if not os.path.isdir(os.path.join(backup, "0")):
        return []
    try:
        manifest = read_manifest(read_only_filesystem(), backup)
    except BackupError, OSError:  # the directories of a damaged backup can still be named one by one
        return []
    directories = map(os.path.normpath, directories_in(backup, manifest))
    return [path for path in directories if os.path.exists(os.path.join(path, META_PROPERTIES))]
