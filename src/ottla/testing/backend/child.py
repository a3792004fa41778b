"""The main program of the child process: serves each channel on a thread, until the parent is gone."""

import faulthandler
import itertools
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

from ottla.testing.backend.service import BrokerService
from ottla.testing.options import Options
from ottla.testing.process.channel import CallChannel
from ottla.testing.process.parent_clock import ParentClock

if sys.platform == "win32":
    from ottla.common.system.win32 import receive_sockets
else:
    from ottla.testing.process.posix import receive_sockets

CLEANUP_SECONDS: Final = 5


class Brokers:
    """The brokers of the parent process, by number."""

    def __init__(self, clock: ParentClock) -> None:
        self._clock = clock
        self._services: dict[int, BrokerService] = {}
        self._numbers = itertools.count()

    def create(self, options: Options, unused: Iterable[int]) -> int:
        for number in unused:
            if not self._services[number].is_running():  # otherwise clients may still use its address
                self._services.pop(number).close()
        number = next(self._numbers)
        self._services[number] = BrokerService(options, self._clock.wall_ms)
        return number

    def call(self, number: int, method: str, *arguments: object) -> object:
        result = getattr(self._services[number], method)(*arguments)
        if sys.platform == "win32" and method == "close" and not self.is_in_use():
            os.chdir(os.sep)  # the test could not delete this process's working directory
        return result

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def is_in_use(self) -> bool:
        return any(service.is_running() for service in list(self._services.values()))

    def close(self) -> None:
        with ExitStack() as stack:
            for service in list(self._services.values()):
                stack.callback(service.close)


def main(argument: str) -> None:
    logging.lastResort = logging.NullHandler()
    sockets = receive_sockets(argument)
    if (first := next(sockets, None)) is None:
        return
    with closing(Brokers(ParentClock(first))) as brokers:
        with suppress(KeyboardInterrupt):
            for end in sockets:
                threading.Thread(target=_serve, args=(CallChannel(end), brokers), daemon=True).start()
        # This watchdog needs no GIL, so it ends the process even if a broker hangs.
        faulthandler.dump_traceback_later(CLEANUP_SECONDS, exit=True, file=os.open(os.devnull, os.O_WRONLY))
    os._exit(0)  # the parent may be waiting, and finalizing the interpreter is slow


def _serve(channel: CallChannel, brokers: Brokers) -> None:
    with closing(channel), suppress(ConnectionError):
        while True:
            channel.send(_outcome(brokers, *channel.receive()))


def _outcome(brokers: Brokers, method: str, arguments: Sequence[object]) -> tuple[object, Exception | None]:
    try:
        return getattr(brokers, method)(*arguments), None
    except Exception as error:
        if type(error).__module__ == "builtins" and not isinstance(error, ValueError | RuntimeError):
            error.add_note(f"In the broker's process:\n{traceback.format_exc()}")  # not a mistake of the caller
        return None, error
