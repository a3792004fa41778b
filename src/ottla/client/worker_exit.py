"""Exit handlers in the workers of `multiprocessing` and Celery, which end without running those of `atexit`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache


def at_worker_exit(handler: Callable[[], None]) -> None:
    """If this process is a worker, run `handler` once when it ends. As with `atexit`, later handlers run first."""
    if (process := sys.modules.get("multiprocessing.process")) is not None and process.parent_process() is not None:
        _register(handler, os.getpid())
    if "celery.concurrency.prefork" in sys.modules:
        _celery_handlers().setdefault(handler)


@cache
def _celery_handlers() -> dict[Callable[[], None], None]:
    """Return the handlers to run when a worker of Celery's default pool stops or is recycled."""
    handlers: dict[Callable[[], None], None] = {}

    def run(**_: object) -> None:
        for handler in reversed(handlers):
            handler()

    sys.modules["celery.signals"].worker_process_shutdown.connect(run, weak=False)
    return handlers


@cache
def _register(handler: Callable[[], None], pid: int) -> None:
    """`pid` is part of the cache's key, because a worker's own workers do not inherit its handlers."""
    from multiprocessing.util import Finalize

    Finalize(None, handler, exitpriority=0)
