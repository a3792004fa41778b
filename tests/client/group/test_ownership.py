"""Members keep their partitions while they poll in time, and commit nothing once they have lost them."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ottla.client import (
    Admin,
    ClusterSettings,
    ConnectionSettings,
    Consumer,
    FetchSettings,
    GroupSettings,
    Producer,
    ProducerSettings,
    RebalanceListener,
    ShareConsumer,
    TopicPartition,
)
from ottla.errors import KafkaError, SaslAuthenticationFailed, UnknownMemberId
from tests.simulation.applications.network import PLAIN_ADDRESS, SASL_ADDRESS
from tests.simulation.applications.scripted import staged

T0 = TopicPartition("t", 0)
WAIT_MS = 30_000
each_protocol = pytest.mark.parametrize("protocol", ["eager", "cooperative", "consumer"])


class Events(RebalanceListener):
    def __init__(self):
        self.seen = []

    async def on_revoked(self, partitions):
        self.seen.append("revoked")

    async def on_lost(self, partitions):
        self.seen.append("lost")


async def offsets(consumer, count):
    return [(await consumer.next_record(WAIT_MS)).offset for _ in range(count)]


async def committed():
    async with Admin(PLAIN_ADDRESS) as admin:
        return {row.partition.partition: row.committed for row in await admin.groups.lag("g")}.get(0)


@pytest.mark.slow
@each_protocol
@staged
async def test_a_member_that_works_longer_than_its_session_outlasts_a_rebalance(script, protocol):
    await script.fill("t", 1, partitions=2)
    events = Events()
    async with script.consumer(protocol) as busy, script.consumer(protocol) as joiner:
        await busy.subscribe("t", listener=events)
        assert await offsets(busy, 1) == [0]
        await joiner.subscribe("t")
        waiting = asyncio.create_task(joiner.next_record(70_000))
        await asyncio.sleep(60)
        await busy.commit()
        assert await busy.next_record(10_000) is None
        assert await waiting is None
        assert (events.seen, len(busy.assignment), len(joiner.assignment)) == (["revoked"], 1, 1)


@pytest.mark.slow
@each_protocol
@staged
async def test_a_slow_listener_can_commit_while_the_consumer_closes(script, protocol):
    class Slow(RebalanceListener):
        async def on_revoked(self, partitions):
            await asyncio.sleep(60)
            await consumer.commit()

    await script.fill("t", 1)
    async with script.consumer(protocol, enable_auto_commit=False) as consumer:
        await consumer.subscribe("t", listener=Slow())
        await offsets(consumer, 1)
    assert await committed() == 1


@pytest.mark.slow
@each_protocol
@staged
async def test_a_stalled_member_neither_commits_nor_returns_its_buffer(script, protocol):
    await script.fill("t", 10)
    events = Events()
    async with script.consumer(protocol, max_poll_interval_ms=5000) as stalled:
        await stalled.subscribe("t", listener=events)
        assert await offsets(stalled, 1) == [0]
        await asyncio.sleep(7)
        async with script.consumer(protocol) as successor:
            await successor.subscribe("t")
            assert await offsets(successor, 10) == list(range(10))
        with pytest.raises(UnknownMemberId, match="did not poll for max_poll_interval_ms"):
            await stalled.commit()
        assert await stalled.next_record(10_000) is None
        assert (events.seen, await committed()) == (["lost"], 10)


@each_protocol
@staged
async def test_a_stalled_member_does_not_commit_when_it_closes(script, protocol):
    await script.fill("t", 2)
    events = Events()
    async with script.consumer(protocol, max_poll_interval_ms=5000) as stalled:
        await stalled.subscribe("t", listener=events)
        await offsets(stalled, 1)
        await asyncio.sleep(7)
    assert (events.seen, await committed()) == (["lost"], None)


@pytest.mark.slow
@each_protocol
@staged
async def test_a_stalled_member_cannot_commit_in_a_transaction(script, protocol):
    await script.fill("t", 2)
    producer = Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="x"))
    async with producer, script.consumer(protocol, max_poll_interval_ms=5000, enable_auto_commit=False) as stalled:
        await stalled.subscribe("t")
        await offsets(stalled, 1)
        await asyncio.sleep(7)
        assert await stalled.next_record(0) is None  # it has not joined again yet
        with pytest.raises(KafkaError):
            async with producer.transaction():
                await producer.send_offsets_to_transaction({T0: 1}, stalled.group_metadata())
    assert await committed() is None


@each_protocol
@staged
async def test_a_poll_times_out_while_a_transaction_holds_the_offsets(script, protocol):
    await script.fill("t", 2)
    producer = Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="x"))
    async with producer, script.consumer(protocol) as consumer:
        async with producer.transaction():
            await producer.send_offsets_to_transaction({T0: 1}, "g")
            await consumer.subscribe("t")
            async with asyncio.timeout(11):
                assert await consumer.next_record(10_000) is None
        assert await offsets(consumer, 1) == [1]


@staged
async def test_an_automatic_commit_does_not_undo_a_later_one(script):
    await script.fill("t", 3)
    async with script.consumer("eager") as consumer:
        await consumer.subscribe("t")
        await offsets(consumer, 1)
        await asyncio.sleep(6)
        await offsets(consumer, 1)  # starts the automatic commit of offset 1
        await consumer.commit()
        await asyncio.sleep(1)
        assert await committed() == 2


@each_protocol
@staged
async def test_a_topic_that_appears_is_read_from_its_first_record(script, protocol):
    async with script.consumer(protocol, reset="latest") as consumer:
        await consumer.subscribe("t")
        assert await consumer.next_record(5000) is None
        assert any("'t' does not exist" in warning for warning in script.warnings)
        await script.fill("t", 2)
        assert await offsets(consumer, 2) == [0, 1]


@each_protocol
@staged
async def test_an_added_partition_is_read_from_its_first_record(script, protocol):
    await script.fill("t", 2)
    cluster = ClusterSettings(metadata_max_age_ms=5000)
    async with script.consumer(protocol, reset="latest", cluster=cluster) as consumer, Admin(PLAIN_ADDRESS) as admin:
        await consumer.subscribe("t")
        assert await consumer.next_record(5000) is None
        await admin.grow_topic("t", 2)
        await script.append("t", 1, partition=1)
        assert (await consumer.next_record(WAIT_MS))[:3] == ("t", 1, 0)


@staged
async def test_a_restarted_static_leader_notices_added_partitions(script):
    await script.fill("t", 0)
    cluster = ClusterSettings(metadata_max_age_ms=5000)
    for is_restarted in (False, True):
        async with script.consumer("eager", group_instance_id="a", cluster=cluster) as consumer:
            await consumer.subscribe("t")
            assert await consumer.next_record(5000) is None
            if is_restarted:
                async with Admin(PLAIN_ADDRESS) as admin:
                    await admin.grow_topic("t", 2)
                await consumer.next_record(10_000)
                assert len(consumer.assignment) == 2


@each_protocol
@staged
async def test_a_position_is_not_committed_to_a_recreated_topic(script, protocol):
    await script.fill("t", 3)
    async with script.consumer(protocol) as consumer, Admin(PLAIN_ADDRESS) as admin:
        await consumer.subscribe("t")
        await offsets(consumer, 3)
        await admin.delete_topic("t")
        await script.fill("t", 5)
        await asyncio.sleep(10)
        await consumer.commit()
        assert await committed() is None
        assert await offsets(consumer, 5) == list(range(5))


@staged
async def test_work_that_starts_before_a_member_hears_of_a_rebalance_has_the_whole_poll_interval(script):
    await script.fill("t", 3)
    settings, events = {"max_poll_interval_ms": 20_000, "heartbeat_interval_ms": 10_000}, Events()
    async with script.consumer("eager", **settings) as worker, script.consumer("eager", **settings) as newcomer:
        await worker.subscribe("t", listener=events)
        await offsets(worker, 1)
        await newcomer.subscribe("t")
        joining = asyncio.create_task(newcomer.next_record(40_000))
        await asyncio.sleep(5)
        await offsets(worker, 1)
        await asyncio.sleep(19)
        assert not newcomer.assignment
        await worker.next_record(15_000)
        await joining
        assert "lost" not in events.seen


class Assignments(RebalanceListener):
    def __init__(self):
        self.partitions = []

    async def on_assigned(self, partitions):
        self.partitions += partitions


@pytest.mark.slow
@pytest.mark.parametrize("gap", [3, 3.5, 4])
@staged
async def test_a_recreated_topic_is_assigned_once(script, gap):
    """A follower may still believe that the topic is missing when the leader assigns the new one."""
    await script.fill("t", 0, partitions=2)
    async with script.consumer("cooperative") as one, script.consumer("cooperative") as other:
        listener = Assignments()
        for consumer in (one, other):
            await consumer.subscribe("t", listener=listener)
        polls = asyncio.gather(one.next_record(60_000), other.next_record(60_000))
        await asyncio.sleep(20)
        async with Admin(PLAIN_ADDRESS) as admin:
            listener.partitions.clear()
            await admin.delete_topic("t")
            await asyncio.sleep(gap)
            await admin.create_topic("t", partitions=2)
        await polls
        assert sorted(listener.partitions) == [T0, TopicPartition("t", 1)]


async def refuse_logins_for(script, seconds):
    script.stage.network.refuses_logins = True
    for socket in script.sockets:
        socket.broker_end.abort()
    await asyncio.sleep(seconds)
    script.stage.network.heal()


async def survive_refused_logins(script, consumer):
    await refuse_logins_for(script, 10)
    with pytest.raises(SaslAuthenticationFailed):
        await consumer.next_record(WAIT_MS)
    await script.append("t", 1)
    for _ in range(5):  # each task that was refused may have left its error
        try:
            return await consumer.next_record(WAIT_MS)
        except SaslAuthenticationFailed:
            continue
    return None


@pytest.mark.slow
@each_protocol
@staged
async def test_a_member_outlives_refused_logins(script, protocol):
    await script.fill("t", 0)
    events = Events()
    cluster = ClusterSettings(connection=ConnectionSettings(authenticate=script.stage.network.log_in))
    async with script.consumer(protocol, address=SASL_ADDRESS, cluster=cluster) as consumer:
        await consumer.subscribe("t", listener=events)
        assert await consumer.next_record(5000) is None
        assert await survive_refused_logins(script, consumer)
        assert events.seen == []


@staged
async def test_a_share_member_outlives_refused_logins(script):
    await script.fill("t", 0)
    cluster = ClusterSettings(connection=ConnectionSettings(authenticate=script.stage.network.log_in))
    async with ShareConsumer(SASL_ADDRESS, group="g", cluster=cluster) as consumer:
        await consumer.subscribe("t")
        assert await consumer.next_record(8000) is None
        assert await survive_refused_logins(script, consumer)


@staged
async def test_a_topic_that_grows_while_its_static_leader_restarts_is_read(script):
    await script.fill("t", 0)
    for partitions in (1, 2):
        async with script.consumer("eager", group_instance_id="a") as consumer, Admin(PLAIN_ADDRESS) as admin:
            await consumer.subscribe("t")
            assert await consumer.next_record(10_000) is None
            assert len(consumer.assignment) == partitions
            await admin.grow_topic("t", partitions + 1)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["eager", "cooperative"])
@staged
async def test_a_static_members_scheduled_run_reads_the_partitions_that_were_added_since_the_last(script, protocol):
    async def run():
        async with script.consumer(protocol, group_instance_id="a", heartbeat_interval_ms=10_000) as consumer:
            await consumer.subscribe(pattern="t.*")
            return [(record.topic, record.partition) async for record in consumer.records(until_end=True)]

    await script.fill("t", 1)
    assert await run() == [("t", 0)]
    await script.fill("t2", 1)
    assert await run() == [("t2", 0)]
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.grow_topic("t", 2)
    await script.append("t", 1, partition=1)
    assert await run() == [("t", 1)]
    began_at = script.loop.now
    assert await run() == []
    assert script.loop.now - began_at < 10  # it has not waited for a heartbeat


@pytest.mark.parametrize("restarted", [0, 1], ids=["leader", "follower"])
@staged
async def test_a_static_member_that_restarts_while_it_should_revoke_leaves_no_orphan(script, restarted):
    async def poll(*consumers):
        await asyncio.gather(*(consumer.next_record(12_000) for consumer in consumers))

    await script.fill("t", 0, partitions=3)
    async with AsyncExitStack() as stack:

        async def join(name, topic="t"):
            consumer = await stack.enter_async_context(script.consumer("cooperative", group_instance_id=name))
            await consumer.subscribe(topic)
            return consumer

        others = [await join("bystander", "other") for _ in range(restarted)]  # the first to join leads
        await poll(*others)
        owner = await join("owner")
        await poll(owner, *others)
        joiner = await join("joiner")
        await poll(joiner, *others)
        await owner.close()
        owner = await join("owner")
        await poll(owner, joiner, *others)
        assert (len(owner.assignment), len(joiner.assignment)) in ((1, 2), (2, 1))


@staged
async def test_closing_does_not_raise_an_error_that_has_passed(script):
    await script.fill("t", 1)
    cluster = ClusterSettings(connection=ConnectionSettings(authenticate=script.stage.network.log_in))
    async with script.consumer("eager", address=SASL_ADDRESS, cluster=cluster) as consumer:
        await consumer.subscribe("t")
        await offsets(consumer, 1)
        await refuse_logins_for(script, 10)
    assert await committed() == 1


@staged
async def test_closing_disconnects_wherever_it_is_cancelled(script):
    await script.fill("t", 0)
    for steps in range(1, 6):
        consumer = script.consumer("eager")
        await consumer.start()
        closing = asyncio.create_task(consumer.close())
        for _ in range(steps):
            await asyncio.sleep(0)
        closing.cancel()
        await asyncio.sleep(1)
        assert not script.sockets


@staged
async def test_a_rejected_commit_ends_the_membership_before_the_next_heartbeat(script):
    await script.fill("t", 10)
    events = Events()
    settings = {"group_instance_id": "a", "heartbeat_interval_ms": 40_000}
    async with script.consumer("eager", **settings) as consumer, Admin(PLAIN_ADDRESS) as admin:
        await consumer.subscribe("t", listener=events)
        await offsets(consumer, 1)
        await admin.groups.remove_members("g", (await admin.groups.describe(["g"]))["g"].members)
        with pytest.raises(UnknownMemberId):
            await consumer.commit()
        await asyncio.sleep(0.1)
        assert (await offsets(consumer, 1), events.seen) == ([0], ["lost"])


@pytest.mark.parametrize("full", [0, 1])
@staged
async def test_fetching_resumes_when_a_partition_with_a_full_buffer_is_revoked(script, full):
    await script.fill("t", 0, partitions=2)
    group, settings = (
        GroupSettings(group_id="g", group_protocol="consumer", enable_auto_commit=True),
        FetchSettings(max_partition_fetch_bytes=1),
    )
    async with Consumer(PLAIN_ADDRESS, group=group, settings=settings) as owner, script.consumer("consumer") as joiner:
        await owner.subscribe("t")
        assert await owner.next_record(5000) is None
        await script.append("t", 1, partition=full)
        await joiner.subscribe("t")
        await asyncio.sleep(15)
        await owner.next_record(1000)
        (kept,) = owner.assignment
        await script.append("t", 1, partition=kept.partition)
        assert await owner.next_record(WAIT_MS)
