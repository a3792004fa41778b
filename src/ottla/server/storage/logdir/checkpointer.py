"""Writes the log directories' offset checkpoints on a thread, one round at a time.

Recovery trusts everything below a recovery point, so offsets are collected on the event loop after their flush.
Unchanged files are not rewritten, and an idle broker writes nothing.

Each directory has its own rounds, so that a hung disk holds up no other. A round is written once the metadata is
durable. Until then a power cut can restore a deleted topic, which would return with its trimmed records if the round
had already dropped its rows.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.retries import Retries
from ottla.errors import KafkaStorageError
from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS, TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.fs.files import FileSystem, is_out_of_space
from ottla.server.storage.logdir.checkpoint_files import LOG_START_OFFSETS
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.logdir.reserve import remove_reserve, renew_reserve
from ottla.server.storage_interface import Offload, Ticket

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


class _Round(NamedTuple):
    """A directory's changed checkpoints, and the errors of their writes by name."""

    checkpoints: Sequence[Checkpoint]
    ticket: Ticket | None
    errors: dict[str, OSError]


class _Writer:
    """One directory's rounds."""

    __slots__ = ("_filesystem", "_has_used_reserve", "directory", "is_requested", "is_running", "ticket", "written")

    def __init__(self, directory: LocalLogDirectory, filesystem: FileSystem) -> None:
        self.directory = directory
        self.written: dict[str, Checkpoint] = {}
        self.ticket: Ticket | None = None
        """That of the next round, if its log start offsets are awaited."""
        self.is_running = False
        self.is_requested = False
        self._filesystem = filesystem
        self._has_used_reserve = False

    def write(self, round_: _Round) -> None:
        """Run a round, on any thread."""
        for checkpoint in round_.checkpoints:
            try:
                self._write(checkpoint, is_awaited=checkpoint.name == LOG_START_OFFSETS and round_.ticket is not None)
            except OSError as error:
                round_.errors[checkpoint.name] = error
        if self._has_used_reserve:  # in later rounds too, because producers may have taken the space meanwhile
            renew_reserve(self._filesystem, self.directory.path)

    def _write(self, checkpoint: Checkpoint, *, is_awaited: bool) -> None:
        try:
            checkpoint.write()
        except OSError as error:
            if not (is_awaited and is_out_of_space(error)):
                raise
            self._has_used_reserve = True  # a trim is how an operator frees a full disk
            remove_reserve(self._filesystem, self.directory.path)
            checkpoint.write()


class Checkpointer:
    """Keeps the checkpoint files of all directories up to date."""

    __slots__ = ("_after_metadata_flush", "_background", "_collect", "_context", "_writers")

    def __init__(
        self,
        collect: Callable[[LocalLogDirectory], Sequence[Checkpoint]],
        after_metadata_flush: Callable[[Callable[[], None]], None],
        background: BackgroundTasks,
        context: CheckpointContext,
    ) -> None:
        self._collect = collect
        self._after_metadata_flush = after_metadata_flush
        self._background = background
        self._context = context
        self._writers: dict[LocalLogDirectory, _Writer] = {}

    def write_soon(self, directories: Sequence[LocalLogDirectory]) -> None:
        """Write changed checkpoints on threads. A call during a directory's round triggers another round."""
        for directory in directories:
            self._begin(self._writer_of(directory))

    def write_start_offsets(self, directory: LocalLogDirectory) -> Ticket:
        """Request a round. Its ticket fails if the log start offsets cannot be written.

        A round writes nothing if a log is removed meanwhile, so check `stored_start_offsets` afterwards.
        """
        writer = self._writer_of(directory)
        ticket = writer.ticket
        if ticket is None:
            ticket = Ticket(self._context.offload, NO_OFFSET, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, is_durable=False)
            writer.ticket = ticket
            writer.written.pop(LOG_START_OFFSETS, None)
            self._begin(writer)
        return ticket

    def write_now(self, directories: Sequence[LocalLogDirectory]) -> None:
        """Write changed checkpoints on this thread. No round may be running. Raises `OSError`."""
        errors: list[OSError] = []
        for writer in map(self._writer_of, directories):
            round_ = _Round(self._changed(writer), None, {})
            writer.write(round_)
            errors += round_.errors.values()  # one full disk must not hold back the others
            if not round_.errors:
                writer.written |= {one.name: one for one in round_.checkpoints}
        if errors:
            raise errors[0]

    def _writer_of(self, directory: LocalLogDirectory) -> _Writer:
        if directory not in self._writers:
            self._writers[directory] = _Writer(directory, self._context.filesystem)
        return self._writers[directory]

    def _changed(self, writer: _Writer) -> list[Checkpoint]:
        return [one for one in self._collect(writer.directory) if writer.written.get(one.name) != one]

    def _begin(self, writer: _Writer) -> None:
        writer.is_requested = writer.is_running
        if writer.is_running:
            return
        round_ = _Round(self._changed(writer), writer.ticket, {})
        writer.ticket, writer.is_running = None, True
        finish = partial(self._finish, writer, round_)
        if round_.checkpoints:
            self._after_metadata_flush(partial(self._background.submit, partial(writer.write, round_), finish))
        else:
            finish(None)

    def _finish(self, writer: _Writer, round_: _Round, unexpected: BaseException | None) -> None:
        path, retries = writer.directory.path, self._context.retries
        error = unexpected or next(iter(round_.errors.values()), None)
        if error is None:
            writer.written |= {one.name: one for one in round_.checkpoints}
            retries.health.resolve(ProblemKind.CHECKPOINT, path)
        else:
            writer.written.clear()
            problem = Problem(ProblemKind.CHECKPOINT, path, f"checkpoints cannot be written: {error}")
            retries.report(problem, _log, partial(self._begin, writer))
        writer.is_running = False
        if writer.is_requested:
            self._begin(writer)
        if round_.ticket is not None:
            error = unexpected or round_.errors.get(LOG_START_OFFSETS)
            failure = None if error is None else KafkaStorageError(f"cannot write {path}/{LOG_START_OFFSETS}: {error}")
            round_.ticket.settle(failure)
