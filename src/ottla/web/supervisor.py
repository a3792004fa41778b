"""Keep an HTTP process running. The broker holds the listening socket, so connections queue during a restart."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Final, NoReturn

from ottla.web.link import Calls, serve_calls

if sys.platform == "win32":
    from ottla import win32

RESTART_SECONDS: Final = 1.0


async def supervise(module: str, listener: socket.socket, calls: Calls, log: logging.Logger) -> NoReturn:
    """Run `module` as an HTTP process and serve its calls until cancelled."""

    async def write_log(level: int, text: str) -> None:
        log.log(level, "%s", text)

    while True:
        try:
            code = await run_child(module, [listener], {**calls, "log": write_log})
            log.error("the HTTP process exited; restarting it", extra={"exit_code": code})
        except OSError as error:
            log.error("cannot start the HTTP process: %s", error)
        await asyncio.sleep(RESTART_SECONDS)


async def run_child(
    module: str, sockets: Sequence[socket.socket], calls: Calls, on_close: Callable[[], None] = lambda: None
) -> int:
    """Run `module` once with `sockets`, serve its calls and return its exit code. Raises `OSError`."""
    process, link = _start(["-P", "-m", module], sockets)
    with link:
        try:
            reader, writer = await asyncio.open_connection(sock=link.dup())
            with closing(writer):
                await serve_calls(calls, reader, writer, on_close)
        finally:
            process.kill()  # it has nothing to save
            code = await asyncio.to_thread(process.wait)
    return code


if sys.platform == "win32":

    def _start(arguments: list[str], sockets: Sequence[socket.socket]) -> tuple[win32.WindowsProcess, socket.socket]:
        ours, theirs = win32.socket_pair()
        with closing(ours), closing(theirs):
            process = win32.WindowsProcess(arguments, os.environ)
            with suppress(OSError):  # it has exited, which the link reports
                for shared in (*sockets, theirs):
                    process.send_socket(shared)
            return process, socket.socket(fileno=ours.detach())

else:

    def _start(arguments: list[str], sockets: Sequence[socket.socket]) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair()
        descriptors = [shared.fileno() for shared in (*sockets, theirs)]
        with ours, theirs:
            process = subprocess.Popen(
                [sys.executable, *arguments, *map(str, descriptors)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=descriptors,
                process_group=0,  # Ctrl-C is for the broker
            )
            return process, ours.dup()
