"""Decides whether the application has finished with its last record or batch when it closes a consumer.

A poll or a commit confirms the earlier records. Closing confirms them only if it comes from the code that polled, in
its normal flow, and no loop over the batch has ended early. In any other case they stay uncommitted, since repeating a
record is better than losing it.
"""

from __future__ import annotations

import asyncio
import inspect
import signal
import threading
from collections.abc import Iterator
from operator import length_hint
from types import FrameType

from ottla.client.logs import client_logger
from ottla.records.record import Record

_log = client_logger(__name__)


class WatchedRecords(list[Record]):
    """A batch's records. Their iterator reveals a `break`, or an exception that was dismissed before closing."""

    _iterator: Iterator[Record] | None = None

    def __iter__(self) -> Iterator[Record]:
        self._iterator = super().__iter__()  # the list's own, so a loop costs nothing extra
        return self._iterator

    def __reduce__(self) -> tuple[type[list[Record]], tuple[list[Record]]]:
        return list, (self[:],)

    @property
    def unreached(self) -> int:
        """The number of records that the latest loop has not reached; 0 if there was none."""
        return length_hint(self._iterator)


def has_task_finished(reader: asyncio.Task[object] | None, subscriber: asyncio.Task[object] | None) -> bool:
    """Return whether a call from the current task confirms what `reader` polled.

    A reader that has returned, such as the task of a poll with a timeout, is taken to have worked for `subscriber`.
    """
    for task in (reader, subscriber):
        if task is None or task.cancelling():  # also if it has caught its cancellation
            return False
        if task is asyncio.current_task():
            return True
        if not task.done() or task.cancelled():
            return False
        if (error := task.exception()) is not None:  # asyncio no longer reports it after this call
            _log.warning("the last records are not committed, because their task failed with %r", error)
            return False
    return True


def has_thread_finished(reader_id: int | None) -> bool:
    """Return whether a call from the current thread confirms what the thread `reader_id` polled."""
    if reader_id != threading.get_ident():
        return False
    main = threading.main_thread()
    if reader_id != main.ident:
        return True
    is_exiting = not main.is_alive()  # an exit handler cannot know why the program ends
    return not is_exiting and not _is_in_signal_handler()


def _is_in_signal_handler() -> bool:
    frame = inspect.currentframe()
    while frame is not None and not _is_signal_handler(frame):
        frame = frame.f_back
    return frame is not None


def _is_signal_handler(frame: FrameType) -> bool:
    """Python calls a handler with the interrupted frame, which is also the handler's caller."""
    if frame.f_code.co_argcount < 2 and not frame.f_code.co_flags & inspect.CO_VARARGS:
        return False  # reading a frame's variables keeps them alive until it returns
    names, rest, _, values = inspect.getargvalues(frame)
    if rest is not None:
        names = [*names, rest]
    if any(name not in values for name in names):  # it has deleted its unused arguments
        return any(getattr(signal.getsignal(one), "__code__", None) is frame.f_code for one in signal.valid_signals())
    arguments = [values[name] for name in names]
    if rest is not None and isinstance(values[rest], tuple):
        arguments += values[rest]
    return frame.f_back is not None and any(argument is frame.f_back for argument in arguments)
