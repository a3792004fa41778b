"""`ottla-backup.json`: what a backup is, and the size, time and SHA-256 of each of its files.

This is a stored format. A change that an earlier release would misread needs a new `VERSION`, and every later release
must still read the earlier ones. `checksum` is the SHA-256 of the other fields, as JSON with sorted keys and no spaces.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ottla.storage.backup.files import MANIFEST_FILE, BackupError
from ottla.storage.backup.state import CopyState, read_state
from ottla.storage.fs.files import FileSystem

VERSION: Final = 1


class StoredFile(NamedTuple):
    size_bytes: int
    modified_ms: int
    """Retention may depend on it, and some ways of sending files lose it."""
    sha256: str


class BackupManifest(NamedTuple):
    release: str
    time_ms: int
    cluster_id: str
    directories: int
    """How many log directories it has. Several are in the subdirectories `0`, `1` and so on."""
    files: dict[str, StoredFile]
    """By relative path."""

    @property
    def size_bytes(self) -> int:
        return sum(entry.size_bytes for entry in self.files.values())


def prefixes(directories: int) -> list[str]:
    """Return how the relative paths in each of a backup's log directories begin."""
    return [""] if directories == 1 else [f"{number}/" for number in range(directories)]


def write_manifest(filesystem: FileSystem, backup: str, manifest: BackupManifest) -> None:
    entries = {name: entry._asdict() for name, entry in sorted(manifest.files.items())}
    fields = {"version": VERSION, **manifest._asdict(), "files": entries}
    text = json.dumps({**fields, "checksum": _checksum(fields)}, indent=1)
    filesystem.replace(f"{backup}/{MANIFEST_FILE}", f"{text}\n".encode())


def read_manifest(filesystem: FileSystem, backup: str) -> BackupManifest:
    """Raises `BackupError` unless this is a complete backup with an intact manifest, or `OSError`."""
    path = f"{backup}/{MANIFEST_FILE}"
    if read_state(filesystem, backup) == CopyState.INCOMPLETE_BACKUP:
        raise BackupError(f"{backup} is an incomplete backup; run `ottla backup create` again")
    if not filesystem.exists(path):
        raise BackupError(f"{path} is missing; specify a directory that `ottla backup create` has written")
    try:
        fields = json.loads(filesystem.read(path))
        if fields.pop("checksum") != _checksum(fields):
            raise ValueError("its checksum does not match")
        if fields["version"] != VERSION:
            raise BackupError(f"{path} has version {fields['version']} (expected {VERSION}); upgrade Ottla to read it")
        entries = {name: StoredFile(*(one[key] for key in StoredFile._fields)) for name, one in fields["files"].items()}
        manifest = BackupManifest(*(fields[key] for key in BackupManifest._fields))._replace(files=entries)
        for name, entry in entries.items():
            if re.search(r"(?:^|/)\.{0,2}(?:/|$)|[\\:\0]", name) or list(map(type, entry)) != [int, int, str]:
                raise ValueError(f"its entry {name!r} is invalid")
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise BackupError(f"{path} is corrupt ({error}); fetch it again, or use another backup") from error
    return manifest


def _checksum(fields: Mapping[str, object]) -> str:
    return hashlib.sha256(json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
