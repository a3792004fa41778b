"""Finds the records that a backup cannot bring back, although its files match their SHA-256.

A hash proves only that the copy equals the source. If a segment was corrupt when it was copied, every night's backup
would pass, and the last one with the intact segment would be rotated away. So a backup is also judged as
`ottla storage verify` judges a data directory, except for the files that a repair can rebuild.
"""

from collections.abc import Mapping
from contextlib import suppress
from posixpath import basename, dirname

from ottla.server.storage.backup.manifest import BackupManifest, directories_in
from ottla.server.storage.fs.file_names import CORRUPT_MARKER, LOG_SUFFIX, FileRole, file_offsets, role_of
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.journal.file import UNAPPLIED_SUFFIX
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX, DirectoryError
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.partition_files import WholeSegment, read_whole_segment
from ottla.server.storage.tools.survey import Survey
from ottla.server.storage.tools.verify import Verifier


class DamageCheck:
    """Call `check_file` for each file as soon as it has been read, while it is still cached, and then `finish`."""

    def __init__(self, filesystem: FileSystem, backup: str, manifest: BackupManifest) -> None:
        """`filesystem` must open files for reading only."""
        self._filesystem = filesystem
        self._backup = backup
        self._manifest = manifest
        self._findings: list[Finding] = []
        self._whole_segments: dict[str, WholeSegment] = {}

    def check_file(self, name: str) -> None:
        """`name` is as in the manifest."""
        path = f"{self._backup}/{name}"
        if dirname(path).endswith((DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX)):  # no broker serves these
            return
        if basename(path) == CORRUPT_MARKER:  # the broker may know more than the files show
            self._findings.append(Finding(path, "the broker has found this log corrupt, and keeps it offline"))
        for base_offset in file_offsets([basename(path)], LOG_SUFFIX):
            with suppress(OSError):  # `finish` reads the segment again, and reports that
                if (whole := read_whole_segment(self._filesystem, path, base_offset)) is not None:
                    self._whole_segments[path] = whole

    def finish(self, omitted: Mapping[str, str]) -> list[Finding]:
        """Return what is corrupt or missing, including what the manifest lists as `omitted`. Raises `OSError`."""
        findings = [Finding(f"{self._backup}/{name}", f"is not in the backup: {why}") for name, why in omitted.items()]
        try:
            survey = Survey(self._filesystem, directories_in(self._backup, self._manifest), None)
        except DirectoryError as error:
            return sorted([*findings, *self._findings, Finding(self._backup, str(error))])
        verifier = Verifier(survey, is_online_backup=self._manifest.is_online, whole_segments=self._whole_segments)
        for one in verifier.verify_all().findings:
            is_snapshot = role_of(basename(one.path)) is FileRole.METADATA_SNAPSHOT
            is_unused = is_snapshot and survey.metadata_refusal is None  # a broker loads only the newest
            if not is_unused and not one.path.endswith(UNAPPLIED_SUFFIX):  # a log that lacks its records is named too
                findings.append(one)
        return sorted([*findings, *self._findings])
