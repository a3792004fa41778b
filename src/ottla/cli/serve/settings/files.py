"""A read-only view of the files on which the settings depend."""

import os
import sys
from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import Final

from ottla.common.config.files import read_text
from ottla.common.config.properties import check_utf8, read_properties
from ottla.model import METADATA_PARTITION
from ottla.server.storage.backup.state import STATE_FILE
from ottla.server.storage.fs.file_names import RECOVERY_POINT
from ottla.server.storage.logdir.directory import BOOT_ID, CLUSTER_CACHE_MARKER, META_PROPERTIES, is_system_name

_WRITTEN_ONLY_BY_OTTLA: Final = (BOOT_ID, f"{METADATA_PARTITION}/{RECOVERY_POINT}", STATE_FILE)
"""A broker of every release has written one of the first two, and a restore writes the last."""


class Contents(Enum):
    NOTHING = auto()
    OTTLA_DATA = auto()
    ZOOKEEPER_DATA = auto()
    OTHER_DATA = auto()


class Files:
    """The file system, or for a test the directory `root` in its place."""

    def __init__(self, root: str = "") -> None:
        self._root = root

    def exists(self, path: str) -> bool:
        return os.path.lexists(self._root + path)

    def resolve(self, path: str) -> str:
        return os.path.realpath(self._root + path).removeprefix(self._root)

    def read_properties(self, path: str, warn: Callable[[str], None]) -> dict[str, str]:
        return read_properties(self._root + path, warn)

    def read_line(self, variable: str, path: str) -> str:
        """Return the text of a file that a variable names, without its line end. Raises `ConfigError`."""
        text = read_text(variable, self._root + path).rstrip("\r\n")
        check_utf8(text, f"{variable}: {path}")
        return text

    def is_formatted(self, directories: str) -> bool:
        """Return whether a broker has used any of the directories, which commas separate."""
        return any(os.path.exists(f"{self._root}{path.strip()}/{META_PROPERTIES}") for path in directories.split(","))

    def stored_node_id(self, directories: str) -> str:
        """Return the node id of the first directory, or the default if it has none."""
        return self._read_identity(directories.partition(",")[0].strip()).get("node.id", "1")

    def examine(self, directory: str) -> Contents:
        """A broker ignores other files, and directories such as `lost+found`, so those count as nothing."""
        if self._read_identity(directory).get("version") == "0":
            return Contents.ZOOKEEPER_DATA
        path = self._root + directory
        try:
            if self.is_formatted(directory):
                return Contents.OTTLA_DATA if self._is_from_ottla(directory) else Contents.OTHER_DATA
            names = [name for name in os.listdir(path) if not is_system_name(name)]
        except FileNotFoundError:
            return Contents.NOTHING
        except OSError, ValueError:
            return Contents.OTHER_DATA
        has_data = CLUSTER_CACHE_MARKER in names or any(os.path.isdir(f"{path}/{name}") for name in names)
        return Contents.OTHER_DATA if has_data else Contents.NOTHING

    def find_access_remedy(self, directory: str) -> str | None:
        """Return what a container needs before it can use a data directory, or None if it can use it now."""
        identity = f"{self._root}{directory}/{META_PROPERTIES}"
        nearest_directory = next(filter(os.path.exists, upwards(self._root + directory)), "/")
        # The image opens its volumes to every user, so the owner of the data counts, if there is any.
        path = identity if os.path.exists(identity) else nearest_directory
        if os.access(nearest_directory, os.W_OK | os.X_OK) and (path != identity or os.access(path, os.R_OK)):
            return None
        if sys.platform != "win32" and os.statvfs(path).f_flag & os.ST_RDONLY:
            return "mount the volume without `ro`"
        owner = os.stat(path)
        return f'run the container as the owner of {path}, with user: "{owner.st_uid}:{owner.st_gid}"'

    def _is_from_ottla(self, directory: str) -> bool:
        if any(self.exists(f"{directory}/{name}") for name in _WRITTEN_ONLY_BY_OTTLA):
            return True
        # A cluster's export has none of those files before its first start. It is known by what it lacks:
        # Kafka begins every properties file with a comment.
        with open(f"{self._root}{directory}/{META_PROPERTIES}", "rb") as file:
            return file.read(1) != b"#"

    def _read_identity(self, directory: str) -> dict[str, str]:
        try:
            return read_properties(f"{self._root}{directory}/{META_PROPERTIES}")
        except OSError, ValueError:  # the broker reports the cause when it opens the directory
            return {}


def upwards(path: str, top: str = "/") -> Iterator[str]:
    """Yield a path and its parents up to `top`, but never the root."""
    while path.startswith(top) and path != "/":
        yield path
        path = os.path.dirname(path)
