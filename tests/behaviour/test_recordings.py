"""Every recorded conversation with Kafka 4.4 holds with us, but for those listed beside this file.

`deliberate.txt` lists exactly those with the first difference; `docs/differences.md` gives the reasons.
`python -m tests.behaviour.test_recordings` prints the current differences in that format.
"""

import asyncio
import re
from functools import cache

import pytest

from tests.behaviour.moved_time import MovedTimeLoop
from tests.behaviour.recordings import listed, recorded_server
from tests.behaviour.replayer import Outcome, replay_all
from tests.behaviour.scenario import Scenario, areas, load_area

pytestmark = pytest.mark.slow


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
