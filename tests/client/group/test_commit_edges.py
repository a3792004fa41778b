"""Commits, offset lookups, revocations and unsubscribing in rare cases."""

import asyncio

import pytest

from ottla.client import Consumer, GroupSettings, OffsetAndMetadata, RebalanceListener, TopicPartition
from ottla.client.consumer.consumer import core_of
from ottla.client.errors import NotAssigned
from ottla.client.group import offsets
from ottla.client.group.coordinator import CoordinatorLink
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest
from ottla.errors import (
    CoordinatorLoadInProgress,
    OffsetMetadataTooLarge,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
    UnstableOffsetCommit,
)
from ottla.model import ZERO_TOPIC_ID
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, TOPIC_ID, HangUp, settings
from tests.client.scripted_consumer import values
from tests.client.scripted_group import GroupCluster, moved_to


@pytest.fixture
def cluster():
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, b"a", b"b", b"c")
    return cluster


def a_member(**group):
    group = GroupSettings(**{"enable_auto_commit": True} | {"group_id": "g", "group_protocol": "classic", **group})
    return Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=settings())


def failing_with(error):
    """Fail the first partition of an OffsetCommit or OffsetFetch request."""

    def respond(broker, request):
        response = broker.usual(request)
        topics = response.topics or response.groups[0].topics
        topics[0].partitions[0].error_code = error.code
        return response

    return respond


class SlowRevocation(RebalanceListener):
    async def on_revoked(self, partitions):
        await asyncio.sleep(10)


def test_a_poll_returns_no_record_while_another_task_unsubscribes(cluster):
    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC, listener=SlowRevocation())
            await values(consumer, 1)
            leaving = asyncio.create_task(consumer.unsubscribe())
            await asyncio.sleep(1)
            (result,) = await asyncio.gather(consumer.next_record(0), return_exceptions=True)
            assert leaving.done()
            assert "nothing is assigned" in str(result)

    cluster.run(work)


def test_a_cancelled_unsubscribe_ends_the_heartbeats(cluster):
    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC, listener=SlowRevocation())
            await values(consumer, 1)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(consumer.unsubscribe(), 1)
            await asyncio.sleep(60)
            assert not cluster.sent(HeartbeatRequest)

    cluster.run(work)


def test_a_listener_cannot_poll_and_unsubscribe_raises_its_error(cluster):
    async def work():
        class Polling(RebalanceListener):
            async def on_revoked(self, partitions):
                await consumer.next_record(0)

        async with a_member() as consumer, asyncio.timeout(60):
            await consumer.subscribe(TOPIC, listener=Polling())
            await values(consumer, 1)
            with pytest.raises(RuntimeError, match="listener cannot poll"):
                await consumer.unsubscribe()

    cluster.run(work)


def test_a_member_that_has_left_for_a_late_poll_does_not_leave_again(cluster):
    async def work():
        async with a_member(group_protocol="consumer", max_poll_interval_ms=10_000) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            await asyncio.sleep(20)

    cluster.run(work)
    assert [request.member_epoch for _, request in cluster.sent(ConsumerGroupHeartbeatRequest)].count(-1) == 1


def test_an_unchanged_offset_without_an_epoch_is_not_auto_committed_again(cluster):
    cluster.committed[0] = (3, -1)
    cluster.logs[0].move(1)
    cluster.fill(0, b"d")

    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            consumer.seek(T0, 3)

    cluster.run(work)
    assert not cluster.sent(OffsetCommitRequest)


@pytest.mark.parametrize(("offset", "leader_epoch"), [(-1, -1), (0, 0), (3, 0), (4, -1)])
def test_only_an_offset_among_the_fetched_records_gets_their_epoch(cluster, offset, leader_epoch):
    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 3)
            await consumer.commit({T0: offset})

    cluster.run(work)
    assert cluster.committed[0] == (offset, leader_epoch)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_former_member_commits_the_partitions_that_it_assigns_itself_as_a_non_member(cluster, protocol):
    async def work():
        async with a_member(group_protocol=protocol, enable_auto_commit=False) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            await consumer.unsubscribe()
            await consumer.assign([T0])
            await consumer.commit({T0: 2})

    cluster.run(work)
    ((_, request),) = cluster.sent(OffsetCommitRequest)
    assert (request.member_id, request.generation_id_or_member_epoch) == ("", -1)


@pytest.mark.parametrize(("brokers", "leader_epoch"), [(1, -1), (2, 0)])
def test_the_target_of_a_seek_is_committed_with_an_epoch_only_if_the_partition_has_replicas(brokers, leader_epoch):
    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 3)
            consumer.seek(T0, 1)
            await consumer.commit()

    cluster = GroupCluster(brokers=brokers)
    cluster.fill(0, b"a", b"b", b"c")
    cluster.run(work)
    assert cluster.committed[0] == (1, leader_epoch)


def test_an_offset_gets_its_epoch_while_stale_metadata_lacks_the_topic(cluster):
    def without_the_topic(broker, request):
        response = broker.usual(request)
        response.topics[0].error_code, response.topics[0].partitions = UnknownTopicOrPartition.code, []
        return response

    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 3)
            cluster.reply(ApiKey.METADATA, without_the_topic)
            await consumer._cluster.refresh()
            await consumer.commit({T0: 3})

    cluster.run(work)
    assert cluster.committed[0] == (3, 0)


@pytest.mark.parametrize(("error", "attempts"), [(CoordinatorLoadInProgress, 2), (OffsetMetadataTooLarge, 1)])
def test_a_commit_is_retried_only_after_a_retriable_error(cluster, error, attempts):
    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            cluster.reply(ApiKey.OFFSET_COMMIT, failing_with(error))
            (result,) = await asyncio.gather(consumer.commit({T0: 1}), return_exceptions=True)
            assert result is None if attempts == 2 else isinstance(result, error)

    cluster.run(work)
    assert len(cluster.sent(OffsetCommitRequest)) == attempts


def test_an_offset_of_a_deleted_topic_does_not_hold_back_the_others(cluster):
    gone = TopicPartition("gone", 0)

    async def work():
        async with a_member() as consumer:
            link = CoordinatorLink(consumer._cluster, "g")
            wanted = offsets.with_metadata({gone: 1, T0: 2})
            results = await offsets.commit_offsets(link, wanted, topic_ids={gone: b"x" * 16, T0: TOPIC_ID})
            assert isinstance(results[gone], UnknownTopicOrPartition)

    cluster.run(work)
    assert cluster.committed == {0: (2, -1)}


def test_offsets_are_committed_and_fetched_by_topic_id(cluster):
    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            await consumer.commit({T0: 1})
            await consumer.committed(T0)

    cluster.run(work)
    ((_, commit),), ((_, fetch),) = cluster.sent(OffsetCommitRequest), cluster.sent(OffsetFetchRequest)
    assert commit.topics[0].topic_id == fetch.groups[0].topics[0].topic_id == TOPIC_ID != ZERO_TOPIC_ID


def test_a_lookup_omits_a_missing_topic_and_raises_other_partition_errors(cluster):
    cluster.committed[0] = (1, -1)
    cluster.reply(ApiKey.OFFSET_FETCH, failing_with(UnknownTopicOrPartition), failing_with(TopicAuthorizationFailed))

    async def work():
        async with a_member() as consumer:
            assert await consumer.committed(T0) == {}
            with pytest.raises(TopicAuthorizationFailed):
                await consumer.committed(T0)

    cluster.run(work)


def test_a_lookup_backs_off_before_its_first_retry(cluster):
    async def work():
        async with a_member() as consumer:
            await consumer.committed(T0)
            cluster.reply(ApiKey.OFFSET_FETCH, failing_with(UnstableOffsetCommit))
            began = asyncio.get_running_loop().time()
            await consumer.committed(T0)
            assert asyncio.get_running_loop().time() - began == pytest.approx(0.1, rel=0.25)

    cluster.run(work)


def test_assign_resumes_at_the_groups_offset_without_a_warning(cluster, caplog):
    cluster.committed[0] = (1, -1)

    async def work():
        async with a_member() as consumer:
            await consumer.assign([T0])
            assert await values(consumer, 2) == [b"b", b"c"]

    cluster.run(work)
    assert not caplog.messages


def test_a_lookup_follows_a_coordinator_that_has_moved(cluster):
    cluster.committed[0] = (1, -1)
    cluster.reply(ApiKey.OFFSET_FETCH, moved_to(2))

    async def work():
        async with a_member() as consumer:
            assert (await consumer.committed(T0))[T0].offset == 1

    cluster.run(work)


def test_a_member_that_keeps_polling_buffered_records_is_not_overdue(cluster, caplog):
    cluster.fill(0, *[b"v"] * 10)

    async def work():
        async with a_member(max_poll_interval_ms=10_000) as consumer:
            await consumer.subscribe(TOPIC)
            for _ in range(10):
                await values(consumer, 1)
                await asyncio.sleep(4)
            assert "did not poll" not in caplog.text
            await asyncio.sleep(10)
            assert "did not poll" in caplog.text

    cluster.run(work)


def test_a_change_for_the_gate_ends_a_loan(cluster):
    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC)
            *_, lent = await core_of(consumer).poller.borrow(None, None, prepares=True)
            lent.extend_to(1000)
            cluster.group.forget()
            await asyncio.sleep(10)
            assert not lent.rows

    cluster.run(work)


def test_an_assignment_that_arrives_during_a_revocation_does_not_repeat_it():
    cluster, revoked = GroupCluster(partitions=2), []

    class Listener(RebalanceListener):
        async def on_revoked(self, partitions):
            revoked.append(list(partitions))
            await asyncio.sleep(10)

    def keep_first_partition(broker, request):
        response = broker.usual(request)
        response.assignment = Assignment(topic_partitions=[TopicPartitions(topic_id=TOPIC_ID, partitions=[0])])
        return response

    async def work():
        async with a_member(group_protocol="consumer") as consumer:
            await consumer.subscribe(TOPIC, listener=Listener())
            await consumer.next_record(1000)
            cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, keep_first_partition, keep_first_partition)
            await consumer.next_record(60_000)
            assert revoked == [[TopicPartition(TOPIC, 1)]]

    cluster.run(work)


def test_a_commit_repairs_an_offset_that_another_member_has_replaced_and_keeps_its_metadata(cluster):
    async def work():
        async with a_member(enable_auto_commit=False) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 3)
            await consumer.commit({T0: OffsetAndMetadata(3, metadata="mine")})
            cluster.committed[0] = (1, 0)
            await consumer.commit()

    cluster.run(work)
    assert cluster.committed[0] == (3, 0)
    assert cluster.sent(OffsetCommitRequest)[-1][1].topics[0].partitions[0].committed_metadata == "mine"


def test_a_position_is_committed_again_after_a_commit_whose_outcome_is_unknown(cluster):
    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            await consumer.commit()
            await values(consumer, 2)
            cluster.reply(ApiKey.OFFSET_COMMIT, stored_without_response)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(consumer.commit(), 0.01)
            assert cluster.committed[0][0] == 3
            consumer.seek(T0, 1)

    def stored_without_response(broker, request):
        broker.usual(request)
        raise HangUp

    cluster.run(work)
    assert cluster.committed[0][0] == 1


def test_a_revocation_is_reported_only_after_its_commit_and_its_listener(cluster):
    def take_all(broker, request):
        response = broker.usual(request)
        response.assignment = Assignment(topic_partitions=[])
        return response

    def releases():
        sent = cluster.sent(ConsumerGroupHeartbeatRequest)
        return [request for _, request in sent if request.member_epoch > 0 and request.topic_partitions == []]

    async def work():
        class Listener(RebalanceListener):
            async def on_revoked(self, partitions):
                await asyncio.sleep(10)
                assert (cluster.committed[0][0], releases()) == (3, [])

        async with a_member(group_protocol="consumer", auto_commit_interval_ms=600_000) as consumer:
            await consumer.subscribe(TOPIC, listener=Listener())
            await values(consumer, 3)
            cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, take_all)
            await consumer.next_record(30_000)
            assert releases()

    cluster.run(work)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_member_whose_tasks_were_cancelled_stops_reading_but_commits_at_its_close(cluster, protocol):
    async def work():
        async with a_member(group_protocol=protocol) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 1)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await asyncio.sleep(1)
            with pytest.raises(RuntimeError, match="was cancelled; use a new consumer"):
                await consumer.next_record(0)

    cluster.run(work)
    assert cluster.committed[0][0] == 1


@pytest.mark.parametrize(
    "call",
    [
        Consumer.seek_to_beginning,
        Consumer.seek_to_end,
        lambda consumer: consumer.seek_to_time(1_700_000_000_000),
        lambda consumer: consumer.seek_to_beginning(consumer.assignment),
    ],
)
def test_a_seek_before_the_assignment_raises(cluster, call):
    async def work():
        async with a_member() as consumer:
            with pytest.raises(NotAssigned, match="after assign"):
                call(consumer)
            await consumer.subscribe(TOPIC)
            for _ in range(2):
                with pytest.raises(NotAssigned, match="on_assigned"):
                    call(consumer)

    cluster.run(work)


def test_a_pause_before_the_assignment_warns_once(cluster, caplog):
    async def work():
        async with a_member() as consumer:
            await consumer.subscribe(TOPIC)
            consumer.pause()
            consumer.pause()

    cluster.run(work)
    (warning,) = caplog.messages
    assert "has no effect" in warning and "on_assigned" in warning


def test_a_member_that_was_assigned_nothing_pauses_and_resumes_quietly(cluster, caplog):
    def assign_nothing(broker, request):
        response = broker.usual(request)
        response.assignment = Assignment(topic_partitions=[])
        return response

    async def work():
        async with a_member(group_protocol="consumer") as consumer:
            await consumer.subscribe(TOPIC)
            consumer.resume()
            assert await consumer.next_record(1000) is None
            consumer.pause()

    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, assign_nothing)
    cluster.run(work)
    assert not caplog.messages
