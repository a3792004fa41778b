"""How an `Acceptor` pauses. `tests/server/test_open_file_limit.py` tries it on each port of a broker."""

import asyncio
import socket
from contextlib import closing

import pytest

from ottla.common.system.accepting import PAUSE_SECONDS, QUIET_SECONDS, Acceptor

resource = pytest.importorskip("resource")


class CountingSocket(socket.socket):
    attempts = 0

    def accept(self):
        self.attempts += 1
        return super().accept()


def test_a_failed_accept_is_repeated_after_a_pause_and_logged_once_for_each_shortage(caplog):
    limits, served = resource.getrlimit(resource.RLIMIT_NOFILE), []

    async def serve(connection):
        served.append(connection.close())

    async def main():
        loop, now = asyncio.get_running_loop(), 0.0
        loop.time = lambda: now

        async def advance(seconds):
            nonlocal now
            now += seconds
            for _ in range(10):
                await asyncio.sleep(0)

        listening = CountingSocket()
        listening.bind(("127.0.0.1", 0))
        with closing(Acceptor([listening], serve)) as acceptor:
            acceptor.start(10)
            for shortage in (1, 2):
                with socket.create_connection(listening.getsockname()):
                    listening.attempts = 0
                    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
                    try:
                        for _ in range(3):
                            await advance(2 * PAUSE_SECONDS)
                    finally:
                        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
                    assert (listening.attempts, len(caplog.records)) == (3, shortage)
                    await advance(QUIET_SECONDS)
                    assert len(served) == shortage

    asyncio.run(main())
