"""The files and programs of this host."""

import hashlib
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cli.common.output import say, warn
from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_storage_config
from ottla.common.config.properties import read_properties
from ottla.common.system.whole_files import replacing
from ottla.server.storage.backup.files import LocalBackupFiles
from ottla.server.storage.logdir.directory import META_PROPERTIES
from ottla.server.storage.partitions.registry import directory_paths
from ottla.toolkit.errors import Refused

SETTINGS: Final = "/etc/ottla/server.properties"
ADMIN_LOGIN: Final = "/etc/ottla/admin.properties"
CHAIN: Final = "/etc/ottla/fullchain.pem"
KEY: Final = "/etc/ottla/privkey.pem"
PROGRAM: Final = "/opt/ottla/bin/ottla"
STATE_DIRECTORY: Final = "/var/lib/ottla"
SERVICE_USER: Final = "ottla"
SERVICE_UNIT: Final = "/etc/systemd/system/ottla.service"
MOVE_AWAY: Final = "move them away and repeat this command"


class HostFile(NamedTuple):
    """A file that a command needs. By default, only root may read it."""

    path: str
    content: bytes
    mode: int = 0o600
    group: str = "root"
    user: str = "root"
    may_replace: bool = False
    """True if the file that is at `path` now is known to be a command's work, and not the operator's."""


class Machine:
    """A host whose file system begins at `root`. Methods raise `Refused` or `OSError`.

    Attributes:
        written: The paths of the files that were created or replaced.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self.written: list[str] = []

    def path(self, name: str) -> Path:
        return self._root / name.lstrip("/")

    def read(self, name: str) -> str:
        """Return a file's text, which is empty if the file is missing."""
        return os.fsdecode(self.path(name).read_bytes()) if self.path(name).is_file() else ""

    def read_properties(self, name: str) -> Mapping[str, str]:
        """Return a file's properties, of which a missing file has none."""
        return read_properties(str(self.path(name))) if self.path(name).exists() else {}

    def require_service(self) -> None:
        if not self.path(SERVICE_UNIT).exists():
            raise Refused("the systemd service is not installed; in a clone, run: contrib/install --no-start")
        if not os.access(self.path("/etc"), os.W_OK):
            raise Refused("this command changes /etc, so run it as root")

    def require_program(self, program: str) -> None:
        if not shutil.which(program):
            raise Refused(f"{program} is not installed; run: apt-get install --no-install-recommends {program}")

    def data_directories(self) -> list[str]:
        """Return the directories in which the service keeps its data."""
        options = serve_parser().parse_args(["--state-dir", str(self.path(STATE_DIRECTORY))])
        if self.path(SETTINGS).exists():
            options.properties = str(self.path(SETTINGS))
        return directory_paths(read_storage_config(options))

    def used_data_directories(self) -> list[str]:
        """Return the data directories that a broker has formatted."""
        return [path for path in self.data_directories() if Path(path, META_PROPERTIES).exists()]

    def attempt(
        self, *words: str, environment: Mapping[str, str] | None = None, is_quiet: bool = True
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a program. It has no deadline, because a long transfer or log recovery is healthy."""
        errors = subprocess.PIPE if is_quiet else None
        return subprocess.run(
            words,
            env=environment,
            cwd=self._root,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            check=False,
        )

    def run(self, *words: str, environment: Mapping[str, str] | None = None) -> bytes:
        """Run a program that must succeed, and return its standard output. The operator sees its messages."""
        done = self.attempt(*words, environment=environment, is_quiet=False)
        if done.returncode:
            raise Refused(
                f"`{' '.join(words)}` ended with exit code {done.returncode}; remove the cause, and repeat this command"
            )
        return done.stdout

    def is_broker_running(self) -> bool:
        return self.attempt("systemctl", "is-active", "ottla").returncode == 0

    def is_example(self, name: str) -> bool:
        """Return whether a file is as its Debian package has shipped it."""
        checksum = hashlib.md5(os.fsencode(self.read(name)), usedforsecurity=False).hexdigest()
        return (name, checksum) in self._package_examples

    def conflicts(self, file: HostFile) -> bool:
        """Return whether writing a file would replace the operator's work."""
        path = self.path(file.path)
        if not path.is_file():
            return os.path.lexists(path)
        return not (file.may_replace or path.read_bytes() == file.content or self.is_example(file.path))

    def check_conflicts(self, files: Sequence[HostFile], remedy: str = f"{MOVE_AWAY}, or edit them yourself") -> None:
        if paths := [file.path for file in files if self.conflicts(file)]:
            raise Refused(
                f"no file was written, because these files exist with other contents: {', '.join(paths)}; {remedy}"
            )

    def write(self, files: Sequence[HostFile]) -> None:
        """Write the files in order, or none of them if one conflicts."""
        self.check_conflicts(files)
        for file in files:
            path = self.path(file.path)
            if path.exists() and path.read_bytes() == file.content:
                self.set_access(path, file.mode, file.user, file.group)
            else:
                self._write_atomically(path, file)
                self.written.append(file.path)
                say(f"wrote {file.path}")

    def make_directory(self, path: Path, mode: int = 0o755, user: str = "root", group: str = "root") -> None:
        """Create a directory and its parents, whatever the umask. An existing directory stays as it is."""
        if not path.is_dir():
            self.make_directory(path.parent)
            path.mkdir(mode)
            self.set_access(path, mode, user, group)

    def set_access(self, path: Path, mode: int, user: str, group: str) -> None:
        try:
            shutil.chown(path, group=group)
            shutil.chown(path, user=user)
        except LookupError as error:  # a backup may name an account that only the old host had
            warn(f"cannot give {path} to {user}:{group}, so it belongs to root: {error}")
        path.chmod(mode)

    def _write_atomically(self, path: Path, file: HostFile) -> None:
        self.make_directory(path.parent)
        with replacing(path, is_secret=True) as draft:
            draft.write(file.content)
            self.set_access(Path(draft.name), file.mode, file.user, file.group)
        LocalBackupFiles().sync_directory(str(path.parent))

    @cached_property
    def _package_examples(self) -> set[tuple[str, ...]]:
        """The path and MD5 of each configuration file as Debian has shipped it."""
        try:
            listing = self.attempt("dpkg-query", "--show", "--showformat", r"${Conffiles}\n", "prometheus*").stdout
        except FileNotFoundError:  # another distribution
            return set()
        return {tuple(line.split()[:2]) for line in os.fsdecode(listing).splitlines()}
