"""A loopback proxy that delays each response, so that a local service resembles one in a cloud."""

import asyncio
import multiprocessing
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

_BUFFER_BYTES: Final = 1 << 20


@contextmanager
def delayed(url: str, port: int, seconds: float) -> Iterator[str]:
    """Run a proxy for `port` in a process of its own, and yield a URL that leads through it."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        process = multiprocessing.get_context("fork").Process(
            target=lambda: asyncio.run(_serve(listener, port, seconds))
        )
        process.start()
        try:
            yield url.replace(f"127.0.0.1:{port}", f"127.0.0.1:{listener.getsockname()[1]}")
        finally:
            process.kill()
            process.join()


async def _serve(listener: socket.socket, port: int, seconds: float) -> None:
    async def connect(requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, service = await asyncio.open_connection("127.0.0.1", port, limit=_BUFFER_BYTES)
        last_target = client

        async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            nonlocal last_target
            with suppress(OSError), closing(target):
                while data := await source.read(_BUFFER_BYTES):
                    begins_response, last_target = (last_target, target) == (service, client), target
                    if begins_response:
                        await asyncio.sleep(seconds)
                    target.write(data)
                    await target.drain()

        await asyncio.gather(forward(requests, service), forward(responses, client))

    server = await asyncio.start_server(connect, sock=listener, limit=_BUFFER_BYTES)
    await server.serve_forever()
