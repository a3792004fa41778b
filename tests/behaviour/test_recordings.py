"""Every recorded conversation with Kafka 4.4 holds with us, but for those listed beside this file.

`deliberate.txt` lists exactly those with the first difference; `docs/differences.md` gives the reasons.
`python -m tests.behaviour.test_recordings` prints the current differences in that format.
"""

from __future__ import annotations

import asyncio
import re
import tempfile
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from unittest.mock import patch

import pytest

from ottla.config.broker_config import BrokerConfig
from ottla.server import Server
from tests.behaviour.moved_time import LoopClock, MovedTimeLoop, Threads
from tests.behaviour.recorded_broker import RECORDED_WITH
from tests.behaviour.replayer import Outcome, await_coordinator, replay_all
from tests.behaviour.scenario import Scenario, areas, load_area

HERE = Path(__file__).parent

COORDINATORS = (0, 1, 2)
"""Of groups, transactions and share groups: the topics that they keep were there when the recording began."""


@cache
def outcomes(flush_policy: str) -> dict[str, list[Outcome]]:
    """Replay everything once, on one broker for each setting that scenarios need."""
    found: dict[str, list[Outcome]] = {area: [] for area in areas()}
    scenarios = [scenario for area in areas() for scenario in load_area(area)]
    for auto_create_topics in (True, False):
        wanted = [scenario for scenario in scenarios if scenario.auto_create_topics is auto_create_topics]
        with asyncio.Runner(loop_factory=MovedTimeLoop) as runner:
            replayed = runner.run(_replay_on_new_broker(wanted, flush_policy, auto_create_topics=auto_create_topics))
        for outcome in replayed:
            found[outcome.scenario.area].append(outcome)
    return found


async def _replay_on_new_broker(
    scenarios: list[Scenario], flush_policy: str, *, auto_create_topics: bool
) -> list[Outcome]:
    settings = {"auto.create.topics.enable": str(auto_create_topics).lower(), "ottla.flush.policy": flush_policy}
    async with recorded_server(settings) as server:
        return await replay_all(scenarios, "127.0.0.1", server.listeners[0].port)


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
        with patch("ottla.broker.runtime.loop.ThreadPoolExecutor", Threads):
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


def first_difference(outcome: Outcome) -> str:
    """The first difference with the names of this run taken out, so that it can be compared with a list."""
    text = re.sub(r"r\d{6}-", "", outcome.difference or "")
    return text if len(text) <= 160 else text[:160] + "…"


@pytest.mark.parametrize("flush_policy", ["os", "fsync"])
def test_conversations_hold(flush_policy: str) -> None:
    deliberate = {line.split(": ", 1)[0] for line in listed("deliberate.txt")}
    rows = [outcome for area in outcomes(flush_policy).values() for outcome in area if outcome.difference is not None]
    details = {one.scenario.name: one.difference for one in rows if one.scenario.name not in deliberate}

    assert not details, f"{len(details)} conversations differ: {details}"


def test_deliberate_differences_are_as_listed() -> None:
    expected = dict(line.split(": ", 1) for line in listed("deliberate.txt"))
    actual = {
        outcome.scenario.name: first_difference(outcome)
        for rows in outcomes("os").values()
        for outcome in rows
        if outcome.scenario.name in expected
    }

    assert actual == expected


if __name__ == "__main__":
    for replayed in outcomes("os").values():
        for one in replayed:
            if one.difference is not None:
                print(f"{one.scenario.name}: {first_difference(one)}")
