"""A start with declared topics is cut short at each of its file operations.

The broker stores the declared settings, to tell a new declaration from a topic that an operator has changed since.
If a crash could separate that record from the topic, a later start would be refused or accepted by mistake.
"""

import gc
from itertools import count

import pytest

from ottla.server.server import StartError
from ottla.testing.faults.filesystem import PowerCut
from tests.simulation.audit import Auditor
from tests.simulation.model import Topic
from tests.simulation.scripted import scripted_world

# Killed processes leave coroutines and generators behind, which fail when they are collected.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings(
        "ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
    ),
    pytest.mark.parametrize("crash", ["kill", "cut_power"]),
]


def at_each_operation(crash, *, earlier_declaration, check):
    """Run `check(world)` after each possible crash of a start that declares two topics with endless retention."""

    async def scenario(world, operation):
        machine, device = world.machine, world.device
        if earlier_declaration:
            world.settings["ottla.topics"] = earlier_declaration
            assert await machine.start() is None
            await machine.stop()
        world.settings["ottla.topics"] = "a:retention.ms=-1,b:retention.ms=-1"
        device.triggers[device.operations + operation] = getattr(machine, crash)
        has_crashed = isinstance(await machine.start(), PowerCut) or not device.triggers
        device.heal()
        await check(world)
        return has_crashed

    for operation in count(1):
        if not scripted_world(is_traced=False).run(lambda world, at=operation: scenario(world, at)):
            break
    gc.collect()  # while the filters apply
    assert operation > 10


def test_an_operators_change_never_prevents_a_start(crash):
    async def check(world):
        machine = world.machine
        assert await machine.start() is None
        view = machine.process.server.broker.metadata.view
        assert [view.topic(name).configs for name in "ab"] == [{"retention.ms": "-1"}] * 2
        await Auditor(world, "operator").configure(Topic("a", view.topic("a").topic_id, {}), "retention.ms", 1000)
        machine.cut_power()
        assert await machine.start() is None
        await machine.stop()

    at_each_operation(crash, earlier_declaration=None, check=check)


def test_a_declaration_that_an_existing_topic_lacks_is_never_accepted(crash):
    async def check(world):
        error = await world.machine.start()
        assert isinstance(error, StartError)
        assert "topic a exists without retention.ms=-1" in str(error)

    at_each_operation(crash, earlier_declaration="a", check=check)
