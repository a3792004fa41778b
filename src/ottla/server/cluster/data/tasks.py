"""Background tasks, retries and tickets for asynchronous work."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Final

from ottla.model import NO_OFFSET, NO_TIMESTAMP_MS
from ottla.server.storage_interface import Offload, Ticket

FIRST_DELAY_SECONDS: Final = 0.02
MAX_DELAY_SECONDS: Final = 1.0

_log = logging.getLogger(__name__)


def new_ticket(offload: Offload) -> Ticket:
    """Return a pending ticket for work that has no offsets."""
    return Ticket(offload, NO_OFFSET, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, False)


class Tasks:
    """Tasks that are cancelled together. `on_failure` receives the exception that ends one."""

    def __init__(self, on_failure: Callable[[BaseException], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_failure = on_failure
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_cancelled = False

    @property
    def is_idle(self) -> bool:
        return not self._tasks

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        if self._is_cancelled:
            task.cancel()
        return task

    def cancel(self) -> None:
        """Cancel the running tasks and all later ones."""
        self._is_cancelled = True
        self.cancel_running()

    def cancel_running(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def wait(self) -> None:
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self._is_cancelled:
            self._on_failure(error)


class LoggedBackoff:
    """Spaces out the retries of one operation and logs its first failure."""

    def __init__(self, operation: str) -> None:
        self._operation = operation
        self._delay = FIRST_DELAY_SECONDS

    async def wait(self, error: Exception) -> None:
        if self._delay == FIRST_DELAY_SECONDS:
            _log.warning("%s failed and will be retried: %s", self._operation, error)
        await asyncio.sleep(self._delay)
        self._delay = min(self._delay * 2, MAX_DELAY_SECONDS)


async def for_each[T](items: Iterable[T], work: Callable[[T], Awaitable[None]], concurrency: int) -> None:
    """Run `work` for several items at a time.

    After a failure no more is started, and it is raised once the running work has ended. That work is not cancelled,
    because it may be in the middle of a commit.
    """
    remaining = iter(items)
    errors: list[Exception] = []

    async def worker() -> None:
        for item in remaining:
            if errors:
                return
            try:
                await work(item)
            except Exception as error:
                errors.append(error)

    await asyncio.gather(*(worker() for _ in range(concurrency)))
    if errors:
        raise errors[0]
