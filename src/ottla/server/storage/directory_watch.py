"""Checks every second that writes still reach the log directories, and takes what is lost offline until a restart.

Writes through an open file succeed even after its path was removed or replaced. So each check asks whether the broker
still holds the directory, and whether the active segments in it are still at their paths. It also tells
the `DiskReserve` how much space is free.
"""

import logging
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.waits import AwaitedWork
from ottla.errors import KafkaStorageError
from ottla.server.storage.disk_reserve import VolumeSpace
from ottla.server.storage.flush.flusher import Flushable
from ottla.server.storage.fs.file_names import log_directory_of
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.manager import LogManager
from ottla.server.storage_interface import Offload

CHECK_SECONDS: Final = 1.0
LOGS_PER_CHECK: Final = 100
"""The open logs of a directory take turns, so that thousands of them do not keep an idle broker busy."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Findings:
    volume: VolumeSpace | None = None
    suspects: list[PartitionLog] = field(default_factory=list)
    """The logs whose active segment seems to be lost."""


class DirectoryWatch:
    """All methods but `_inspect` run on the event loop. That one runs on a thread, because a volume can hang."""

    def __init__(
        self, logs: LogManager, offload: Offload, on_loss: Callable[[LocalLogDirectory], None], *, checks_segments: bool
    ) -> None:
        """`checks_segments` requires that the logs are on the machine's own file system."""
        self._logs = logs
        self._offload = offload
        self._on_loss = on_loss
        self._checks_segments = checks_segments
        self._watched: dict[LocalLogDirectory, list[PartitionLog]] = {}
        """Each directory that is not lost, with the logs that await their turn."""

    def start(self) -> None:
        self._watched = {directory: [] for directory in self._logs.all_directories}
        for directory in self._watched:
            self._check(directory)

    def stop(self) -> None:
        """Check a last time, so that the shutdown writes to no foreign directory and does not pass for a clean one."""
        watched, self._watched = self._watched, {}
        for directory in watched:
            if directory.find_loss() is not None:
                self._take_offline(directory)

    def _check(self, directory: LocalLogDirectory) -> None:
        waiting = self._watched.get(directory)
        if waiting is None:
            return
        if not waiting and self._checks_segments:
            waiting += (log for log in self._logs.loader.opened.values() if _is_in(directory, log))
        logs = waiting[-LOGS_PER_CHECK:]
        del waiting[-LOGS_PER_CHECK:]
        findings = _Findings()
        work = AwaitedWork(f"a check of {directory.path}", partial(self._inspect, directory, logs, findings))
        self._offload.submit(work, partial(self._on_checked, directory, findings))

    def _inspect(self, directory: LocalLogDirectory, logs: list[PartitionLog], findings: _Findings) -> None:
        findings.volume = self._logs.reserve.look_at(directory)
        findings.suspects += filter(_has_lost_segment, logs)
        # This comes last. If the directory were removed after its check and before that of the segments, each log
        # would report a lost segment instead of the lost directory.
        directory.find_loss()

    def _on_checked(self, directory: LocalLogDirectory, findings: _Findings, _: BaseException | None) -> None:
        if directory not in self._watched:
            return
        if directory.loss is not None:
            del self._watched[directory]
            self._take_offline(directory)
            return
        self._offload.call_later(CHECK_SECONDS, partial(self._check, directory))
        if findings.volume is not None:
            self._logs.reserve.note(directory, findings.volume)
        for log in findings.suspects:  # checked again, because the loop may have rolled, moved or deleted it meanwhile
            if _has_lost_segment(log):
                reason = f"{log.active.file.path} was removed, replaced or truncated, so records are missing from it"
                log.fail(KafkaStorageError(f"{log.partition}: {reason}"))

    def _take_offline(self, directory: LocalLogDirectory) -> None:
        assert directory.loss is not None
        self._logs.health.report(Problem(ProblemKind.DIRECTORY, directory.path, directory.loss, is_outage=True), _log)
        failure = KafkaStorageError(f"the log directory {directory.path} is lost")
        in_other_formats = [log for log_format in self._logs.formats.loaded() for log in log_format.opened()]
        for log in (*self._logs.loader.opened.values(), *in_other_formats):
            if _is_in(directory, log):
                log.fail(failure)
        self._on_loss(directory)


def _is_in(directory: LocalLogDirectory, log: Flushable) -> bool:
    return log_directory_of(log.directory) == directory.path


def _has_lost_segment(log: PartitionLog) -> bool:
    """True if the file at the path of the active segment lacks bytes that were appended to that segment."""
    segment = log.active
    size_bytes = segment.size_bytes  # read first, because the file grows before this number does
    if not size_bytes or log.failure is not None:  # an empty segment may have no file yet; a deleted log has failed
        return False
    try:
        return os.stat(segment.file.path).st_size < size_bytes
    except OSError as error:  # other errors prove nothing
        return isinstance(error, FileNotFoundError | NotADirectoryError)
