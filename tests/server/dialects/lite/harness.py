"""Connections to a lite listener."""

import asyncio

from ottla.testing.cluster import RunningBroker

LISTENERS = {"listeners": "PLAINTEXT://127.0.0.1:0,LITE://127.0.0.1:0"}
KEEP_ALIVE = {**LISTENERS, "ottla.lite.keep.alive": "true"}
SECONDS = 10.0


async def connect(running: RunningBroker) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", running.server.listeners[1].port)
