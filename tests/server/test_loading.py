"""`ottla serve` accepts clients while the coordinators load, and a request waits for the shard that it needs."""

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.system import pacer
from ottla.errors import CoordinatorLoadInProgress
from ottla.model import TRANSACTION_TOPIC
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.dialects.kafka.handlers import add_partitions_to_txn, write_txn_markers
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.session import Peer
from ottla.server.server import Server
from ottla.testing.backend.settings import TEST_SETTINGS
from tests.support.share import build
from tests.support.turns import BusyClock
from tests.support.wire import broker_at

GROUP = {"group_id": "g"}
PARTITIONS = [{"name": "t", "partition_indexes": [0], "partitions": [{"partition_index": 0, "committed_offset": 7}]}]
TRANSACTION = {"transactional_id": "id", "transaction_timeout_ms": 60_000}
SHARDS = {"offsets.topic.num.partitions": "5", "transaction.state.log.num.partitions": "5"}


@asynccontextmanager
async def serving(directory):
    config = BrokerConfig.from_properties({**TEST_SETTINGS, **SHARDS, "log.dirs": str(directory)})
    server = Server(config, clock=BusyClock(1000), loads_in_background=True)
    await server.start()
    try:
        async with broker_at(server.address) as client:
            yield client, server.broker
    finally:
        await server.stop()


async def call(client, name, version, **fields):
    return await client.request(build(API[ApiKey[name]].request, fields), version)


async def committed(client):
    response = await call(client, "OFFSET_FETCH", 7, **GROUP, topics=PARTITIONS, require_stable=True)
    (partition,) = response.topics[0].partitions
    assert (response.error_code, partition.error_code) == (0, 0)
    return partition.committed_offset


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """It has an offset and a transactional id. From now on, only a waiting request advances background work."""

    async def fill():
        async with serving(tmp_path) as (client, _):
            await client.create("t")
            for key_type in (0, 1):
                await call(client, "FIND_COORDINATOR", 3, key="any", key_type=key_type)
            await call(client, "OFFSET_COMMIT", 4, **GROUP, topics=PARTITIONS, retention_time_ms=10**9)  # no topic id
            await call(client, "INIT_PRODUCER_ID", 4, **TRANSACTION)

    asyncio.run(fill())
    for name, value in (("BURST_SECONDS", 0), ("PAUSE_FACTOR", 1e12), ("MAX_PAUSE_SECONDS", 1e6)):
        monkeypatch.setattr(pacer, name, value)
    return tmp_path


def test_a_record_waits_for_no_shard_and_a_commit_only_for_its_own(directory):
    async def run():
        async with serving(directory) as (client, broker):
            assert await client.append("t", b"first", timestamp_ms=broker.clock.wall_ms()) == 0
            assert len(broker.groups.shards.replaying()) == 5
            assert await committed(client) == 7
            assert len(broker.groups.shards.replaying()) == 4

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "version", "fields", "result", "expected"),
    [
        ("OFFSET_COMMIT", 8, {**GROUP, "topics": PARTITIONS}, lambda it: it.topics[0].partitions[0].error_code, 0),
        ("OFFSET_FETCH", 8, {"groups": [{**GROUP, "topics": None}]}, lambda it: len(it.groups[0].topics), 1),
        ("DESCRIBE_GROUPS", 5, {"groups": ["", "g"]}, lambda it: it.groups[1].group_state, "Empty"),
        ("DELETE_GROUPS", 2, {"groups_names": ["g"]}, lambda it: it.results[0].error_code, 0),
        ("HEARTBEAT", 4, {**GROUP, "member_id": "unknown"}, lambda it: it.error_code, 25),
        ("LIST_GROUPS", 4, {}, lambda it: [group.group_id for group in it.groups], ["g"]),
        ("INIT_PRODUCER_ID", 4, TRANSACTION, lambda it: it.producer_epoch, 1),
        ("DESCRIBE_TRANSACTIONS", 0, {"transactional_ids": ["id"]}, lambda it: it.transaction_states[0].error_code, 0),
        ("LIST_TRANSACTIONS", 0, {}, lambda it: len(it.transaction_states), 1),
    ],
)
def test_a_request_waits_for_a_loading_shard(directory, name, version, fields, result, expected):
    async def run():
        async with serving(directory) as (client, _):
            assert result(await call(client, name, version, **fields)) == expected

    asyncio.run(run())


def test_a_marker_waits_for_the_shard_of_its_offsets(directory):
    async def run():
        async with serving(directory) as (client, _):
            topics = [{"name": "__consumer_offsets", "partition_indexes": [4]}]
            response = await call(client, "WRITE_TXN_MARKERS", 1, markers=[{"producer_id": 9, "topics": topics}])
            assert response.markers[0].topics[0].partitions[0].error_code == 0

    asyncio.run(run())


@pytest.mark.parametrize(
    ("handler", "name", "version", "fields", "code"),
    [
        (
            write_txn_markers,
            "WRITE_TXN_MARKERS",
            1,
            {"markers": [{"producer_id": 9, "topics": [{"name": "__consumer_offsets", "partition_indexes": [4]}]}]},
            lambda it: it.markers[0].topics[0].partitions[0].error_code,
        ),
        (
            add_partitions_to_txn,
            "ADD_PARTITIONS_TO_TXN",
            5,
            {"transactions": [{"transactional_id": "other", "topics": [{"name": "t", "partitions": [0]}]}]},
            lambda it: it.results_by_transaction[0].topic_results[0].results_by_partition[0].partition_error_code,
        ),
    ],
)
def test_another_broker_does_not_wait_but_its_shard_loads_first(directory, handler, name, version, fields, code):
    async def run():
        async with serving(directory) as (_, broker):
            context = RequestContext(broker, Peer("PEER", "localhost", 1), api_version=version)
            context.is_from_broker = True
            request = build(API[ApiKey[name]].request, fields)

            async def is_loading():
                response = await run_steps(broker.time_slices, handler.handle(request, context))
                return code(response) == CoordinatorLoadInProgress.code

            assert await is_loading()
            async with asyncio.timeout(60):
                while await is_loading():
                    await asyncio.sleep(0)

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("retention_time_ms", [None, 10**9, -1], ids=["loaded without id", "without id", "with id"])
def test_a_recreated_topic_inherits_no_offsets_after_a_crash(directory, tmp_path_factory, retention_time_ms):
    crashed = tmp_path_factory.mktemp("crashed") / "data"

    def other_work():
        while True:
            yield

    async def run():
        async with serving(directory) as (client, broker):
            await run_steps(broker.time_slices, broker.coordinators.background.finish())
            if retention_time_ms is not None:
                await call(client, "OFFSET_COMMIT", 4, **GROUP, topics=PARTITIONS, retention_time_ms=retention_time_ms)
            broker.coordinators.background.add(other_work())
            await call(client, "DELETE_TOPICS", 4, topic_names=["t"], timeout_ms=1000)
            await client.create("t")
            shutil.copytree(directory, crashed, ignore=shutil.ignore_patterns("t-0*", "*.tmp"))
        async with serving(crashed) as (client, _):
            assert await committed(client) == -1

    asyncio.run(run())


def test_a_topic_that_is_recreated_right_after_startup_inherits_no_offsets(directory):
    async def run():
        async with serving(directory) as (client, _):
            await call(client, "DELETE_TOPICS", 4, topic_names=["t"], timeout_ms=1000)
            await client.create("t")
            assert await committed(client) == -1
        async with serving(directory) as (client, _):  # the shutdown wrote the tombstone
            assert await committed(client) == -1

    asyncio.run(run())


def test_a_shutdown_leaves_loading_transaction_shards_without_a_leader(directory):
    """They may have open transactions, which Kafka would otherwise complete without markers."""

    async def run():
        async with serving(directory) as (_, broker):
            pass
        assert {one.leader for one in broker.image.topic(TRANSACTION_TOPIC).partitions[1:]} == {-1}

    asyncio.run(run())
