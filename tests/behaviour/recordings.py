"""The lists of recordings, and a server configured like the recorded Kafka."""

import asyncio
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.server import Server
from tests.behaviour.moved_time import LoopClock, MovedTimeLoop, Threads
from tests.behaviour.recorded_broker import RECORDED_WITH
from tests.behaviour.replayer import await_coordinator

HERE = Path(__file__).parent
COORDINATORS = (0, 1, 2)
"""Of groups, transactions and share groups: the topics that they keep were there when the recording began."""


@asynccontextmanager
async def recorded_server(overrides):
    """Run a broker with the recorded settings on the current `MovedTimeLoop`."""
    with tempfile.TemporaryDirectory() as directory:
        settings = RECORDED_WITH | {
            "listeners": "PLAINTEXT://127.0.0.1:0,CONTROLLER://localhost:9093",
            "advertised.listeners": "PLAINTEXT://127.0.0.1:0",
            "log.dirs": directory,
            **overrides,
        }
        loop = asyncio.get_running_loop()
        assert isinstance(loop, MovedTimeLoop)
        with patch("ottla.server.broker.runtime.threads.ThreadPoolExecutor", Threads):
            server = Server(BrokerConfig.from_properties(settings), clock=LoopClock(loop))
        server._offload._kernel._is_unavailable = True  # the loop would move the time past fsyncs that it cannot see
        await server.start()
        loop.move_time()
        try:
            host, port = server.address.rsplit(":", 1)
            for key_type in COORDINATORS:
                await await_coordinator(host, int(port), key_type)
            yield server
        finally:
            await server.stop()


def listed(name: str) -> list[str]:
    lines = (HERE / name).read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]
