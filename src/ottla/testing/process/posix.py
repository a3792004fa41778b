"""Starts a child process and passes sockets to it, on Linux and macOS. `common/system/win32.py` does so on Windows.

The parent's side uses `posix` and `_socket`, because a test may have patched `os`, `socket` or `subprocess`.
"""

import sys

assert sys.platform != "win32"  # type checkers for other systems stop here
# ruff: noqa: E402

import _socket
import os
import posix
import signal
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from struct import Struct
from typing import Final

from ottla.launcher import interpreter

PARENT_CHECK_SECONDS: Final = 0.25

_STDIN: Final = 0
_STDOUT: Final = 1
_CONTROL: Final = 3
"""The descriptor on which the child receives sockets."""
_DESCRIPTOR: Final = Struct("i")


def socket_pair() -> tuple[_socket.socket, _socket.socket]:
    """Return connected sockets that ignore `socket.setdefaulttimeout`."""
    ends = _socket.socketpair()
    for end in ends:
        end.setblocking(True)
    return ends


class PosixProcess:
    """A Python child in a process group of its own. Its last argument is for `receive_sockets`."""

    def __init__(self, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
        python, variables = interpreter(environment)
        self._control, theirs = socket_pair()
        command = [python, *arguments, str(posix.getpid())]
        actions = [
            (posix.POSIX_SPAWN_DUP2, theirs.fileno(), _CONTROL),
            *((posix.POSIX_SPAWN_OPEN, stream, "/dev/null", posix.O_RDWR, 0) for stream in (_STDIN, _STDOUT)),
        ]
        with closing(theirs):
            self.pid = posix.posix_spawn(python, command, variables, file_actions=actions, setpgroup=0)

    def send_socket(self, shared: _socket.socket) -> None:
        """Give the child a duplicate of a socket. Raises `OSError`."""
        self._control.sendmsg([b"\0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, _DESCRIPTOR.pack(shared.fileno()))])

    def wait(self) -> None:
        """End the child's `receive_sockets`, and wait for its exit."""
        with suppress(OSError), closing(self._control):
            self._control.shutdown(_socket.SHUT_RDWR)  # a fork may hold a copy
        with suppress(ChildProcessError):
            posix.waitpid(self.pid, 0)


def receive_sockets(argument: str) -> Iterator[socket.socket]:
    """In a `PosixProcess`, yield the sockets that the parent sends, until it waits or is gone.

    SIGTERM raises `KeyboardInterrupt`.
    """
    _close_inherited_descriptors()
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with socket.socket(fileno=_CONTROL) as control:
        control.settimeout(PARENT_CHECK_SECONDS)
        while os.getppid() == int(argument):  # a fork of the parent may keep the socket open
            with suppress(TimeoutError):
                data, descriptors, _, _ = socket.recv_fds(control, 1, 1)
                if not data:
                    return
                for descriptor in descriptors:
                    yield socket.socket(fileno=descriptor)


def _close_inherited_descriptors() -> None:
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if descriptor > _CONTROL and os.get_inheritable(descriptor):
                os.close(descriptor)
