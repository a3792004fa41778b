"""Linux's table of mounts, `/proc/PID/mountinfo`."""

import os
import re
from typing import NamedTuple


class Mount(NamedTuple):
    """The directory `root` of a file system of this `kind` appears at `mount_point`."""

    root: str
    mount_point: str
    kind: str
    options: list[str]


def read_mounts(table: str) -> list[Mount]:
    """Return the mounts in the order of the table, so that one which covers another follows it. Raises `OSError`."""
    with open(table, "rb") as file:
        data = file.read()
    mounts = []
    # The kernel escapes only a space, a tab, a newline and a backslash. A name may contain any other byte.
    for line in filter(None, data.split(b"\n")):
        fields = [os.fsdecode(_unescape(field)) for field in line.split(b" ")]
        mounts.append(Mount(root=fields[3], mount_point=fields[4], kind=fields[-3], options=fields[-1].split(",")))
    return mounts


def _unescape(field: bytes) -> bytes:
    if b"\\" not in field:
        return field
    return re.sub(rb"\\([0-3][0-7]{2})", lambda escape: bytes([int(escape[1], 8)]), field)
