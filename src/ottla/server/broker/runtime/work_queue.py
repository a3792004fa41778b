"""Run computations, such as TLS handshakes or compression, on a bounded share of the worker threads."""

from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

from ottla.common.health.waits import AwaitedWork
from ottla.server.storage_interface import Offload

MAX_THREADS: Final = 2


class WorkQueue:
    """Keeps a burst of jobs from occupying the threads that flush and read logs."""

    def __init__(self, offload: Offload, awaited_as: str | None = "a TLS handshake or login") -> None:
        """`awaited_as` names the jobs as `AwaitedWork`. Pass None if a sound job may take minutes."""
        self._offload = offload
        self._awaited_as = awaited_as
        self._waiting: OrderedDict[object, tuple[Callable[[], Any], Callable[[Future[Any]], None]]] = OrderedDict()
        self._running = 0

    def submit[ResultT](
        self, owner: object, work: Callable[[], ResultT], done: Callable[[Future[ResultT]], None]
    ) -> None:
        """Run `work` on a thread, then `done` with its outcome on the event loop. An owner has one job at a time."""
        self._waiting[owner] = work, done
        self._start_next()

    def cancel(self, owner: object) -> None:
        """Drop the owner's job unless it has started."""
        self._waiting.pop(owner, None)

    def _start_next(self) -> None:
        if not self._waiting or self._running >= MAX_THREADS:
            return
        _, (work, done) = self._waiting.popitem(last=False)
        outcome: Future[Any] = Future()

        def compute() -> None:
            outcome.set_result(work())

        def finish(error: BaseException | None) -> None:
            self._running -= 1
            self._start_next()
            if error is not None:
                outcome.set_exception(error)
            done(outcome)

        self._running += 1
        self._offload.submit(compute if self._awaited_as is None else AwaitedWork(self._awaited_as, compute), finish)
