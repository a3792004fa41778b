"""Send requests to a broker process once its coordinators are ready."""

import asyncio

from tests.support.transactions import find_coordinators, retrying
from tests.support.wire import broker_at


def run(broker, work, *arguments):
    async def connected():
        async with broker_at(broker.address) as wire_broker:
            await retrying(find_coordinators, wire_broker)
            return await work(wire_broker, *arguments)

    return asyncio.run(connected())
