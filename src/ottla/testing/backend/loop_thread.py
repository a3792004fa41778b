"""An event loop on its own thread, which lives as long as one run of a broker."""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Final

from ottla.common.system.system import new_event_loop

THREAD_NAME: Final = "ottla-broker"


class BrokerThread:
    """Runs coroutines for other threads until `close`, which discards the loop's remaining timers."""

    def __init__(self) -> None:
        self._loop = new_event_loop()
        self._closing = asyncio.Event()
        self._thread = threading.Thread(target=self._serve, name=THREAD_NAME, daemon=True)
        self._thread.start()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and return its result. Raises `RuntimeError` after a fork."""
        if not self._thread.is_alive():
            work.close()
            raise RuntimeError("the broker runs in another process; after a fork, use a client to reach it")
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def close(self) -> None:
        """Cancel the remaining tasks and wait for the thread to end."""
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._closing.wait())
