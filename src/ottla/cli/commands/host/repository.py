"""The restic repository that `ottla-backup.service` fills."""

import json
import os
import re
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cli.commands.host.machine import HostFile, Machine
from ottla.cli.common.output import say
from ottla.server.storage.backup.files import MANIFEST_FILE
from ottla.toolkit.errors import Refused

ENVIRONMENT_FILE: Final = "/etc/ottla/restic.env"
_ASSIGNMENT: Final = re.compile(
    r"""(?:export\s+)? (\w+) =
    (?: '([^']*)'
      | "((?:[^"\\$`]|\\.)*)"
      | ([^\s'"\\$`;&|<>()~]*)
    )""",
    re.ASCII | re.VERBOSE,
)
"""The forms that mean the same to systemd, which reads the file for the nightly job, and to the operator's shell."""


class Snapshot(NamedTuple):
    """A successful backup."""

    id: str
    time: datetime
    host: str

    def describe(self) -> str:
        return f"snapshot {self.id}, which {self.host} took at {self.time:%Y-%m-%d %H:%M:%S %Z}"


class Repository:
    """Runs restic as the nightly job does: with the variables of a file, and without those of the operator's shell."""

    def __init__(self, machine: Machine, file: Path | None) -> None:
        machine.require_program("restic")
        file = file or machine.path(ENVIRONMENT_FILE)
        self.environment_file = HostFile(ENVIRONMENT_FILE, file.read_bytes())
        self._machine = machine
        self._environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "RESTIC_CACHE_DIR": str(machine.path("/var/cache/restic")),
            **_parse_variables(file, self.environment_file.content),
        }

    def run(self, *words: str) -> bytes:
        return self._machine.run("restic", *words, environment=self._environment)

    def create_if_missing(self) -> None:
        """`restic init` never changes an existing repository, so it is safe to try first."""
        say("opening the repository; restic retries for some minutes if it is unreachable")
        created = self._machine.attempt("restic", "init", environment=self._environment)
        if created.returncode == 0:
            say("created the repository")
            return
        try:
            self.run("cat", "config", "--no-lock")
        except Refused:
            reason = " ".join(os.fsdecode(created.stderr).split())
            raise Refused(f"restic can neither open the repository (see above) nor create it ({reason})") from None

    def find_directory(self) -> Path | None:
        """Return the directory of a local repository. restic takes any location without a prefix for a path."""
        directory = self._machine.path(self._environment.get("RESTIC_REPOSITORY", "").removeprefix("local:"))
        return directory if os.path.isfile(directory / "config") else None

    def snapshots(self) -> list[Snapshot]:
        """Return the successful backups, oldest first. Release 0.8.0 gave the tag `ottla` to failed ones too."""
        listed = json.loads(self.run("snapshots", "--no-lock", "--json", "--tag", "ottla")) or []
        found = [
            Snapshot(one["short_id"], datetime.fromisoformat(one["time"]), one.get("hostname", ""))
            for one in listed
            if "failed" not in one["tags"]
        ]
        return sorted(found, key=lambda snapshot: snapshot.time)

    def find_backup(self, snapshot: Snapshot) -> str:
        """Return the directory of a snapshot that has the broker's data. A drop-in may have moved it."""
        for line in os.fsdecode(self.run("ls", "--no-lock", snapshot.id)).splitlines():
            if line.endswith(f"/{MANIFEST_FILE}"):
                return os.path.dirname(line)
        raise Refused(f"snapshot {snapshot.id} has no {MANIFEST_FILE}, so it is not a backup of a broker")

    def fetch_files(self, snapshot: Snapshot, names: Iterable[str], target: str) -> bool:
        """Fetch the files and directories that have one of these names. Returns False if restic fails."""
        filters = [f"--include={name}" for name in names]
        command = ("restic", "restore", "--no-lock", snapshot.id, *filters, "--target", target)
        return self._machine.attempt(*command, environment=self._environment, is_quiet=False).returncode == 0

    def read_cluster_id(self, snapshot: Snapshot) -> str:
        manifest = self.run("dump", "--no-lock", snapshot.id, f"{self.find_backup(snapshot)}/{MANIFEST_FILE}")
        return str(json.loads(manifest)["cluster_id"])


def _parse_variables(file: Path, content: bytes) -> dict[str, str]:
    if re.search(r"[\ufeff\ufffd\0]|\r[^\n]", content.decode(errors="replace")):
        raise Refused(f"systemd would misread {file}; save it as UTF-8 without a BOM, with Unix line endings")
    variables = {}
    for number, line in enumerate((os.fsdecode(one.strip()) for one in content.splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        assignment = _ASSIGNMENT.fullmatch(line)
        if assignment is None:  # the line may have a secret, so it is not shown
            raise Refused(f"{file}, line {number}: expected NAME='value', without variables or a comment")
        name, single_quoted, double_quoted, bare = assignment.groups("")
        variables[name] = single_quoted or re.sub(r'\\(["\\$`])', r"\1", double_quoted) or bare
    for name in ("RESTIC_REPOSITORY", "RESTIC_PASSWORD"):
        if not any(variables.get(name + suffix) for suffix in ("", "_FILE", "_COMMAND")):
            raise Refused(f"{file} lacks {name}; add a line {name}='...'")
    return variables
