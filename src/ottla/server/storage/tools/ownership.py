"""Keeps a log directory usable for the broker's user after root has run a tool on it."""

import os
import stat
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ottla.common.system.system import IS_WINDOWS
from ottla.server.storage.fs.file_names import REMOVED_SUFFIX, is_log_file
from ottla.server.storage.journal.file import UNAPPLIED_SUFFIX
from ottla.server.storage.logdir.directory import BOOT_ID, LOCK_FILE, META_PROPERTIES

_DIRECTORY_FILES: Final = (LOCK_FILE, META_PROPERTIES, BOOT_ID)


@contextmanager
def keeping_owner(directories: Sequence[str]) -> Iterator[None]:
    """Afterwards, give root's log files in each directory to the owner of that directory. Raises `OSError`."""
    try:
        yield
    finally:
        for directory in directories if not IS_WINDOWS and os.geteuid() == 0 else ():
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            try:
                _restore_owner(descriptor)
            finally:
                os.close(descriptor)


def give_to_owner(directory: str) -> None:
    """Give everything that root has created in a tree to the owner of that tree. Raises `OSError`."""
    owner = os.stat(directory)
    if sys.platform == "win32" or os.geteuid() != 0 or owner.st_uid == 0:
        return
    for _, directories, files, parent in os.fwalk(os.path.realpath(directory)):
        for name in (*directories, *files):
            found = os.stat(name, dir_fd=parent, follow_symlinks=False)
            if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):  # a link may lead anywhere
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=parent, follow_symlinks=False)


def _restore_owner(directory: int) -> None:
    owner = os.fstat(directory)
    for name in os.listdir(directory) if owner.st_uid else ():
        if is_log_file(name) or name in _DIRECTORY_FILES or name.endswith((REMOVED_SUFFIX, UNAPPLIED_SUFFIX)):
            found = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if found.st_uid == 0 and stat.S_ISREG(found.st_mode) and found.st_nlink == 1:  # a link may lead anywhere
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)
