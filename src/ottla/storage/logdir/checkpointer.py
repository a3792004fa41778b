"""Writes the log directories' offset checkpoints on a thread, one round at a time.

Recovery trusts everything below a recovery point, so offsets are collected on the event loop after their flush.
Unchanged files are not rewritten, and an idle broker writes nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from ottla.health import Problem, ProblemKind
from ottla.model import TopicPartition
from ottla.retries import Retries
from ottla.storage.background_tasks import BackgroundTasks
from ottla.storage.logdir.directory import LocalLogDirectory

_log = logging.getLogger(__name__)


class Checkpoint(NamedTuple):
    """The desired content of one checkpoint file."""

    directory: LocalLogDirectory
    name: str
    offsets: dict[TopicPartition, int]
    removals: int
    """`LocalLogDirectory.removals` when the offsets were collected."""


class Checkpointer:
    """Keeps the checkpoint files of all directories up to date."""

    __slots__ = ("_background", "_collect", "_is_requested", "_retries", "_written", "is_running")

    def __init__(
        self, collect: Callable[[], Sequence[Checkpoint]], background: BackgroundTasks, retries: Retries
    ) -> None:
        self._collect = collect
        self._retries = retries
        self._background = background
        self._written: dict[tuple[str, str], Checkpoint] = {}
        self.is_running = False
        self._is_requested = False

    def write_soon(self) -> None:
        """Write changed checkpoints on a thread. A call during a round triggers another round."""
        if self.is_running:
            self._is_requested = True
            return
        changed = self._changed()
        if changed:
            self.is_running = True
            self._background.submit(partial(_write_all, changed), partial(self._finish, changed))

    def write_now(self) -> None:
        """Write changed checkpoints on this thread. No round may be running. Raises `OSError`."""
        changed = self._changed()
        _write_all(changed)
        self._mark_written(changed)

    def _changed(self) -> list[Checkpoint]:
        return [one for one in self._collect() if self._written.get((one.directory.path, one.name)) != one]

    def _mark_written(self, written: Sequence[Checkpoint]) -> None:
        for one in written:
            self._written[one.directory.path, one.name] = one

    def _finish(self, changed: Sequence[Checkpoint], error: BaseException | None) -> None:
        self.is_running = False
        if error is None:
            self._mark_written(changed)
            self._retries.health.resolve(ProblemKind.CHECKPOINT, "offsets")
        else:
            self._written.clear()
            problem = Problem(ProblemKind.CHECKPOINT, "offsets", f"checkpoints cannot be written: {error}")
            self._retries.report(problem, _log, self.write_soon)
        if self._is_requested:
            self._is_requested = False
            self.write_soon()


def _write_all(checkpoints: Sequence[Checkpoint]) -> None:
    errors: list[OSError] = []
    for one in checkpoints:
        try:
            one.directory.write_checkpoint(one.name, one.offsets, one.removals)
        except OSError as error:  # one full disk must not hold back the others
            errors.append(error)
    if errors:
        raise errors[0]
