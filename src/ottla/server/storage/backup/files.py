"""The file work that creating, verifying and restoring a backup share."""

import errno
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Final, Protocol

from ottla.server.storage import inventory_stamp
from ottla.server.storage.backup.responder import spare_bytes
from ottla.server.storage.backup.state import RETENTION_FILE, STATE_FILE, CopyState, read_state, write_state
from ottla.server.storage.fs.file_names import FileRole, role_of
from ottla.server.storage.fs.files import File, FileSystem, LocalFileSystem, Lock
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.fs.volumes import sync_crowded_volumes
from ottla.server.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.server.storage.logdir import checkpoint_files, metadata_progress
from ottla.server.storage.logdir.directory import CLEAN_SHUTDOWN, LOCK_FILE, META_PROPERTIES, is_system_name

MANIFEST_FILE: Final = "ottla-backup.json"
DIRECTORY_FILES: Final = (
    *(META_PROPERTIES, CLEAN_SHUTDOWN, JOURNAL, RETENTION_FILE, metadata_progress.FILE_NAME, "bootstrap.checkpoint"),
    *(checkpoint_files.RECOVERY_POINTS, checkpoint_files.LOG_START_OFFSETS),
    *(checkpoint_files.HIGH_WATERMARKS, checkpoint_files.CLEANER_OFFSETS, inventory_stamp.FILE_NAME),
)
"""The files beside a log directory's partitions that a backup may have."""
CHUNK_BYTES: Final = 1 << 20
_SYNC_BYTES: Final = 64 << 20
"""A copy is synced this often, because a broker's fsync may have to wait for all that is unwritten."""
_MANY_FILES: Final = 256
_LEFTOVER: Final = rf"\.lock|\.ottla-.*|\.(?:kafka|jafka)_cleanshutdown|{STATE_FILE}\.tmp"
"""What `rm -r DIR/*`, or an interruption at the very start, leaves in a directory."""
_NO_MODES: Final = frozenset({errno.EPERM, errno.EACCES, errno.ENOSYS, errno.ENOTSUP})
"""How `chmod` fails on the top of someone else's volume, and on file systems without modes."""


class BackupError(Exception):
    """The message says what failed and what to do."""


class BackupFiles(FileSystem, Protocol):
    """What the commands need beyond a broker's calls."""

    def read_only_view(self) -> FileSystem:
        """Return the same files for the broker's own code, which would otherwise open them for writing."""

    def open_read_only(self, path: str) -> File: ...

    def lock_shared(self, path: str) -> Lock | None: ...

    def link(self, source: str, target: str) -> None: ...

    def set_modified_ms(self, path: str, modified_ms: int) -> None: ...

    def make_private(self, path: str) -> None:
        """Give a directory the mode 0700, if its volume allows that."""

    def create_public(self, path: str, data: bytes) -> None:
        """Create a file that a broker of another user can read and lock. Raises `FileExistsError`, also for a link."""


class LocalBackupFiles(LocalFileSystem):
    """Every `OSError` has a `filename`, which tells whether the broker's disk or the backup's is at fault."""

    def read(self, path: str) -> bytes:
        with naming(path):
            return super().read(path)

    def write(self, path: str, data: bytes | bytearray | memoryview) -> None:
        with naming(path):
            super().write(path, data)

    def replace(self, path: str, data: bytes, *, durable: bool = True) -> None:
        with naming(path):
            super().replace(path, data, durable=durable)

    def sync_file(self, path: str) -> None:
        with naming(path):
            super().sync_file(path)

    def sync_directory(self, path: str) -> None:
        with naming(path):
            super().sync_directory(path)

    def read_only_view(self) -> FileSystem:
        return read_only_filesystem()

    def link(self, source: str, target: str) -> None:
        os.link(os.path.realpath(source), target)

    def set_modified_ms(self, path: str, modified_ms: int) -> None:
        with naming(path):
            os.utime(path, ns=(modified_ms * 1_000_000,) * 2)

    def make_private(self, path: str) -> None:
        try:
            os.chmod(path, 0o700)
        except OSError as error:
            if error.errno not in _NO_MODES:
                raise

    def create_public(self, path: str, data: bytes) -> None:
        mode = 0o644 if data else 0o666  # an empty one is a lock, which the broker opens for writing
        # The file has its mode from the start. A kill before the `chmod` would leave a lock that fails all backups.
        umask = os.umask(0)
        try:
            with naming(path), open(path, "xb", opener=partial(os.open, mode=mode)) as file:
                os.chmod(file.fileno() if os.chmod in os.supports_fd else path, mode)  # despite a default ACL
                file.write(data)
        finally:
            os.umask(umask)


@contextmanager
def naming(path: str) -> Iterator[None]:
    """Add `path` to an `OSError` that has none, as those of calls on an open file."""
    try:
        yield
    except OSError as error:
        if error.filename is None:
            error.filename = path
        raise


def read_chunks(files: BackupFiles, path: str, size_bytes: int) -> Iterator[bytes]:
    """Yield the first `size_bytes` of a file. Raises `OSError`, also if it is shorter."""
    with naming(path), closing(files.open_read_only(path)) as file:
        for position in range(0, size_bytes, CHUNK_BYTES):
            wanted = min(CHUNK_BYTES, size_bytes - position)
            chunk = file.pread(wanted, position)
            if len(chunk) < wanted:
                raise OSError(errno.EIO, f"it has only {position + len(chunk)} bytes (expected {size_bytes})")
            yield chunk


def write_chunks(files: BackupFiles, path: str, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Write a new file, and yield each chunk once it is written."""
    files.make_directory(os.path.dirname(path))
    with naming(path), closing(files.open(path, create=True)) as file:
        for count, chunk in enumerate(chunks, 1):
            file.append(chunk)
            written_bytes = count * CHUNK_BYTES
            if written_bytes % _SYNC_BYTES == 0:
                file.sync()
            yield chunk


def check_space(files: BackupFiles, directory: str, size_bytes: int) -> None:
    """Keep a large copy from filling a volume, which may be the broker's."""
    if size_bytes > max(spare_bytes(files, directory), CHUNK_BYTES):
        _, free_bytes = files.volume_bytes(directory)
        raise BackupError(
            f"the volume of {directory} has {free_bytes} bytes free, and {size_bytes} more would "
            "nearly fill it; free some space, or choose another volume"
        )


def check_stored(files: BackupFiles, sizes: Mapping[str, int]) -> None:
    """Raise `BackupError` unless each file has arrived under its exact name, and with its size.

    exFAT, SMB shares and the usual volumes of macOS ignore case. They would merge the topics `Orders` and `orders`.
    """
    directories = dict.fromkeys(map(os.path.dirname, sizes))
    listed = {f"{directory}/{name}" for directory in directories for name in files.list(directory)}
    for path in (*directories, *sizes):
        if os.path.dirname(path) in directories and path not in listed:
            raise BackupError(
                f"the volume did not store {path} under that name; if it ignores case, and the names of two topics "
                "differ only in that, choose another volume"
            )
    for path, size_bytes in sizes.items():
        if (stored_bytes := files.size(path)) != size_bytes:
            raise BackupError(f"{path} has {stored_bytes} bytes (expected {size_bytes}); choose another volume")


def sync_all(files: BackupFiles, paths: Sequence[str]) -> None:
    """Make files durable, with their names and those of their directories.

    A sync of the whole volume only makes the single syncs cheap. It cannot replace them, because Linux does not pass
    it on to every file system, and reports success anyway.
    """
    sync_crowded_volumes(files, paths, _MANY_FILES)
    for path in paths:
        files.sync_file(path)
    for directory in dict.fromkeys(map(os.path.dirname, paths)):
        files.sync_directory(directory)


def _make_durable_directory(files: BackupFiles, path: str) -> None:
    """Create a directory and its parents, and sync their names."""
    parent = os.path.dirname(path) or os.curdir
    if parent != path and not files.exists(parent):
        _make_durable_directory(files, parent)
    files.make_directory(path)
    with suppress(PermissionError):  # the parent of a mount point may be unreadable
        files.sync_directory(parent)


def own_names(files: BackupFiles, directory: str) -> list[str]:
    """List a directory without its lock and the volume's own directories, such as `lost+found`."""

    def is_foreign(name: str) -> bool:
        is_log = re.search(r"-(?:[0-9]+|delete|future|stray)$", name)  # a topic's name may begin with a dot too
        return is_system_name(name) and not is_log and files.is_directory(f"{directory}/{name}")

    return sorted(name for name in files.list(directory) if name != LOCK_FILE and not is_foreign(name))


def is_inside(path: str, directory: str) -> bool:
    """True for `directory` itself too. Both get a final separator, or `/data2` would be inside `/data`."""
    inner = os.path.join(os.path.realpath(path), "")
    outer = os.path.join(os.path.realpath(directory), "")
    return inner.startswith(outer)


def lock_directory(files: BackupFiles, directory: str) -> Lock:
    with naming(directory):
        lock = files.lock(f"{directory}/{LOCK_FILE}")
    if lock is None:
        raise BackupError(f"{directory} is in use by a broker or another backup command; stop that first")
    return lock


@contextmanager
def filling(files: BackupFiles, directories: Sequence[str], state: CopyState) -> Iterator[None]:
    """Lock empty directories and mark them as incomplete. What an earlier attempt, or this one, leaves is removed."""
    for path in directories:
        _check_empty(files, path, state)
    with ExitStack() as locks:
        for path in directories:
            _make_durable_directory(files, path)
            locks.callback(lock_directory(files, path).release)
            write_state(files, path, state)
            _empty(files, path)
        try:
            yield
        except BaseException:
            with suppress(OSError):  # they stay marked as incomplete, so the next attempt empties them
                incomplete = [path for path in directories if read_state(files, path) == state]
                for path in incomplete:
                    _empty(files, path)
            raise


def _check_empty(files: BackupFiles, directory: str, state: CopyState) -> None:
    names = own_names(files, directory) if files.exists(directory) else []
    is_repeat = bool(names) and read_state(files, directory) == state
    for name in names:
        is_from_last_attempt = is_repeat and _is_unfinished(files, directory, name)
        if not is_from_last_attempt and not re.fullmatch(_LEFTOVER, name):
            raise BackupError(f"{directory} is not empty (it has {name}); choose a new directory, or empty this one")


def _is_unfinished(files: BackupFiles, directory: str, name: str) -> bool:
    """True for what an interrupted command can have left. Someone may have stored other things there since."""
    path = f"{directory}/{name}"
    if not files.is_directory(path):
        return name.removesuffix(".tmp") in (*DIRECTORY_FILES, STATE_FILE, MANIFEST_FILE) or name.startswith(JOURNAL)
    names = own_names(files, path)
    if name.isdecimal():  # one of several log directories, unless it is a backup or data of its own
        is_backup = MANIFEST_FILE in names
        is_broker_data = META_PROPERTIES in names and STATE_FILE not in names
        return not is_backup and not is_broker_data and all(_is_unfinished(files, path, one) for one in names)
    return all(map(is_kept_after_stop, names))


def is_kept_after_stop(name: str) -> bool:
    """True for the files of a log that the backup of a stopped broker has. Recovery or an operator may need them."""
    return role_of(name) not in (None, FileRole.OBSOLETE)


def _empty(files: BackupFiles, directory: str) -> None:
    for path in [f"{directory}/{name}" for name in own_names(files, directory) if name != STATE_FILE]:
        if files.is_directory(path):
            if files.exists(f"{path}/{STATE_FILE}"):  # without that file, a part of it would pass for a broker's data
                _empty(files, path)
            files.remove_tree(path)
        else:
            files.remove(path)
