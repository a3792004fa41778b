"""Choose where a container or a service stores its records if no setting names a directory.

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
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.cli.serve.settings.decision import Decision, Mounts
from ottla.cli.serve.settings.files import Contents, Files, upwards
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.system.mounts import read_mounts
from ottla.server.storage.logdir.directory import CLUSTER_CACHE_MARKER

MOUNT_TABLE: Final = "/proc/self/mountinfo"
_FROM_ZOOKEEPER: Final = (
    "holds the data of a Kafka that ran with ZooKeeper, which Ottla cannot open; to keep its records, copy the topics "
    "from that Kafka to a broker with an empty volume or directory (see docs/mirror/from-kafka.md)"
)
_IMAGE_MODE: Final = 0o777
_TEMPORARY_SOURCE: Final = r"/[0-9a-f]{64}(/_data)?$|/kubernetes\.io~empty-dir/"
"""The path on the host of an anonymous volume, which has a random name, or of Kubernetes' `emptyDir`."""
IMAGE_PATHS: Final = {
    "/var/lib/kafka/data": "/var/lib/kafka",  # Confluent
    "/bitnami/kafka/data": "/bitnami",
    "/tmp/kraft-combined-logs": "/tmp/kraft-combined-logs",  # Apache
    "/tmp/kafka-logs": "/tmp/kafka-logs",
    "/kafka/kafka-logs": "/kafka",  # wurstmeister
}
"""Where each of Kafka's images stores its data, and the highest path at which a volume for it is mounted."""


class Volume(NamedTuple):
    """A mounted volume. `contents` and `access_remedy` describe its log directory, which need not exist yet."""

    mount_point: str
    log_dir: str
    contents: Contents
    access_remedy: str | None
    is_lasting: bool

    @property
    def is_free(self) -> bool:
        return self.access_remedy is None and self.contents is Contents.NOTHING


def read_mount_points() -> Mounts:
    try:
        mounts = read_mounts(MOUNT_TABLE)
    except OSError:
        return {}
    return {one.mount_point: one.kind != "tmpfs" and not re.search(_TEMPORARY_SOURCE, one.root) for one in mounts}


def outlasts_container(directory: str, decision: Decision) -> bool:
    """Whether a directory is on a volume that the next container gets too."""
    paths = upwards(decision.files.resolve(directory))
    return next((decision.mounts[path] for path in paths if path in decision.mounts), False)


def first_log_dir(properties: Mapping[str, str]) -> str:
    """Return the first directory that the settings name, or an empty string."""
    return (properties.get("log.dirs") or properties.get("log.dir", "")).partition(",")[0].strip()


def is_clustered(properties: Mapping[str, str]) -> bool:
    return bool(properties.get("ottla.cluster.database", "").strip())


def choose_log_dir(configured: Mapping[str, str], decision: Decision) -> str:
    """Return the container's own directory, or the log directory in one of the volumes. Raises `ConfigError`."""
    own: str = decision.options.container
    if decision.files.is_formatted(own) or is_clustered(configured):  # a cluster's cache needs no volume
        return own
    volumes = _find_volumes(decision)
    for volume in volumes:
        if volume.contents is Contents.OTTLA_DATA:
            if volume.access_remedy:
                raise _unusable(volume)
            return volume.log_dir
    if decision.files.examine(own) is not Contents.NOTHING:
        return own
    for volume in volumes:
        if volume.is_free and volume.is_lasting:
            return volume.log_dir
    if decision.mounts.get(own, False):
        return own
    for volume in volumes:
        if not volume.is_free:
            raise _unusable(volume)
    return volumes[0].log_dir if volumes else own


def state_directory_properties(configured: Mapping[str, str], decision: Decision) -> dict[str, str]:
    """Return `log.dirs` for a service's `--state-dir`, unless the settings name directories that are safe to use."""
    options, files, directory = decision.options, decision.files, decision.options.state_dir
    if directory is None or options.data is not None or options.read_only is not None:
        return {}
    if {"log.dirs", "log.dir"} & configured.keys():
        # The unit of 0.8.0 overrode `log.dirs`, so a file may have a value that never applied, such as Kafka's example.
        config, _ = BrokerConfig.examine(configured)
        has_data = files.is_formatted(directory) or files.exists(os.path.join(directory, CLUSTER_CACHE_MARKER))
        if has_data and not _is_used(directory, config, files):
            remedy = "add that directory to the setting, or stop the broker and move its contents"
            reason = f"the data is in {directory}; {remedy}"
        elif any(map(_is_temporary, config.log_dirs)) and not _is_temporary(directory):
            reason = f"a service loses its temporary files when it stops; the data is in {directory}"
        else:
            return {}
        decision.warn(f"log.dirs={','.join(config.log_dirs)} is ignored, because {reason}")
    return {"log.dirs": directory}


def review_directories(decision: Decision) -> None:
    """Refuse data that Ottla cannot open, and warn of a container's data and volumes that stay unused."""
    config, files, own = decision.config, decision.files, decision.options.container
    for directory in config.log_dirs:
        if files.examine(directory) is Contents.ZOOKEEPER_DATA:
            decision.refuse(f"{directory} {_FROM_ZOOKEEPER}")
    if own is None:
        return
    place = ",".join(config.log_dirs)
    if files.is_formatted(own) and not _is_used(own, config, files):
        decision.warn(f"the data in {own} is not served: log.dirs is {place}")
    used = [os.path.join(files.resolve(path), "") for path in config.log_dirs]
    for volume in () if config.is_clustered else _find_volumes(decision):
        is_idle = volume.contents is Contents.NOTHING and not volume.is_lasting
        if is_idle and all(outlasts_container(path, decision) for path in config.log_dirs):
            continue  # a user who moved the data there would lose it with the container
        if not any(path.startswith(os.path.join(volume.mount_point, "")) for path in used):
            remedy = _remedy(volume, has_data_elsewhere=files.is_formatted(place))
            decision.warn(f"the volume in {volume.mount_point} is not used: data is written to {place}; {remedy}")


def remove_image_directories(log_dirs: Sequence[str]) -> None:
    """Remove each directory of `IMAGE_PATHS` that is empty and lies inside one of `log_dirs`."""
    # Ottla's image has some of these directories, so that the broker's user owns a new volume there. With
    # `log.dirs=/var/lib/kafka`, the broker would find the image's `data` among its partitions, and refuse to start.
    prefixes = tuple(os.path.join(os.path.realpath(path), "") for path in log_dirs)
    for log_dir, top in IMAGE_PATHS.items():
        for path in upwards(log_dir, top):
            if path.startswith(prefixes):
                with suppress(OSError):  # it is missing, mounted or not empty
                    os.rmdir(path)


def close_image_directories(log_dirs: Sequence[str], own: str) -> None:
    """Close to other users each of the image's directories that is about to get a new broker's data."""
    # The image opens them to all, because it cannot know the broker's user. A user who does not own them cannot close
    # them, but the files that it creates there are closed.
    for path in {own, *IMAGE_PATHS}.intersection(log_dirs):
        with suppress(OSError):
            if stat.S_IMODE(os.stat(path).st_mode) == _IMAGE_MODE and Files().examine(path) is Contents.NOTHING:
                os.chmod(path, _IMAGE_MODE & ~stat.S_IRWXO)


def _find_volumes(decision: Decision) -> list[Volume]:
    """Return the volumes that are mounted for `IMAGE_PATHS`, in that order."""
    volumes, mounts, files = [], decision.mounts, decision.files
    for path, top in IMAGE_PATHS.items():
        if point := next((parent for parent in upwards(path, top) if parent in mounts), None):
            volumes.append(Volume(point, path, files.examine(path), files.find_access_remedy(path), mounts[point]))
    return volumes


def _unusable(volume: Volume) -> ConfigError:
    problem = f"the volume in {volume.mount_point} cannot be used, and records outside it would end with the container"
    if volume.contents in (Contents.NOTHING, Contents.OTTLA_DATA):
        return ConfigError(f"{problem}; {volume.access_remedy}")
    return ConfigError(f"{problem}; {_remedy(volume)}, or mount an empty volume")


def _remedy(volume: Volume, *, has_data_elsewhere: bool = False) -> str:
    if volume.contents is Contents.ZOOKEEPER_DATA:
        return f"it {_FROM_ZOOKEEPER}"
    steps = f"set KAFKA_LOG_DIRS={volume.log_dir}"
    if volume.access_remedy:
        steps = f"{volume.access_remedy}, and {steps}"
    if volume.contents is not Contents.NOTHING:
        return f"to open the data that the volume already holds, {steps}"
    return f"{steps}, and move the data there while the broker is stopped" if has_data_elsewhere else steps


def _is_used(directory: str, config: BrokerConfig, files: Files) -> bool:
    used = filter(None, [*config.log_dirs, config.text("metadata.log.dir")])
    return files.resolve(directory) in map(files.resolve, used)


def _is_temporary(path: str) -> bool:
    return os.path.join(os.path.abspath(path), "").startswith(("/tmp/", "/var/tmp/"))
