"""Choose where a container stores its records if no setting names a directory.

The images of Confluent and Bitnami store their data at a fixed path, so a compose file mounts a volume there and sets
nothing. If the broker wrote to its own directory instead, it would come back empty when the container is replaced.

The broker chooses again at each start, and nothing records its choice. So it must follow the data:

1. The broker's own directory is used if it has been formatted, as by a release that did not look for volumes.
2. Otherwise a writable volume is used if Ottla has formatted it.
3. A new broker takes a writable volume that is empty. But it does not take a temporary volume, such as an anonymous
   one, if the user has mounted a lasting volume at the broker's own directory.

A volume with anything else in it is never opened, because it may be the only copy of Kafka's data.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.storage.logdir.directory import CLUSTER_CACHE_MARKER, META_PROPERTIES, is_system_name

MOUNT_TABLE: Final = "/proc/self/mountinfo"
_TEMPORARY_SOURCE: Final = r"/[0-9a-f]{64}(/_data)?$|/kubernetes\.io~empty-dir/"
"""The path on the host of an anonymous volume, which has a random name, or of Kubernetes' `emptyDir`."""


class ImagePath(NamedTuple):
    """Where one of Kafka's images stores its data. A volume for it is mounted at `top` or below."""

    log_dir: str
    top: str
    is_used_unasked: bool


IMAGE_PATHS: Final = (
    ImagePath("/var/lib/kafka/data", "/var/lib/kafka", is_used_unasked=True),  # Confluent
    ImagePath("/bitnami/kafka/data", "/bitnami", is_used_unasked=True),
    ImagePath("/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs", is_used_unasked=False),  # Apache
    ImagePath("/tmp/kafka-logs", "/tmp/kafka-logs", is_used_unasked=False),
    ImagePath("/kafka/kafka-logs", "/kafka", is_used_unasked=False),  # wurstmeister
)


class Contents(Enum):
    NOTHING = auto()
    OTTLA_DATA = auto()
    OTHER_DATA = auto()


class Volume(NamedTuple):
    """A mounted volume. `contents` and `is_writable` describe its log directory, which need not exist yet."""

    mount_point: str
    log_dir: str
    contents: Contents
    is_writable: bool
    is_used_unasked: bool
    outlasted_by: frozenset[str]
    """If this volume is temporary, the mount points of the lasting volumes. Otherwise empty."""


def find_volumes() -> list[Volume]:
    """Return the volumes that are mounted for one of `IMAGE_PATHS`, in that order."""
    mounted, volumes = _read_mount_points(), []
    lasting = frozenset(path for path, is_temporary in mounted.items() if not is_temporary)
    for log_dir, top, is_used_unasked in IMAGE_PATHS:
        paths = list(_upwards(log_dir, top))
        mount_point = next((path for path in paths if path in mounted or os.path.ismount(path)), None)
        if mount_point is not None:
            nearest_existing = next(filter(os.path.lexists, paths), mount_point)
            is_writable = os.access(nearest_existing, os.W_OK | os.X_OK)
            outlasted_by = frozenset() if mount_point in lasting else lasting
            volumes.append(Volume(mount_point, log_dir, _examine(log_dir), is_writable, is_used_unasked, outlasted_by))
    return volumes


def choose_log_dir(own: str, volumes: Sequence[Volume]) -> str:
    """Return the broker's `own` directory, or the log directory in one of the volumes."""
    if is_formatted(own):
        return own
    usable = [volume for volume in volumes if volume.is_used_unasked and volume.is_writable]
    candidates = [volume for volume in usable if volume.contents is Contents.OTTLA_DATA]
    if _examine(own) is Contents.NOTHING:
        empty = [volume for volume in usable if volume.contents is Contents.NOTHING]
        candidates += [volume for volume in empty if own not in volume.outlasted_by]
    return candidates[0].log_dir if candidates else own


def unused_volume_warnings(volumes: Sequence[Volume], log_dirs: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each volume that has none of `log_dirs`."""
    used = [os.path.join(os.path.realpath(path), "") for path in log_dirs]
    for volume in volumes:
        if volume.contents is Contents.NOTHING and volume.outlasted_by.issuperset(log_dirs):
            continue  # a user who moved the data there would lose it with the container
        if not any(path.startswith(os.path.join(volume.mount_point, "")) for path in used):
            remedy = _remedy(volume, has_data_elsewhere=any(map(is_formatted, log_dirs)))
            yield f"the volume in {volume.mount_point} is not used: data is written to {','.join(log_dirs)}; {remedy}"


def remove_image_directories(log_dirs: Sequence[str]) -> None:
    """Remove each directory of `IMAGE_PATHS` that is empty and lies inside one of `log_dirs`."""
    # Ottla's image has some of these directories, so that the broker's user owns a new volume there. With
    # `log.dirs=/var/lib/kafka`, the broker would find the image's `data` among its partitions, and refuse to start.
    prefixes = tuple(os.path.join(os.path.realpath(path), "") for path in log_dirs)
    for log_dir, top, _ in IMAGE_PATHS:
        for path in _upwards(log_dir, top):
            if path.startswith(prefixes):
                with suppress(OSError):  # it is missing, mounted or not empty
                    os.rmdir(path)


def _remedy(volume: Volume, *, has_data_elsewhere: bool) -> str:
    steps = f"set KAFKA_LOG_DIRS={volume.log_dir}"
    if not volume.is_writable:
        steps = f"make the volume writable for the container's user, and {steps}"
    if volume.contents is not Contents.NOTHING:
        return f"to open the data that the volume already holds, {steps}"
    if has_data_elsewhere:
        return f"{steps}, and move the data there while the broker is stopped"
    return steps


def is_formatted(directories: str) -> bool:
    """Return whether a broker has used any of the directories, which commas separate."""
    return any(os.path.exists(os.path.join(path.strip(), META_PROPERTIES)) for path in directories.split(","))


def is_formatted_by_ottla(directory: str) -> bool:
    """Java begins every properties file that it writes with a comment. Raises `OSError`."""
    if not is_formatted(directory):
        return False
    with open(os.path.join(directory, META_PROPERTIES), "rb") as file:
        return file.read(1) != b"#"


def _examine(directory: str) -> Contents:
    """A broker ignores other files, and directories such as `lost+found`, so those count as nothing."""
    try:
        if is_formatted(directory):
            return Contents.OTTLA_DATA if is_formatted_by_ottla(directory) else Contents.OTHER_DATA
        names = [name for name in os.listdir(directory) if not is_system_name(name)]
    except FileNotFoundError:
        return Contents.NOTHING
    except OSError:
        return Contents.OTHER_DATA
    has_data = CLUSTER_CACHE_MARKER in names or any(os.path.isdir(os.path.join(directory, name)) for name in names)
    return Contents.OTHER_DATA if has_data else Contents.NOTHING


def _upwards(path: str, top: str) -> Iterator[str]:
    while path.startswith(top):
        yield path
        path = os.path.dirname(path)


def _read_mount_points() -> dict[str, bool]:
    """Return each mount point, and whether its volume is temporary, so that the next container gets another.

    `os.path.ismount` compares devices, so it misses a volume on the same disk as the container's root.
    """
    try:
        with open(MOUNT_TABLE, encoding="utf-8", errors="replace") as table:
            lines = list(table)
    except OSError:
        return {}
    mount_points = {}
    for line in lines:
        source, mount_point = line.split(" ")[3:5]
        mount_points[mount_point] = " - tmpfs " in line or re.search(_TEMPORARY_SOURCE, source) is not None
    return mount_points
