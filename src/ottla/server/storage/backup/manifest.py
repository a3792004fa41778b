"""`ottla-backup.json`: what a backup is, and the size, time and SHA-256 of each of its files.

This is a stored format. A change that an earlier release would misread needs a new `VERSION`, and every later release
must still read the earlier ones. `checksum` is the SHA-256 of the other fields, as JSON with sorted keys and no spaces.
"""

import hashlib
import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from ottla.server.storage.backup.files import MANIFEST_FILE, BackupError
from ottla.server.storage.backup.state import CopyState, read_state
from ottla.server.storage.fs.files import FileSystem

VERSION: Final = 1
_ADDED_FIELDS: Final[Mapping[str, object]] = {"is_online": False, "omitted": {}}
"""What a manifest of release 0.7.0 lacks, with the values that stand in. That release ignores these fields."""
_UNSAFE_PATH: Final = r"(?:^|/)\.{0,2}(?:/|$)|[\\:\0]"
"""Matches a path that could lead out of the backup: one with an empty part, `.` or `..`, or with a drive."""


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
    is_online: bool
    """True if the broker was running. No crash then explains an incomplete batch."""
    omitted: dict[str, str]
    """By relative path, why a file or directory of the broker is not in the backup."""

    @property
    def size_bytes(self) -> int:
        return sum(entry.size_bytes for entry in self.files.values())


def directories_in(backup: str, manifest: BackupManifest) -> list[str]:
    """Return the paths of a backup's log directories."""
    return [f"{backup}/{prefix}".removesuffix("/") for prefix in prefixes(manifest.directories)]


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
        fields = {**_ADDED_FIELDS, **fields}
        fields["files"] = {name: _parse_entry(name, entry) for name, entry in fields["files"].items()}
        fields["omitted"] = {name: str(reason) for name, reason in fields["omitted"].items()}
        return BackupManifest(*(fields[key] for key in BackupManifest._fields))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise BackupError(f"{path} is corrupt ({error}); fetch it again, or use another backup") from error


def find_manifest(filesystem: FileSystem, directory: str) -> BackupManifest | None:
    """Return the manifest of the backup that a log directory belongs to, if it is readable. Raises `OSError`."""
    if read_state(filesystem, directory) is None:
        return None
    for backup in (directory, os.path.dirname(os.path.abspath(directory))):  # the parent, if it has several
        with suppress(BackupError):
            return read_manifest(filesystem, backup)
    return None


def _parse_entry(name: str, fields: Mapping[str, Any]) -> StoredFile:
    entry = StoredFile(*(fields[key] for key in StoredFile._fields))
    has_right_types = [type(value) for value in entry] == [int, int, str]
    if re.search(_UNSAFE_PATH, name) or not has_right_types:
        raise ValueError(f"its entry {name!r} is invalid")
    return entry


def _checksum(fields: Mapping[str, object]) -> str:
    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()
