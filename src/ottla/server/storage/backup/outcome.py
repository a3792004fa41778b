"""The files beside the metadata log whose times a broker reports as those of its last backup and last failure."""

from collections.abc import Sequence

from ottla.model import METADATA_PARTITION
from ottla.server.storage.backup.files import BackupError, BackupFiles
from ottla.server.storage.backup.messages import FAILED_BACKUP_FILE, LAST_BACKUP_FILE
from ottla.server.storage.backup.request import post


def record_failure(files: BackupFiles, directories: Sequence[str]) -> str:
    """Return the path of the file. Raises `BackupError` or `OSError`."""
    home = _find_home(files, directories)
    if home is None:
        raise BackupError(f"{','.join(directories)} has no {METADATA_PARTITION}; specify the broker's data with --data")
    path = f"{home}/{FAILED_BACKUP_FILE}"
    post(files, path, b"\n")
    return path


def record_restored_backup(files: BackupFiles, directories: Sequence[str], time_ms: int) -> None:
    """Count a restored backup as the last one, for the alert of an overdue backup and for `read_backup_time`."""
    if (home := _find_home(files, directories)) is not None:
        path = f"{home}/{LAST_BACKUP_FILE}"
        files.replace(path, b"%d\n" % time_ms)
        files.set_modified_ms(path, time_ms)


def _find_home(files: BackupFiles, directories: Sequence[str]) -> str | None:
    return next((path for path in directories if files.exists(f"{path}/{METADATA_PARTITION}")), None)
