"""Keeps a worker's warnings from flooding the log, since one fault may affect every record."""

import asyncio
import logging
import math
import threading
from collections import defaultdict
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.client.consumer.records import ConsumerRecord

QUIET_SECONDS: Final = 60.0
"""Each kind of warning gets at most one line in this time."""


class Subject(NamedTuple):
    """The record that a warning is about. These fields become attributes of the log record, as with `extra=`."""

    topic: str
    partition: int
    offset: int
    attempt: int


def subject_of(record: ConsumerRecord, attempt: int) -> Subject:
    return Subject(record.topic, record.partition, record.offset, attempt)


class _Line(NamedTuple):
    logger: logging.Logger
    message: str
    arguments: tuple[object, ...]
    subject: Subject | None
    error: BaseException | None = None


@dataclass(slots=True)
class _History:
    """The warnings of one kind."""

    logged_at: float = -math.inf
    total: int = 0
    unlogged: int = 0
    latest: _Line | None = None
    """The last of the unlogged warnings."""


class Throttle:
    """Logs the first warning of each kind at once, and then one line a minute. Any thread may use it.

    Two warnings are of one kind if they have the same `message` and the same `kind`.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._histories: defaultdict[tuple[str, object], _History] = defaultdict(_History)
        self._is_closed = False

    def warn(
        self,
        logger: logging.Logger,
        message: str,
        *arguments: object,
        kind: object = None,
        subject: Subject | None = None,
        traceback_of: BaseException | None = None,
    ) -> None:
        """Log an event, such as a dead letter, or count it for the next line of its kind."""
        with self._lock:
            if self._is_closed:
                return
            history = self._histories[message, kind]
            history.total += 1
            history.unlogged += 1
            history.latest = _Line(logger, message, arguments, subject, traceback_of)
        self._log_if_due(history)

    def remind(
        self,
        logger: logging.Logger,
        message: str,
        *arguments: object,
        kind: object = None,
        subject: Subject | None = None,
    ) -> None:
        """Log a lasting condition, such as an outage. Noticing it again is no new event, so that is not counted."""
        with self._lock:
            is_due = self._take_turn(self._histories[message, kind])
        if is_due:
            _write(_Line(logger, message, arguments, subject), suppressed=0)

    def log_counts(self) -> None:
        """Log the counted events of each kind whose quiet time is over."""
        with self._lock:
            histories = list(self._histories.values())
        for history in histories:
            self._log_if_due(history)

    def close(self) -> None:
        """Log all counted events, and ignore later ones, which can come only from abandoned handlers."""
        with self._lock:
            self._is_closed = True
            for history in self._histories.values():
                history.logged_at = -math.inf
        self.log_counts()

    def _take_turn(self, history: _History) -> bool:
        """Return whether a line of this kind may be logged now. If so, its quiet time starts again."""
        now = self._loop.time()
        if now - history.logged_at < QUIET_SECONDS:
            return False
        history.logged_at = now
        return True

    def _log_if_due(self, history: _History) -> None:
        with self._lock:
            line, count, total = history.latest, history.unlogged, history.total
            if line is None or not self._take_turn(history):
                return
            history.latest, history.unlogged = None, 0
        if count > 1:
            message = line.message + " (the last of %d more like this; %d in all)"
            line = line._replace(message=message, arguments=(*line.arguments, count, total))
        _write(line, suppressed=count - 1)


def _write(line: _Line, suppressed: int) -> None:
    """Log a warning with its fields. `extra=` would raise if the program's record factory sets one of their names."""
    logger, error = line.logger, line.error
    if not logger.isEnabledFor(logging.WARNING):
        return
    path, number, function, _ = logger.findCaller()
    failure = None if error is None else (type(error), error, error.__traceback__)
    entry = logger.makeRecord(
        logger.name, logging.WARNING, path, number, line.message, line.arguments, failure, function
    )
    fields = {} if line.subject is None else line.subject._asdict()
    for name, value in (*fields.items(), ("suppressed", suppressed)):
        vars(entry).setdefault(name, value)
    logger.handle(entry)
