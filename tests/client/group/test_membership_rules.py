"""What joining, leaving and changing a subscription must do, and in which order."""

import asyncio
from unittest.mock import Mock, patch

import pytest

from ottla.client import Consumer, GroupSettings, RebalanceListener
from ottla.client.admin.groups import Groups
from ottla.client.consumer.consumer import core_of
from ottla.client.errors import NotAssigned
from ottla.client.group.gate import PollGate
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
    ConsumerProtocolSubscription,
)
from ottla.common.protocol.internal.framing import decode_versioned, encode_versioned
from ottla.common.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.common.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse
from ottla.common.protocol.messages.leave_group import LeaveGroupRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponseTopic
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest
from ottla.common.protocol.messages.sync_group import SyncGroupResponse
from ottla.errors import (
    CoordinatorLoadInProgress,
    FencedInstanceId,
    GroupAuthorizationFailed,
    GroupIdNotFound,
    InconsistentGroupProtocol,
    RebalanceInProgress,
    UnknownMemberId,
)
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, TOPIC_ID, ScriptedLog, hang_up, settings, silence
from tests.client.scripted_consumer import values
from tests.client.scripted_group import GroupBroker, GroupCluster, limit_version, rebalancing


@pytest.fixture
def cluster():
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, b"a", b"b", b"c")
    return cluster


class Events(RebalanceListener):
    def __init__(self):
        self.seen = []

    async def on_assigned(self, partitions):
        self.seen.append(("assigned", [one.partition for one in partitions]))

    async def on_revoked(self, partitions):
        self.seen.append(("revoked", [one.partition for one in partitions]))

    async def on_lost(self, partitions):
        self.seen.append(("lost", [one.partition for one in partitions]))


def as_member(cluster, work, listener=None, reset="earliest", **group):
    """Subscribe, run `work(consumer)` and close the consumer."""

    async def run():
        options = GroupSettings(group_id="g", **{"enable_auto_commit": True} | group)
        async with Consumer(BOOTSTRAP, group=options, auto_offset_reset=reset, cluster=settings()) as consumer:
            await consumer.subscribe(TOPIC, listener=listener)
            await work(consumer)

    cluster.run(run)


def now():
    return asyncio.get_running_loop().time()


def forbidden(broker, request):
    return HeartbeatResponse(error_code=GroupAuthorizationFailed.code)


def test_an_assign_that_a_subscribe_overtakes_is_refused(cluster):
    async def work(consumer):
        await consumer.unsubscribe()
        async with core_of(consumer).group._subscription_lock:  # as during an earlier change
            calls = asyncio.gather(consumer.subscribe(TOPIC), consumer.assign([T0]))
            await asyncio.sleep(1)
        with pytest.raises(ValueError, match="its group assigns"):
            await calls

    as_member(cluster, work)


def test_a_new_subscription_first_commits_revokes_and_leaves(cluster):
    events = Events()

    async def work(consumer):
        await values(consumer, 2)
        await consumer.subscribe([TOPIC, "other"])
        assert (cluster.committed[0][0], events.seen[-1]) == (2, ("revoked", [0]))
        assert len(cluster.sent(LeaveGroupRequest)) == 1
        with pytest.raises(NotAssigned):
            consumer.seek_to_beginning()
        assert await values(consumer, 1) == [b"c"]

    as_member(cluster, work, events)


def test_an_error_of_an_earlier_subscription_is_not_raised(cluster):
    async def work(consumer):
        await values(consumer, 1)
        cluster.reply(ApiKey.HEARTBEAT, forbidden)
        await asyncio.sleep(4)
        await consumer.unsubscribe()
        await consumer.subscribe(TOPIC)
        assert await values(consumer, 1) == [b"b"]

    as_member(cluster, work)


def test_leaving_waits_for_the_listener_that_it_has_cancelled(cluster):
    class Slow(Events):
        async def on_assigned(self, partitions):
            try:
                await asyncio.sleep(60)
            finally:
                await asyncio.sleep(1)
                await super().on_assigned(partitions)

    async def work(consumer):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(consumer.next_record(), 1)

    events = Slow()
    as_member(cluster, work, events)
    assert events.seen == [("assigned", [0]), ("revoked", [0])]


def test_a_cancelled_unsubscribe_still_drops_the_partitions(cluster):
    class Slow(RebalanceListener):
        async def on_revoked(self, partitions):
            await asyncio.sleep(60)

    async def work(consumer):
        await values(consumer, 1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(consumer.unsubscribe(), 1)
        assert not consumer.assignment

    as_member(cluster, work, Slow())


def test_a_waiting_poll_raises_an_error_of_the_heartbeats_at_once(cluster):
    async def work(consumer):
        await values(consumer, 3)
        consumer.pause()
        cluster.reply(ApiKey.HEARTBEAT, forbidden)
        with pytest.raises(GroupAuthorizationFailed):
            await asyncio.wait_for(consumer.next_record(), 4)

    as_member(cluster, work)


def test_a_waiting_poll_raises_at_once_if_the_members_task_ends(cluster):
    async def work(consumer):
        await values(consumer, 3)
        consumer.pause()
        (task,) = (one for one in asyncio.all_tasks() if one.get_coro().__qualname__ == "GroupMembership.run")
        asyncio.get_running_loop().call_later(1, task.cancel)
        with pytest.raises(RuntimeError, match="was cancelled"):
            await asyncio.wait_for(consumer.next_record(), 2)

    as_member(cluster, work)


@pytest.mark.parametrize(
    ("error", "outcome"), [(GroupIdNotFound(), TimeoutError), (GroupAuthorizationFailed(), GroupAuthorizationFailed)]
)
def test_a_read_until_the_end_does_not_end_while_the_group_cannot_be_described(cluster, error, outcome):
    async def work(consumer):
        await values(consumer, 3)
        with patch.object(Groups, "describe", return_value={"g": error}), pytest.raises(outcome):
            await asyncio.wait_for(anext(consumer.records(until_end=True)), 10)

    as_member(cluster, work)


@pytest.mark.parametrize("is_read", [False, True])
def test_latest_starts_a_new_partition_at_its_beginning_until_the_member_has_read_from_it(cluster, is_read):
    class Pausing(RebalanceListener):
        async def on_assigned(self, partitions):
            if cluster.group.joins == 2 and not is_read:
                members[0].pause()

    async def work(consumer):
        members.append(consumer)
        assert await consumer.next_record(1000) is None
        cluster.logs.append(ScriptedLog(leader=1))
        cluster.fill(1, b"new")
        for is_expected in (is_read, not is_read):
            cluster.reply(ApiKey.HEARTBEAT, rebalancing)
            assert (await consumer.next_record(5000) is not None) == is_expected

    members = []
    as_member(cluster, work, Pausing(), reset="latest", enable_auto_commit=False)


@pytest.mark.parametrize("version", [2, 3])
def test_a_classic_member_leaves_in_the_form_of_the_brokers_version(cluster, version):
    limit_version(cluster, ApiKey.LEAVE_GROUP, version)
    as_member(cluster, lambda consumer: values(consumer, 1))
    ((_, request),) = cluster.sent(LeaveGroupRequest)
    assert (request.members[0] if version == 3 else request).member_id == "member-0"


@pytest.mark.parametrize(
    ("instance_id", "idle_seconds", "reasons"),
    [(None, 0, ["the consumer is being closed"]), (None, 20, ["max.poll.interval.ms has"]), ("a", 0, [])],
)
def test_a_classic_member_leaves_once_and_says_why_unless_it_is_static(cluster, instance_id, idle_seconds, reasons):
    async def work(consumer):
        await values(consumer, 1)
        await asyncio.sleep(idle_seconds)

    as_member(cluster, work, group_instance_id=instance_id, max_poll_interval_ms=10_000)
    sent = [request.members[0].reason for _, request in cluster.sent(LeaveGroupRequest)]
    assert [reason.removesuffix(" passed without a poll") for reason in sent] == reasons


def test_a_member_that_was_removed_does_not_leave_before_it_joins_again(cluster):
    async def work(consumer):
        await values(consumer, 3)
        cluster.group.forget()
        assert await values(consumer, 1) == [b"a"]
        assert not cluster.sent(LeaveGroupRequest)

    as_member(cluster, work)


def test_a_second_rejected_commit_does_not_end_the_next_membership(cluster, caplog):
    def reject(broker, request):
        response = broker.usual(request)
        for row in response.topics[0].partitions:
            row.error_code = UnknownMemberId.code
        return response

    async def work(consumer):
        await values(consumer, 3)
        cluster.reply(ApiKey.OFFSET_COMMIT, reject)
        with pytest.raises(UnknownMemberId):
            await consumer.commit()  # each partition's error is a rejection
        await consumer.next_record(10_000)
        assert caplog.text.count("was removed") == 1

    cluster.logs.append(ScriptedLog(leader=1))
    as_member(cluster, work)


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"session_timeout_ms": 0}, "session_timeout_ms"),
        ({"auto_commit_interval_ms": -1}, "auto_commit_interval_ms"),
        ({"group_protocol": "new"}, "neither classic nor consumer"),
        ({"assignors": ["range", "fair"]}, "not fair"),
        ({"assignors": []}, "not none"),
        ({"heartbeat_interval_ms": 45_000}, "must be below session_timeout_ms"),
    ],
)
def test_an_invalid_group_setting_is_named(wrong, message):
    with pytest.raises(ValueError, match=message):
        GroupSettings(group_id="g", **{"enable_auto_commit": True} | wrong)


@pytest.mark.parametrize(("state", "assignment"), [("PreparingRebalance", [T0]), ("Stable", [])])
def test_a_read_until_the_end_waits_for_the_final_assignment(cluster, state, assignment):
    async def work(consumer):
        await values(consumer, 3)
        members = [Mock(member_id="member-0", assignment=assignment), Mock(member_id="other", assignment=[T0])]
        described = {"g": Mock(state=state, members=members)}
        with patch.object(Groups, "describe", return_value=described), pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(consumer.records(until_end=True)), 1)

    as_member(cluster, work)


def test_an_eager_member_commits_and_calls_a_plain_listener_before_it_lets_go_and_joins(cluster):
    class Plain(RebalanceListener):
        def on_revoked(self, partitions):
            seen.append((cluster.committed[0][0], members[0].assignment, cluster.group.joins))

    async def work(consumer):
        members.append(consumer)
        await values(consumer, 3)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        await consumer.next_record(4000)

    members, seen = [], []
    as_member(cluster, work, Plain())
    assert seen[0] == (3, [T0], 1)


def test_heartbeats_continue_during_the_last_revocation(cluster):
    class Slow(RebalanceListener):
        async def on_revoked(self, partitions):
            await asyncio.sleep(10)

    as_member(cluster, lambda consumer: values(consumer, 1), Slow())
    assert len(cluster.sent(HeartbeatRequest)) == 3


def test_a_removed_member_that_closes_has_dropped_its_partitions_when_its_listener_learns_of_it(cluster):
    class Lost(RebalanceListener):
        async def on_lost(self, partitions):
            seen.append(members[0].assignment)

    async def work(consumer):
        members.append(consumer)
        await values(consumer, 1)
        cluster.group.forget()
        await asyncio.sleep(5)

    members, seen = [], []
    as_member(cluster, work, Lost())
    assert seen == [[]]


def test_a_fenced_member_loses_its_partitions_and_commits_nothing_until_it_subscribes_again(cluster):
    events = Events()

    async def work(consumer):
        await values(consumer, 3)
        cluster.reply(ApiKey.HEARTBEAT, lambda *_: HeartbeatResponse(error_code=FencedInstanceId.code))
        await asyncio.sleep(4)
        with pytest.raises(FencedInstanceId):
            await consumer.next_record(1000)
        assert events.seen[-1] == ("lost", [0])
        with pytest.raises(FencedInstanceId, match="cannot commit"):
            await consumer.commit({T0: 3})
        await consumer.subscribe(TOPIC)
        assert await values(consumer, 1) == [b"a"]

    as_member(cluster, work, events, group_instance_id="a")


def test_an_overdue_member_returns_and_commits_nothing_while_it_is_still_leaving(cluster):
    class Committing(RebalanceListener):
        async def on_lost(self, partitions):
            await members[0].commit({T0: 1})

    async def work(consumer):
        members.append(consumer)
        await values(consumer, 1)
        cluster.reply(ApiKey.LEAVE_GROUP, silence)
        await asyncio.sleep(13)
        assert await consumer.next_record(0) is None
        assert not cluster.sent(OffsetCommitRequest)

    members = []
    as_member(cluster, work, Committing(), max_poll_interval_ms=10_000)


def test_a_member_commits_in_a_new_generation_only_once_it_owns_partitions_in_it(cluster):
    async def work(consumer):
        await asyncio.sleep(1)
        assert (cluster.group.generation_id, consumer.group_metadata().member.epoch) == (1, -1)

    as_member(cluster, work, enable_auto_commit=False)


def test_another_pattern_is_another_subscription(cluster):
    async def work(consumer):
        await consumer.subscribe(pattern="x")
        await consumer.subscribe(pattern="t")
        await values(consumer, 1)

    as_member(cluster, work)


# ---- the classic protocol


def subscriptions(cluster):
    """Return what the member has sent in each JoinGroup with a member id."""
    joins = [request for _, request in cluster.sent(JoinGroupRequest) if request.member_id]
    return [decode_versioned(ConsumerProtocolSubscription, join.protocols[0].metadata) for join in joins]


@pytest.mark.parametrize("instance_id", [None, "a"])
def test_a_cooperative_member_keeps_its_partition_and_commits_it_in_the_new_generation(cluster, instance_id):
    events = Events()

    async def work(consumer):
        await values(consumer, 1)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        await asyncio.sleep(4)
        await consumer.commit()

    as_member(cluster, work, events, assignors=["cooperative-sticky"], group_instance_id=instance_id)
    assert [len(one.owned_partitions) for one in subscriptions(cluster)] == [0, 1]
    assert cluster.sent(OffsetCommitRequest)[0][1].generation_id_or_member_epoch == 2
    assert events.seen == [("assigned", [0]), ("revoked", [0])]


def test_a_cooperative_member_revokes_before_it_takes_other_partitions(cluster):
    def swap(broker, request):
        rows = [ConsumerProtocolAssignmentTopicPartition(topic=TOPIC, partitions=[min(cluster.group.joins - 1, 1)])]
        return SyncGroupResponse(assignment=encode_versioned(ConsumerProtocolAssignment(assigned_partitions=rows), 3))

    async def work(consumer):
        await values(consumer, 3)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        await consumer.next_record(4000)
        assert events.seen[:3] == [("assigned", [0]), ("revoked", [0]), ("assigned", [1])]

    events = Events()
    cluster.logs.append(ScriptedLog(leader=1))
    cluster.reply(ApiKey.SYNC_GROUP, swap, swap, swap)
    as_member(cluster, work, events, assignors=["cooperative-sticky"])


def test_a_member_that_was_removed_claims_no_generation(cluster):
    async def work(consumer):
        await values(consumer, 3)
        cluster.group.forget()
        await values(consumer, 1)

    as_member(cluster, work)
    assert subscriptions(cluster)[-1].generation_id == -1


def test_a_rebalance_that_overtakes_a_sync_is_joined_without_an_empty_assignment(cluster):
    events = Events()
    cluster.reply(ApiKey.SYNC_GROUP, lambda *_: SyncGroupResponse(error_code=RebalanceInProgress.code, assignment=b""))
    as_member(cluster, lambda consumer: values(consumer, 1), events)
    assert events.seen == [("assigned", [0]), ("revoked", [0])]


def test_a_member_waits_out_a_whole_rebalance_without_heartbeats_or_a_second_join(cluster):
    async def work(consumer):
        await values(consumer, 3)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        cluster.reply(ApiKey.JOIN_GROUP, silence)
        await consumer.next_record(4000)
        assert cluster.sent(JoinGroupRequest)[-1][1].rebalance_timeout_ms == 13_000
        cluster.requests.clear()
        await consumer.next_record(14_000)
        assert not cluster.sent(JoinGroupRequest) + cluster.sent(HeartbeatRequest)

    as_member(cluster, work, max_poll_interval_ms=10_000)


def test_a_rebalance_waits_for_the_listener_of_the_previous_one(cluster):
    class Slow(RebalanceListener):
        async def on_assigned(self, partitions):
            await asyncio.sleep(10 * len(partitions))
            joins.append(cluster.group.joins)

    joins = []
    cluster.reply(ApiKey.HEARTBEAT, rebalancing)
    as_member(cluster, lambda consumer: values(consumer, 1), Slow(), assignors=["cooperative-sticky"])
    assert joins[0] == 1


def test_an_unreadable_assignment_is_raised(cluster):
    cluster.reply(ApiKey.SYNC_GROUP, lambda *_: SyncGroupResponse(assignment=b"\xff"))
    with pytest.raises(InconsistentGroupProtocol, match="assignment cannot be read"):
        as_member(cluster, lambda consumer: values(consumer, 1))


def test_a_former_leader_leaves_the_watch_over_topics_to_its_successor(cluster):
    def follow(broker, request):
        response = broker.usual(request)
        response.leader = "other"
        cluster.reply(ApiKey.SYNC_GROUP, lambda *_: SyncGroupResponse(assignment=b""))
        return response

    async def work(consumer):
        await values(consumer, 3)
        cluster.reply(ApiKey.HEARTBEAT, rebalancing)
        cluster.reply(ApiKey.JOIN_GROUP, follow)
        await consumer.next_record(5000)
        cluster.logs.append(ScriptedLog(leader=1))
        await consumer._cluster.refresh()
        await consumer.next_record(10_000)

    as_member(cluster, work)
    assert cluster.group.joins == 2


def test_a_restarted_static_leader_looks_for_orphans_until_a_stable_group_has_none(cluster, monkeypatch):
    rows = [ConsumerProtocolAssignmentTopicPartition(topic=TOPIC, partitions=[0])]
    assignment = encode_versioned(ConsumerProtocolAssignment(assigned_partitions=rows), 3)
    subscription = encode_versioned(ConsumerProtocolSubscription(topics=[TOPIC]), 3)
    member = DescribedGroupMember(member_assignment=assignment, member_metadata=subscription)

    def resume(broker, request):
        response = broker.usual(request)
        response.skip_assignment = True
        return response

    def described(state, *members):
        return lambda *_: DescribeGroupsResponse(groups=[DescribedGroup(group_state=state, members=[*members])])

    async def work(consumer):
        await values(consumer, 3)
        await consumer.next_record(20_000)

    monkeypatch.setattr(GroupBroker, "served", (*GroupBroker.served, ApiKey.DESCRIBE_GROUPS))
    cluster.reply(ApiKey.JOIN_GROUP, resume, resume)
    cluster.reply(ApiKey.SYNC_GROUP, lambda *_: SyncGroupResponse(assignment=assignment))
    cluster.reply(ApiKey.DESCRIBE_GROUPS, described("CompletingRebalance"), *[described("Stable", member)] * 9)
    as_member(cluster, work, group_instance_id="a")
    assert (cluster.group.joins, len(cluster.sent(DescribeGroupsRequest))) == (1, 2)


@pytest.mark.parametrize("response", [JoinGroupResponse, HeartbeatResponse])
def test_an_outage_is_forgotten_at_the_first_success(cluster, response):
    async def work(consumer):
        while cluster.scripts[key]:
            await asyncio.sleep(0.1)
        await asyncio.sleep(1.5)
        core_of(consumer).group.raise_outage()

    key = ApiKey.JOIN_GROUP if response is JoinGroupResponse else ApiKey.HEARTBEAT
    cluster.reply(key, *[lambda *_: response(error_code=CoordinatorLoadInProgress.code)] * 80)
    as_member(cluster, work)


def test_a_stable_member_stops_refreshing_the_metadata(cluster):
    async def work(consumer):
        await values(consumer, 1)
        cluster.requests.clear()
        await asyncio.sleep(70)
        assert not cluster.sent(MetadataRequest)

    as_member(cluster, work)


def test_a_pattern_starts_a_rebalance_only_when_another_public_topic_matches(cluster):
    def with_topic(name, *, is_internal):
        def respond(broker, request):
            response = broker.usual(request)
            if request.topics is None:
                row = MetadataResponseTopic(name=name, topic_id=b"x" * 16, is_internal=is_internal, partitions=[])
                response.topics.append(row)
            return response

        cluster.scripts[ApiKey.METADATA].clear()
        cluster.reply(ApiKey.METADATA, *[respond] * 100)

    async def work():
        async with Consumer(
            BOOTSTRAP,
            group="g",
            enable_auto_commit=True,
            auto_offset_reset="latest",
            cluster=settings(metadata_max_age_ms=2000),
        ) as consumer:
            await consumer.subscribe(pattern=".*")
            with_topic("internal", is_internal=True)
            await consumer.next_record(5000)
            with_topic("new", is_internal=False)
            await consumer.next_record(5000)

    cluster.run(work)
    assert [one.topics for one in subscriptions(cluster)] == [[TOPIC], ["new", TOPIC]]


# ---- the consumer protocol


def heartbeats(cluster):
    return [request for _, request in cluster.sent(ConsumerGroupHeartbeatRequest)]


def assigning(*partitions):
    def respond(broker, request):
        response = broker.usual(request)
        rows = [TopicPartitions(topic_id=TOPIC_ID, partitions=list(partitions))]
        response.assignment = Assignment(topic_partitions=rows)
        return response

    return respond


@pytest.mark.parametrize(("instance_id", "idle_seconds", "epoch"), [(None, 0, -1), ("a", 0, -2), ("a", 20, -1)])
def test_only_a_static_member_that_closes_keeps_its_partitions(cluster, instance_id, idle_seconds, epoch):
    async def work(consumer):
        await values(consumer, 1)
        await asyncio.sleep(idle_seconds)

    as_member(cluster, work, group_protocol="consumer", group_instance_id=instance_id, max_poll_interval_ms=10_000)
    assert heartbeats(cluster)[-1].member_epoch == epoch


def test_a_heartbeat_has_only_what_the_coordinator_may_not_know(cluster):
    async def work(consumer):
        await consumer.subscribe(pattern="t.*")
        await values(consumer, 1)
        await asyncio.sleep(1)
        join, acknowledgement = heartbeats(cluster)
        assert (join.server_assignor, join.subscribed_topic_regex) == ("range", "t.*")
        assert acknowledgement.topic_partitions[0].partitions == [0]
        cluster.requests.clear()
        cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, hang_up, assigning(0))
        await asyncio.sleep(10)
        fields = [(one.subscribed_topic_regex, bool(one.topic_partitions)) for one in heartbeats(cluster)]
        assert fields == [(None, False), ("t.*", True), (None, True), (None, False)]

    as_member(cluster, work, group_protocol="consumer", group_remote_assignor="range")


def test_a_member_takes_the_id_that_an_early_coordinator_gives_it(cluster):
    def name_it(broker, request):
        response = broker.usual(request)
        response.member_id = "given"
        return response

    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, name_it)
    as_member(cluster, lambda consumer: values(consumer, 1), group_protocol="consumer")
    assert heartbeats(cluster)[-1].member_id == "given"


def test_an_empty_assignment_is_announced_once_in_each_membership(cluster):
    events = Events()

    async def work(consumer):
        cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, *[assigning()] * 20)
        await consumer.next_record(10_000)
        cluster.group.forget()
        await consumer.next_record(10_000)

    as_member(cluster, work, events, group_protocol="consumer")
    assert events.seen == [("assigned", []), ("assigned", [])]


def test_a_repeated_assignment_does_not_interrupt_a_slow_lookup_of_its_offsets(cluster):
    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, *[assigning(0)] * 20)
    cluster.reply(ApiKey.OFFSET_FETCH, *[silence] * 20)
    as_member(cluster, lambda consumer: consumer.next_record(10_000), group_protocol="consumer")
    assert len(heartbeats(cluster)) > 3
    assert len(cluster.sent(OffsetFetchRequest)) == 1


def test_a_member_revokes_before_it_takes_other_partitions(cluster):
    async def work(consumer):
        await values(consumer, 3)
        await consumer.next_record(4000)
        assert events.seen == [("assigned", [0]), ("revoked", [0]), ("assigned", [1])]

    events = Events()
    cluster.logs.append(ScriptedLog(leader=1))
    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, assigning(0), assigning(0), assigning(1))
    as_member(cluster, work, events, group_protocol="consumer")


@pytest.mark.parametrize("withdrawn", [(), (0, 1)], ids=["revocation", "assignment"])
def test_a_poll_right_after_a_newer_assignment_does_not_apply_the_earlier_one(cluster, withdrawn):
    async def work(consumer):
        await values(consumer, 3)
        await asyncio.sleep(1)
        cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, assigning(*withdrawn), assigning(0))
        await asyncio.sleep(3)
        await core_of(consumer).group.membership._has_new_target.wait()
        await consumer.next_record(1000)
        assert events.seen == [("assigned", [0])]

    events = Events()
    cluster.logs.append(ScriptedLog(leader=1))
    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, assigning(0))
    as_member(cluster, work, events, group_protocol="consumer")


def test_an_assignment_that_preceded_a_removal_is_not_applied_after_it(cluster):
    def loading(broker, request):
        return ConsumerGroupHeartbeatResponse(error_code=CoordinatorLoadInProgress.code)

    class Slow(Events):
        async def on_assigned(self, partitions):
            await super().on_assigned(partitions)
            await asyncio.sleep(10)

    def forget(broker, request):
        cluster.group.forget()
        return broker.usual(request)

    events = Slow()
    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, assigning(0), assigning(), forget, *[loading] * 100)
    cluster.logs[0].batches.clear()
    as_member(cluster, lambda consumer: consumer.next_record(30_000), events, group_protocol="consumer")
    assert events.seen == [("assigned", [0]), ("lost", [0])]


def test_a_topic_that_the_metadata_lacks_at_first_is_assigned_once_it_appears(cluster):
    def without_topics(broker, request):
        response = broker.usual(request)
        response.topics = []
        return response

    async def work(consumer):
        assert await consumer.next_record(10_000) is None
        assert cluster.scripts[ApiKey.METADATA], "the member waits between its lookups"
        cluster.scripts[ApiKey.METADATA].clear()
        assert (await consumer.next_record(4000)).value == b"a"

    cluster.reply(ApiKey.METADATA, *[without_topics] * 50)
    as_member(cluster, work, group_protocol="consumer")


def test_joining_a_group_of_another_type_raises_the_coordinators_error(cluster):
    refusal = ConsumerGroupHeartbeatResponse(error_code=GroupIdNotFound.code, error_message="It is a share group.")
    cluster.reply(ApiKey.CONSUMER_GROUP_HEARTBEAT, lambda *_: refusal)
    with pytest.raises(GroupIdNotFound, match=r"share group\.$"):
        as_member(cluster, lambda consumer: values(consumer, 1), group_protocol="consumer")


# ---- the gate


def test_the_error_of_a_change_goes_to_its_submitter(cluster):
    async def fail():
        raise ZeroDivisionError

    async def work():
        gate = PollGate(lambda: None, 10_000)
        done = gate.submit(fail)
        await gate.pass_by()
        assert isinstance(done.exception(), ZeroDivisionError)

    cluster.run(work)


def test_two_polls_run_the_changes_one_after_the_other(cluster):
    async def work():
        gate, began = PollGate(lambda: None, 10_000), now()
        first, second = (gate.submit(lambda: asyncio.sleep(1)) for _ in range(2))
        asyncio.get_running_loop().call_later(0.5, first.cancel)  # too late to withdraw it
        await asyncio.gather(gate.pass_by(), gate.pass_by())
        assert (second.done(), now() - began) == (True, 2)

    cluster.run(work)


def test_a_cleared_gate_runs_no_earlier_change(cluster):
    async def work():
        gate = PollGate(lambda: None, 10_000)
        withdrawn = gate.submit(lambda: asyncio.sleep(0))
        gate.clear()
        assert not gate.is_wanted
        later = gate.submit(lambda: asyncio.sleep(0))
        await gate.pass_by()
        assert (withdrawn.done(), later.done()) == (False, True)

    cluster.run(work)


@pytest.mark.parametrize("activity", ["poll", "change"])
def test_the_poll_interval_begins_after_a_long_poll_or_change(cluster, activity):
    async def work():
        gate, began = PollGate(lambda: None, 10_000), now()
        overdue = asyncio.create_task(gate.wait_overdue())
        gate.waiting = int(activity == "poll")
        if activity == "change":
            gate.submit(lambda: asyncio.sleep(30.5))
        await asyncio.gather(gate.pass_by(), asyncio.sleep(30.5))
        gate.waiting = 0
        await overdue
        assert now() - began == pytest.approx(41.5, abs=1)

    cluster.run(work)
