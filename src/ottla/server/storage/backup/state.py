"""The files that keep a broker from damaging a backup or a restored copy of it.

`ottla-backup-state` says what a log directory is, unless it is an ordinary one. `.ottla-retention` has the record
of `common/config/retention_settings.py`, because the properties file is not in a backup.
"""

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final

from ottla.server.storage.backup.messages import LAST_BACKUP_FILE
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.directory import DirectoryError

STATE_FILE: Final = "ottla-backup-state"
RETENTION_FILE: Final = ".ottla-retention"

_log = logging.getLogger(__name__)


class CopyState(StrEnum):
    INCOMPLETE_BACKUP = "incomplete backup"
    BACKUP = "backup"
    INCOMPLETE_RESTORE = "incomplete restore"
    RESTORED = "restored"
    """Until a broker has started on it."""


def read_state(filesystem: FileSystem, directory: str) -> str | None:
    """Return a `CopyState`, other text if the file is damaged, or None for an ordinary directory. Raises `OSError`."""
    path = f"{directory}/{STATE_FILE}"
    return filesystem.read(path).decode("ascii", "replace").strip() if filesystem.exists(path) else None


def write_state(filesystem: FileSystem, directory: str, state: CopyState) -> None:
    filesystem.replace(f"{directory}/{STATE_FILE}", f"{state}\n".encode())


def check_usable(filesystem: FileSystem, directories: Iterable[str], *, is_read_only: bool = False) -> bool:
    """Raise `DirectoryError` for an incomplete copy, or a backup that would change. Returns True after a restore."""
    is_restored = False
    for path in directories:
        state = None
        with suppress(PermissionError):  # opening the directory reports it, with the remedy
            state = read_state(filesystem, path)
        if state == CopyState.RESTORED:
            is_restored = True
        elif state in (CopyState.INCOMPLETE_BACKUP, CopyState.INCOMPLETE_RESTORE):
            command = "create" if state == CopyState.INCOMPLETE_BACKUP else "restore"
            raise DirectoryError(f"{path} is an {state}; run `ottla backup {command}` again, or remove it")
        elif state is not None and not is_read_only:
            raise DirectoryError(
                f"{path} is a backup, which must not change; make a data directory from it with "
                "`ottla backup restore`, or read it with `ottla serve --read-only`"
            )
    return is_restored


def forget_restore(filesystem: FileSystem, directories: Sequence[str]) -> None:
    """Make them ordinary directories for good, or a later start would fence the new clients. Raises `OSError`."""
    for path in directories:
        filesystem.remove(f"{path}/{STATE_FILE}")
        filesystem.sync_directory(path)


def read_backup_time(filesystem: FileSystem, directory: str) -> int:
    """Return when a restored directory was backed up, or an earlier time if that is unknown. Raises `OSError`."""
    path = f"{directory}/{LAST_BACKUP_FILE}"
    text = filesystem.read(path).strip() if filesystem.exists(path) else b""
    return int(text) if text.isdigit() else 0


def read_retention(filesystem: FileSystem, directory: str) -> str:
    """Return what `store_retention` has stored. Raises `OSError`."""
    path = f"{directory}/{RETENTION_FILE}"
    return filesystem.read(path).decode("utf-8", "replace") if filesystem.exists(path) else ""


def store_retention(filesystem: FileSystem, directory: str, text: str) -> None:
    """Bring `.ottla-retention` up to date. A full disk must not prevent startup, so a failure is only logged."""
    try:
        if text != read_retention(filesystem, directory):
            filesystem.replace(f"{directory}/{RETENTION_FILE}", text.encode())
    except OSError as error:
        _log.warning("cannot store the retention settings, which the next start checks: %s", error)
