"""Keep an HTTP process running. The broker holds the listening socket, so connections queue during a restart.

The process sends heartbeats from its event loop, and is replaced if they stop while it does not compute either.
"""

import asyncio
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final, NoReturn

from ottla import launcher
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.system import child_watchdog
from ottla.server.web.link import Calls, send_greeting, serve_calls
from ottla.server.web.listening import with_twin

if sys.platform == "win32":
    from ottla.common.system import win32

RESTART_SECONDS: Final = 1.0
MAX_BUSY_SECONDS: Final = 300.0
"""How much CPU time between two heartbeats counts as slow work. A child that uses more is in an endless loop."""


async def supervise(
    module: str,
    listener: socket.socket,
    calls: Calls,
    log: logging.Logger,
    health: Health,
    key_store: dict[str, str] | None = None,
) -> NoReturn:
    """Run `module` as an HTTP process and serve its calls until cancelled. Its failure is a problem in `health`."""
    port, resolve = listener.getsockname()[1], partial(health.resolve, ProblemKind.CHILD, module)

    async def write_log(level: int, text: str) -> None:
        log.log(level, "%s", text)

    message = ""
    while True:
        try:
            reason = await run_child(
                module, with_twin(listener), {**calls, "log": write_log}, on_heartbeat=resolve, greeting=key_store
            )
        except OSError as error:
            reason = f"cannot be started: {error}"
        previous, message = message, f"the HTTP process {reason}; restarting it for port {port}"
        if health.is_reported(ProblemKind.CHILD, module):  # it failed at startup, so clients would wait in vain
            for one in with_twin(listener):
                _drop_connections(one)
            if message != previous:  # a problem is logged only when it begins
                log.warning("%s", message)
        health.report(Problem(ProblemKind.CHILD, module, message), log)
        await asyncio.sleep(RESTART_SECONDS)


def _drop_connections(listener: socket.socket) -> None:
    listener.setblocking(False)
    with suppress(OSError):
        for _ in range(socket.SOMAXCONN):
            listener.accept()[0].close()


async def run_child(
    module: str,
    sockets: Sequence[socket.socket],
    calls: Calls,
    on_close: Callable[[], None] = lambda: None,
    on_heartbeat: Callable[[], None] = lambda: None,
    greeting: object = None,
) -> str:
    """Run `module` once with `sockets`, serve its calls and return why it ended. Raises `OSError`."""
    process, link = _start(launcher.program(module), sockets)
    send_greeting(link, greeting)
    cpu_at_heartbeat = 0.0

    def cpu_seconds() -> float:
        return child_watchdog.cpu_seconds(process.pid) or 0.0

    watchdog = child_watchdog.Watchdog(process.kill, lambda: min(cpu_seconds(), cpu_at_heartbeat + MAX_BUSY_SECONDS))

    async def note_heartbeat() -> None:
        nonlocal cpu_at_heartbeat
        cpu_at_heartbeat = cpu_seconds()
        watchdog.reset()
        on_heartbeat()

    async def watch() -> None:
        while True:
            await asyncio.sleep(child_watchdog.CHECK_SECONDS)
            watchdog.check()

    watching = asyncio.create_task(watch())
    with link:
        try:
            reader, writer = await asyncio.open_connection(sock=link.dup())
            with closing(writer):
                await serve_calls({**calls, "heartbeat": note_heartbeat}, reader, writer, on_close)
        finally:
            watching.cancel()
            process.kill()  # it has nothing to save
            # Without the shield, a cancellation would drop a call that waits for a thread, and leave a zombie.
            status = await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, process.wait))
    return watchdog.describe_exit(status)


if sys.platform == "win32":

    def _start(arguments: list[str], sockets: Sequence[socket.socket]) -> tuple[win32.WindowsProcess, socket.socket]:
        ours, theirs = win32.socket_pair()
        with closing(ours), closing(theirs):
            process = win32.WindowsProcess([*arguments, str(len(sockets) + 1)], os.environ)
            with suppress(OSError):  # it has exited, which the link reports
                for shared in (*sockets, theirs):
                    process.send_socket(shared)
            return process, socket.socket(fileno=ours.detach())

else:

    def _start(arguments: list[str], sockets: Sequence[socket.socket]) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair()
        descriptors = [shared.fileno() for shared in (*sockets, theirs)]
        with ours, theirs:
            null, command = subprocess.DEVNULL, [*arguments, *map(str, descriptors)]
            process = launcher.start(command, stdin=null, stdout=null, pass_fds=descriptors)
            return process, ours.dup()
