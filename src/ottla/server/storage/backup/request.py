"""The command's side of the conversation that `responder` describes."""

from collections.abc import Generator
from contextlib import suppress
from typing import Final

from ottla.common.clock import Clock
from ottla.common.system.random_ids import random_uuid
from ottla.server.storage.backup.files import BackupError, BackupFiles
from ottla.server.storage.backup.messages import (
    ANSWER_FILE,
    LOCK_FILE,
    PROTOCOL_VERSION,
    REQUEST_FILE,
    Answer,
    Cut,
    Request,
    Step,
)
from ottla.server.storage.fs.files import Lock
from ottla.server.storage.logdir.directory import LOCK_FILE as BROKER_LOCK_FILE

type Pausing[T] = Generator[float, None, T]
"""Work that yields how many seconds to sleep, so that the simulation can run a broker in between."""

ANSWER_SECONDS: Final = 30
_PAUSE_SECONDS: Final = 0.02
_PAUSES_PER_SECOND: Final = 50
_LOCK_ATTEMPTS: Final = 10
"""The broker takes the lock for a moment, to see whether an earlier command is dead."""


def post(files: BackupFiles, path: str, data: bytes) -> None:
    """Replace a file in the broker's directory."""
    files.remove(f"{path}.tmp")
    files.create_public(f"{path}.tmp", data)
    files.rename(f"{path}.tmp", path)


class HoldRequest:
    """Call `begin`, then `note_progress` while copying, then `end`, and always `close`. Raises `BackupError`."""

    def __init__(self, files: BackupFiles, clock: Clock, home: str) -> None:
        self._files = files
        self._clock = clock
        self._home = home
        self._token = random_uuid().hex()
        self._lock: Lock | None = None
        self._run_id: str | None = None
        self._progress = 0
        self._posted_at = 0.0

    def begin(self) -> Pausing[Cut]:
        """Make the broker hold its files, and return the cut."""
        with suppress(FileExistsError):
            self._files.create_public(f"{self._home}/{LOCK_FILE}", b"")
        for _ in range(_LOCK_ATTEMPTS):
            self._lock = self._files.lock(f"{self._home}/{LOCK_FILE}")
            if self._lock is not None:
                break
            yield _PAUSE_SECONDS
        else:
            raise BackupError(f"another backup of {self._home} is running; wait for it, or stop it")
        answer = yield from self._ask(Step.BEGIN)
        assert answer.cut is not None, "a hold that ends before the cut has an error"
        return answer.cut

    def note_progress(self) -> None:
        """Keep the hold, and stop early if it has ended."""
        if self._clock.monotonic() - self._posted_at >= 1:
            self._take_answer()
            self._progress += 1
            self._post(Step.COPY)

    def end(self) -> Pausing[None]:
        """End the hold, and check that it has lasted since the cut."""
        yield from self._ask(Step.END)

    def close(self) -> None:
        if self._lock is not None:
            with suppress(OSError):  # the broker removes them too
                self._files.remove(f"{self._home}/{REQUEST_FILE}")
                self._files.remove(f"{self._home}/{ANSWER_FILE}")
            self._lock.release()
            self._lock = None

    def _post(self, step: Step) -> None:
        post(self._files, f"{self._home}/{REQUEST_FILE}", Request(self._token, step, self._progress).encode())
        self._posted_at = self._clock.monotonic()

    def _ask(self, step: Step) -> Pausing[Answer]:
        self._post(step)
        for pauses in range(1, ANSWER_SECONDS * _PAUSES_PER_SECOND):
            yield _PAUSE_SECONDS
            answer = self._take_answer()
            is_repeated_cut = answer is not None and answer.cut is not None and step is not Step.BEGIN
            if answer is not None and not is_repeated_cut:
                return answer
            if pauses % _PAUSES_PER_SECOND == 0:
                self._check_running()
        raise BackupError(
            f"the process that uses {self._home} has not answered for {ANSWER_SECONDS} s; if it is a broker that is "
            "starting, try again later, and if it is Kafka, a test broker or an earlier release, stop it first. "
            "Otherwise see the broker's log; its disk may be full"
        )

    def _check_running(self) -> None:
        lock = self._files.lock_shared(f"{self._home}/{BROKER_LOCK_FILE}")
        if lock is not None:
            lock.release()
            raise BackupError("the broker stopped during the backup; try again")

    def _take_answer(self) -> Answer | None:
        """Return the answer to this command if there is one, and raise `BackupError` if it reports a failure."""
        try:
            answer = Answer.decode(self._files.read(f"{self._home}/{ANSWER_FILE}"))
        except FileNotFoundError, ValueError:  # a power cut may have torn an earlier one
            return None
        if answer.token != self._token:
            return None
        # The broker may have replaced the answer since it was read. It repeats a final answer at our next step, so
        # removing it is safe.
        self._files.remove(f"{self._home}/{ANSWER_FILE}")
        if answer.version != PROTOCOL_VERSION:
            raise BackupError("the broker runs another release of Ottla; use the `ottla` command of that release")
        if self._run_id not in (None, answer.run_id):
            raise BackupError("the broker was restarted during the backup; try again")
        if answer.error:
            raise BackupError(f"the broker abandoned the backup, because {answer.error}; try again")
        self._run_id = answer.run_id
        return answer
