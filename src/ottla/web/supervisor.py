"""Keep an HTTP process running. The broker holds the listening socket, so connections queue during a restart."""

from __future__ import annotations

import asyncio
import logging
import socket
import subprocess
import sys
from contextlib import closing
from typing import Final, NoReturn

from ottla.web.link import Calls, serve_calls

RESTART_SECONDS: Final = 1.0


async def supervise(module: str, listener: socket.socket, calls: Calls, log: logging.Logger) -> NoReturn:
    """Run `module` as an HTTP process and serve its calls until cancelled."""

    async def write_log(level: int, text: str) -> None:
        log.log(level, "%s", text)

    while True:
        try:
            code = await _run_worker(module, listener, {**calls, "log": write_log})
            log.error("the HTTP process exited; restarting it", extra={"exit_code": code})
        except OSError as error:
            log.error("cannot start the HTTP process: %s", error)
        await asyncio.sleep(RESTART_SECONDS)


async def _run_worker(module: str, listener: socket.socket, calls: Calls) -> int:
    ours, theirs = socket.socketpair()
    descriptors = (listener.fileno(), theirs.fileno())
    with ours:
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", module, *map(str, descriptors)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=descriptors,
                process_group=0,  # Ctrl-C is for the broker
            )
        try:
            reader, writer = await asyncio.open_unix_connection(sock=ours.dup())
            with closing(writer):
                await serve_calls(calls, reader, writer)
        finally:
            process.kill()  # it has nothing to save
            code = await asyncio.to_thread(process.wait)
    return code
