"""Verifies a backup, and turns it or a snapshot into log directories. Raises `BackupError` or `OSError`."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack

from ottla.model import METADATA_PARTITION
from ottla.server.storage.backup.damage import DamageCheck
from ottla.server.storage.backup.files import (
    MANIFEST_FILE,
    BackupError,
    BackupFiles,
    check_stored,
    filling,
    is_inside,
    lock_directory,
    own_names,
    read_chunks,
    sync_all,
    write_chunks,
)
from ottla.server.storage.backup.manifest import BackupManifest, StoredFile, directories_in, prefixes
from ottla.server.storage.backup.outcome import record_restored_backup
from ottla.server.storage.backup.state import STATE_FILE, CopyState, check_usable, write_state
from ottla.server.storage.byte_progress import Advance
from ottla.server.storage.logdir.directory import BOOT_ID, CLUSTER_CACHE_MARKER, META_PROPERTIES
from ottla.server.storage.tools.finding import Finding


class Damaged(BackupError):
    """The files of a backup differ from its manifest."""

    def __init__(self, backup: str, manifest: BackupManifest, findings: list[Finding]) -> None:
        super().__init__(f"{backup} differs from its manifest; fetch it again, or use another backup")
        self.backup, self.manifest, self.findings = backup, manifest, findings


def verify(
    files: BackupFiles,
    backup: str,
    manifest: BackupManifest,
    advance: Advance,
    targets: Mapping[str, str] | None = None,
) -> list[Finding]:
    """Raise `Damaged` with every changed, missing and extra file. Until the first, those in `targets` are copied.

    Returns the records that were already corrupt or missing when the backup was created.
    """
    directories = {parent for name in manifest.files for parent in _parents_of(name)}
    extra = [name for name in _walk(files, backup, "", directories) if name not in manifest.files]
    findings = [Finding(f"{backup}/{name}", "is not in the manifest") for name in extra if name != MANIFEST_FILE]
    damage = DamageCheck(files.read_only_view(), backup, manifest)
    for name, entry in manifest.files.items():
        target = None if findings or targets is None else targets.get(name)
        if problem := _check_file(files, f"{backup}/{name}", entry, target, advance):
            findings.append(Finding(f"{backup}/{name}", problem))
        elif not findings:
            damage.check_file(name)
    if findings:
        raise Damaged(backup, manifest, sorted(findings))
    return damage.finish(manifest.omitted)


def _parents_of(name: str) -> list[str]:
    """Return `0` and `0/orders-0` for `0/orders-0/partition.metadata`."""
    return [name[:at] for at, letter in enumerate(name) if letter == "/"]


def _walk(files: BackupFiles, backup: str, prefix: str, directories: set[str]) -> Iterator[str]:
    """Yield the relative paths of all files, and of the directories that are not among `directories`."""
    for name in own_names(files, f"{backup}/{prefix}".removesuffix("/")):
        if prefix + name in directories and files.is_directory(f"{backup}/{prefix}{name}"):
            yield from _walk(files, backup, f"{prefix}{name}/", directories)
        else:
            yield prefix + name


def _check_file(files: BackupFiles, path: str, entry: StoredFile, target: str | None, advance: Advance) -> str | None:
    if not files.exists(path) or files.is_directory(path):
        return "is missing"
    if (size_bytes := files.size(path)) != entry.size_bytes:
        return f"has changed: it has {size_bytes} bytes (expected {entry.size_bytes})"
    digest = hashlib.sha256()
    chunks = read_chunks(files, path, size_bytes)
    if target is not None:
        chunks = write_chunks(files, target, chunks)
    try:
        for chunk in chunks:
            digest.update(chunk)
            advance(len(chunk))
    except OSError as error:
        if error.filename != path:  # the copy has failed
            raise
        return f"cannot be read: {error.strerror}"
    return None if digest.hexdigest() == entry.sha256 else "has changed: its SHA-256 differs"


def restore(
    files: BackupFiles, backup: str, manifest: BackupManifest, directories: Sequence[str], advance: Advance
) -> list[Finding]:
    """Copy a backup into empty log directories, which a broker refuses until they are complete. Returns as `verify`."""
    if len(directories) != manifest.directories:
        raise BackupError(
            f"{backup} has {manifest.directories} log directories, but {len(directories)} were given; "
            "list as many as --data DIR,DIR, in the order in which they were backed up"
        )
    for number, path in enumerate(directories):
        others = (backup, *directories[:number], *directories[number + 1 :])
        if any(is_inside(path, other) for other in others):
            raise BackupError(f"{path} is inside the backup or another log directory; choose another place")
    targets = _targets(manifest, directories)
    with filling(files, directories, CopyState.INCOMPLETE_RESTORE):
        damage = verify(files, backup, manifest, advance, targets)
        check_stored(files, {path: manifest.files[name].size_bytes for name, path in targets.items()})
        record_restored_backup(files, directories, manifest.time_ms)
        _finish(files, manifest, targets, directories)
    return damage


def restore_in_place(files: BackupFiles, backup: str, manifest: BackupManifest, advance: Advance) -> list[Finding]:
    """Turn a backup itself into log directories. Returns as `verify`."""
    directories = directories_in(backup, manifest)
    with ExitStack() as locks:
        for path in dict.fromkeys([backup, *filter(files.is_directory, directories)]):
            locks.callback(lock_directory(files, path).release)
        damage = verify(files, backup, manifest, advance)
        _finish(files, manifest, _targets(manifest, directories), directories)
        files.remove(f"{backup}/{MANIFEST_FILE}")
        if backup not in directories:
            files.remove(f"{backup}/{STATE_FILE}")
        record_restored_backup(files, directories, manifest.time_ms)  # last, because the manifest does not list it
    return damage


def adopt_snapshot(files: BackupFiles, directory: str) -> None:
    """Mark an atomic copy of a log directory as restored. It is recovered as after a power cut, even in this boot."""
    check_usable(files, [directory])
    is_complete = all(files.exists(f"{directory}/{name}") for name in (META_PROPERTIES, METADATA_PARTITION))
    if not is_complete or files.exists(f"{directory}/{CLUSTER_CACHE_MARKER}"):
        raise BackupError(f"{directory} lacks {META_PROPERTIES} or {METADATA_PARTITION}; specify a broker's data")
    lock = lock_directory(files, directory)
    try:
        files.remove(f"{directory}/{BOOT_ID}")
        write_state(files, directory, CopyState.RESTORED)
    finally:
        lock.release()


def _targets(manifest: BackupManifest, directories: Sequence[str]) -> dict[str, str]:
    """Return the place of each file in the log directories."""
    return {
        name: f"{directory}/{name.removeprefix(prefix)}"
        for prefix, directory in zip(prefixes(manifest.directories), directories, strict=True)
        for name in manifest.files
        if name.startswith(prefix) and name != prefix + STATE_FILE
    }


def _finish(
    files: BackupFiles, manifest: BackupManifest, targets: Mapping[str, str], directories: Sequence[str]
) -> None:
    for name, path in targets.items():
        if files.modified_ms(path) != manifest.files[name].modified_ms:
            files.set_modified_ms(path, manifest.files[name].modified_ms)
    sync_all(files, list(targets.values()))
    for path in directories:
        write_state(files, path, CopyState.RESTORED)
