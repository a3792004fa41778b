"""Keeps the lookup of a database's name out of the time limit for connecting.

If the first name server is silent, the resolver asks the second after 5 s. A limit of 5 s that includes the lookup
would end every attempt just before it succeeds. libpq does not count the lookup either.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import asyncpg

from ottla.client.runtime.threads import ip_addresses_of


async def connect(url: str, *, lookup_seconds: float, connect_seconds: float) -> asyncpg.Connection:
    """Open a connection to a URL with one host. Raises what `asyncpg.connect` does, and `TimeoutError`."""
    async with asyncio.timeout(connect_seconds) as limit:
        loop = _LookupLoop(limit, lookup_seconds)
        try:
            return await asyncpg.connect(url, loop=loop, timeout=None, target_session_attrs="any")
        finally:
            loop.limit = None


class _LookupLoop:
    """The running loop, except that `limit` is suspended during a lookup.

    asyncpg cannot be given an address instead, because it needs the name for TLS and for the password file.
    """

    def __init__(self, limit: asyncio.Timeout, lookup_seconds: float) -> None:
        self.limit: asyncio.Timeout | None = limit
        """None once connected. asyncpg connects again to cancel a statement."""
        self._loop = asyncio.get_running_loop()
        self._lookup_seconds = lookup_seconds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def create_connection(self, factory: Callable[[], Any], host: str, port: int, **options: Any) -> Any:
        if options.get("ssl"):
            options["server_hostname"] = host
        *preferred, last = await self._look_up(host, port)
        for address in preferred:
            try:
                return await self._loop.create_connection(factory, address, port, **options)
            except OSError:
                continue
        return await self._loop.create_connection(factory, last, port, **options)

    async def _look_up(self, host: str, port: int) -> list[str]:
        limit = self.limit
        if limit is None or (deadline := limit.when()) is None or limit.expired():
            return await ip_addresses_of(host, port)
        remaining_seconds = deadline - self._loop.time()
        limit.reschedule(self._loop.time() + self._lookup_seconds)
        addresses = await ip_addresses_of(host, port)
        if not limit.expired():
            limit.reschedule(self._loop.time() + remaining_seconds)
        return addresses
