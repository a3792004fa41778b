"""Decides whether the recovery point of a missing log may be that of a deleted topic of the same name.

Checkpoints have no topic ids, but three facts narrow it down:

* A clean shutdown rewrites the checkpoints, so they list no deleted topic.
* A deleted topic's rows are removed before the directory of its successor is created.
* A recovery point is never above the end of its log, which the renamed directory still shows. If the row cannot
  be removed in time, as on a full disk, the directory is only emptied, and then explains any row.

The facts do not settle every case. If a topic was deleted and created again shortly before a crash, the report of its
missing partition can still be a false alarm.
"""

from ottla.model import ZERO_TOPIC_ID, TopicPartition
from ottla.server.storage.fs.file_names import LOG_SUFFIX, PARTITION_METADATA, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.scan import intact_prefix
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, STRAY_SUFFIX, LocalLogDirectory


class RemovedLogs:
    """The `-delete` and `-stray` directories of one log directory. All methods raise `OSError`."""

    def __init__(self, filesystem: FileSystem, directory: LocalLogDirectory) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._paths: dict[str, list[str]] = {}
        for path in () if directory.was_clean else (*directory.discarded(), *directory.discarded(STRAY_SUFFIX)):
            self._paths.setdefault(_without_id(path), []).append(path)

    def may_own(self, partition: TopicPartition, recovery_point: int) -> bool:
        """True if the checkpoint's row for a partition can have been written for one of these logs."""
        if self._filesystem.exists(self._directory.partition_path(partition)):
            return False
        paths = (self._directory.discarded_path(partition, ZERO_TOPIC_ID, one) for one in (DELETE_SUFFIX, STRAY_SUFFIX))
        names = set(map(_without_id, paths))  # a long topic name is shortened to fit each suffix
        ends = (self._end_of(path) for name in names for path in self._paths.get(name, ()))
        return any(end is None or recovery_point <= end for end in ends)

    def _end_of(self, path: str) -> int | None:
        if not self._filesystem.is_directory(path):
            return 0
        is_emptied = path.endswith(DELETE_SUFFIX) and not self._filesystem.exists(f"{path}/{PARTITION_METADATA}")
        return None if is_emptied else end_of_log(self._filesystem, path)


def end_of_log(filesystem: FileSystem, path: str) -> int | None:
    """Return a closed log's end offset, or None if its last segment is corrupt. Raises `OSError`."""
    bases = file_offsets(filesystem.list(path), LOG_SUFFIX)
    return end_of_segment(filesystem, path, bases[-1]) if bases else 0


def end_of_segment(filesystem: FileSystem, path: str, base_offset: int) -> int | None:
    """Return a closed segment's end offset, or None if it is corrupt. Raises `OSError`."""
    prefix = intact_prefix(filesystem, path, base_offset)
    return prefix.end_offset if prefix.is_whole else None


def _without_id(path: str) -> str:
    return path.rpartition(".")[0]
