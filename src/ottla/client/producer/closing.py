"""The wait of a closing producer, which a cancellation does not end.

A program that stops is often cancelled several times. After one Ctrl-C, `asyncio.gather` cancels its tasks and returns,
and `asyncio.run` then cancels all tasks that are left. A close cannot know which of these was meant for it, and giving
up would discard records that the application has handed over.

So the work of a close has a task of its own, and the close raises a cancellation only when that work is done. Meanwhile
it logs what it is waiting for, because a supervisor may kill the process before then.

AnyIO, on which FastAPI runs, cancels a task again in every turn of the loop until the task leaves the cancelled scope.
That would make the wait a busy loop, so after the first cancellation the close shields itself from AnyIO.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Protocol

from ottla.client.network.wait_notice import WaitNotice
from ottla.client.runtime.foreign_errors import add_note
from ottla.client.runtime.logs import client_logger
from ottla.errors import KafkaError

_log = client_logger(__name__)


class Closing:
    """One call of `close`, or the flush that replaces it. It collects what happens, and raises only at the end."""

    def __init__(self, notice: WaitNotice) -> None:
        self.cancellation: asyncio.CancelledError | None = None
        """The first cancellation that has been put off."""
        self.failure: KafkaError | None = None
        """The error of the work."""
        self.has_timed_out = False
        """Whether the caller's own limit has ended the wait."""
        self._notice = notice

    @contextmanager
    def putting_off_cancellation(self) -> Iterator[None]:
        """Note a cancellation of the block, instead of raising it."""
        try:
            with nullcontext() if self.cancellation is None else _anyio_shield():
                yield
        except asyncio.CancelledError as cancellation:
            self.cancellation = self.cancellation or cancellation

    async def wait_for(self, work: Callable[[], Coroutine[Any, Any, None]], limit_seconds: float | None) -> None:
        """Run `work` until it is done or has reached the limit."""
        loop = asyncio.get_running_loop()
        timed_out = loop.create_future()
        is_explained = False
        with ExitStack() as cleanup:
            if limit_seconds is not None:
                cleanup.callback(loop.call_later(limit_seconds, timed_out.set_result, None).cancel)
            task = loop.create_task(work())
            while not (task.done() or timed_out.done()):
                if self.cancellation is not None and not is_explained:
                    cleanup.enter_context(self._notice)
                    is_explained = True
                with self.putting_off_cancellation():
                    await asyncio.wait([task, timed_out], return_when=asyncio.FIRST_COMPLETED)
                if task.cancelled():  # by a program that cancels all tasks, as `asyncio.run` does at its end
                    task = loop.create_task(work())
        if not task.done():
            task.cancel()
            self.has_timed_out = True
            return
        try:
            task.result()
        except KafkaError as failure:
            self.failure = failure

    def raise_outcome(self, lost_count: int) -> None:
        """Raise the cancellation that has been put off, or else the error of the work."""
        if self.cancellation is not None:
            report_loss(self.cancellation, self.failure, lost_count)
            raise self.cancellation
        if self.failure is not None:
            raise self.failure


def _anyio_shield() -> AbstractContextManager[object]:
    """Return a block that AnyIO's scopes do not cancel. No such scope can exist until AnyIO has loaded its backend."""
    if "anyio._backends._asyncio" not in sys.modules:
        return nullcontext()
    shield: AbstractContextManager[object] = sys.modules["anyio"].CancelScope(shield=True)
    return shield


class _AnyProducer(Protocol):
    @property
    def failed_count(self) -> int: ...


@contextmanager
def giving_way_to(ending: BaseException | None, producer: _AnyProducer) -> Iterator[None]:
    """A block that closes a producer. If the exception `ending` is on its way, an error of the close is only logged."""
    failed_before = producer.failed_count
    try:
        yield
    except Exception as failure:
        if ending is None:
            raise
        report_loss(ending, failure, producer.failed_count - failed_before)
    else:
        if ending is not None:
            report_loss(ending, None, producer.failed_count - failed_before)


def report_loss(ending: BaseException, failure: Exception | None, lost_count: int) -> None:
    """Log the error of a close that cannot raise it, and note the lost records on the exception that is raised."""
    if isinstance(failure, KafkaError):
        _log.warning("not all records were delivered: %s", failure)
    elif failure is not None:
        _log.warning("the producer's `close` has failed", exc_info=failure)
    if lost_count > 0:
        add_note(ending, f"the producer closed with {lost_count} undelivered records")
