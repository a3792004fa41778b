"""What clients can still do while the cap holds producers. `../data/test_size_cap.py` tests its decisions."""

import asyncio
import os

from confluent_kafka import Consumer, Producer, TopicPartition

from ottla.client.admin.admin import NewTopic
from ottla.client.admin.configs import ConfigResource
from ottla.cluster.data.usage import CAP_SETTING
from tests.cluster.control.harness import clustered
from tests.support.polling import until


@clustered
async def test_a_cap_of_a_few_bytes_stops_only_producers_and_spares_compacted_topics(nodes):
    first, second = await nodes.start_all(2, {"transaction.state.log.replication.factor": "1"})
    admin, servers = await nodes.admin(first), {"bootstrap.servers": first.server.address}
    await admin.create_topics([NewTopic("t", 2, 1, configs={"cleanup.policy": "compact"})])
    open_transaction, waiting = (
        Producer(servers | {"transactional.id": "x"}),
        Producer(servers | {"enable.idempotence": True}),
    )
    consumer = Consumer(servers | {"group.id": "g", "enable.auto.commit": False})
    await asyncio.to_thread(open_transaction.init_transactions, 60)
    open_transaction.begin_transaction()
    for number in range(2):
        open_transaction.produce("t", os.urandom(1000), "before", number)
    assert not await asyncio.to_thread(open_transaction.flush, 60)

    await admin.alter_configs({ConfigResource.broker(None): {CAP_SETTING: "10"}})
    await until(lambda: all(node.control.leadership.log.backpressure() for node in nodes.running))
    for number in range(2):
        waiting.produce("t", b"", "during", number)
    offsets = [TopicPartition("t", 0, 1)]
    await asyncio.to_thread(
        open_transaction.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata(), 60
    )
    await asyncio.to_thread(open_transaction.commit_transaction, 60)
    await asyncio.to_thread(consumer.commit, offsets=[TopicPartition("t", 1, 1)], asynchronous=False)
    assert not first.server.readiness_problems()
    await nodes.stop(second)
    consumer.assign([TopicPartition("t", number, 0) for number in range(2)])
    assert [one.key() for one in await asyncio.to_thread(consumer.consume, 2, 60)] == [b"before"] * 2
    assert waiting.flush(0) == 2

    await admin.alter_configs({ConfigResource.broker(None): {CAP_SETTING: None}})
    assert not await asyncio.to_thread(waiting.flush, 60)
    assert [one.key() for one in await asyncio.to_thread(consumer.consume, 2, 60)] == [b"during"] * 2
    await asyncio.to_thread(consumer.close)
