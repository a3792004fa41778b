"""Records `tests/golden/behaviour/` again, by sending each scenario's requests to a running Kafka.

A scenario stays as it is if one of three runs agrees with it. Otherwise its responses are rewritten where they differ,
with `"$any"` for what differs between the runs.
"""

import asyncio
import sys
import tempfile
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from tests.behaviour.recorded_broker import RECORDED_WITH
from tests.behaviour.recordings import COORDINATORS
from tests.behaviour.replayer import Run, await_coordinator, replay_all
from tests.behaviour.scenario import Comparison, Json, Scenario, Variables, areas, load_area
from tests.interop.brokers import KafkaBroker
from tools.golden.files import Folder, differences

RUNS = 3
COORDINATOR_SECONDS = 120
PROGRESS_STEP = 25
"""A line is printed after this many scenarios."""
OWN_ADDRESSES = ("listeners", "advertised.listeners", "controller.quorum.bootstrap.servers", "log.dirs")


def record_behaviour(home: Path, folder: Folder) -> Iterator[str]:
    """Update the files, and yield a line for each change."""
    scenarios = [scenario for area in areas(folder.path) for scenario in load_area(area, folder.path)]
    rewritten: dict[str, list[Json]] = {}
    for auto_create in (True, False):
        recorded = RECORDED_WITH | {"auto.create.topics.enable": str(auto_create).lower()}
        settings = [f"{key}={value}" for key, value in recorded.items() if key not in OWN_ADDRESSES]
        with tempfile.TemporaryDirectory() as directory:
            kafka = KafkaBroker(Path(directory), *settings, home=home)
            try:
                _report(f"starting Kafka with auto.create.topics.enable={str(auto_create).lower()}")
                _start(kafka)
                wanted = [scenario for scenario in scenarios if scenario.auto_create_topics is auto_create]
                rewritten |= asyncio.run(_record(wanted, int(kafka.address.rpartition(":")[2])))
            finally:
                if kafka.is_running:
                    kafka.kill()

    for area in areas(folder.path):
        recordings = folder.read(f"{area}.jsonl.gz")
        for recording in recordings:
            before, after = recording["steps"], rewritten.get(recording["name"], recording["steps"])
            changes = [
                line
                for number, (old, new) in enumerate(zip(before, after, strict=False))
                for line in differences(f"step {number} {old.get('api')} v{old.get('version')} ", old, new)
            ]
            if len(after) < len(before):
                changes.insert(
                    0, f"step {len(after)} cannot be sent or decoded, so it and the later ones are unchanged"
                )
            if changes:
                more = f" (and {len(changes) - 1} more)" if changes[1:] else ""
                yield f"{area}/{recording['name']}: {changes[0]}{more}"
            recording["steps"] = after + before[len(after) :]
        folder.write(f"{area}.jsonl.gz", recordings)


def _report(text: str) -> None:
    print(f"ottla: {text}", file=sys.stderr, flush=True)


def _start(kafka: KafkaBroker) -> None:
    try:
        kafka.start()
    except AssertionError as error:  # it has exited or timed out, and the text ends with its output
        raise SystemExit(f"{error}\nottla: Kafka did not start; its output is above") from None


async def _record(scenarios: list[Scenario], port: int) -> dict[str, list[Json]]:
    """Return the new steps of the scenarios with which no run agreed."""
    for key_type in COORDINATORS:
        await _wait_for_coordinator(port, key_type)
    runs: dict[str, list[list[Json]]] = {scenario.name: [] for scenario in scenarios}

    class Recorded(Recording):
        async def replay(self, scenario: Scenario) -> str | None:
            await super().replay(scenario)
            runs.setdefault(scenario.name, []).append(self.steps)
            if (done := next(finished)) % PROGRESS_STEP == 0:
                _report(f"{done} of {len(scenarios)} scenarios")
            return None if self.steps == scenario.steps else "differs"

    for number in range(1, RUNS + 1):
        if scenarios:
            _report(f"run {number} of at most {RUNS}, with {len(scenarios)} scenarios")
        finished = count(1)
        outcomes = await replay_all(scenarios, "127.0.0.1", port, at_once=8, new_run=Recorded)
        scenarios = [outcome.scenario for outcome in outcomes if outcome.difference]
    for outcome in outcomes:
        if outcome.difference not in (None, "differs"):
            raise SystemExit(f"ottla: {outcome.scenario.name} could not be sent: {outcome.difference}")
    return {scenario.name: list(map(_common, *runs[scenario.name], strict=False)) for scenario in scenarios}


async def _wait_for_coordinator(port: int, key_type: int) -> None:
    try:
        async with asyncio.timeout(COORDINATOR_SECONDS):
            while not await await_coordinator("127.0.0.1", port, key_type):
                await asyncio.sleep(1)
    except TimeoutError:
        raise SystemExit(f"ottla: Kafka has no coordinator of type {key_type} after {COORDINATOR_SECONDS} s") from None


class Recording(Run):
    """A run that notes its steps with the responses that it got."""

    def __init__(self, host: str, port: int) -> None:
        super().__init__(host, port)
        self.steps: list[Json] = []

    async def replay(self, scenario: Scenario) -> str | None:
        try:
            for step in scenario.steps:
                try:
                    response = await self.own_response_to(step)
                except ValueError, KeyError:  # a value was not captured, or our codec lacks the message version
                    break
                noted = dict(step)
                if "response" in step:
                    noted["response"] = rewrite(step["response"], response, self.variables, step.get("ordered", False))
                self.steps.append(noted)
        finally:
            await self.close()
        return None


def rewrite(recorded: Json, actual: Json, variables: Variables, is_ordered: bool) -> Json:
    """Return `actual` in the form of a recording. What still matches keeps its wildcards and variables."""

    def matches(old: Json, new: Json) -> bool:
        return Comparison().difference(variables.put_into(old), new, ordered=is_ordered) is None

    if matches(recorded, actual):
        return recorded
    if isinstance(actual, dict):
        known = recorded if isinstance(recorded, dict) else {}
        return {
            key: "$text" if key.endswith("Message") and value else rewrite(known.get(key), value, variables, is_ordered)
            for key, value in actual.items()
        }
    if isinstance(actual, list):
        known = recorded if isinstance(recorded, list) else []
        rows = [
            (row, next((old for old in known if matches(old, row)), None) or _counterpart(known, row, index, variables))
            for index, row in enumerate(actual)
        ]
        if not is_ordered:  # the order of a listing may differ between runs
            rows.sort(key=lambda pair: (known.index(pair[1]) if pair[1] in known else len(known), _name_of(pair[0])))
        return [rewrite(old, row, variables, is_ordered) for row, old in rows]
    if isinstance(actual, str):
        for name, value in sorted(variables.values.items(), key=lambda item: -len(str(item[1]))):
            if isinstance(value, str) and len(value) > 5:
                actual = actual.replace(value, f"${name}")
    return actual


def _counterpart(known: list[Json], row: Json, index: int, variables: Variables) -> Json:
    """Return the recorded row of the same name or, among rows without names, at the same place."""
    if name := _name_of(row):
        return next((old for old in known if _name_of(variables.put_into(old)) == name), None)
    return known[index] if index < len(known) else None


def _name_of(row: Json) -> str:
    keys = ("name", "apiKey", "topic", "groupId", "resourceName")
    return next((str(row[key]) for key in keys if isinstance(row, dict) and row.get(key) is not None), "")


def _common(first: Json, *others: Json) -> Json:
    """Return what all runs agree on, with `"$any"` for the rest."""
    if all(other == first for other in others):
        return first
    if isinstance(first, dict) and all(isinstance(other, dict) and other.keys() == first.keys() for other in others):
        return {key: _common(first[key], *(other[key] for other in others)) for key in first}
    if isinstance(first, list) and all(isinstance(other, list) and len(other) == len(first) for other in others):
        return list(map(_common, first, *others, strict=False))
    return "$any"
