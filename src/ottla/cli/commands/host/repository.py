"""The restic repository that `ottla-backup.service` fills."""

from __future__ import annotations

import json
import os
import re
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cli.commands.host.machine import HostFile, Machine
from ottla.cli.common.output import Refused, say
from ottla.storage.backup.files import MANIFEST_FILE

ENVIRONMENT_FILE: Final = "/etc/ottla/restic.env"
_ASSIGNMENT: Final = r"""(?:export\s+)?(\w+)=(?:'([^']*)'|"([^"\\]*)"|([^'"\\]*))"""
"""The forms that mean the same here and to systemd, which reads the file for the nightly job."""


class Snapshot(NamedTuple):
    """A successful backup."""

    id: str
    time: datetime
    host: str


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
            **_parse_variables(file, os.fsdecode(self.environment_file.content)),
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

    def read_cluster_id(self, snapshot: Snapshot) -> str:
        manifest = self.run("dump", "--no-lock", snapshot.id, f"{self.find_backup(snapshot)}/{MANIFEST_FILE}")
        return str(json.loads(manifest)["cluster_id"])


def _parse_variables(file: Path, text: str) -> dict[str, str]:
    variables = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        assignment = re.fullmatch(_ASSIGNMENT, line)
        if assignment is None:  # the line may have a secret, so it is not shown
            raise Refused(f"{file}, line {number}: expected NAME='value'")
        name, single_quoted, double_quoted, bare = assignment.groups("")
        variables[name] = single_quoted or double_quoted or bare.strip()
    for name in ("RESTIC_REPOSITORY", "RESTIC_PASSWORD"):
        if not any(variables.get(name + suffix) for suffix in ("", "_FILE", "_COMMAND")):
            raise Refused(f"{file} lacks {name}; add a line {name}='...'")
    return variables
