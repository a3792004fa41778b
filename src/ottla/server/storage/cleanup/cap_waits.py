"""The three things that a check of a single broker's size cap can wait for.

A check is a generator that yields a `Wait` whenever it cannot go on. `SizeCap` starts the wait, and resumes the check
when the wait has ended. So `yield from waits.on_thread(work)` reads like `await`.

A check is no coroutine, because the storage layer does not depend on asyncio. It reaches threads only through
`Offload`, which tests and the simulation advance one callback at a time.
"""

from collections.abc import Callable, Generator, Mapping
from functools import partial

from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.log.context import LogContext
from ottla.server.storage_interface import DeletionReview, PlannedDeletion

type Resume = Callable[[BaseException | None], None]
"""Continues a check on the event loop, or ends it with the error of its wait."""
type Wait = Callable[[Resume], None]
"""Starts something, and calls its argument once when that has ended."""
type Waiting[T] = Generator[Wait, None, T]
"""A part of a check that may wait, and then returns a `T`."""


class CapWaits:
    """Each wait counts as a background task, so that a shutdown closes no file while a check may still use it."""

    def __init__(self, context: LogContext, background: BackgroundTasks) -> None:
        self._context = context
        self._background = background

    def on_thread[T](self, work: Callable[[], T]) -> Waiting[T]:
        """Return the result of work that is too slow for the event loop. If the work raises, the check ends."""
        result: T

        def run() -> None:
            nonlocal result
            result = work()

        yield partial(self._background.submit, run)
        return result

    def for_groups(self, deletions: Mapping[TopicPartition, PlannedDeletion]) -> Waiting[DeletionReview]:
        """Return where the groups stand in these partitions."""
        review: DeletionReview

        def ask(resume: Resume) -> None:
            self._background.begin()
            self._context.retention_guard().review(deletions, partial(receive, resume))

        def receive(resume: Resume, answer: DeletionReview) -> None:
            nonlocal review
            review = answer
            self._end(resume)

        yield ask
        return review

    def for_requests(self) -> Waiting[None]:
        """Let the event loop serve clients, whom a check of thousands of logs would otherwise stall."""

        def pause(resume: Resume) -> None:
            self._background.begin()
            self._context.offload.call_soon(partial(self._end, resume))

        yield pause

    def _end(self, resume: Resume) -> None:
        try:
            resume(None)
        finally:
            self._background.end()
