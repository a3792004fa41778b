"""The cost drill accepts bounded growth and finds a leak."""

import pytest

from tests.simulation.cost import check_cost, new_group, new_producer
from tests.simulation.model import Violation
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.slow


@pytest.mark.soak
@simulated({"offsets.topic.num.partitions": 50})
async def test_the_first_roll_of_each_offsets_partition_is_no_leak(world, client):
    await check_cost(world, client, new_group)


@simulated()
async def test_one_entry_per_operation_is_a_leak(world, client):
    leaked = world.machine.process.server.leaked = []

    async def leaking(*arguments):
        leaked.append(None)
        await new_producer(*arguments)

    with pytest.raises(Violation, match="growing memory"):
        await check_cost(world, client, leaking)
