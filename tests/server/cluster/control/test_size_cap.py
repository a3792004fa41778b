"""What clients can still do while the cap holds producers. `../data/test_size_cap.py` tests its decisions."""

import asyncio
import os
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from ottla.cli.commands.host.rollback import find_dynamic_settings
from ottla.client.admin.admin import NewTopic
from ottla.client.admin.configs import ConfigResource
from ottla.common.config.size_cap import CLUSTER_CAP, POLICY_SETTING
from ottla.errors import KafkaStorageError
from ottla.server.cluster.tools.health import read_health
from tests.server.cluster.control.harness import clustered, until_reported
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import broker_at

pytestmark = pytest.mark.usefixtures("tiny_caps")

TOPICS = ("orders", "outputs")
BACKLOG_RECORDS = 24
"""At 500 kB each, they exceed the cap and all its headroom."""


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

    await admin.alter_configs({ConfigResource.broker(None): {CLUSTER_CAP: "10", POLICY_SETTING: "delete"}})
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

    await admin.alter_configs({ConfigResource.broker(None): {CLUSTER_CAP: None}})
    assert not await asyncio.to_thread(waiting.flush, 60)
    assert [one.key() for one in await asyncio.to_thread(consumer.consume, 2, 60)] == [b"during"] * 2
    await asyncio.to_thread(consumer.close)


@clustered
async def test_a_block_survives_a_handover_and_leaves_room_for_outputs_until_the_group_has_caught_up(nodes):
    async def error_of(node, topic):
        return (await node.wire.produce(topic, batch(b"small"))).error_code

    async def is_writable():
        # Until the deleted records are vacuumed, a request can wait too long, which ends its connection.
        async with broker_at(second.server.address) as wire:
            return not (await wire.produce("orders", batch(b"small"))).error_code

    first, second = await nodes.start_all(2)
    admin = await nodes.admin(first)
    await admin.create_topics([NewTopic(name, 1, 1, configs={"ottla.required.groups": "g"}) for name in TOPICS])
    for topic in TOPICS:
        await nodes.move(topic, first)
    for _ in range(BACKLOG_RECORDS):
        await first.wire.append("orders", os.urandom(500_000))
    cap = {CLUSTER_CAP: "1000000", POLICY_SETTING: "delete"}
    await admin.alter_configs({ConfigResource.broker(None): cap})
    await until_reported(nodes, "producers to orders wait, because the required group 'g'")
    await until(lambda: any(one.topic == "orders" for one in first.server.broker.health.problems()))
    assert [await error_of(first, topic) for topic in TOPICS] == [KafkaStorageError.code, 0]

    await nodes.move("orders", second)
    assert await error_of(second, "orders") == KafkaStorageError.code
    assert await second.wire.bounds("orders") == (0, BACKLOG_RECORDS)

    consumer = Consumer({"bootstrap.servers": first.server.address, "group.id": "g"})
    await asyncio.to_thread(consumer.commit, offsets=[TopicPartition("orders", 0, BACKLOG_RECORDS)], asynchronous=False)
    await asyncio.to_thread(consumer.close)
    await until(is_writable)
    assert await first.wire.bounds("outputs") == (0, 1)


@clustered
async def test_health_names_the_brokers_whose_cap_deletes_although_that_of_others_does_not(nodes):
    await nodes.start(1, {CLUSTER_CAP: "1000000"})
    await nodes.start(2, {CLUSTER_CAP: "1000000", POLICY_SETTING: "block"})
    assert (await nodes.tool(read_health)).warnings == []
    await nodes.start(3, {CLUSTER_CAP: "1000000", POLICY_SETTING: "delete"})
    (warning,) = (await nodes.tool(read_health)).warnings
    assert "deletes records on broker 3;" in warning


@clustered
async def test_a_rollback_sees_the_policy_in_the_database_wherever_the_url_is_set(nodes):
    (node,) = await nodes.start_all(1)
    await (await nodes.admin(node)).alter_configs({ConfigResource.broker(None): {POLICY_SETTING: "block"}})
    settings = Path(nodes.cleanup.enter_context(TemporaryDirectory()), "server.properties")
    name, url = "ottla.cluster.database", nodes.services["ottla.cluster.database"]
    provider = (
        "config.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider"
    )
    for lines, options, environment in [
        (f"{name}={url}", [], {}),
        ("", [], {"KAFKA_OTTLA_CLUSTER_DATABASE": url}),
        ("", [], {"KAFKA_CFG_OTTLA_CLUSTER_DATABASE": url}),
        (f"{name}=postgresql:///overridden", ["-o", f"{name}={url}"], {}),
        (f"{provider}\n{name}=${{env:URL}}", [], {"URL": url}),
    ]:
        settings.write_text(f"ottla.cluster.store=database\n{lines}")
        with patch.dict(os.environ, environment):
            found = await asyncio.to_thread(find_dynamic_settings, [str(settings), *options])
        assert found == [f"{POLICY_SETTING} of broker default"]
