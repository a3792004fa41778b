"""Hard and symbolic links that operators create in data directories."""

import errno
import os
import stat
from contextlib import suppress
from typing import Final

from ottla.common.system.system import sync_data, try_lock
from ottla.server.storage.fs.file_names import is_log_file

_COPY_BYTES: Final = 1 << 20
_NO_SUCH_PATH: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG})


def stat_target(path: str) -> os.stat_result | None:
    """Follow links, and return None if they or the path lead nowhere. Raises `OSError` if that is unknown."""
    try:
        return os.stat(path)
    except OSError as error:
        if error.errno not in _NO_SUCH_PATH:
            raise
        return None


def is_file_at(descriptor: int, path: str) -> bool:
    """True if `path` still names the open file."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except FileNotFoundError:
        return False


def break_hard_link(descriptor: int, path: str, *, is_locked: bool = False) -> None:
    """Give `path` and `descriptor` a private copy of a file that has other names, as after `cp -al`.

    Writing to the shared file would change the backup too. With `is_locked`, the copy is locked before it becomes
    visible. The caller must sync the directory. Raises `OSError`, in which case nothing has changed.
    """
    original = os.fstat(descriptor)
    if original.st_nlink <= 1 or not is_file_at(descriptor, path):
        return
    temporary = path + ".tmp"
    with suppress(FileNotFoundError):
        os.unlink(temporary)
    try:
        with open(temporary, "a+b") as copy:
            os.fchmod(copy.fileno(), stat.S_IMODE(original.st_mode))
            while data := os.pread(descriptor, _COPY_BYTES, copy.tell()):
                copy.write(data)
            copy.flush()
            os.utime(temporary, ns=(original.st_atime_ns, original.st_mtime_ns))  # retention can depend on it
            sync_data(copy.fileno())
            if is_locked:
                try_lock(copy.fileno(), is_shared=False)
            os.rename(temporary, path)
            os.dup2(copy.fileno(), descriptor, inheritable=False)
    except OSError:
        with suppress(FileNotFoundError):
            os.unlink(temporary)
        raise


def remove_linked_directory(link: str) -> None:
    """Delete a symlinked partition directory: the log's files, then the link. Raises `OSError`.

    The target directory and unrelated files in it belong to the operator and are kept. So is the log, if another entry
    of the log directory now links to the same target.
    """
    target = os.stat(link)
    with os.scandir(os.path.dirname(link)) as entries:
        users = sum(_leads_to(entry.path, target) for entry in entries)
    if users == 1:
        for name in filter(is_log_file, os.listdir(link)):
            with suppress(FileNotFoundError):
                os.unlink(os.path.join(link, name))
    os.unlink(link)


def _leads_to(path: str, target: os.stat_result) -> bool:
    try:
        found = stat_target(path)
    except PermissionError:  # a link to unrelated files must not block deletions for ever
        return False
    return found is not None and os.path.samestat(found, target)
