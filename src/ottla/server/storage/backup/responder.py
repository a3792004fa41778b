"""The broker's side of `ottla backup create`: holds the logs' files and reports the cut.

`messages.py` has what the two say. Each run of the command is a session, which passes through these states:

| State | Entered when | The hold | The answer |
| --- | --- | --- | --- |
| `SETTLING` | A new token asks to `begin` | Lasts | None, until running renames and recoveries have ended |
| `COPYING` | The cut is taken | Lasts while the command's request keeps changing | The cut |
| `OVER` | The hold has ended | Has ended | A confirmation after `end`, and otherwise an error |

The hold ends early if the command dies or stands still, if the disk fills up, or if work cannot wait. A timer or other
code can end it at any time, and the session follows in the next `_advance`. A session that begins with another step is
`OVER` at once: its cut came from an earlier process.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.retention_settings import format_retention
from ottla.common.system.random_ids import random_uuid
from ottla.server.storage.backup.cut import Survey, directory_key, find_unsettled
from ottla.server.storage.backup.messages import (
    ANSWER_FILE,
    FAILED_BACKUP_FILE,
    LAST_BACKUP_FILE,
    LOCK_FILE,
    REQUEST_FILE,
    Answer,
    Cut,
    Request,
    Step,
)
from ottla.server.storage.backup.state import RETENTION_FILE
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.manager import LogManager
from ottla.server.storage_interface import Offload

POLL_SECONDS = 1.0  # not `Final`: the simulation changes it
HELD_POLL_SECONDS: Final = 0.05
SETTLE_SECONDS: Final = 20
STALL_SECONDS: Final = 60
MIN_FREE_BYTES = 1 << 30  # not `Final`: the simulation lowers it
_VOLUME_DIVISOR: Final = 20

_log = logging.getLogger(__name__)


class BackupStatus(NamedTuple):
    """The figures for metrics."""

    last_backup_ms: int
    """0 if there was none."""
    last_failure_ms: int
    """0 if there was none."""
    held_seconds: float


def spare_bytes(filesystem: FileSystem, path: str) -> float:
    """Return what a backup may take of a volume. The last GiB is left to brokers, or 5% of a small volume."""
    total_bytes, free_bytes = filesystem.volume_bytes(path)
    return float("inf") if free_bytes < 0 else free_bytes - min(MIN_FREE_BYTES, total_bytes // _VOLUME_DIVISOR)


class _State(Enum):
    SETTLING = auto()
    COPYING = auto()
    OVER = auto()


@dataclass
class _Session:
    """One run of the command."""

    request: Request
    """The latest one."""
    began: float
    heard_at: float
    """When the request last changed."""
    state: _State = _State.SETTLING
    answer: Answer | None = None
    is_sent: bool = False


@dataclass
class _Look:
    """What a thread has found on the disk."""

    request: Request | None = None
    """That of a living command."""
    full_path: str | None = None
    """A log directory whose volume is nearly full."""


class BackupResponder:
    """All methods run on the event loop, except those that say otherwise."""

    def __init__(
        self,
        manager: LogManager,
        home: LocalLogDirectory,
        config: BrokerConfig,
        *,
        filesystem: FileSystem,
        offload: Offload,
        timers: Timers,
        clock: Clock,
    ) -> None:
        """`home` has the metadata log."""
        self._manager = manager
        self._hold = manager.hold
        self._home = home
        self._config = config
        self._filesystem = filesystem
        self._offload = offload
        self._timers = timers
        self._clock = clock
        self._run_id: str | None = None
        self._timer: Timer | None = None
        self._session: _Session | None = None
        self._is_busy = False
        """True while a thread works for this class. There is one at a time."""
        self._is_stopped = False

    def status(self) -> BackupStatus:
        held_seconds = 0.0
        if self._session is not None and self._hold.is_active:
            held_seconds = self._clock.monotonic() - self._session.began
        return BackupStatus(self._time_of(LAST_BACKUP_FILE), self._time_of(FAILED_BACKUP_FILE), held_seconds)

    def _time_of(self, name: str) -> int:
        with suppress(OSError):
            return self._filesystem.modified_ms(f"{self._home.path}/{name}")
        return 0

    def start(self) -> None:
        self._schedule(POLL_SECONDS)

    def stop(self) -> None:
        """A hold stays, so that no deferred work starts during the shutdown."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def poll(self) -> None:
        """Check the deadline, even while the disk hangs, and then look for a request."""
        session = self._session
        if session is not None and self._clock.monotonic() - session.heard_at > STALL_SECONDS:
            self._hold.end(f"its command made no progress for {STALL_SECONDS} s")
        self._schedule(HELD_POLL_SECONDS if self._hold.is_active else POLL_SECONDS)
        if not self._is_busy:
            look = _Look()
            work = partial(self._look, look, is_deferring=bool(self._hold.deferred))
            self._submit(work, partial(self._on_looked, look))

    def _schedule(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._timers.call_at(self._clock.monotonic() + seconds, self.poll)

    def _submit(self, work: Callable[[], None], then: Callable[[BaseException | None], None]) -> None:
        def done(error: BaseException | None) -> None:
            self._is_busy = False
            if not self._is_stopped:
                then(error)

        assert not self._is_busy
        self._is_busy = True
        self._offload.submit(work, done)

    def _look(self, look: _Look, *, is_deferring: bool) -> None:
        """On a thread, read the request. That of a dead command is removed."""
        filesystem, home = self._filesystem, self._home.path
        if not filesystem.exists(f"{home}/{REQUEST_FILE}"):
            return
        if (lock := filesystem.lock(f"{home}/{LOCK_FILE}")) is not None:
            try:
                filesystem.remove(f"{home}/{ANSWER_FILE}")
                filesystem.remove(f"{home}/{REQUEST_FILE}")
            finally:
                lock.release()
            return
        look.request = Request.decode(filesystem.read(f"{home}/{REQUEST_FILE}"))
        if is_deferring:
            paths = [directory.path for directory in self._manager.all_directories]
            look.full_path = next((path for path in paths if spare_bytes(filesystem, path) < 0), None)

    def _on_looked(self, look: _Look, error: BaseException | None) -> None:
        if error is not None:  # repeated; the deadlines on both sides end the wait
            _log.debug("cannot look for a backup request: %s", error)
            return
        request = look.request
        if self._session is not None and (request is None or request.token != self._session.request.token):
            self._hold.end("its command has ended")
            self._session = None
        if request is None:
            return
        if self._session is None:
            self._session = self._begin(request)
        elif request != self._session.request:
            self._note_step(self._session, request)
        if look.full_path is not None:
            self._hold.end(f"the volume of {look.full_path} is nearly full, and files wait for their deletion")
        self._advance(self._session)

    def _begin(self, request: Request) -> _Session:
        now = self._clock.monotonic()
        session = _Session(request, began=now, heard_at=now)
        if request.step is Step.BEGIN:
            self._hold.begin()
            self._schedule(HELD_POLL_SECONDS)
        else:
            self._finish(session, "the broker was restarted")
        return session

    def _note_step(self, session: _Session, request: Request) -> None:
        session.request = request
        session.heard_at = self._clock.monotonic()
        if session.state is _State.OVER:  # the command may have removed the final answer unread
            session.is_sent = False
        elif request.step is Step.END:
            self._hold.end(None if session.state is _State.COPYING else "its command has ended before the cut")

    def _advance(self, session: _Session) -> None:
        if session.state is not _State.OVER and not self._hold.is_active:
            self._finish(session, self._hold.failure)
        assert self._hold.is_active == (session.state is not _State.OVER)
        assert (session.answer is None) == (session.state is _State.SETTLING)
        if session.answer is None:
            self._prepare_cut(session)
        elif not session.is_sent:
            self._submit(partial(self._send, session.answer), partial(self._on_sent, session))

    def _prepare_cut(self, session: _Session) -> None:
        unsettled = find_unsettled(self._manager)
        if unsettled is None:
            survey = Survey(self._manager, self._filesystem)
            self._submit(survey.scan_all, partial(self._cut, session, survey))
        elif self._clock.monotonic() - session.began > SETTLE_SECONDS:
            self._hold.end(f"after {SETTLE_SECONDS} s, {unsettled}")

    def _cut(self, session: _Session, survey: Survey, error: BaseException | None) -> None:
        assert session.state is _State.SETTLING
        if error is not None:
            self._hold.end(f"the broker cannot list its files: {error}")
        else:
            cut = survey.take_cut(self._home, self._clock.wall_ms())
            cut.directories[directory_key(self._home)].texts[RETENTION_FILE] = format_retention(self._config)
            self._hold.note_cut()
            session.state = _State.COPYING
            self._answer(session, cut=cut)
        self._advance(session)

    def _finish(self, session: _Session, error: str | None) -> None:
        assert error is not None or session.state is _State.COPYING, "only a cut can be confirmed"
        session.state = _State.OVER
        self._answer(session, error=error)

    def _answer(self, session: _Session, *, cut: Cut | None = None, error: str | None = None) -> None:
        self._run_id = self._run_id or random_uuid().hex()
        session.answer = Answer(session.request.token, self._run_id, cut, error)
        session.is_sent = False

    def _send(self, answer: Answer) -> None:
        """Runs on a thread."""
        self._filesystem.replace(f"{self._home.path}/{ANSWER_FILE}", answer.encode(), durable=False)

    def _on_sent(self, session: _Session, error: BaseException | None) -> None:
        if error is None:
            session.is_sent = True
        else:  # the next poll sends that instead
            self._hold.end(f"the broker cannot write its answer: {error}")
