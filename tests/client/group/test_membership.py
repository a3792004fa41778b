"""Members whose coordinator moves, dies or forgets them: they keep what is theirs, and say when it is not."""

import asyncio
from collections.abc import Sequence
from typing import Any
from unittest.mock import Mock, patch

import pytest

from ottla.client import Consumer, GroupSettings, RebalanceListener, TopicPartition
from ottla.client.admin.groups import Groups
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse
from ottla.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    InconsistentGroupProtocol,
    NetworkException,
    RebalanceInProgress,
    UnreleasedInstanceId,
    UnstableOffsetCommit,
)
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, ScriptedBroker, hang_up, refuse_to_find, settings, silence
from tests.client.scripted_consumer import values
from tests.client.scripted_group import GroupCluster, moved_to

BEAT = {"classic": ApiKey.HEARTBEAT, "consumer": ApiKey.CONSUMER_GROUP_HEARTBEAT}
JOIN = {"classic": ApiKey.JOIN_GROUP, "consumer": ApiKey.CONSUMER_GROUP_HEARTBEAT}
BEATS: dict[str, type[Message]] = {"classic": HeartbeatRequest, "consumer": ConsumerGroupHeartbeatRequest}


class RecordingListener(RebalanceListener):
    """Records the calls of the rebalance listener."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    async def on_revoked(self, partitions: Sequence[TopicPartition]) -> None:
        self.heard.append("revoked")

    async def on_assigned(self, partitions: Sequence[TopicPartition]) -> None:
        self.heard.append("assigned")

    async def on_lost(self, partitions: Sequence[TopicPartition]) -> None:
        self.heard.append("lost")


def a_member(protocol: str) -> Consumer:
    group = GroupSettings(group_id="g", group_protocol=protocol, enable_auto_commit=False)
    return Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=settings())


@pytest.fixture(params=["classic", "consumer"])
def protocol(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def cluster() -> GroupCluster:
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, b"a", b"b")
    return cluster


def test_a_member_follows_its_coordinator_and_keeps_its_partitions(cluster: GroupCluster, protocol: str) -> None:
    journal = RecordingListener()

    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC, listener=journal)
            assert await values(consumer, 2) == [b"a", b"b"]
            cluster.reply(BEAT[protocol], moved_to(2))
            await consumer.next_record(20_000)
            cluster.fill(0, b"c")
            assert await values(consumer, 1) == [b"c"]
            assert journal.heard == ["assigned"]
            await consumer.commit()

    cluster.run(work)

    assert cluster.sent(BEATS[protocol])[-1][0] == 2
    assert cluster.group.joins == 1
    assert cluster.committed == {0: (3, 0)}


def test_a_coordinator_that_moves_while_one_joins_is_followed(cluster: GroupCluster, protocol: str) -> None:
    async def work() -> None:
        async with a_member(protocol) as consumer:
            cluster.reply(JOIN[protocol], moved_to(2))
            await consumer.subscribe(TOPIC)
            assert await values(consumer, 2) == [b"a", b"b"]

    cluster.run(work)


def test_a_coordinator_that_dies_while_one_joins_is_replaced(cluster: GroupCluster, protocol: str) -> None:
    def die(broker: ScriptedBroker, request: Any) -> Message:
        cluster.coordinator = 2
        return hang_up(broker, request)

    async def work() -> None:
        async with a_member(protocol) as consumer:
            cluster.reply(ApiKey.SYNC_GROUP if protocol == "classic" else JOIN[protocol], die)
            await consumer.subscribe(TOPIC)
            assert await values(consumer, 2) == [b"a", b"b"]

    cluster.run(work)


def test_a_coordinator_that_is_loading_is_waited_for(cluster: GroupCluster) -> None:
    def loading(broker: ScriptedBroker, request: JoinGroupRequest) -> Message:
        code = CoordinatorLoadInProgress.code
        return JoinGroupResponse(error_code=code, protocol_name=None, leader="", member_id="", members=[])

    async def work() -> None:
        async with a_member("classic") as consumer:
            cluster.reply(ApiKey.JOIN_GROUP, *[loading] * 5)
            await consumer.subscribe(TOPIC)
            assert await values(consumer, 2) == [b"a", b"b"]

    cluster.run(work)


def test_a_removed_member_loses_its_partitions_and_rejoins(cluster: GroupCluster, protocol: str) -> None:
    """What is read then was committed by nobody: it comes again."""
    journal = RecordingListener()

    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC, listener=journal)
            await values(consumer, 1)
            await consumer.commit()
            assert await values(consumer, 1) == [b"b"]
            cluster.group.forget()
            assert await values(consumer, 1) == [b"b"]

    cluster.run(work)

    assert journal.heard[:3] == ["assigned", "lost", "assigned"]


def test_the_position_of_a_new_member_is_what_was_committed_with_its_epoch(
    cluster: GroupCluster, protocol: str
) -> None:
    """And is checked: the log was cut off between the commit and now."""
    cluster.committed[0] = (3, 0)
    cluster.logs[0].move(leader=2)
    cluster.fill(0, b"c")

    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            assert await values(consumer, 1) == [b"c"], "epoch 0 ended at 2"
            assert await consumer.position(T0) == 3

    cluster.run(work)


def test_heartbeats_continue_while_the_application_works(cluster: GroupCluster, protocol: str) -> None:
    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            before = len(cluster.sent(BEATS[protocol]))
            await asyncio.sleep(60)
            assert len(cluster.sent(BEATS[protocol])) - before == pytest.approx(20, abs=2)

    cluster.run(work)


@pytest.mark.slow
def test_a_cluster_that_cannot_be_reached_is_warned_of_less_and_less_often(
    cluster: GroupCluster, protocol: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            for broker in cluster.brokers.values():
                broker.stop()
            assert await consumer.next_record(600_000) is None

    cluster.run(work)

    warnings = [row.getMessage() for row in caplog.records if "cannot be reached" in row.getMessage()]
    assert 2 <= len(warnings) <= 5
    assert warnings[0].startswith("group g cannot be reached, retrying: ")


@pytest.mark.slow
def test_a_group_without_a_coordinator_is_warned_of_once_that_lasts(
    cluster: GroupCluster, protocol: str, caplog: pytest.LogCaptureFixture
) -> None:
    """What groups in a corrupt partition of `__consumer_offsets` get for ever, and others while one moves."""

    async def work() -> None:
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            cluster.reply(ApiKey.FIND_COORDINATOR, *[refuse_to_find(CoordinatorNotAvailable.code)] * 10_000)
            assert await consumer.next_record(600_000) is None

    cluster.run(work)

    warnings = [row.getMessage() for row in caplog.records if "cannot be reached" in row.getMessage()]
    assert 1 <= len(warnings) <= 8


def refuse_to_join(cluster, protocol, times):
    response = {"classic": JoinGroupResponse, "consumer": ConsumerGroupHeartbeatResponse}[protocol]
    cluster.reply(JOIN[protocol], *[lambda *_: response(error_code=CoordinatorNotAvailable.code)] * times)


@pytest.mark.slow
@pytest.mark.parametrize("outage", ["brokers", "lookup", "join"])
def test_a_read_until_the_end_fails_if_the_member_cannot_join(cluster, protocol, outage):
    async def work():
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            for broker in cluster.brokers.values() if outage == "brokers" else ():
                broker.stop()
            if outage == "lookup":
                cluster.reply(ApiKey.FIND_COORDINATOR, *[refuse_to_find(CoordinatorNotAvailable.code)] * 10_000)
            refuse_to_join(cluster, protocol, 10_000)
            started = asyncio.get_running_loop().time()
            with pytest.raises(NetworkException if outage == "brokers" else CoordinatorNotAvailable):
                async with asyncio.timeout(200):
                    await anext(consumer.records(until_end=True))
            assert asyncio.get_running_loop().time() - started >= 60

    cluster.run(work)


def test_an_outage_that_has_ended_does_not_fail_a_read_until_the_end(cluster, protocol):
    async def work():
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            refuse_to_join(cluster, protocol, 100)
            await asyncio.sleep(200)
            assert await values(consumer, 2) == [b"a", b"b"]
            member = Mock(member_id=consumer.group_metadata().member.member_id, assignment=[T0])
            with patch.object(Groups, "describe", return_value={"g": Mock(state="Stable", members=[member])}):
                assert [record async for record in consumer.records(until_end=True)] == []

    cluster.run(work)


@pytest.mark.slow
@pytest.mark.parametrize("refusals", [1, 100])
def test_a_long_rebalance_does_not_join_two_outages_into_one(cluster, refusals):
    async def work():
        async with a_member("classic") as consumer:
            await consumer.subscribe(TOPIC)
            refuse_to_join(cluster, "classic", refusals)
            cluster.reply(ApiKey.JOIN_GROUP, silence)
            await asyncio.sleep(150)
            reading = asyncio.ensure_future(anext(consumer.records(until_end=True)))
            await asyncio.sleep(50)
            for wire in list(cluster.brokers[cluster.coordinator].wires):
                wire.close()
            assert (await reading).value == b"a"

    cluster.run(work)


def test_a_read_until_the_end_fails_if_joins_time_out(cluster):
    async def work():
        async with a_member("classic") as consumer:
            await consumer.subscribe(TOPIC)
            cluster.reply(ApiKey.JOIN_GROUP, *[silence] * 3)
            with pytest.raises(NetworkException):
                await anext(consumer.records(until_end=True))

    cluster.run(work)


@pytest.mark.slow
def test_a_read_until_the_end_waits_for_offsets_in_an_open_transaction(cluster, protocol):
    def unstable(broker, request):
        response = broker.usual(request)
        response.groups[0].topics[0].partitions[0].error_code = UnstableOffsetCommit.code
        return response

    async def work():
        async with a_member(protocol) as consumer:
            await consumer.subscribe(TOPIC)
            cluster.reply(ApiKey.OFFSET_FETCH, *[unstable] * 200)
            with patch.object(Groups, "describe", return_value={"g": Mock(state="Reconciling", members=[])}):
                assert (await anext(consumer.records(until_end=True))).value == b"a"

    cluster.run(work)


def test_a_read_until_the_end_waits_only_until_a_crashed_instance_would_have_expired(cluster):
    in_use = ConsumerGroupHeartbeatResponse(error_code=UnreleasedInstanceId.code)

    async def work():
        async with a_member("consumer") as consumer:
            await consumer.subscribe(TOPIC)
            cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, *[lambda *_: in_use] * 200)
            started = asyncio.get_running_loop().time()
            with pytest.raises(UnreleasedInstanceId):
                await anext(consumer.records(until_end=True))
            assert asyncio.get_running_loop().time() - started >= 120
            assert (await consumer.next_record(200_000)).value == b"a"

    cluster.run(work)


def test_an_unreadable_subscription_raises_inconsistent_group_protocol(cluster: GroupCluster) -> None:
    def unreadable(broker: ScriptedBroker, request: JoinGroupRequest) -> Message:
        response = broker.usual(request)
        assert isinstance(response, JoinGroupResponse)
        for row in response.members:
            row.metadata = b"\xff"
        cluster.reply(ApiKey.JOIN_GROUP, unreadable)
        return response

    async def work() -> None:
        async with a_member("classic") as consumer:
            cluster.reply(ApiKey.JOIN_GROUP, unreadable)
            await consumer.subscribe(TOPIC)
            with pytest.raises(InconsistentGroupProtocol, match="cannot be read"):
                await consumer.next_record(60_000)

    cluster.run(work)


def test_a_static_member_that_missed_a_generation_has_lost_its_partitions(cluster: GroupCluster) -> None:
    def rebalanced_meanwhile(broker: ScriptedBroker, request: Any) -> Message:
        cluster.group.generation_id += 1
        return HeartbeatResponse(error_code=RebalanceInProgress.code)

    journal = RecordingListener()

    async def work() -> None:
        group = GroupSettings(
            group_id="g", group_instance_id="a", assignors=["cooperative-sticky"], enable_auto_commit=True
        )
        async with Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=settings()) as consumer:
            await consumer.subscribe(TOPIC, listener=journal)
            await values(consumer, 2)
            cluster.reply(ApiKey.HEARTBEAT, rebalanced_meanwhile)
            await consumer.next_record(4000)

    cluster.run(work)

    assert journal.heard[:3] == ["assigned", "lost", "assigned"]
