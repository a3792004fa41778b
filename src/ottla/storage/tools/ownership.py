"""Keeps a log directory usable for the broker's user after root has run a tool on it."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ottla.storage.fs.file_names import is_log_file
from ottla.storage.log.corruption import REMOVED_SUFFIX
from ottla.storage.logdir.directory import LOCK_FILE
from ottla.system import IS_WINDOWS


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


def _restore_owner(directory: int) -> None:
    owner = os.fstat(directory)
    for name in os.listdir(directory) if owner.st_uid else ():
        if is_log_file(name) or name == LOCK_FILE or name.endswith(REMOVED_SUFFIX):
            found = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if found.st_uid == 0 and stat.S_ISREG(found.st_mode) and found.st_nlink == 1:  # a link may lead anywhere
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)
