"""Hard and symbolic links that operators create in data directories."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Final

from ottla.storage.fs.file_names import is_log_file
from ottla.system import sync_data, try_lock

_COPY_BYTES: Final = 1 << 20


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
    target = os.path.realpath(link)
    with os.scandir(os.path.dirname(link)) as entries:
        users = sum(os.path.realpath(entry.path) == target for entry in entries)
    if users == 1:
        for name in filter(is_log_file, os.listdir(target)):
            os.unlink(f"{target}/{name}")
    os.unlink(link)
