"""Checks every second that the broker still holds each log directory, and takes a lost one offline until a restart."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.engine import Offload
from ottla.errors import KafkaStorageError
from ottla.health import Problem, ProblemKind
from ottla.storage.logdir.directory import LocalLogDirectory
from ottla.storage.manager import LogManager
from ottla.waits import AwaitedWork

CHECK_SECONDS: Final = 1.0

_log = logging.getLogger(__name__)


class DirectoryWatch:
    """All methods run on the event loop. The checks run on threads, because a network volume can hang."""

    def __init__(self, logs: LogManager, offload: Offload, on_loss: Callable[[LocalLogDirectory], None]) -> None:
        self._logs = logs
        self._offload = offload
        self._on_loss = on_loss
        self._watched: list[LocalLogDirectory] = []

    def start(self) -> None:
        self._watched = list(self._logs.all_directories)
        for directory in self._watched:
            self._check(directory)

    def stop(self) -> None:
        """Check a last time, so that the shutdown writes to no foreign directory and does not pass for a clean one."""
        watched, self._watched = self._watched, []
        for directory in watched:
            if directory.find_loss() is not None:
                self._take_offline(directory)

    def _check(self, directory: LocalLogDirectory) -> None:
        if directory in self._watched:
            work = AwaitedWork(f"a check of {directory.path}", directory.find_loss)
            self._offload.submit(work, partial(self._on_checked, directory))

    def _on_checked(self, directory: LocalLogDirectory, _: BaseException | None) -> None:
        if directory.loss is None:
            self._offload.call_later(CHECK_SECONDS, partial(self._check, directory))
        elif directory in self._watched:
            self._watched.remove(directory)
            self._take_offline(directory)

    def _take_offline(self, directory: LocalLogDirectory) -> None:
        assert directory.loss is not None
        self._logs.health.report(Problem(ProblemKind.DIRECTORY, directory.path, directory.loss, is_outage=True), _log)
        failure = KafkaStorageError(f"the log directory {directory.path} is lost")
        formats = self._logs.formats.loaded()
        for log in (*self._logs.loader.opened.values(), *(log for one in formats for log in one.opened())):
            if log.directory.rpartition("/")[0] == directory.path:
                log.fail(failure)
        self._on_loss(directory)
