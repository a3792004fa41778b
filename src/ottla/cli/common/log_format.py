"""The log formats: text, and JSON with the same fields.

    2026-01-31 12:00:00,000 INFO ottla.server.dialects.kafka.session: connection ended: reset by peer peer="::1, port 5"

Fields passed as `extra=` follow the message as key=value. Values are quoted and control characters escaped, so that
untrusted text cannot forge a field or a line.
"""

import json
import logging
import os
import re
import time
from typing import Any, Final, TextIO

from ottla.cli.common.escaping import escape, escape_json

_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
_STANDARD_ATTRIBUTES: Final = frozenset({*vars(logging.makeLogRecord({})), "asctime", "message"})
_PLAIN: Final = re.compile(r"[^\s\"'=]+")
_SYSLOG_PRIORITIES: Final = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6}
_SYSLOG_DEBUG: Final = 7


class StandardErrorLog(logging.StreamHandler[TextIO]):
    """Writes log lines to standard error, with their priority if that is systemd's journal."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(LogLines())

    def format(self, record: logging.LogRecord) -> str:
        return with_priority(super().format(record), record.levelno)


def with_priority(text: str, level: int) -> str:
    """Prepare text for standard error. The journal takes a line for information, unless it begins with `<PRIORITY>`."""
    if not _is_journal_attached():
        return text
    priority = next((number for lowest, number in _SYSLOG_PRIORITIES.items() if level >= lowest), _SYSLOG_DEBUG)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def _is_journal_attached() -> bool:
    """The variable alone proves nothing: a program inherits it even if its parent has redirected standard error."""
    journal = os.environ.get("JOURNAL_STREAM")
    if not journal:
        return False
    try:
        status = os.fstat(2)
    except OSError:
        return False
    return journal == f"{status.st_dev}:{status.st_ino}"


class LogLines(logging.Formatter):
    """Formats a log record with its extra fields."""

    def __init__(self) -> None:
        super().__init__(_FORMAT)

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Return the line, before any traceback."""
        fields = (f"{name}={_quote(value)}" for name, value in _extra_fields(record).items())
        return " ".join((escape(super().formatMessage(record)), *fields))

    def formatException(self, ei: Any) -> str:
        """Return the traceback indented, so that no line of an exception's message looks like a log line."""
        return "\n  ".join(map(escape, super().formatException(ei).split("\n")))


class JsonLogLines(logging.Formatter):
    """Formats a log record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, object] = {
            "time": time.strftime(f"%Y-%m-%dT%H:%M:%S.{int(record.msecs):03}Z", time.gmtime(record.created)),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields | _extra_fields(record) | fields, default=str)


def _extra_fields(record: logging.LogRecord) -> dict[str, object]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD_ATTRIBUTES}


def _quote(value: object) -> str:
    text = str(value)
    return text if _PLAIN.fullmatch(text) and text.isprintable() else escape_json(json.dumps(text, ensure_ascii=False))
