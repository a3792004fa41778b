"""When a consumer commits by itself, and what it says if that fails."""

import asyncio
from functools import partial

import pytest

from ottla.client import Consumer, GroupSettings, OffsetAndMetadata, RebalanceListener, TopicPartition
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
)
from ottla.errors import IllegalGeneration, OffsetMetadataTooLarge, RebalanceInProgress, UnknownMemberId, UnknownTopicId
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, settings, silence
from tests.client.scripted_consumer import values
from tests.client.scripted_group import GroupCluster, limit_version, rebalancing

T1 = TopicPartition(TOPIC, 1)


@pytest.fixture
def cluster():
    cluster = GroupCluster(brokers=2, partitions=2)
    cluster.fill(0, b"a", b"b", b"c")
    return cluster


def consumer_of(reset="earliest", **group):
    return Consumer(
        BOOTSTRAP,
        group=GroupSettings(group_id="g", **{"enable_auto_commit": True} | group),
        auto_offset_reset=reset,
        cluster=settings(),
    )


def scripted(cluster, work, **options):
    """Run `work(consumer)`, close the consumer, and return the group's offset of the first partition."""

    async def run():
        async with consumer_of(**options) as consumer:
            await work(consumer)

    cluster.run(run)
    return cluster.committed.get(0, (None,))[0]


def refusing(error):
    def respond(broker, request):
        before = dict(broker.cluster.committed)
        response = broker.usual(request)
        response.topics[0].partitions[0].error_code = error.code
        broker.cluster.committed = before
        return response

    return respond


@pytest.mark.parametrize(
    ("stored", "is_late", "expected"), [(2, False, 2), (2, True, 1), (None, False, 1)], ids=["first", "late", "new"]
)
def test_only_a_first_seek_away_from_a_committed_offset_turns_auto_commit_off(
    cluster, caplog, stored, is_late, expected
):
    cluster.committed = {} if stored is None else {0: (stored, -1)}

    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, is_late)
        consumer.seek(T0, 0)
        consumer.seek(T0, 0)
        await values(consumer, 1)

    assert scripted(cluster, work) == expected
    assert len(caplog.messages) == (expected == 2)


@pytest.mark.parametrize(("resume", "first", "expected"), [(False, b"a", 2), (True, b"c", 3)])
def test_resume_decides_whether_assign_uses_the_groups_offsets(cluster, resume, first, expected):
    cluster.committed[0] = (2, -1)

    async def work(consumer):
        await consumer.assign([T0], resume=resume)
        assert await values(consumer, 1) == [first]

    assert scripted(cluster, work) == expected


def test_assign_commits_the_partitions_that_it_removes(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 2)
        await consumer.assign([T1])

    assert scripted(cluster, work) == 2


def test_a_former_member_that_assigns_and_never_polls_commits_nothing(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        await consumer.unsubscribe()
        await consumer.assign([T0])
        consumer.seek(T0, 3)

    assert scripted(cluster, work) == 1


def test_a_former_member_commits_assigned_partitions_as_a_non_member(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        await consumer.unsubscribe()
        assert consumer.group_metadata().member.epoch == 1
        await consumer.assign([T0])
        assert consumer.group_metadata().member.epoch == -1

    scripted(cluster, work, enable_auto_commit=False)


def test_a_consumer_whose_offsets_go_into_transactions_does_not_auto_commit(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        consumer.group_metadata()
        await values(consumer, 1)
        await consumer.subscribe(TOPIC)
        with pytest.raises(ValueError, match="enable_auto_commit=False"):
            consumer.group_metadata()

    assert scripted(cluster, work) is None


def test_a_commit_that_became_due_during_the_work_is_sent_at_the_next_poll(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        await asyncio.sleep(6)
        assert not cluster.committed
        await values(consumer, 1)
        await asyncio.sleep(1)
        assert cluster.committed[0][0] == 1

    scripted(cluster, work)


def test_a_partition_without_a_position_does_not_keep_others_from_being_committed(cluster):
    async def work(consumer):
        await consumer.assign([T1, T0])
        consumer.seek(T0, 2)
        await consumer.commit()

    assert scripted(cluster, work, reset="none", enable_auto_commit=False) == 2


@pytest.mark.parametrize("is_periodic", [False, True])
def test_a_refused_auto_commit_is_logged_and_not_repeated_at_once(cluster, caplog, is_periodic):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, refusing(OffsetMetadataTooLarge))
        await consumer.next_record(6000 if is_periodic else 0)

    assert scripted(cluster, work) == (3 if is_periodic else None)
    assert caplog.text.count("auto-commit failed") == 1


def test_closing_gives_up_a_commit_that_gets_no_response(cluster, caplog):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, *[silence] * 100)

    assert scripted(cluster, work) is None
    assert "not confirmed within 25 s" in caplog.text


def test_a_commit_of_a_partition_that_the_member_does_not_own_is_not_retried(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        cluster.reply(ApiKey.OFFSET_COMMIT, refusing(IllegalGeneration))
        with pytest.raises(IllegalGeneration):
            await consumer.commit({T0: 1})

    assert scripted(cluster, work) is None


def test_a_listeners_commit_that_the_rebalance_overtakes_is_logged(cluster, caplog):
    class Late(RebalanceListener):
        async def on_revoked(self, partitions):
            raise RebalanceInProgress

    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        await consumer.subscribe(TOPIC, listener=Late())  # replaces only the listener

    scripted(cluster, work)
    assert "a commit during a rebalance of group g failed" in caplog.text


def test_a_given_leader_epoch_is_committed_as_it_is(cluster):
    cluster.logs[0].move(1)
    cluster.fill(0, b"d")

    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 4)
        await consumer.commit({T0: OffsetAndMetadata(4, 0)})

    scripted(cluster, work, enable_auto_commit=False)
    assert cluster.sent(OffsetCommitRequest)[0][1].topics[0].partitions[0].committed_leader_epoch == 0


def test_seek_to_committed_without_an_offset_returns_to_the_first_position(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        assert await consumer.next_record(1000) is None
        cluster.fill(0, b"d")
        assert await values(consumer, 1) == [b"d"]
        await consumer.seek_to_committed()
        assert await values(consumer, 1) == [b"d"]

    scripted(cluster, work, reset="latest", enable_auto_commit=False)


@pytest.mark.parametrize(("options", "message"), [({}, "nothing to subscribe to"), ({"pattern": "("}, "is invalid")])
def test_an_impossible_subscription_is_refused(cluster, options, message):
    with pytest.raises(ValueError, match=message):
        scripted(cluster, lambda consumer: consumer.subscribe(**options))


def committed_offsets(cluster):
    return [request.topics[0].partitions[0].committed_offset for _, request in cluster.sent(OffsetCommitRequest)]


def test_an_assigned_consumer_that_never_polls_commits_nothing(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        consumer.seek(T0, 2)

    assert scripted(cluster, work) is None


def test_a_consumer_that_keeps_its_own_offsets_makes_no_periodic_commit(cluster):
    async def work(consumer):
        await consumer.assign([T0], resume=False)
        await values(consumer, 3)
        await consumer.next_record(20_000)

    assert scripted(cluster, work) is None


@pytest.mark.parametrize("is_assigned_again", [False, True])
def test_positions_are_committed_once_in_each_interval(cluster, is_assigned_again):
    cluster.fill(0, *[b"v"] * 20)

    async def work(consumer):
        await consumer.assign([T0])
        if is_assigned_again:
            await asyncio.sleep(2)
            await consumer.unsubscribe()
            await consumer.assign([T0])
        for _ in range(12):
            await values(consumer, 1)
            await asyncio.sleep(1.1)
        assert committed_offsets(cluster) == [5, 10]

    scripted(cluster, work)


def test_a_periodic_commit_that_has_not_started_does_not_undo_the_applications(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        await asyncio.sleep(6)
        await values(consumer, 1)
        await consumer.commit()
        await asyncio.sleep(1)
        assert cluster.committed[0][0] == 2

    scripted(cluster, work)


def test_a_periodic_commit_is_not_retried_after_the_consumer_has_given_up_its_partitions(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, silence)
        await consumer.next_record(6000)
        await consumer.unsubscribe()
        await asyncio.sleep(60)

    assert scripted(cluster, work) is None


def test_an_offset_that_the_group_has_lost_is_committed_again_at_the_same_position(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        await consumer.commit()
        cluster.group.forget()
        cluster.committed.clear()
        await values(consumer, 3)

    assert scripted(cluster, work, auto_commit_interval_ms=600_000) == 3


def test_a_member_that_was_removed_sends_no_commit(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        cluster.group.forget()
        await asyncio.sleep(5)
        with pytest.raises(UnknownMemberId, match="cannot commit: the consumer was removed"):
            await consumer.commit()

    assert scripted(cluster, work) is None


def test_the_commit_before_a_rebalance_may_take_longer_than_that_of_a_close(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, silence)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        assert await consumer.next_record(60_000) is None
        assert cluster.group.joins == 2

    assert scripted(cluster, work, auto_commit_interval_ms=600_000) == 3


def test_processing_gives_up_its_last_commit(cluster, caplog):
    async def handle(record):
        if record.offset == 1:
            raise ZeroDivisionError

    async def work(consumer):
        await consumer.assign([T0])
        cluster.reply(ApiKey.OFFSET_COMMIT, silence)
        with pytest.raises(ZeroDivisionError):
            await consumer.process(handle)

    assert scripted(cluster, work, enable_auto_commit=False) is None
    assert "not confirmed within 15 s" in caplog.text


def test_an_assigned_consumer_leaves_out_its_position_in_a_topic_that_was_created_again(cluster):
    def created_again(broker, request):
        response = broker.usual(request)
        response.topics[0].topic_id = b"x" * 16
        return response

    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 1)
        cluster.reply(ApiKey.METADATA, *[created_again] * 100)
        await consumer._cluster.refresh()
        await consumer.commit()

    assert scripted(cluster, work) is None


def test_an_offset_that_would_read_as_no_commit_is_refused(cluster):
    with pytest.raises(ValueError, match="expected at least 0"):
        scripted(cluster, lambda consumer: consumer.commit({T0: -2}))


@pytest.mark.parametrize("version", [6, 7, 8, 10])
def test_each_version_of_offset_fetch_returns_the_whole_commit_and_waits_for_transactions(cluster, version):
    def respond(broker, request):
        if version >= 8:
            response = broker.usual(request)
            response.groups[0].topics[0].partitions[0].metadata = "mine"
            return response
        row = OffsetFetchResponsePartition(committed_offset=2, committed_leader_epoch=5, metadata="mine")
        return OffsetFetchResponse(topics=[OffsetFetchResponseTopic(name=request.topics[0].name, partitions=[row])])

    async def work(consumer):
        assert await consumer.committed(T0) == {T0: OffsetAndMetadata(2, 5, "mine")}

    cluster.committed[0] = (2, 5)
    limit_version(cluster, ApiKey.OFFSET_FETCH, version)
    cluster.reply(ApiKey.OFFSET_FETCH, respond)
    scripted(cluster, work)
    assert cluster.sent(OffsetFetchRequest)[0][1].require_stable == (version >= 7)


def test_a_topic_without_a_known_id_is_committed_and_looked_up_by_name(cluster):
    async def work(consumer):
        await consumer.commit({missing: 1})
        assert list(await consumer.committed(missing)) == [missing]

    missing = TopicPartition("missing", 0)
    scripted(cluster, work)
    assert cluster.sent(OffsetCommitRequest)[0][1].topics[0].name == "missing"


def test_a_lookup_refreshes_a_topic_id_that_the_coordinator_does_not_know(cluster):
    def unknown(broker, request):
        response = broker.usual(request)
        response.groups[0].topics[0].partitions[0].error_code = UnknownTopicId.code
        cluster.requests.clear()
        return response

    cluster.reply(ApiKey.OFFSET_FETCH, unknown, unknown)
    scripted(cluster, lambda consumer: consumer.committed(T0))
    assert cluster.sent(MetadataRequest)


def test_a_second_assign_keeps_auto_commit_on(cluster):
    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 2)
        await consumer.assign([T0, T1])

    assert scripted(cluster, work) == 2


def test_a_member_auto_commits_although_it_once_kept_its_own_offsets(cluster):
    async def work(consumer):
        await consumer.assign([T0], resume=False)
        await consumer.subscribe(TOPIC)
        await values(consumer, 2)

    assert scripted(cluster, work) == 2


def test_the_same_offset_in_other_records_is_committed_again(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        await consumer.commit()
        cluster.logs[0].batches.clear()
        cluster.fill(0, b"a", b"b")
        cluster.logs[0].move(2)
        cluster.fill(0, b"C")
        assert await values(consumer, 1) == [b"C"]

    scripted(cluster, work, auto_commit_interval_ms=600_000)
    assert cluster.committed[0] == (3, 1)


@pytest.mark.parametrize(("replicas", "leader_epoch"), [(1, -1), (2, 0)])
def test_an_offset_among_the_unread_records_gets_their_epoch_if_they_are_replicated(replicas, leader_epoch):
    cluster = GroupCluster(brokers=replicas)
    cluster.fill(0, b"a", b"b", b"c")

    async def work(consumer):
        await consumer.assign([T0])
        await values(consumer, 1)
        await consumer.commit({T0: 3})

    scripted(cluster, work, enable_auto_commit=False)
    assert cluster.committed[0] == (3, leader_epoch)


def test_a_commit_that_keeps_being_overtaken_is_given_up(cluster):
    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 1)
        cluster.reply(ApiKey.OFFSET_COMMIT, *[refusing(RebalanceInProgress)] * 10)
        with pytest.raises(RebalanceInProgress):
            await consumer.commit({T0: 1})

    assert scripted(cluster, work, enable_auto_commit=False) is None


def test_a_late_rejection_of_an_earlier_membership_does_not_end_the_present_one(cluster, caplog):
    def reject_late(broker, request):
        def deliver(wire, send, header, response):
            """Delay the rejection, and what follows it on its connection."""
            if response is rejection:
                wire.deliver = send = partial(asyncio.get_running_loop().call_later, 10, send)
            send(header, response)

        rejection = refusing(UnknownMemberId)(broker, request)
        for wire in broker.wires:
            wire.deliver = partial(deliver, wire, wire.deliver)
        return rejection

    async def work(consumer):
        await consumer.subscribe(TOPIC)
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, reject_late)
        committing = asyncio.create_task(consumer.commit())
        cluster.group.forget()
        await consumer.next_record(5000)
        await asyncio.sleep(10)
        assert isinstance(committing.exception(), UnknownMemberId)

    scripted(cluster, work, enable_auto_commit=False)
    assert caplog.text.count("was removed") == 1


def test_a_revocation_commits_the_handlers_that_it_has_waited_for(cluster):
    async def handle(record):
        await asyncio.sleep(10)

    async def work(consumer):
        await consumer.subscribe(TOPIC)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(consumer.process(handle), 11)

    scripted(cluster, work, auto_commit_interval_ms=600_000)
    assert committed_offsets(cluster)[0] == 1
