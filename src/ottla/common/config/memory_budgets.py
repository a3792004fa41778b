"""Default memory budgets shrink with the memory limit of a container or service, above which Linux kills processes."""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Final

from ottla.common.config.setting import Setting
from ottla.common.config.values import Value
from ottla.common.system.mounts import read_mounts

FULL_BUDGETS_BYTES: Final = 1 << 30
"""The smallest limit with the full defaults. Their worst cases together then take two thirds of it."""
SCALED_SETTINGS: Final = ("ottla.queued.max.response.bytes", "log.cleaner.dedupe.buffer.size")
_SMALLEST_LIMIT_BYTES: Final = 64 << 20
_UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 of cgroups shows the absence of a limit as a number above this."""


def scaled(default_bytes: int) -> int:
    """Return a default budget in proportion to the memory limit."""
    limit = min(max(memory_limit() or FULL_BUDGETS_BYTES, _SMALLEST_LIMIT_BYTES), FULL_BUDGETS_BYTES)
    return default_bytes * limit // FULL_BUDGETS_BYTES


def default_here(setting: Setting) -> Value:
    """Return the default of a broker setting in this process."""
    default = setting.effective_default
    return scaled(default) if setting.name in SCALED_SETTINGS and isinstance(default, int) else default


@cache
def memory_limit() -> int | None:
    """Return the limit in bytes that this process had when it first asked, or None if it had none."""
    return read_memory_limit("/proc/self")


def read_memory_limit(process_directory: str) -> int | None:
    """Return the lowest memory limit of a process's cgroup and of its visible ancestors, or None if there is none."""
    limits = []
    with suppress(OSError, ValueError):  # not Linux, or a sandbox without cgroups
        for path in _limit_files(process_directory):
            with suppress(OSError, ValueError):  # no such file, or "max"
                limits.append(int(_read(path)))
    return min((limit for limit in limits if 0 < limit < _UNLIMITED_BYTES), default=None)


def _limit_files(process_directory: str) -> Iterator[str]:
    groups = {}
    for line in _read(f"{process_directory}/cgroup").removesuffix("\n").split("\n"):
        _, controllers, group = line.split(":", 2)
        groups.update(dict.fromkeys(controllers.split(","), group))
    for root, mount_point, kind, options in read_mounts(f"{process_directory}/mountinfo"):
        if kind == "cgroup2" and "" in groups:
            group, name = groups[""], "memory.max"
        elif kind == "cgroup" and "memory" in options and "memory" in groups:
            group, name = groups["memory"], "memory.limit_in_bytes"
        else:
            continue
        # A container may have only its own part of the hierarchy mounted.
        parts = os.path.relpath(group, root).split("/")
        if ".." not in parts:
            for depth in range(len(parts) + 1):
                yield os.path.join(mount_point, *parts[:depth], name)


def _read(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.read())
