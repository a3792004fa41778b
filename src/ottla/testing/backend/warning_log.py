"""Keeps a broker's last log messages, for the report of a failed test."""

import logging
from collections import deque
from typing import Final

from ottla.testing.backend.loop_thread import THREAD_NAME
lazy from ottla.cli.common.log_format import LogLines

MAX_ENTRIES: Final = 20


class WarningLog(logging.Handler):
    """Collects warnings and errors, except those from the event loops of other brokers."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.thread_id: int | None = None
        self.lines: deque[str] = deque(maxlen=MAX_ENTRIES)

    def emit(self, record: logging.LogRecord) -> None:
        if record.threadName != THREAD_NAME or record.thread == self.thread_id:
            self.lines.append(LogLines().format(record))
