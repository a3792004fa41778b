"""A pytest plugin for the ways in which Wine 8 is not Windows. subset.py loads it."""

import _winapi
import os

del _winapi.CopyFile2  # not implemented; without it, `shutil` copies by itself

_replace = os.replace


def _replace_unless_in_use(source, target):
    """Windows refuses to rename a directory that contains an open file, while Wine allows it."""
    for directory, _, names in os.walk(source):
        for name in names:
            path = os.path.join(directory, name)
            _winapi.CloseHandle(_winapi.CreateFile(path, _winapi.GENERIC_READ, 0, 0, _winapi.OPEN_EXISTING, 0, 0))
    _replace(source, target)


os.replace = _replace_unless_in_use
