"""The process of the command that `ottla run` wraps, and the signals that are meant for it."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final, Self

from ottla.cli.common.output import say_error
from ottla.cli.common.process import flush_streams
from ottla.cli.common.signals import SIGNAL_EXIT_BASE
from ottla.common.system.system import IS_WINDOWS

FORWARDED_SIGNALS: Final = ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGBREAK")
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127


class WrappedCommand:
    """The command's process. Within the context, signals go to it and cannot interrupt the broker's cleanup."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._early_signal = 0
        self._has_received_sigint = False
        self._handlers: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in signal.Signals:
            if number.name in FORWARDED_SIGNALS and signal.getsignal(number) is not signal.SIG_IGN:  # respect nohup
                self._handlers[number] = signal.signal(number, self._forward)
        return self

    def __exit__(self, *exception: object) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def run(self, command: Sequence[str], environment: Mapping[str, str]) -> int:
        """Run the command and return its exit code, as a shell reports it."""
        if (number := self._early_signal) > 0:
            return SIGNAL_EXIT_BASE + number
        try:
            # Descriptors from the shell are passed on; the broker's own are not inheritable.
            self._process = subprocess.Popen([_program(command[0]), *command[1:]], env=environment, close_fds=False)
        except OSError as error:
            say_error(f"cannot run {command[0]!r}: {error.strerror}")
            return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        if self._early_signal:  # it arrived while the process was starting
            self._process.send_signal(signal.SIGTERM if IS_WINDOWS else self._early_signal)
        return _wait(self._process)

    def die_if_interrupted(self) -> None:
        """End this process with SIGINT, if it has received one that also killed the command or kept it from starting.

        After Ctrl-C, a shell waits for the running program. If that program exits by itself, even with 130, the shell
        assumes that the program has handled the signal, and goes on with the script.
        """
        has_command_survived = self._process is not None and self._process.returncode != -signal.SIGINT
        if self._has_received_sigint and not has_command_survived and not IS_WINDOWS:
            flush_streams()
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)  # this returns in a container's first process, which ignores the signal

    def _forward(self, number: int, frame: object) -> None:
        if number == signal.SIGINT:
            self._has_received_sigint = True
        if self._process is None:
            self._early_signal = number
        elif not _reaches_command(number):
            self._process.send_signal(number)


def _program(name: str) -> str:
    """By itself, Windows would not find a batch file such as `npm.cmd`."""
    return (shutil.which(name) or name) if IS_WINDOWS else name


def _wait(process: subprocess.Popen[bytes]) -> int:
    if sys.platform == "win32":
        from ottla.common.system.win32 import job

        with ExitStack() as stack:
            with suppress(OSError):  # it has exited already
                stack.enter_context(job(process.pid))  # Windows has no SIGTERM to pass on; it just kills this process
            return int.from_bytes(process.wait().to_bytes(4), signed=True)  # `sys.exit` takes a signed number
    else:
        code = process.wait()
        return code if code >= 0 else SIGNAL_EXIT_BASE - code


def _reaches_command(number: int) -> bool:
    """Whether a terminal sends the signal to the command itself. A second one would make many programs skip cleanup."""
    if sys.platform == "win32":
        return True
    else:
        with suppress(OSError), open(os.ctermid(), "rb", buffering=0) as terminal:
            return number in (signal.SIGINT, signal.SIGQUIT) and os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
        return False
