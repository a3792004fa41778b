"""Report a broker's state to its supervisor: systemd notifications, and a health socket for container engines.

The health socket works whatever the listeners' ports, advertised addresses and authentication. It sends each
connection one line: `ready`, or the reasons why not.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Callable, Sequence
from typing import Final

READY: Final = "ready"
NOTIFY_TIMEOUT_SECONDS: Final = 5.0

_NO_UNIX_SOCKETS: Final = "Python has no Unix sockets on Windows; use --http and /readyz"
_log = logging.getLogger("ottla")


def notify_systemd(*assignments: str) -> None:
    """Send assignments such as `READY=1` to `NOTIFY_SOCKET`, if it is set (sd_notify(3)). Failures are logged."""
    address = os.environ.get("NOTIFY_SOCKET")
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


async def open_health_socket(path: str, problems: Callable[[], Sequence[str]]) -> asyncio.Server | None:
    """Serve the status line on a Unix socket. A failure is logged and returns None: clients are not affected."""

    def respond(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(f"{status_line(problems())}\n".encode())
        writer.close()

    try:
        if sys.platform == "win32":
            raise OSError(_NO_UNIX_SOCKETS)
        return await asyncio.start_unix_server(respond, path)
    except OSError as error:
        _log.error("cannot open the health socket; health checks will fail", extra={"path": path, "error": str(error)})
        return None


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
