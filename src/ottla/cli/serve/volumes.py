"""Choose where a container stores its records if no setting names a directory.

Kafka's images store their data at a fixed path, so a compose file mounts a volume there and sets nothing. If the broker
wrote to its own directory instead, it would come back empty when the container is replaced.

The broker chooses again at each start, and nothing records its choice. So it must follow the data, and takes the first
of these:

1. Its own directory, if that has been formatted.
2. A volume that Ottla has formatted.
3. Its own directory, if that has other data.
4. An empty, writable volume that outlasts the container.
5. Its own directory, if that outlasts the container.
6. An empty, writable volume that is temporary, such as an anonymous one, and otherwise its own directory.

The last choice would lose the records. So the broker refuses it if the user has mounted a volume that it cannot use:
one that it may not write, or one with other data, which may be the only copy of Kafka's.
"""

import os
import re
import stat
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.config.values import ConfigError
from ottla.storage.logdir.directory import CLUSTER_CACHE_MARKER, META_PROPERTIES, is_system_name
from ottla.system.mounts import read_mounts

MOUNT_TABLE: Final = "/proc/self/mountinfo"
_IMAGE_MODE: Final = 0o777
_TEMPORARY_SOURCE: Final = r"/[0-9a-f]{64}(/_data)?$|/kubernetes\.io~empty-dir/"
"""The path on the host of an anonymous volume, which has a random name, or of Kubernetes' `emptyDir`."""


class ImagePath(NamedTuple):
    """Where one of Kafka's images stores its data. A volume for it is mounted at `top` or below."""

    log_dir: str
    top: str


IMAGE_PATHS: Final = (
    ImagePath("/var/lib/kafka/data", "/var/lib/kafka"),  # Confluent
    ImagePath("/bitnami/kafka/data", "/bitnami"),
    ImagePath("/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs"),  # Apache
    ImagePath("/tmp/kafka-logs", "/tmp/kafka-logs"),
    ImagePath("/kafka/kafka-logs", "/kafka"),  # wurstmeister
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
    is_lasting: bool

    @property
    def is_free(self) -> bool:
        return self.is_writable and self.contents is Contents.NOTHING


class Volumes:
    """The mounts of this container. `for_data` has the volumes that are mounted for `IMAGE_PATHS`, in that order."""

    def __init__(self) -> None:
        self._is_lasting = _read_mount_points()
        self.for_data = [volume for path in IMAGE_PATHS if (volume := self._find(path)) is not None]

    def _find(self, image_path: ImagePath) -> Volume | None:
        log_dir, top = image_path
        paths = _upwards(log_dir, top)
        mount_point = next((path for path in paths if path in self._is_lasting or os.path.ismount(path)), None)
        if mount_point is None:
            return None
        is_lasting = self._is_lasting.get(mount_point, True)
        return Volume(mount_point, log_dir, _examine(log_dir), _is_writable(log_dir), is_lasting)

    def outlasts_container(self, directory: str) -> bool:
        """Whether a directory is on a volume that the next container gets too."""
        below_root = (path for path in _upwards(os.path.realpath(directory), "/") if path != "/")
        return next((self._is_lasting[path] for path in below_root if path in self._is_lasting), False)

    def choose_log_dir(self, own: str) -> str:
        """Return the broker's `own` directory, or the log directory in one of the volumes. Raises `ConfigError`."""
        if is_formatted(own):
            return own
        for volume in self.for_data:
            if volume.contents is Contents.OTTLA_DATA:
                if not volume.is_writable:
                    raise _unusable(volume)
                return volume.log_dir
        if _examine(own) is not Contents.NOTHING:
            return own
        for volume in self.for_data:
            if volume.is_free and volume.is_lasting:
                return volume.log_dir
        if self._is_lasting.get(own, False):
            return own
        for volume in self.for_data:
            if not volume.is_free:
                raise _unusable(volume)
        return self.for_data[0].log_dir if self.for_data else own

    def unused_warnings(self, log_dirs: Sequence[str]) -> Iterator[str]:
        """Yield a warning for each volume that has none of `log_dirs`."""
        used = [os.path.join(os.path.realpath(path), "") for path in log_dirs]
        for volume in self.for_data:
            is_idle = volume.contents is Contents.NOTHING and not volume.is_lasting
            if is_idle and all(map(self.outlasts_container, log_dirs)):
                continue  # a user who moved the data there would lose it with the container
            if not any(path.startswith(os.path.join(volume.mount_point, "")) for path in used):
                remedy = _remedy(volume, has_data_elsewhere=any(map(is_formatted, log_dirs)))
                place = ",".join(log_dirs)
                yield f"the volume in {volume.mount_point} is not used: data is written to {place}; {remedy}"


def remove_image_directories(log_dirs: Sequence[str]) -> None:
    """Remove each directory of `IMAGE_PATHS` that is empty and lies inside one of `log_dirs`."""
    # Ottla's image has some of these directories, so that the broker's user owns a new volume there. With
    # `log.dirs=/var/lib/kafka`, the broker would find the image's `data` among its partitions, and refuse to start.
    prefixes = tuple(os.path.join(os.path.realpath(path), "") for path in log_dirs)
    for log_dir, top in IMAGE_PATHS:
        for path in _upwards(log_dir, top):
            if path.startswith(prefixes):
                with suppress(OSError):  # it is missing, mounted or not empty
                    os.rmdir(path)


def close_image_directories(log_dirs: Sequence[str], own: str) -> None:
    """Close to other users each of the image's directories that is about to get a new broker's data."""
    # The image opens them to all, because it cannot know the broker's user. A user who does not own them cannot close
    # them, but the files that it creates there are closed.
    for path in {own, *(image_path.log_dir for image_path in IMAGE_PATHS)}.intersection(log_dirs):
        with suppress(OSError):
            if stat.S_IMODE(os.stat(path).st_mode) == _IMAGE_MODE and _examine(path) is Contents.NOTHING:
                os.chmod(path, _IMAGE_MODE & ~stat.S_IRWXO)


def _unusable(volume: Volume) -> ConfigError:
    problem = f"the volume in {volume.mount_point} cannot be used, and records outside it would end with the container"
    if volume.contents is Contents.OTHER_DATA:
        return ConfigError(f"{problem}; {_remedy(volume, has_data_elsewhere=False)}, or mount an empty volume")
    return ConfigError(f"{problem}; {_permission_remedy(volume.log_dir)}")


def _remedy(volume: Volume, *, has_data_elsewhere: bool) -> str:
    steps = f"set KAFKA_LOG_DIRS={volume.log_dir}"
    if not volume.is_writable:
        steps = f"{_permission_remedy(volume.log_dir)}, and {steps}"
    if volume.contents is not Contents.NOTHING:
        return f"to open the data that the volume already holds, {steps}"
    if has_data_elsewhere:
        return f"{steps}, and move the data there while the broker is stopped"
    return steps


def _permission_remedy(log_dir: str) -> str:
    """A volume of the image is open to every user, so there the owner of the data is the one who matters."""
    path = _nearest_existing(os.path.join(log_dir, META_PROPERTIES))
    if sys.platform != "win32" and os.statvfs(path).f_flag & os.ST_RDONLY:
        return "mount the volume without `ro`"
    owner = os.stat(path)
    return f'run the container as the owner of {path}, with user: "{owner.st_uid}:{owner.st_gid}"'


def _is_writable(log_dir: str) -> bool:
    if is_formatted(log_dir) and not os.access(os.path.join(log_dir, META_PROPERTIES), os.R_OK):
        return False
    return os.access(_nearest_existing(log_dir), os.W_OK | os.X_OK)


def _nearest_existing(path: str) -> str:
    return next(filter(os.path.exists, _upwards(path, "/")))


def first_log_dir(properties: Mapping[str, str]) -> str:
    """Return the first directory that the settings name, or an empty string."""
    return (properties.get("log.dirs") or properties.get("log.dir", "")).partition(",")[0].strip()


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
        if path == top:
            return
        path = os.path.dirname(path)


def _read_mount_points() -> dict[str, bool]:
    """Return each mount point, and whether its volume lasts, so that the next container gets it too.

    `os.path.ismount` compares devices, so it misses a volume on the same disk as the container's root.
    """
    try:
        mounts = read_mounts(MOUNT_TABLE)
    except OSError:
        return {}
    return {one.mount_point: one.kind != "tmpfs" and not re.search(_TEMPORARY_SOURCE, one.root) for one in mounts}
