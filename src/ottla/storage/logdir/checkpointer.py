"""Writes the log directories' offset checkpoints on a thread, one round at a time.

Recovery trusts everything below a recovery point, so offsets are collected on the event loop after their flush.
Unchanged files are not rewritten, and an idle broker writes nothing.

A round is written once the metadata is durable. Until then a power cut can restore a deleted topic, which would return
with its trimmed records if the round had already dropped its rows.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from ottla.engine import Offload, Ticket
from ottla.errors import KafkaStorageError
from ottla.health import Problem, ProblemKind
from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS, TopicPartition
from ottla.retries import Retries
from ottla.storage.background_tasks import BackgroundTasks
from ottla.storage.fs.files import FileSystem
from ottla.storage.logdir.checkpoint_files import LOG_START_OFFSETS
from ottla.storage.logdir.directory import LocalLogDirectory
from ottla.storage.logdir.reserve import borrowed_reserve

_log = logging.getLogger(__name__)


class Checkpoint(NamedTuple):
    """The desired content of one checkpoint file."""

    directory: LocalLogDirectory
    name: str
    offsets: dict[TopicPartition, int]
    removals: int
    """`LocalLogDirectory.removals` when the offsets were collected."""

    def write(self) -> None:
        self.directory.write_checkpoint(self.name, self.offsets, self.removals)


class CheckpointContext(Protocol):
    """The `LogContext` as checkpoints see it."""

    @property
    def filesystem(self) -> FileSystem: ...

    @property
    def offload(self) -> Offload: ...

    @property
    def retries(self) -> Retries: ...


class _Round:
    """The changed checkpoints, and a ticket for each directory whose log start offsets are awaited."""

    __slots__ = ("checkpoints", "errors", "tickets")

    def __init__(self, checkpoints: Sequence[Checkpoint], tickets: dict[LocalLogDirectory, Ticket]) -> None:
        self.checkpoints = checkpoints
        self.tickets = tickets
        self.errors: dict[tuple[LocalLogDirectory, str], OSError] = {}


class Checkpointer:
    """Keeps the checkpoint files of all directories up to date."""

    __slots__ = (
        "_after_metadata_flush",
        "_background",
        "_collect",
        "_context",
        "_is_requested",
        "_is_running",
        "_tickets",
        "_written",
    )

    def __init__(
        self,
        collect: Callable[[], Sequence[Checkpoint]],
        after_metadata_flush: Callable[[Callable[[], None]], None],
        background: BackgroundTasks,
        context: CheckpointContext,
    ) -> None:
        self._collect = collect
        self._after_metadata_flush = after_metadata_flush
        self._background = background
        self._context = context
        self._written: dict[tuple[str, str], Checkpoint] = {}
        self._tickets: dict[LocalLogDirectory, Ticket] = {}
        """Those of the next round."""
        self._is_running = False
        self._is_requested = False

    def write_soon(self) -> None:
        """Write changed checkpoints on a thread. A call during a round triggers another round."""
        if self._is_running:
            self._is_requested = True
            return
        tickets, self._tickets = self._tickets, {}
        round_ = _Round(self._changed(), tickets)
        if round_.checkpoints:
            self._is_running = True
            write, finish = partial(self._write_checkpoints, round_), partial(self._finish, round_)
            self._after_metadata_flush(partial(self._background.submit, write, finish))
        else:
            _settle(round_, None)

    def write_start_offsets(self, directory: LocalLogDirectory) -> Ticket:
        """Request a round. Its ticket fails if the log start offsets of `directory` cannot be written.

        A round skips a directory from which a log is removed meanwhile, so check `stored_start_offsets` afterwards.
        """
        ticket = self._tickets.get(directory)
        if ticket is None:
            ticket = Ticket(self._context.offload, NO_OFFSET, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, is_durable=False)
            self._tickets[directory] = ticket
            self._written.pop((directory.path, LOG_START_OFFSETS), None)
            self.write_soon()
        return ticket

    def write_now(self) -> None:
        """Write changed checkpoints on this thread. No round may be running. Raises `OSError`."""
        round_ = _Round(self._changed(), {})
        self._write_checkpoints(round_)
        if round_.errors:
            raise next(iter(round_.errors.values()))
        self._mark_written(round_.checkpoints)

    def _changed(self) -> list[Checkpoint]:
        return [one for one in self._collect() if self._written.get((one.directory.path, one.name)) != one]

    def _mark_written(self, written: Sequence[Checkpoint]) -> None:
        for one in written:
            self._written[one.directory.path, one.name] = one

    def _write_checkpoints(self, round_: _Round) -> None:
        for one in round_.checkpoints:
            try:
                self._write(one, is_awaited=one.name == LOG_START_OFFSETS and one.directory in round_.tickets)
            except OSError as error:  # one full disk must not hold back the others
                round_.errors[one.directory, one.name] = error

    def _write(self, checkpoint: Checkpoint, *, is_awaited: bool) -> None:
        try:
            checkpoint.write()
        except OSError as error:
            if not is_awaited or error.errno != errno.ENOSPC:
                raise
            with borrowed_reserve(self._context.filesystem, checkpoint.directory.path):  # a trim frees a full disk
                checkpoint.write()

    def _finish(self, round_: _Round, unexpected: BaseException | None) -> None:
        error = unexpected or next(iter(round_.errors.values()), None)
        if error is None:
            self._mark_written(round_.checkpoints)
            self._context.retries.health.resolve(ProblemKind.CHECKPOINT, "offsets")
        else:
            self._written.clear()
            problem = Problem(ProblemKind.CHECKPOINT, "offsets", f"checkpoints cannot be written: {error}")
            self._context.retries.report(problem, _log, self.write_soon)
        self._is_running = False
        if self._is_requested:
            self._is_requested = False
            self.write_soon()
        _settle(round_, unexpected)


def _settle(round_: _Round, unexpected: BaseException | None) -> None:
    for directory, ticket in round_.tickets.items():
        error = unexpected or round_.errors.get((directory, LOG_START_OFFSETS))
        if error is None:
            ticket.settle()
        else:
            ticket.settle(KafkaStorageError(f"cannot write {directory.path}/{LOG_START_OFFSETS}: {error}"))
