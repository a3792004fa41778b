"""Report a broker's state to its supervisor: systemd notifications, and a health socket for container engines.

The health socket works whatever the listeners' ports, advertised addresses and authentication. It sends each
connection one line: `ready`, or the reasons why not.
"""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, closing
from typing import Final

from ottla.cli.common.escaping import escape
from ottla.common.system.accepting import Acceptor

READY: Final = "ready"
NOTIFY_TIMEOUT_SECONDS: Final = 5.0
STATUS_SECONDS: Final = 5.0
"""How often the status for systemd is brought up to date."""
MAX_STATUS_CHARACTERS: Final = 1000
"""systemd drops a notification of more than 4,096 bytes, even if it has `READY=1`."""

_NO_UNIX_SOCKETS: Final = "Python has no Unix sockets on Windows; use --http and /readyz"
_log = logging.getLogger("ottla")


class Systemd:
    """Tells systemd the state of the service, if `NOTIFY_SOCKET` is set (sd_notify(3)). Failures are logged."""

    def __init__(self) -> None:
        self._address = os.environ.get("NOTIFY_SOCKET")
        self._status = ""
        self._next_update: asyncio.TimerHandle | None = None

    def report_started(self, problems: Callable[[], Sequence[str]]) -> None:
        """End the startup, and keep the status up to date from now on.

        Problems do not delay this: they need an operator, so `systemctl start` would wait forever.
        """
        if self._address:
            self._follow(problems, "READY=1")

    def report_stopping(self) -> None:
        if self._next_update is not None:
            self._next_update.cancel()
        self._notify("STOPPING=1")
        self._set_status("shutdown requested")  # systemd shows the last status even after the exit

    def report_outage(self, cause: str) -> None:
        """Show `cause` until the next update. It is for a thread that finds the event loop blocked."""
        self._set_status(f"not ready: {cause}")

    def _follow(self, problems: Callable[[], Sequence[str]], *assignments: str) -> None:
        self._next_update = asyncio.get_running_loop().call_later(STATUS_SECONDS, self._follow, problems)
        found = problems()
        self._set_status(f"not ready: {status_line(found)}" if found else READY, *assignments)

    def _set_status(self, status: str, *assignments: str) -> None:
        if status != self._status or assignments:
            self._status = status
            self._notify(*assignments, f"STATUS={escape(status)[:MAX_STATUS_CHARACTERS]}")

    def _notify(self, *assignments: str) -> None:
        address = self._address
        if sys.platform == "win32" or not address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
                channel.settimeout(NOTIFY_TIMEOUT_SECONDS)
                channel.sendto("\n".join(assignments).encode(), "\0" + address[1:] if address[0] == "@" else address)
        except OSError as error:
            _log.warning("cannot notify systemd; check NOTIFY_SOCKET", extra={"socket": address, "error": str(error)})


def status_line(problems: Sequence[str]) -> str:
    """Return the readiness problems as one line, or `READY` if there are none."""
    return ". ".join(problems) or READY


async def open_health_socket(path: str, problems: Callable[[], Sequence[str]], stack: AsyncExitStack) -> None:
    """Serve the status line on a Unix socket until `stack` ends. A failure is only logged: clients are not affected."""
    loop = asyncio.get_running_loop()

    async def respond(connection: socket.socket) -> None:
        with connection:
            await loop.sock_sendall(connection, f"{status_line(problems())}\n".encode())

    try:
        if sys.platform == "win32":
            raise OSError(_NO_UNIX_SOCKETS)
        # The loop's server accepts nothing. It replaces the file of a killed broker, and removes its own at the end.
        server = stack.enter_context(
            closing(await loop.create_unix_server(asyncio.Protocol, path, start_serving=False))
        )
        acceptor = stack.enter_context(closing(Acceptor([bound.dup() for bound in server.sockets], respond)))
        acceptor.start(socket.SOMAXCONN)
    except OSError as error:
        _log.error("cannot open the health socket; health checks will fail", extra={"path": path, "error": str(error)})


async def read_health_socket(path: str) -> str:
    """Return a broker's status line. Raises `OSError` if no broker responds at `path`."""
    if sys.platform == "win32":
        raise OSError(_NO_UNIX_SOCKETS)
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        line = await reader.readline()
    finally:
        writer.close()
    if not line:
        raise ConnectionResetError("connection closed")
    return line.decode(errors="replace").strip()
