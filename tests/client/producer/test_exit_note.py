"""An error that leaves a producer's `with` block says how many records were not delivered."""

import asyncio

import pytest

from ottla.client import Admin, Producer
from tests.client.unusual_errors import Forwarding, Frozen
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@pytest.mark.parametrize("kind", [ValueError, Forwarding, Frozen])
@staged
async def test_the_error_keeps_its_type_and_gains_a_note(script, kind):
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("tiny", partitions=1, configs={"max.message.bytes": "100"})
    with pytest.raises(kind) as raised:
        async with Producer(PLAIN_ADDRESS, clock=asyncio.get_running_loop()) as producer:
            await producer.enqueue("tiny", bytes(range(256)))
            raise kind
    assert raised.value.__notes__ == ["the producer closed with 1 undelivered records"]
