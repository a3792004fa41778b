"""Joining, syncing and leaving: when a generation begins, who is in it, and the responses to its members."""

import pytest

from ottla.common.protocol.internal.group_records import GroupMetadataValue
from ottla.errors import (
    FencedInstanceId,
    GroupMaxSizeReached,
    IllegalGeneration,
    InconsistentGroupProtocol,
    InvalidGroupId,
    InvalidSessionTimeout,
    KafkaError,
    KafkaStorageError,
    MemberIdRequired,
    NotCoordinator,
    RebalanceInProgress,
    UnknownMemberId,
)
from tests.server.broker.groups.harness import GroupHarness, Member, subscription


@pytest.fixture
def harness() -> GroupHarness:
    return GroupHarness()


def error_of(response: object) -> type[KafkaError] | None:
    error = response if isinstance(response, KafkaError) else getattr(response, "error", None)
    return type(error) if isinstance(error, KafkaError) else None


# -- the first generation ---------------------------------------------------------------------------------------------


def test_a_new_member_gets_member_id_required_and_joins_with_that_id(harness: GroupHarness) -> None:
    member = harness.member(must_know_member_id=True).join()
    assert (error_of(member.joined), member.member_id) == (MemberIdRequired, "client-uuid1")
    assert harness.states() == {"g": "Empty"}

    member.join()
    harness.advance(0)

    assert (member.joined.error, member.joined.generation_id, member.joined.leader) == (None, 1, "client-uuid1")
    assert [one.member_id for one in member.joined.members] == ["client-uuid1"]
    assert harness.states() == {"g": "CompletingRebalance"}


def test_static_members_are_named_after_their_instance_and_join_at_once(harness: GroupHarness) -> None:
    member = harness.member(instance_id="i1", must_know_member_id=True).join()
    harness.advance(0)
    assert (member.joined.error, member.member_id) == (None, "i1-uuid1")


def test_only_the_leaders_join_response_lists_the_members(harness: GroupHarness) -> None:
    leader = harness.member(protocols=[("range", b"of the leader")]).join()
    follower = harness.member(protocols=[("range", b"of the follower")], instance_id="i").join()
    harness.advance(0)

    assert [tuple(one) for one in leader.joined.members] == [
        (leader.member_id, None, b"of the leader"),
        (follower.member_id, "i", b"of the follower"),
    ]
    assert (follower.joined.members, follower.joined.leader) == ((), leader.member_id)
    assert {one.joined.protocol_name for one in (leader, follower)} == {"range"}


def test_each_new_member_extends_the_initial_delay_up_to_the_rebalance_timeout(harness: GroupHarness) -> None:
    """group.initial.rebalance.delay.ms again after each newcomer, no longer than the rebalance timeout in all."""
    harness = GroupHarness(group_initial_rebalance_delay_ms="3000")
    first = harness.member(rebalance_timeout_ms=8_000).join()
    harness.advance(2.9)
    second = harness.member(rebalance_timeout_ms=8_000).join()
    harness.advance(0.1)
    assert not first.joins
    harness.advance(2.9)
    third = harness.member(rebalance_timeout_ms=8_000).join()
    harness.advance(0.1)
    assert not first.joins
    harness.advance(2)  # 8 seconds in all

    assert [len(one.joins) for one in (first, second, third)] == [1, 1, 1]
    assert harness.group().generation_id == 1


def test_the_first_rebalance_completes_after_the_initial_delay() -> None:
    harness = GroupHarness(group_initial_rebalance_delay_ms="3000")
    member = harness.member().join()
    harness.advance(2.9)
    assert not member.joins
    harness.advance(0.1)
    assert member.joined.error is None


# -- who is let in ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("said", "error"),
    [
        ({"group_id": ""}, InvalidGroupId),
        ({"session_timeout_ms": 999}, InvalidSessionTimeout),
        ({"session_timeout_ms": 1_800_001}, InvalidSessionTimeout),
        ({"member_id": "nobody"}, UnknownMemberId),
    ],
)
def test_an_invalid_join_creates_no_group(
    harness: GroupHarness, said: dict[str, object], error: type[KafkaError]
) -> None:
    member = harness.member(**said).join()
    assert error_of(member.joined) is error
    assert (harness.states(), harness.store.records()) == ({}, [])


@pytest.mark.parametrize("said", [{"protocols": []}, {"protocol_type": ""}])
def test_a_join_without_protocols_is_rejected_and_leaves_an_empty_group(
    harness: GroupHarness, said: dict[str, object]
) -> None:
    """As on Kafka, where it is cleared away with the next check of offsets."""
    assert error_of(harness.member(**said).join().joined) is InconsistentGroupProtocol
    assert harness.states() == {"g": "Empty"}
    harness.advance(600)
    assert harness.states() == {}


def test_a_join_with_an_unknown_member_id_is_rejected(harness: GroupHarness) -> None:
    harness.stable_group(1)
    assert error_of(harness.member(member_id="nobody").join().joined) is UnknownMemberId


@pytest.mark.parametrize(
    "said", [{"protocols": [("roundrobin", b"")]}, {"protocol_type": "connect"}, {"protocols": []}]
)
def test_members_have_a_protocol_in_common(harness: GroupHarness, said: dict[str, object]) -> None:
    harness.stable_group(2)
    assert error_of(harness.member(**said).join().joined) is InconsistentGroupProtocol
    assert harness.states() == {"g": "Stable"}


def test_a_join_to_a_full_group_gets_group_max_size_reached(harness: GroupHarness) -> None:
    harness = GroupHarness(group_max_size="2")
    harness.stable_group(2)
    late = harness.member().join()
    assert (error_of(late.joined), late.joined.member_id) == (GroupMaxSizeReached, "")
    assert harness.states() == {"g": "Stable"}


def test_in_a_rebalance_of_a_full_group_those_that_rejoin_first_stay(harness: GroupHarness) -> None:
    harness = GroupHarness(group_max_size="2")
    members = [harness.member().join() for _ in range(3)]
    harness.advance(0)
    assert [error_of(one.joined) for one in members] == [None, None, GroupMaxSizeReached]


# -- rebalances -------------------------------------------------------------------------------------------------------


def test_a_second_member_causes_exactly_one_new_generation(harness: GroupHarness) -> None:
    (first,) = harness.stable_group(1)
    second = harness.member().join()
    assert error_of(first.heartbeat()) is RebalanceInProgress
    assert not second.joins

    first.join()

    assert [one.joined.generation_id for one in (first, second)] == [2, 2]
    second.sync()
    first.sync()
    assert [one.syncs[-1].assignment for one in (first, second)] == [
        first.member_id.encode(),
        second.member_id.encode(),
    ]
    assert [one.heartbeat() for one in (first, second)] == [None, None]


def test_a_member_that_misses_the_rebalance_timeout_is_removed(harness: GroupHarness) -> None:
    quick, slow = harness.stable_group(2, rebalance_timeout_ms=5_000, session_timeout_ms=60_000)
    newcomer = harness.member().join()
    quick.join()
    harness.advance(59.9)
    assert not newcomer.joins  # the newcomer lets everybody take 60 seconds
    slow.heartbeat()
    harness.advance(0.1)

    assert [one.joined.generation_id for one in (quick, newcomer)] == [2, 2]
    assert error_of(slow.heartbeat()) is UnknownMemberId
    assert len(harness.group().members) == 2


def test_a_follower_becomes_leader_if_the_leader_does_not_rejoin(harness: GroupHarness) -> None:
    leader, follower = harness.stable_group(2, rebalance_timeout_ms=5_000)
    harness.member(rebalance_timeout_ms=5_000).join()
    follower.join()
    harness.pass_time(5, leader)
    assert follower.is_leader
    assert len(follower.joined.members) == 2


def test_static_members_that_do_not_rejoin_are_in_the_next_generation_all_the_same(harness: GroupHarness) -> None:
    (static,) = harness.stable_group(1, instance_id="i", rebalance_timeout_ms=5_000, session_timeout_ms=20_000)
    newcomer = harness.member(rebalance_timeout_ms=5_000).join()
    harness.advance(5)
    assert newcomer.joined.generation_id == 2
    assert set(harness.group().members) == {static.member_id, newcomer.member_id}
    assert newcomer.is_leader
    newcomer.sync(**{static.member_id: b"as before"})
    static.join().sync()
    assert static.syncs[-1].assignment == b"as before"


def test_a_group_of_silent_static_members_waits_for_one_of_them(harness: GroupHarness) -> None:
    first, second = (harness.member(instance_id=i, rebalance_timeout_ms=2_000, session_timeout_ms=30_000) for i in "ab")
    first.join()
    second.join()
    harness.advance(0)
    first.sync()
    second.sync()
    first.leave()  # a rebalance that nobody takes part in
    harness.advance(2)
    assert harness.states() == {"g": "PreparingRebalance"}
    second.join()
    assert (second.joined.error, second.joined.generation_id) == (None, 2)


def test_a_follower_that_rejoins_unchanged_gets_the_current_generation(harness: GroupHarness) -> None:
    leader, follower = harness.stable_group(2)
    follower.join()
    assert (follower.joined.generation_id, follower.joined.members) == (1, ())
    assert harness.states() == {"g": "Stable"}
    leader.join()  # leaders rejoin to have partitions assigned again
    assert harness.states() == {"g": "PreparingRebalance"}


def test_a_follower_that_rejoins_with_a_new_subscription_starts_a_rebalance(harness: GroupHarness) -> None:
    _, follower = harness.stable_group(2)
    follower.protocols = [("range", subscription("other"))]
    follower.join()
    assert harness.states() == {"g": "PreparingRebalance"}


def test_a_retried_join_gets_the_same_response_before_the_sync(harness: GroupHarness) -> None:
    leader, follower = harness.member().join(), harness.member().join()
    harness.advance(0)
    for member in (leader, follower):
        first = member.joined
        member.join()
        assert member.joined == first
    assert harness.states() == {"g": "CompletingRebalance"}


def test_a_second_join_ends_the_waiting_one_with_rebalance_in_progress(harness: GroupHarness) -> None:
    first, _ = harness.stable_group(2)
    first.join()
    first.join()
    assert [error_of(response) for response in first.joins[1:]] == [RebalanceInProgress]


def test_the_generation_keeps_rising_after_the_group_was_empty(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    member.leave()
    assert harness.states() == {"g": "Empty"}
    again = harness.member(protocol_type="connect", protocols=[("sessioned", b"")]).join()
    harness.advance(0)
    assert (again.joined.generation_id, again.joined.protocol_type) == (3, "connect")


# -- SyncGroup --------------------------------------------------------------------------------------------------------


def test_followers_wait_for_the_leaders_assignment(harness: GroupHarness) -> None:
    leader, follower = harness.member().join(), harness.member().join()
    harness.advance(0)
    follower.sync()
    assert not follower.syncs
    leader.sync(**{follower.member_id: b"for the follower"})
    assert follower.syncs[0].assignment == b"for the follower"
    assert leader.syncs[0].assignment == b""
    assert follower.sync().syncs[1] == follower.syncs[0]


def test_a_sync_is_validated_against_member_state_and_generation(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    stranger = harness.member(member_id="nobody")
    stranger.joins = member.joins
    assert error_of(stranger.sync().syncs[0]) is UnknownMemberId
    harness.member().join()
    assert error_of(member.sync().syncs[-1]) is RebalanceInProgress
    member.join()
    member.joins.append(member.joins[0])
    assert error_of(member.sync().syncs[-1]) is IllegalGeneration


def test_sync_responses_wait_until_the_assignment_is_durable(harness: GroupHarness) -> None:
    harness.store.is_slow = True
    leader, follower = harness.member().join(), harness.member().join()
    harness.advance(0)
    follower.sync()
    leader.sync()
    late = Member(harness, member_id=follower.member_id, joins=follower.joins).sync()
    assert not (leader.syncs or follower.syncs or late.syncs)
    harness.store.settle()
    assert [one.syncs[0].error for one in (leader, follower, late)] == [None, None, None]


def test_a_failed_flush_of_the_assignment_gives_not_coordinator(harness: GroupHarness) -> None:
    leader = harness.member().join()
    harness.advance(0)
    harness.store.is_slow = True
    leader.sync()
    harness.store.settle(KafkaStorageError())
    assert error_of(leader.syncs[0]) is NotCoordinator


def test_a_failed_append_of_the_assignment_starts_a_rebalance(harness: GroupHarness) -> None:
    leader = harness.member().join()
    harness.advance(0)
    harness.store.failure = KafkaStorageError()
    leader.sync()
    assert error_of(leader.syncs[0]) is NotCoordinator
    assert harness.states() == {"g": "PreparingRebalance"}


def test_members_that_never_sync_are_removed_after_the_rebalance_timeout(harness: GroupHarness) -> None:
    """The time for that is the rebalance timeout (KAFKA-13790 and others: groups stuck in CompletingRebalance)."""
    leader = harness.member(rebalance_timeout_ms=5_000).join()
    silent = harness.member(rebalance_timeout_ms=5_000).join()
    harness.advance(0)
    leader.sync()
    harness.pass_time(5, silent, leader)
    assert set(harness.group().members) == {leader.member_id}
    assert error_of(silent.heartbeat()) is UnknownMemberId
    assert error_of(leader.heartbeat()) is RebalanceInProgress


# -- LeaveGroup -------------------------------------------------------------------------------------------------------


def test_the_others_rebalance_when_a_member_leaves(harness: GroupHarness) -> None:
    first, second = harness.stable_group(2)
    assert second.leave() is None
    assert error_of(first.heartbeat()) is RebalanceInProgress
    first.join()
    assert first.joined.generation_id == 2
    assert error_of(second.leave()) is UnknownMemberId


def test_the_last_to_leave_empties_the_group(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    harness.advance(2)
    member.leave()
    group = harness.group()
    assert (group.state_name, group.generation_id, group.protocol_type) == ("Empty", 2, "consumer")
    value = harness.store.records()[-1].value
    assert isinstance(value, GroupMetadataValue)
    assert (value.members, value.current_state_timestamp) == ([], harness.clock.wall_ms())
    assert harness.restart().states() == {"g": "Empty"}


def test_leaving_ends_a_waiting_join_with_unknown_member_id(harness: GroupHarness) -> None:
    _, second = harness.stable_group(2)
    second.protocols = [("range", subscription("other"))]
    second.join()
    second.leave()
    assert (error_of(second.joined), second.joined.member_id) == (UnknownMemberId, "")


def test_a_pending_member_can_leave(harness: GroupHarness) -> None:
    member = harness.member(must_know_member_id=True).join()
    assert member.leave() is None
    assert error_of(member.join().joined) is UnknownMemberId


def test_a_leave_response_waits_until_the_empty_group_is_durable(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    harness.store.is_slow = True
    with pytest.raises(IndexError):
        member.leave()
    harness.store.settle()


# -- static members ---------------------------------------------------------------------------------------------------


def test_a_restarted_static_member_keeps_its_assignment_and_fences_its_old_id(harness: GroupHarness) -> None:
    leader, static = harness.stable_group(1)[0], harness.member(instance_id="i")
    static.join()
    leader.join()
    leader.sync()
    static.sync()
    old_id, assignment = static.member_id, static.syncs[-1].assignment
    static.member_id = ""
    static.join()

    assert (static.joined.error, static.joined.generation_id) == (None, 2)
    assert static.member_id != old_id
    assert static.sync().syncs[-1].assignment == assignment
    assert leader.heartbeat() is None
    old = harness.member(instance_id="i", member_id=old_id, joins=static.joins)
    assert error_of(old.heartbeat()) is FencedInstanceId
    assert error_of(old.sync().syncs[-1]) is FencedInstanceId
    assert error_of(old.join().joined) is FencedInstanceId
    assert error_of(old.leave()) is FencedInstanceId


@pytest.mark.parametrize("can_skip_assignment", [True, False])
def test_a_restarted_static_leader_skips_the_assignment(harness: GroupHarness, can_skip_assignment: bool) -> None:
    (leader,) = harness.stable_group(1, instance_id="i", can_skip_assignment=can_skip_assignment)
    old_id, leader.member_id = leader.member_id, ""
    leader.join()
    assert leader.joined.skip_assignment is can_skip_assignment
    assert leader.joined.leader == (leader.member_id if can_skip_assignment else old_id)
    assert bool(leader.joined.members) is can_skip_assignment


def test_a_static_member_that_restarts_before_the_sync_starts_a_rebalance(harness: GroupHarness) -> None:
    other, static = harness.member().join(), harness.member(instance_id="i").join()
    harness.advance(0)
    old = Member(harness, instance_id="i", member_id=static.member_id, joins=list(static.joins)).sync()
    static.member_id = ""
    static.join()  # the leader knows the old id
    assert error_of(old.syncs[0]) is FencedInstanceId
    assert harness.states() == {"g": "PreparingRebalance"}
    other.join()
    assert static.joined.generation_id == 2


def test_a_duplicate_instance_id_fences_the_waiting_join(harness: GroupHarness) -> None:
    first = harness.member(instance_id="i").join()
    second = harness.member(instance_id="i").join()
    assert (error_of(first.joined), first.joined.member_id) == (FencedInstanceId, "i-uuid1")
    harness.advance(0)
    assert second.joined.error is None
    assert len(harness.group().members) == 1


def test_a_static_member_that_changes_the_chosen_protocol_starts_a_rebalance(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1, instance_id="i", protocols=[("a", b""), ("b", b"")])
    member.member_id = ""
    member.protocols = [("b", b"")]
    member.join()
    assert member.joined.protocol_name == "b"
    assert member.joined.generation_id == 2


def test_an_administrator_removes_a_static_member_by_its_instance(harness: GroupHarness) -> None:
    harness.stable_group(1, instance_id="i")
    assert harness.member(instance_id="i").leave() is None
    assert error_of(harness.member(instance_id="i").leave()) is UnknownMemberId
    assert harness.states() == {"g": "Empty"}


def test_a_returning_static_member_is_remembered_over_a_restart(harness: GroupHarness) -> None:
    """KAFKA-10284: who came last is stored at once, not with the next rebalance."""
    (member,) = harness.stable_group(1, instance_id="i")
    old_id, member.member_id = member.member_id, ""
    member.join()
    member.harness = harness.restart()
    assert member.heartbeat() is None
    old = Member(member.harness, instance_id="i", member_id=old_id, joins=member.joins)
    assert error_of(old.heartbeat()) is FencedInstanceId


# -- sessions ---------------------------------------------------------------------------------------------------------


def test_a_member_is_removed_after_its_session_timeout(harness: GroupHarness) -> None:
    beating, silent = harness.stable_group(2, session_timeout_ms=6_000)
    harness.pass_time(5, beating)
    assert len(harness.group().members) == 2
    harness.pass_time(1, beating)
    assert set(harness.group().members) == {beating.member_id}
    assert error_of(silent.heartbeat()) is UnknownMemberId


def test_the_last_silent_member_leaves_the_group_empty(harness: GroupHarness) -> None:
    harness.stable_group(1, session_timeout_ms=6_000)
    harness.advance(6)
    assert harness.states() == {"g": "Empty"}
    assert len(harness.timers) == harness.coordinator.shards.partition_count  # the check of offsets


def test_a_session_does_not_expire_while_its_join_waits(harness: GroupHarness) -> None:
    first, second = harness.stable_group(2, session_timeout_ms=6_000, rebalance_timeout_ms=60_000)
    first.join()
    harness.pass_time(30, second)
    assert first.member_id in harness.group().members
    second.join()
    second.sync()
    harness.pass_time(5, second)
    assert first.heartbeat() is None


def test_a_new_members_join_times_out_after_five_minutes(harness: GroupHarness) -> None:
    """It cannot send heartbeats and may be gone; it would hold up rebalances for ever (KAFKA-7610)."""
    (member,) = harness.stable_group(1, rebalance_timeout_ms=3_600_000)
    ghost = harness.member(session_timeout_ms=1000, rebalance_timeout_ms=3_600_000).join()
    harness.pass_time(299, member)
    assert not ghost.joins
    harness.pass_time(1, member)
    assert error_of(ghost.joined) is UnknownMemberId
    assert len(harness.group().members) == 1


def test_a_pending_member_id_expires_after_the_session_timeout(harness: GroupHarness) -> None:
    harness.stable_group(1)
    pending = harness.member(must_know_member_id=True, session_timeout_ms=6_000).join()
    harness.advance(6)
    assert error_of(pending.join().joined) is UnknownMemberId


@pytest.mark.parametrize("returns", [True, False])
def test_a_new_group_does_not_expire_while_a_member_id_is_pending(harness: GroupHarness, returns: bool) -> None:
    harness.advance(599)  # a second before the check for expired offsets
    pending = harness.member(must_know_member_id=True).join()
    harness.advance(2)
    assert harness.states() == {"g": "Empty"}
    if returns:
        pending.join()
        harness.advance(0)
        assert (error_of(pending.joined), pending.joined.generation_id) == (None, 1)
    else:
        harness.advance(600)
        assert harness.states() == {}


def test_a_rebalance_waits_for_ids_that_were_given_out(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1, session_timeout_ms=60_000)
    pending = harness.member(must_know_member_id=True, session_timeout_ms=6_000).join()
    member.join()
    assert len(member.joins) == 1
    harness.advance(6)
    assert member.joined.generation_id == 2
    assert error_of(pending.join().joined) is UnknownMemberId


def test_commits_keep_a_session_alive(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1, session_timeout_ms=6_000)
    for _ in range(4):
        harness.advance(5)
        assert harness.commit(("t", 0, 1), claim=member.claim) == [None]
    assert harness.states() == {"g": "Stable"}


def test_a_broker_stall_expires_no_session(harness: GroupHarness) -> None:
    members = harness.stable_group(3, session_timeout_ms=6_000)
    harness.advance(60, lag_seconds=54)
    assert [member.heartbeat() for member in members] == [None, None, None]
    assert harness.states() == {"g": "Stable"}


def test_after_a_restart_members_have_a_new_session(harness: GroupHarness) -> None:
    beating, silent = harness.stable_group(2, session_timeout_ms=6_000)
    harness.advance(5)
    restarted = harness.restart()
    beating.harness = silent.harness = restarted
    assert restarted.states() == {"g": "Stable"}
    restarted.pass_time(5, beating)
    assert len(restarted.group().members) == 2
    restarted.pass_time(1, beating)
    assert set(restarted.group().members) == {beating.member_id}


def test_after_a_restart_a_group_above_the_allowed_size_rebalances(harness: GroupHarness) -> None:
    harness.stable_group(3)
    assert harness.restart(group_max_size="2").states() == {"g": "PreparingRebalance"}


def test_a_member_that_rejoins_too_late_for_a_lowered_size_limit_is_removed(harness: GroupHarness) -> None:
    members = harness.stable_group(3)
    smaller = harness.restart(group_max_size="2")
    for member in members:
        member.harness = smaller
        member.join()
    assert error_of(members[2].joined) is GroupMaxSizeReached
    assert set(smaller.group().members) == {member.member_id for member in members[:2]}


# -- where there is no coordinator ------------------------------------------------------------------------------------


def test_unloading_the_shards_gives_not_coordinator(harness: GroupHarness) -> None:
    waiting = harness.stable_group(2)[0].join()
    harness.coordinator.shards.close()
    assert error_of(waiting.joined) is NotCoordinator
    assert error_of(waiting.heartbeat()) is NotCoordinator
    assert error_of(harness.member().join().joined) is NotCoordinator
    assert len(harness.timers) == 0
