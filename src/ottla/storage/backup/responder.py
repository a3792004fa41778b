"""The broker's side of `ottla backup create`: holds the logs' files and reports the cut.

The two talk through files in the log directory that has the metadata. The command keeps `LOCK_FILE` locked, and writes
a token and a step into `REQUEST_FILE`:

| Step | The broker |
| --- | --- |
| `begin` | Begins the hold, waits for running renames, and answers with the cut |
| `copy N` | Keeps the hold for as long as N keeps changing |
| `end` | Ends the hold, and confirms that it has lasted |

The hold also ends if the command dies, stands still, or makes the disk fill up. The answer is then an error.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from ottla.clock import Clock, Timer, Timers
from ottla.config.broker_config import BrokerConfig
from ottla.engine import Offload
from ottla.random_ids import random_uuid
from ottla.storage.backup.cut import Scans, directory_key, find_unsettled, plan_scan, take_cut
from ottla.storage.backup.state import RETENTION_FILE, format_retention
from ottla.storage.fs.files import FileSystem
from ottla.storage.logdir.directory import LocalLogDirectory
from ottla.storage.manager import LogManager

LOCK_FILE: Final = ".ottla-backup-lock"
REQUEST_FILE: Final = ".ottla-backup-request"
ANSWER_FILE: Final = ".ottla-backup-answer"
LAST_BACKUP_FILE: Final = ".ottla-last-backup"
"""Empty. The command replaces it after a complete backup."""
PROTOCOL_VERSION: Final = 1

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
    held_seconds: float


def spare_bytes(filesystem: FileSystem, path: str) -> float:
    """Return what a backup may take of a volume. The last GiB is left to brokers, or 5% of a small volume."""
    total_bytes, free_bytes = filesystem.volume_bytes(path)
    return float("inf") if free_bytes < 0 else free_bytes - min(MIN_FREE_BYTES, total_bytes // _VOLUME_DIVISOR)


@dataclass
class _Session:
    """One run of the command."""

    token: str
    began: float
    heard_at: float
    step: str = ""
    is_over: bool = False
    answer: dict[str, object] | None = None
    is_sent: bool = False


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
        """Tells the command that the cut and the confirmation come from the same process."""
        self._timer: Timer | None = None
        self._session: _Session | None = None
        self._is_busy = False
        self._is_stopped = False
        self._request: list[str] = []
        self._full_path: str | None = None

    def status(self) -> BackupStatus:
        last_backup_ms = 0
        with suppress(OSError):
            last_backup_ms = self._filesystem.modified_ms(f"{self._home.path}/{LAST_BACKUP_FILE}")
        began = self._session.began if self._session is not None and self._hold.is_active else None
        return BackupStatus(last_backup_ms, 0 if began is None else self._clock.monotonic() - began)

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
            self._submit(partial(self._look, is_deferring=bool(self._hold.deferred)), self._on_looked)

    def _schedule(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._timers.call_at(self._clock.monotonic() + seconds, self.poll)

    def _submit(self, work: Callable[[], None], then: Callable[[BaseException | None], None]) -> None:
        def done(error: BaseException | None) -> None:
            self._is_busy = False
            if not self._is_stopped:
                then(error)

        self._is_busy = True
        self._offload.submit(work, done)

    def _look(self, *, is_deferring: bool) -> None:
        """On a thread, read the request. That of a dead command is removed."""
        filesystem, home = self._filesystem, self._home.path
        self._request, self._full_path = [], None
        if not filesystem.exists(f"{home}/{REQUEST_FILE}"):
            return
        if (lock := filesystem.lock(f"{home}/{LOCK_FILE}")) is not None:
            try:
                filesystem.remove(f"{home}/{ANSWER_FILE}")
                filesystem.remove(f"{home}/{REQUEST_FILE}")
            finally:
                lock.release()
            return
        self._request = filesystem.read(f"{home}/{REQUEST_FILE}").decode("ascii", "replace").split(maxsplit=1)
        paths = [directory.path for directory in self._manager.all_directories] if is_deferring else []
        self._full_path = next((path for path in paths if spare_bytes(filesystem, path) < 0), None)

    def _on_looked(self, error: BaseException | None) -> None:
        if error is not None:  # repeated; the deadlines on both sides end the wait
            _log.debug("cannot look for a backup request: %s", error)
            return
        token, step = [*self._request, "", ""][:2]
        if self._session is not None and self._session.token != token:
            self._hold.end("its command has ended")
            self._session = None
        if not token:
            return
        now = self._clock.monotonic()
        if self._session is None:
            self._session = _Session(token, now, now)
            if step == "begin":
                self._hold.begin()
                self._schedule(HELD_POLL_SECONDS)
            else:
                self._finish(self._session, "the broker was restarted")
        if self._session.step != step:
            self._session.step, self._session.heard_at = step, now
            self._session.is_sent &= not self._session.is_over  # the command may have missed the outcome
        if self._full_path is not None:
            self._hold.end(f"the volume of {self._full_path} is nearly full, and files wait for their deletion")
        self._advance(self._session)

    def _advance(self, session: _Session) -> None:
        if session.step == "end":
            self._hold.end(None if session.answer is not None else "the broker was restarted")
        if not self._hold.is_active and not session.is_over:
            self._finish(session, self._hold.failure)
        elif session.answer is None:
            self._prepare_cut(session)
        if session.answer is not None and not session.is_sent:
            self._submit(partial(self._send, session.answer), partial(self._on_sent, session))

    def _prepare_cut(self, session: _Session) -> None:
        unsettled = find_unsettled(self._manager)
        if unsettled is None:
            scans: Scans = {}
            self._submit(plan_scan(self._manager, self._filesystem, scans), partial(self._cut, session, scans))
        elif self._clock.monotonic() - session.began > SETTLE_SECONDS:
            self._hold.end(f"after {SETTLE_SECONDS} s, {unsettled}")

    def _cut(self, session: _Session, scans: Scans, error: BaseException | None) -> None:
        try:
            if error is not None:
                raise error
            cut = take_cut(self._manager, self._filesystem, self._home, scans)
        except OSError as failure:
            self._hold.end(f"the broker cannot list its files: {failure}")
        else:
            cut[directory_key(self._home)].texts[RETENTION_FILE] = format_retention(self._config)
            self._answer(session, cut=cut, time_ms=self._clock.wall_ms())
        self._advance(session)

    def _finish(self, session: _Session, error: str | None) -> None:
        session.is_over = True
        self._answer(session, error=error)

    def _answer(self, session: _Session, **fields: object) -> None:
        self._run_id = self._run_id or random_uuid().hex()
        session.answer = {"version": PROTOCOL_VERSION, "token": session.token, "run": self._run_id, **fields}
        session.is_sent = False

    def _send(self, answer: dict[str, object]) -> None:
        """Runs on a thread."""
        self._filesystem.replace(f"{self._home.path}/{ANSWER_FILE}", json.dumps(answer).encode(), durable=False)

    def _on_sent(self, session: _Session, error: BaseException | None) -> None:
        if error is None:
            session.is_sent = True
        else:  # the next poll sends that instead
            self._hold.end(f"the broker cannot write its answer: {error}")
