"""Tells a slow database from a dead one, so that a time limit counts only the time without progress.

There are two signs of progress: bytes move on the connection, or the server says on another connection that it is
still working on the statement. Neither is looked at before a third of the limit has passed.
"""

import asyncio
import math
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.server.cluster.database.connector import HAS_STANDBY, Connection

CHECKS_PER_LIMIT: Final = 3
PROXY_BYTES_PER_SECOND: Final = 32 << 10
"""A proxy acknowledges bytes before it has passed them on, so it is given the time to do that at this rate."""

_TCP_INFO: Final = struct.Struct("120xQQ")
"""Linux's `tcp_info` up to `tcpi_bytes_acked` and `tcpi_bytes_received`."""
_WORKING: Final = f"""select pid from pg_stat_activity
    where datname = current_database() and state = 'active' and wait_event_type is distinct from 'Client'
    and (wait_event is distinct from 'SyncRep' or {HAS_STANDBY})"""
"""A commit that waits for a standby while none is connected makes no progress."""


class Traffic(NamedTuple):
    delivered_bytes: int = 0
    received_bytes: int = 0


class Progress:
    """Watches one use of a connection, until `stop`.

    Attributes:
        working_at: When the server was last known to be still working on a statement of this use.
    """

    def __init__(
        self,
        connection: Connection,
        limit_seconds: float,
        max_work_seconds: float,
        on_slow: Callable[[float], None],
        on_timeout: Callable[[], None],
    ) -> None:
        """`on_slow` receives the seconds so far at each check, and should lead to an update of `working_at`."""
        self.working_at = -math.inf
        self._connection = connection
        self._limit_seconds = limit_seconds
        self._max_work_seconds = max_work_seconds
        self._on_slow = on_slow
        self._on_timeout = on_timeout
        self._started_at = self._checked_at = time.monotonic()
        self._deadline = self._started_at + limit_seconds
        self._traffic = read_traffic(connection)
        self._timer = asyncio.get_running_loop().call_later(limit_seconds / CHECKS_PER_LIMIT, self._check)

    def stop(self) -> None:
        self._timer.cancel()

    def _check(self) -> None:
        self._note_traffic()
        work_ends_at = min(self.working_at + self._limit_seconds, self._started_at + self._max_work_seconds)
        self._checked_at = now = time.monotonic()
        remaining_seconds = max(self._deadline, work_ends_at) - now
        if remaining_seconds <= 0:
            self._on_timeout()
            return
        delay = min(remaining_seconds, self._limit_seconds / CHECKS_PER_LIMIT)
        self._timer = asyncio.get_running_loop().call_later(delay, self._check)
        self._on_slow(now - self._started_at)

    def _note_traffic(self) -> None:
        """Bytes count as moved at the previous check, so that a silent connection never gets more than its limit.

        A check is late if this process has paused. The response may be waiting in the socket, so the pause is not held
        against the database: a broker would otherwise have to connect again just when its lease is about to expire.
        """
        before, self._traffic = self._traffic, read_traffic(self._connection)
        if self._traffic != before:
            proxy_seconds = (self._traffic.delivered_bytes - before.delivered_bytes) / PROXY_BYTES_PER_SECOND
            allowed_seconds = max(self._limit_seconds, min(proxy_seconds, self._max_work_seconds))
            moved_at = max(self._checked_at, time.monotonic() - self._limit_seconds / CHECKS_PER_LIMIT)
            self._deadline = max(self._deadline, moved_at + allowed_seconds)


def read_traffic(connection: Connection) -> Traffic:
    """Return the connection's totals, or zeros where the system does not count them."""
    if sys.platform == "linux":
        # It may be closed, for which uvloop raises ValueError. It may also be a Unix socket, or the kernel may be old.
        with suppress(AttributeError, OSError, ValueError, struct.error):
            tcp = connection._transport.get_extra_info("socket")  # asyncpg has no public way to its socket
            return Traffic(*_TCP_INFO.unpack(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)))
    return Traffic()


async def find_working_processes(connection: Connection) -> set[int]:
    """Return the server's processes that run a statement and do not wait for their client."""
    return {process_id for (process_id,) in await connection.fetch(_WORKING)}
