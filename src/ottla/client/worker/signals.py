"""`stop_on_signal`: catches SIGTERM and SIGINT while any call of `process` asks for that.

The calls share one handler. If each installed its own, a signal would stop only the last of two consumers, and the
first to end would restore the default action under the other.

A SIGTERM tells the program to end, and is sent only once. So it also stops every later call, or a program that replays
and then serves would serve until it is killed. Installing another handler for it is a fresh start.

`loop.add_signal_handler` is not used, because it cannot restore an earlier handler and Windows lacks it.
"""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Final

from ottla.client.runtime.logs import client_logger

_log = client_logger(__name__)

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class _StopSignals:
    def __init__(self) -> None:
        self._stops: list[Callable[[], object]] = []
        self._earlier_handlers: dict[int, Any] = {}
        self._received: set[int] = set()
        self._terminated_under: object = None
        """After a SIGTERM, the application's handler that it has not reached."""
        self._has_explained_stop = False

    @property
    def is_interrupted(self) -> bool:
        """Whether Ctrl-C was among the signals, so that somebody is probably watching."""
        return signal.SIGINT in self._received

    @contextmanager
    def calling(self, stop: Callable[[], object]) -> Iterator[None]:
        """Call `stop` at a stop signal. It runs in a signal handler, so it may only schedule the work."""
        if threading.current_thread() is not threading.main_thread():
            raise ValueError(
                "stop_on_signal needs the main thread, where Python handles signals; "
                "call the consumer's `close` from your own signal handler instead"
            )
        self._stops.append(stop)
        try:
            if not self._earlier_handlers:
                self._install()
            if self._received:  # the other consumers are already stopping, or have stopped
                self._explain_stop()
                stop()
            yield
        finally:
            if stop in self._stops:  # a forked child has none
                self._stops.remove(stop)
            if not self._stops:
                self.restore()

    def _explain_stop(self) -> None:
        """Log once that an earlier SIGTERM stops this call, which would otherwise seem to find no records."""
        if signal.SIGTERM in self._received and not self._has_explained_stop:
            self._has_explained_stop = True
            _log.warning("this process has received SIGTERM, so calls with stop_on_signal return without any work")

    def _install(self) -> None:
        """Replace the program's handlers. An earlier SIGTERM still counts, unless the program has a new handler."""
        for number in STOP_SIGNALS:
            earlier = signal.getsignal(number)
            self._earlier_handlers[number] = signal.SIG_DFL if earlier is None else earlier  # None: set by C code
            signal.signal(number, self._handle)
        if self._earlier_handlers[signal.SIGTERM] is self._terminated_under:
            self._received.add(signal.SIGTERM)
        else:
            self.forget_termination()

    def restore(self) -> None:
        """Put the earlier handlers back, except where the application has installed another since."""
        for number, earlier in self._earlier_handlers.items():
            if signal.getsignal(number) == self._handle:
                signal.signal(number, earlier)
        self._earlier_handlers.clear()
        self._stops.clear()
        self._received.clear()

    def reset(self) -> None:
        """Restore the handlers and forget any SIGTERM, as a forked child must."""
        self.restore()
        self.forget_termination()

    def forget_termination(self) -> None:
        """Let later calls run, despite an earlier SIGTERM."""
        self._terminated_under = None
        self._has_explained_stop = False

    def _handle(self, number: int, frame: FrameType | None) -> None:
        """Stop all calls. Pass a second Ctrl-C to the earlier handler, which ends the wait for the running handlers.

        A second SIGTERM is not passed on, since a wrapper such as `timeout` repeats a signal that the program also
        gets.
        """
        is_second_interrupt = number == signal.SIGINT and number in self._received
        self._received.add(number)
        if number == signal.SIGTERM:
            self._terminated_under = self._earlier_handlers.get(number)
        for stop in self._stops:
            stop()
        if is_second_interrupt and callable(earlier := self._earlier_handlers.get(number)):
            earlier(number, frame)


stop_signals: Final = _StopSignals()

if hasattr(os, "register_at_fork"):  # or the workers of a handler's process pool would ignore SIGTERM
    os.register_at_fork(after_in_child=stop_signals.reset)
