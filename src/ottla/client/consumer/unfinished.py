"""Decides whether the application has finished with its last record or batch when it closes a consumer.

A poll or a commit confirms all earlier records. For the last result there is one rule: closing commits it only if the
code that polled also closes, in its normal flow, and has not left its last loop over the batch early.
Code in a generator that is being closed is not in its normal flow, because it is handling `GeneratorExit`.

Any other case is unclear and takes the safe side, since repeating a record is better than losing it. A warning then
tells the application to call `commit`, which settles the question. No set of clues can be complete, so add none:
`Consumer.process` is the interface that needs no guess.
"""

import asyncio
import inspect
import signal
import threading
from collections.abc import Iterator
from operator import length_hint
from types import FrameType

from ottla.client.runtime.logs import client_logger
from ottla.common.records.record import Record
from ottla.model import TopicPartition

_log = client_logger(__name__)


class WatchedRecords(list[Record]):
    """A batch's records, as a list that remembers its last loop.

    An iterator that has not reached the end shows that the application left its loop early, by `break` or by an
    exception that it caught before closing the consumer.
    """

    _loop: Iterator[Record] | None = None

    def __iter__(self) -> Iterator[Record]:
        self._loop = super().__iter__()  # the list's own, so a loop costs nothing extra
        return self._loop

    def __reduce__(self) -> tuple[type[list[Record]], tuple[list[Record]]]:
        return list, (self[:],)

    @property
    def unreached(self) -> int:
        """The number of records that the last loop has not reached; 0 if there was no loop."""
        return length_hint(self._loop)


def warn_of_repeat(partition: TopicPartition, offset: int, unreached: int, *, is_finished: bool) -> None:
    """Say why the result that starts at `offset` stays uncommitted."""
    if not is_finished:
        _log.warning(
            "%s will be read again from offset %d, because the consumer was closed or reassigned during an exception, "
            "or by another task (as in asyncio.gather), thread or handler than the one that polled; "
            "if those records have been processed, call commit() first",
            partition,
            offset,
        )
    else:
        _log.warning(
            "%s will be read again from offset %d, because a loop over its last batch ended %d records early; "
            "if those records have been processed, call commit() first",
            partition,
            offset,
            unreached,
        )


def has_task_finished(reader: asyncio.Task[object] | None, subscriber: asyncio.Task[object] | None) -> bool:
    """Return whether the task `reader`, which made the last poll, can be assumed to have processed its result.

    That is so if it is the current task. If it has already returned normally, it may only have wrapped the poll, as
    `asyncio.wait_for` does. The same test then applies to `subscriber`, the task that subscribed.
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


def has_thread_finished() -> bool:
    """Return whether the current thread, which made the last poll, is in its normal flow."""
    if threading.get_ident() != threading.main_thread().ident:
        return True
    return not _is_exiting() and not _is_in_signal_handler()  # an exit handler cannot know why the program ends


def _is_exiting() -> bool:
    """Return whether the interpreter shuts down. Ctrl-C can keep it from setting either of the two flags.

    The second is private, so a Python that lacks it gets the safe answer: the last result is not committed.
    """
    return not threading.main_thread().is_alive() or bool(vars(threading).get("_SHUTTING_DOWN", True))


def _is_in_signal_handler() -> bool:
    frame = inspect.currentframe()
    while frame is not None and not _is_signal_handler(frame):
        frame = frame.f_back
    return frame is not None


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether `frame` runs a signal handler.

    Python passes the interrupted frame to a handler, so a handler has its own caller among its arguments.
    """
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
