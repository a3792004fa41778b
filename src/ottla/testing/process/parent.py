"""Starts the child process and calls the objects in it.

A test may have patched threads, time, files, `os`, `socket` or `subprocess`, so this module uses none of them. Each
call in progress has a channel of its own: calls need no lock, and an interrupted one just closes its channel.
"""

import atexit
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final

from ottla import launcher
from ottla.testing.options import Options
from ottla.testing.process.channel import CallChannel
from ottla.testing.process.parent_clock import serve_clock
from ottla.testing.process.surroundings import current_environment

if sys.platform == "win32":
    from ottla.common.system.win32 import WindowsProcess as Process
    from ottla.common.system.win32 import socket_pair
else:
    from ottla.testing.process.posix import PosixProcess as Process
    from ottla.testing.process.posix import socket_pair

_ARGUMENTS: Final = ["-S", *launcher.program("ottla.testing.backend.child")]
"""`-S` keeps out the tools that patch every interpreter from a `.pth` file or `sitecustomize`."""
_ENVIRONMENT: Final = current_environment()


class ProcessEnded(RuntimeError):
    """The child process no longer runs."""


class ChildProcess:
    """A process that serves the methods of `child.Brokers`, and exits when this one does."""

    def __init__(self) -> None:
        self._idle: deque[CallChannel] = deque()
        self.is_inherited = False
        self.unused: deque[int] = deque()
        """Brokers whose handles were garbage collected. A finalizer must not block, so they are released later."""
        self._process = Process(_ARGUMENTS, _ENVIRONMENT)  # Ctrl-C spares it, so teardown still has a broker
        self.pid = self._process.pid
        self._clock_channel = self._new_channel()  # the child expects it first
        serve_clock(self._clock_channel)

    def call(self, method: str, /, *arguments: object) -> Any:
        """Return a method's result, or raise its exception or `ProcessEnded`."""
        __tracebackhide__ = True
        with self._channel() as channel:
            channel.send((method, arguments))
            result, error = channel.receive()
        if error is not None:
            raise error
        return result

    async def sleep(self, seconds: float, wait_readable: Callable[[int], Awaitable[None]]) -> None:
        """Sleep by the child's clock, because the timers of this process's event loop may be frozen."""
        with self._channel() as channel:
            channel.send(("sleep", (seconds,)))
            await wait_readable(channel.fileno())
            channel.receive()

    def close(self) -> None:
        """Have the process exit, and wait for it."""
        self._close_channels()
        self._process.wait()

    def after_fork(self) -> None:
        """Leave the existing channels to the process that created them."""
        self.is_inherited = True
        self._clock_channel.close()
        self._close_channels()

    def _close_channels(self) -> None:
        while self._idle:
            self._idle.pop().close()

    @contextmanager
    def _channel(self) -> Iterator[CallChannel]:
        try:
            channel = self._idle.pop()
        except IndexError:
            channel = self._new_channel()
        try:
            yield channel
        except ConnectionError:
            channel.close()
            raise ProcessEnded(f"the broker's process ({self.pid}) has ended; create a new broker") from None
        except BaseException:
            channel.close()
            raise
        self._idle.append(channel)

    def _new_channel(self) -> CallChannel:
        ours, theirs = socket_pair()
        with closing(theirs), suppress(OSError):  # the channel reports it on first use
            self._process.send_socket(theirs)
        return CallChannel(ours)


class RemoteBroker:
    """Forwards method calls to a new `BrokerService` in the child process, which is started if necessary."""

    _number: int | None = None

    def __init__(self, options: Options) -> None:
        self.process = _shared_process()
        try:
            self._number = self._create(options)
        except ProcessEnded:  # an earlier test killed it
            _discard(self.process)
            self.process = _shared_process()
            self._number = self._create(options)

    def _create(self, options: Options) -> int:
        unused = []
        with suppress(IndexError):
            while True:
                unused.append(self.process.unused.pop())
        return int(self.process.call("create", options, unused))

    def __getattr__(self, method: str) -> Callable[..., Any]:
        if method.startswith("_"):
            raise AttributeError(method)
        return partial(self.process.call, "call", self._number, method)

    def __del__(self) -> None:
        if self._number is not None:
            self.process.unused.append(self._number)


_processes: Final[list[ChildProcess]] = []


def _shared_process() -> ChildProcess:
    if not _processes or _processes[-1].is_inherited:
        _processes.append(ChildProcess())
    return _processes[-1]


def _discard(process: ChildProcess) -> None:
    with suppress(ValueError):  # another thread was first
        _processes.remove(process)
        process.close()


def _after_fork() -> None:
    for process in _processes:
        process.after_fork()


def _at_exit() -> None:
    """Reap the child, unless a later exit handler may still use one of its brokers."""
    for process in [process for process in _processes if not process.is_inherited]:
        with suppress(ProcessEnded):
            if process.call("is_in_use"):
                continue
        _discard(process)


if sys.platform != "win32":
    import posix

    posix.register_at_fork(after_in_child=_after_fork)
atexit.register(_at_exit)
