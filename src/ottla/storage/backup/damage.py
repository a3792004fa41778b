"""Finds the records that a backup cannot bring back, although its files match their SHA-256.

A hash proves only that the copy equals the source. If a segment was corrupt when it was copied, every night's backup
would pass, and the last one with the intact segment would be rotated away. So each batch's own checksum is checked too,
and each log is compared with its inventory and its recovery point.
"""

from collections.abc import Iterable, Mapping
from contextlib import closing
from itertools import pairwise
from posixpath import basename, dirname

from ottla.errors import KafkaStorageError
from ottla.storage.backup.manifest import BackupManifest, directories_in
from ottla.storage.fs.file_names import (
    CORRUPT_MARKER,
    JAFKA_SUFFIX,
    LOG_SUFFIX,
    OFFSET_DIGITS,
    file_offsets,
    log_directory_of,
)
from ottla.storage.fs.files import FileSystem
from ottla.storage.jafka.scan import invalid_ranges
from ottla.storage.kraft.snapshots import check_batches, parse_snapshot_name
from ottla.storage.log.scan import NO_FOLLOWING, Invalid, SegmentScanner
from ottla.storage.log.segment import format_offset
from ottla.storage.logdir.directory import CLEAN_SHUTDOWN, DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX, LocalLogDirectory
from ottla.storage.partitions.location import read_recovery_points
from ottla.storage.tools.completeness import find_missing
from ottla.storage.tools.finding import Finding


class DamageCheck:
    """Call `check_file` for each file as soon as it has been read, while it is still cached, and then `finish`."""

    def __init__(self, filesystem: FileSystem, backup: str, manifest: BackupManifest) -> None:
        """`filesystem` must open files for reading only."""
        self._filesystem = filesystem
        self._backup = backup
        self._directories = directories_in(backup, manifest)
        self._is_online = manifest.is_online
        self._following = _find_following(map(self._path, manifest.files))
        self._findings: list[Finding] = []
        self._end_offsets: dict[str, int] = {}
        """By the path of each segment that has no invalid bytes."""
        self._recovery_points: dict[str, dict[str, int]] = {}
        """By log directory and partition, read when they are first needed."""

    def check_file(self, name: str) -> None:
        """`name` is as in the manifest."""
        path = self._path(name)
        log_path, _, file_name = path.rpartition("/")
        if log_path.endswith((DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX)):  # no broker serves these
            return
        try:
            problem = self._find_problem(log_path, file_name)
        except OSError as error:
            problem = f"cannot be read: {error.strerror}"
        if problem is not None:
            self._findings.append(Finding(path, problem))

    def finish(self, omitted: Mapping[str, str]) -> list[Finding]:
        """Return what is corrupt or missing, including what the manifest lists as `omitted`. Raises `OSError`."""
        self._findings += [Finding(self._path(name), f"is not in the backup: {why}") for name, why in omitted.items()]
        for path in self._directories:
            missing = find_missing(self._filesystem, path, None, self._end_of_log, self._directories)
            self._findings += [one.finding for one in missing]
        return sorted(self._findings)

    def _find_problem(self, log_path: str, name: str) -> str | None:
        if file_offsets([name], LOG_SUFFIX):
            return self._check_segment(log_path, name)
        if file_offsets([name], JAFKA_SUFFIX):
            return self._check_jafka_segment(log_path, name)
        if parse_snapshot_name(name) is not None:
            return self._check_metadata_snapshot(log_path, name)
        if name == CORRUPT_MARKER:  # the broker may know more than the files show, such as a lost end from its journal
            return "the broker has found this log corrupt, and keeps it offline"
        return None

    def _check_segment(self, log_path: str, name: str) -> str | None:
        path, base_offset = f"{log_path}/{name}", int(name[:OFFSET_DIGITS])
        end_offset = base_offset
        with closing(self._filesystem.open(path)) as file:
            scanner = SegmentScanner(file, base_offset, self._following.get(path, NO_FOLLOWING))
            for piece in scanner.pieces():
                if isinstance(piece, Invalid):
                    return None if self._is_torn(log_path, scanner, piece) else piece.description
                end_offset = piece.next_offset
        self._end_offsets[path] = end_offset
        return None

    def _check_jafka_segment(self, log_path: str, name: str) -> str | None:
        with closing(self._filesystem.open(f"{log_path}/{name}")) as file:
            invalid = next(invalid_ranges(file), None)
            if invalid is None:
                return None
            is_interrupted_write = invalid.end == file.size() and not invalid.is_one_message
        is_active = int(name[:OFFSET_DIGITS]) == file_offsets(self._filesystem.list(log_path), JAFKA_SUFFIX)[-1]
        if is_active and (is_interrupted_write or self._has_crashed(log_path)):  # opening the log truncates it
            return None
        return f"byte {invalid.position}: corrupt message"

    def _check_metadata_snapshot(self, log_path: str, name: str) -> str | None:
        newest = max(filter(None, map(parse_snapshot_name, self._filesystem.list(log_path))))
        if name != newest.file_name:  # no broker will load it
            return None
        try:
            check_batches(self._filesystem.read(f"{log_path}/{name}"), "the snapshot")
        except KafkaStorageError as error:
            return str(error)
        return None

    def _is_torn(self, log_path: str, scanner: SegmentScanner, invalid: Invalid) -> bool:
        """True for an unsynced write that a crash interrupted. Recovery mends it from the journal, or truncates it."""
        if not self._has_crashed(log_path) or invalid.first_offset < self._recovery_point(log_path):
            return False
        return not invalid.is_complete_batch or scanner.has_hole(invalid)

    def _has_crashed(self, log_path: str) -> bool:
        """True if this is the log as a crash has left it. A crash does not excuse corruption that was known."""
        was_clean = self._filesystem.exists(f"{log_directory_of(log_path)}/{CLEAN_SHUTDOWN}")
        return not (self._is_online or was_clean or self._filesystem.exists(f"{log_path}/{CORRUPT_MARKER}"))

    def _recovery_point(self, log_path: str) -> int:
        directory, _, name = log_path.rpartition("/")
        if directory not in self._recovery_points:
            points = read_recovery_points(LocalLogDirectory(self._filesystem, directory))
            self._recovery_points[directory] = {str(partition): offset for partition, offset in points.items()}
        return self._recovery_points[directory].get(name, 0)

    def _end_of_log(self, path: str) -> int | None:
        bases = file_offsets(self._filesystem.list(path), LOG_SUFFIX)
        return self._end_offsets.get(f"{path}/{format_offset(bases[-1])}{LOG_SUFFIX}") if bases else 0

    def _path(self, name: str) -> str:
        return f"{self._backup}/{name}"


def _find_following(paths: Iterable[str]) -> dict[str, int]:
    """Return, by a segment's path, where the next one begins. No checksum covers the offsets of a batch."""
    segments = sorted(path for path in paths if file_offsets([basename(path)], LOG_SUFFIX))
    return {
        path: int(basename(following)[:OFFSET_DIGITS])
        for path, following in pairwise(segments)
        if dirname(path) == dirname(following)
    }
