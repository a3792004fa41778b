"""The first start after a restore shuts out the earlier group members and transactional producers."""

import asyncio

import pytest

from ottla.errors import InvalidProducerEpoch, ProducerFenced
from ottla.server.broker.transactions import shard
from tests.simulation.audit import Auditor
from tests.simulation.backups import Backup, restored_disk
from tests.simulation.scripted import scripted_world, simulated
from tests.simulation.sweeps.crashes import recover
from tests.support import streams
from tests.support.group_wire import subscription
from tests.support.transactions import KIP_98, PROTOCOLS, WireProducer, committed, find_coordinators, retrying

pytestmark = pytest.mark.slow

GROUP_TYPES = {"classic", "consumer", "share", "streams"}


async def prepare(client):
    """Create `t`, of which the model knows nothing, and return a connection."""
    configs = [{"name": "message.timestamp.type", "value": "LogAppendTime"}]  # `WireProducer` uses the real clock
    topic = {"name": "t", "num_partitions": 2, "replication_factor": 1, "configs": configs}
    await client.call("CREATE_TOPICS", topics=[topic], timeout_ms=1000)
    await retrying(find_coordinators, client.connection)
    return client.connection


async def back_up(world):
    backup = Backup(world)
    await backup.run()
    return backup


async def start(world):
    assert await world.machine.start() is None
    await asyncio.sleep(1)


async def restore(world, backup):
    world.machine.kill()
    world.machine.disk = restored_disk(world, backup.files.backup_disk)
    await start(world)


async def join_each_type(client):
    """Static members stay longest, so they are used where the protocol has them."""
    classic = {"group_id": "classic", "group_instance_id": "one"}
    protocols = [{"name": "range", "metadata": subscription("t")}]
    timeouts = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 60_000}
    joined = await client.call("JOIN_GROUP", **classic, **timeouts, protocol_type="consumer", protocols=protocols)
    await client.call("SYNC_GROUP", 3, **classic, member_id=joined.member_id, generation_id=joined.generation_id)
    member = {"member_id": "m", "subscribed_topic_names": ["t"]}
    await client.call(
        "CONSUMER_GROUP_HEARTBEAT", group_id="consumer", instance_id="one", **member, **timeouts, topic_partitions=[]
    )
    await client.call("SHARE_GROUP_HEARTBEAT", group_id="share", **member)
    await streams.Member(client.connection, "m", streams.topology(streams.subtopology("t")), group="streams").beat()
    assert await groups_with_members(client) == GROUP_TYPES


async def groups_with_members(client):
    groups = (await client.call("LIST_GROUPS")).groups
    assert {one.group_type.lower() for one in groups} == GROUP_TYPES
    return {one.group_id for one in groups if one.group_state != "Empty"}


@simulated()
async def test_only_the_first_start_drops_members_and_fences_producers(world, client):
    connection = await prepare(client)
    await join_each_type(client)
    await WireProducer(connection, KIP_98).init()
    for _ in range(2):  # the second backup has the mark of the first restore
        await restore(world, await back_up(world))
        await client.check_past_is_shut_out()
        await join_each_type(client)
        producer = await WireProducer(connection, KIP_98).init()
        await producer.write(b"new")
        world.machine.cut_power()
        await start(world)
        assert await groups_with_members(client) == GROUP_TYPES
        await producer.end(commit=True)
    assert await committed(connection) == [b"new", b"new"]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@simulated()
async def test_no_transaction_from_before_a_restore_can_go_on(world, client, protocol):
    connection = await prepare(client)
    names = ("open in the backup", "begun later", "with a later epoch", "with a later id")
    producers = [WireProducer(connection, protocol, name) for name in names]
    for producer in producers[:3]:
        await producer.init()
    await producers[0].write(b"saved")
    await producers[0].send_offset(1)
    backup = await back_up(world)
    for producer in producers[2:]:
        await producer.init()
    for _ in range(2):  # the producers of the first restored copy are fenced by the second
        for producer in producers:
            await producer.write(b"lost")
        await asyncio.sleep(30)
        await restore(world, backup)
        for producer in producers:
            with pytest.raises((ProducerFenced, InvalidProducerEpoch)):
                await producer.write(b"the other half", partition=1)
            with pytest.raises(ProducerFenced):
                await producer.end(commit=True)
            with pytest.raises(ProducerFenced):
                await producer.init()
        assert await committed(connection) == []
        assert await producers[0].stable_offset() == -1
        producers = [await WireProducer(connection, protocol, name).init() for name in names]


@simulated()
async def test_a_prepared_commit_is_completed_without_records_of_the_next_transaction(world, client, monkeypatch):
    producer = await WireProducer(await prepare(client), KIP_98).init()
    send_markers = shard.send_markers

    def send_late(log, *arguments):
        yield from log.sleep(20_000)
        yield from send_markers(log, *arguments)

    monkeypatch.setattr(shard, "send_markers", send_late)
    await producer.write(b"committed")
    await producer.end(commit=True)
    await restore(world, await back_up(world))
    with pytest.raises(InvalidProducerEpoch):
        await producer.produce(b"of the next transaction")
    await asyncio.sleep(30)
    assert await committed(client.connection) == [b"committed"]


@pytest.mark.parametrize("step", [15, pytest.param(1, marks=pytest.mark.soak)])
def test_a_crash_during_the_first_start_lets_no_client_back_in(step):
    async def scenario(world):
        assert await world.machine.start() is None
        client = Auditor(world, "client")
        producer = await WireProducer(await prepare(client), KIP_98).init()
        await producer.write(b"open")
        await join_each_type(client)
        return (await back_up(world)).as_crash()

    crashes = recover(scripted_world().run(scenario), is_recorded=True)
    assert len(crashes) > 30
    for crash in crashes[::step]:
        recover(crash)
