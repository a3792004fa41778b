"""The client's loggers, whose handlers may use a blocking client, for example to send the log to a topic.

Such a handler holds its lock while it waits for the background loop, so that loop must neither wait for the lock nor
run the handler. The loop passes each log record to another thread instead. It waits briefly for that thread, so that
ordinary handlers still write their lines in order.

A handler may also create, flush or close a client while `dictConfig` or `fileConfig` holds the lock of the whole
logging module. The loop and its helper threads need that lock at places beyond our control: for any import that creates
a logger, and when any logger first checks its level. So a thread that has the lock gives it up while it waits.
"""

import logging
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final

from ottla.client.runtime.foreign_errors import format_error
from ottla.client.runtime.url_secrets import without_url_secrets

HANDLER_SECONDS: Final = 1.0
"""How long the background loop waits for the handlers of a record. It waits for no other until they finish."""

_local = threading.local()
_logging: Final[Any] = logging
"""For its private lock, which is looked up on each use because gevent replaces it."""


def client_logger(name: str) -> logging.Logger:
    """Return the logger of a module whose code may run on the background loop."""
    logger = logging.getLogger(name)
    logger.addFilter(_replace_unformattable_error)
    logger.addFilter(_hide_url_secrets)
    logger.addFilter(_unless_relayed)
    return logger


def records_text(count: int) -> str:
    return "1 record" if count == 1 else f"{count} records"


def relay_logs(start_thread: Callable[[Callable[[], object]], object]) -> None:
    """From now on, run the handlers of whatever the calling thread logs on new threads from `start_thread`."""
    _local.start_thread, _local.awaited = start_thread, threading.Lock()
    client_logger("asyncio")  # it reports the exceptions of callbacks


def holds_logging_lock() -> bool:
    """Return whether the calling thread is inside a call such as `dictConfig`."""
    try:
        is_owned: bool = _logging._lock._is_owned()
    except AttributeError:  # a Python whose logging has no such lock
        return False
    return is_owned


def without_logging_lock(wait: Callable[[], None]) -> None:
    """Call `wait` while other threads can take the logging module's lock, which the caller may hold several times."""
    lock, depth = _logging._lock, 0
    try:
        while lock._is_owned():
            depth += 1
            lock.release()
        wait()
    finally:
        for _ in range(depth):
            lock.acquire()


def _replace_unformattable_error(record: logging.LogRecord) -> bool:
    """Log only an error's frames and type if Python cannot format it, because the handlers would raise."""
    if record.exc_info and (error := record.exc_info[1]) is not None and format_error(error) is None:
        record.exc_info = None
        record.exc_text = "".join(traceback.format_tb(error.__traceback__)) + type(error).__name__
    return True


def _hide_url_secrets(record: logging.LogRecord) -> bool:
    """Replace a message or a traceback that has a URL with secrets. Any other keeps its arguments or its exception."""
    with suppress(Exception):  # the handlers report a message that cannot be formatted
        if (hidden := without_url_secrets(message := record.getMessage())) != message:
            record.msg, record.args = hidden, ()
    if record.exc_info and record.exc_info[1] is not None:
        text = logging.Formatter().formatException(record.exc_info)
        if (hidden := without_url_secrets(text)) != text:
            record.exc_info, record.exc_text = None, hidden
    return True


def _unless_relayed(record: logging.LogRecord) -> bool:
    if (start_thread := getattr(_local, "start_thread", None)) is None:
        return True
    if record.levelno <= logging.DEBUG and _local.awaited.locked():
        return False  # a handler is waiting for its request, and tracing that request would cause further ones
    context, handling = copy_context(), threading.Lock()

    def handle() -> None:
        try:
            context.run(logging.getLogger(record.name).handle, record)
        finally:
            handling.release()

    handling.acquire()
    try:
        start_thread(handle)
    except RuntimeError:  # no thread starts once the interpreter runs its exit handlers
        return True
    if not _local.awaited.locked():  # or a burst of records would hold up heartbeats
        _local.awaited = handling
        if handling.acquire(timeout=HANDLER_SECONDS):
            handling.release()
    return False
