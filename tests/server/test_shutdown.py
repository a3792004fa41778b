"""What a clean shutdown records for the next broker, which may be Kafka."""

import asyncio

from ottla.model import TRANSACTION_TOPIC
from ottla.server.broker.metadata.image import NO_LEADER
from ottla.testing import running_broker
from tests.support.transactions import KIP_98, WireProducer, committed, find_coordinators, retrying
from tests.support.wire import broker_at


def test_a_coordinator_with_an_open_transaction_resigns_and_resumes(tmp_path):
    settings = {"log.dirs": tmp_path, "transaction.state.log.num.partitions": 1}

    def state_partition(running):
        return running.server.broker.image.topic(TRANSACTION_TOPIC).partitions[0]

    async def scenario():
        async with running_broker(settings) as running, broker_at(running.address) as connection:
            await connection.create("t")
            await retrying(find_coordinators, connection)
            producer = await retrying(WireProducer(connection, KIP_98, "open").init)
            await producer.write(b"value", 0)
        assert state_partition(running).leader == NO_LEADER
        async with running_broker(settings) as running, broker_at(running.address) as producer.connection:
            assert state_partition(running).leader_epoch == 2
            await producer.end(True)
            await retrying(producer.init)
            assert await committed(producer.connection) == [b"value"]
        assert state_partition(running).leader == 1

    asyncio.run(scenario())
