"""How an `Acceptor` pauses. `tests/server/test_open_file_limit.py` tries it on each port of a broker."""

import asyncio
import errno
import socket
import sys
from contextlib import closing

import pytest

from ottla.common.system.accepting import PAUSE_SECONDS, QUIET_SECONDS, Acceptor


class CountingSocket(socket.socket):
    attempts = 0
    is_failing = False

    def accept(self):
        self.attempts += 1
        if self.is_failing:
            raise OSError(errno.ENFILE, "Too many open files in system")
        return super().accept()


@pytest.mark.skipif(sys.platform == "win32", reason="its default loop cannot watch a listening socket")
def test_a_failed_accept_is_repeated_after_a_pause_and_logged_once_for_each_shortage(caplog):
    served = []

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
                    listening.attempts, listening.is_failing = 0, True
                    for _ in range(3):
                        await advance(2 * PAUSE_SECONDS)
                    listening.is_failing = False
                    assert (listening.attempts, len(caplog.records)) == (3, shortage)
                    await advance(QUIET_SECONDS)
                    assert len(served) == shortage

    asyncio.run(main())
