"""Consumer groups of the new protocol (KIP-848): joining, epochs, reconciliation, static members, time, restarts."""

import random

import pytest

from ottla.errors import (
    FencedInstanceId,
    FencedMemberEpoch,
    GroupIdNotFound,
    GroupMaxSizeReached,
    InvalidRegularExpression,
    InvalidRequest,
    KafkaError,
    NonEmptyGroup,
    StaleMemberEpoch,
    UnknownMemberId,
    UnreleasedInstanceId,
    UnsupportedAssignor,
    UnsupportedVersion,
)
from ottla.model import TopicPartition
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.modern.member import MemberState
from ottla.server.broker.groups.modern.ownership import GroupState
from ottla.server.broker.groups.offsets import OffsetToCommit
from tests.server.broker.groups.consumer_harness import Consumer, ConsumerHarness, owners
from tests.support.turns import start


@pytest.fixture
def harness() -> ConsumerHarness:
    made = ConsumerHarness()
    made.topic("t", 4)
    return made


def pair(harness: ConsumerHarness) -> tuple[Consumer, Consumer]:
    """Two members that share topic t."""
    first = harness.consumer("a", "t").join()
    second = harness.consumer("b", "t").join()
    harness.beat(first, second)
    assert owners([first, second], "t") == {0: "a", 1: "a", 2: "b", 3: "b"}
    return first, second


# -- joining ----------------------------------------------------------------------------------------------------------


def test_the_first_member_gets_everything_in_epoch_two(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()

    assert member.response.member_epoch == 2
    assert member.response.heartbeat_interval_ms == 5000
    assert member.reads("t") == [0, 1, 2, 3]
    assert harness.consumer_group().state is GroupState.STABLE


def test_a_second_member_gets_partitions_only_after_the_first_revokes_them(harness: ConsumerHarness) -> None:
    first = harness.consumer("a", "t").join()
    second = harness.consumer("b", "t").join()
    assert second.response.assigned == set()

    first.send(owned=first.owned)
    assert (first.epoch, first.reads("t")) == (2, [0, 1])
    assert second.beat().reads("t") == []
    first.beat()
    assert first.epoch == 3
    second.beat()

    assert second.reads("t") == [2, 3]
    assert harness.consumer_group().state is GroupState.STABLE


def test_a_joining_heartbeat_needs_all_fields_and_no_owned_partitions(harness: ConsumerHarness) -> None:
    """B74: partitions that are owned already, or a missing list of them, are refused."""
    complete = {"rebalance_timeout_ms": 1000, "subscribed_topics": ["t"], "owned": frozenset[object]()}
    for lacking in complete:
        said = {**complete, lacking: None}
        assert isinstance(harness.consumer("a").send(**said).error, InvalidRequest), lacking
    owner = harness.consumer("x", "t").join()
    assert isinstance(harness.consumer("a").send(**{**complete, "owned": owner.owned}).error, InvalidRequest)
    assert harness.consumer("a").send(**complete).response.member_epoch == 3


@pytest.mark.parametrize(
    "said",
    [
        {"group_id": " "},
        {"member_id": ""},
        {"instance_id": ""},
        {"rack_id": " "},
        {"member_epoch": -3},
        {"member_epoch": -2},
        {"member_epoch": 5, "member_id": ""},
    ],
)
def test_malformed_heartbeats_get_invalid_request(harness: ConsumerHarness, said: dict[str, object]) -> None:
    assert isinstance(harness.consumer("a", "t").send(**said).error, InvalidRequest)


def test_a_member_without_its_own_id_is_assigned_one(harness: ConsumerHarness) -> None:
    member = harness.consumer("", "t", brings_own_id=False).join()

    assert member.member_id == "AAAAAAAAAAAAAAAAAAAAAQ"
    assert member.beat().response.member_id == member.member_id


def test_unknown_groups_members_and_epochs_get_their_errors(harness: ConsumerHarness) -> None:
    """B74."""
    stranger = harness.consumer("a", "t", epoch=5)
    assert isinstance(stranger.beat().error, GroupIdNotFound)
    member = harness.consumer("b", "t").join()
    assert isinstance(stranger.beat().error, UnknownMemberId)
    assert isinstance(stranger.leave().error, UnknownMemberId)
    assert isinstance(member.send(member_epoch=7).error, FencedMemberEpoch)
    assert member.beat().response.member_epoch == 2


def test_the_previous_epoch_is_accepted_after_a_lost_response(harness: ConsumerHarness) -> None:
    """A member that is one epoch behind, and owns nothing that it does not have, is brought up to date."""
    first, second = pair(harness)
    assert isinstance(first.send(member_epoch=2, owned=None).error, FencedMemberEpoch)
    assert isinstance(first.send(member_epoch=2, owned=second.owned).error, FencedMemberEpoch)

    assert first.send(member_epoch=2, owned=first.owned).response.member_epoch == 3


def test_a_member_that_rejoins_gets_its_full_assignment_again(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()

    assert member.join().reads("t") == [0, 1, 2, 3]
    assert harness.consumer_group().group_epoch == 2


def test_a_join_to_a_full_group_gets_group_max_size_reached() -> None:
    harness = ConsumerHarness(group_consumer_max_size="1")
    harness.topic("t", 1)
    member = harness.consumer("a", "t").join()

    assert isinstance(harness.consumer("b", "t").join().error, GroupMaxSizeReached)
    assert member.join().response.member_epoch == 2


def test_the_assignor_that_most_members_request_is_used(harness: ConsumerHarness) -> None:
    assert isinstance(harness.consumer("a", "t", assignor="none").join().error, UnsupportedAssignor)
    harness.consumer("a", "t", assignor="range").join()
    assert harness.coordinator.describe_consumer("g").assignor_name == "range"
    harness.consumer("b", "t", assignor="uniform").join()
    harness.consumer("c", "t", assignor="uniform").join()

    assert harness.coordinator.describe_consumer("g").assignor_name == "uniform"


def test_another_assignor_is_a_new_epoch(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()
    assert member.send(server_assignor="uniform").response.member_epoch == 2  # it was that already

    assert member.send(server_assignor="range").response.member_epoch == 3


def test_a_member_keeps_its_epoch_until_it_has_revoked_all_partitions(harness: ConsumerHarness) -> None:
    first = harness.consumer("a", "t").join()
    harness.consumer("b", "t").join()
    first.send(owned=first.owned)
    harness.consumer("c", "t").join()
    harness.consumer("d", "t").join()

    first.beat()
    assert (first.epoch, first.reads("t")) == (2, [0])
    first.beat()

    assert first.epoch == 5


def test_a_join_gets_unsupported_version_if_the_protocol_is_disabled() -> None:
    harness = ConsumerHarness(group_coordinator_rebalance_protocols="classic")
    harness.topic("t", 1)

    assert isinstance(harness.consumer("a", "t").join().error, UnsupportedVersion)


# -- what members want ------------------------------------------------------------------------------------------------


def test_members_get_only_topics_that_they_want(harness: ConsumerHarness) -> None:
    harness.topic("u", 2)
    first = harness.consumer("a", "t").join()
    second = harness.consumer("b", "t", "u").join()
    harness.beat(first, second)

    assert second.reads("u") == [0, 1]
    assert len(first.reads("t")) == 3
    assert set(owners([first, second], "t")) == {0, 1, 2, 3}


def test_a_topic_that_appears_later_is_assigned_at_the_next_heartbeat(harness: ConsumerHarness) -> None:
    """B75."""
    member = harness.consumer("a", "t", "later").join()
    harness.topic("later", 2)

    assert member.beat().reads("later") == [0, 1]
    assert member.epoch == 3


def test_partitions_that_are_added_are_shared_without_a_double_owner(harness: ConsumerHarness) -> None:
    """B75."""
    first, second = pair(harness)
    harness.topic("t", 8)
    for _ in range(4):
        first.beat()
        owners([first, second], "t")
        second.beat()
        owners([first, second], "t")

    assert len(owners([first, second], "t")) == 8
    assert harness.consumer_group().state is GroupState.STABLE


def test_a_deleted_topic_is_revoked_and_a_recreated_one_is_assigned_anew(harness: ConsumerHarness) -> None:
    harness.topic("u", 1)
    member = harness.consumer("a", "t", "u").join()
    harness.delete_topic("u")
    harness.beat(member)
    assert {one.topic_id for one in member.owned} == {harness.topic_ids["t"]}

    harness.topic("u", 2, number=77)
    harness.beat(member)

    assert member.reads("u") == [0, 1]


def test_a_new_subscription_takes_effect_at_once(harness: ConsumerHarness) -> None:
    harness.topic("u", 1)
    member = harness.consumer("a", "t").join()

    member.send(subscribed_topics=["u"], owned=member.owned)

    assert member.reads("t") == []
    harness.beat(member)
    assert member.reads("u") == [0]


def test_a_member_without_topics_is_in_the_group_and_owns_nothing(harness: ConsumerHarness) -> None:
    member = harness.consumer("a").join()

    assert (member.epoch, member.owned) == (1, frozenset())


# -- patterns ---------------------------------------------------------------------------------------------------------


def test_a_pattern_matches_existing_and_later_topics(harness: ConsumerHarness) -> None:
    """B75: also when the topic appears after joining."""
    member = harness.consumer("a", pattern="(t|u).*").join()
    assert member.owned == frozenset()
    harness.beat(member)
    assert member.reads("t") == [0, 1, 2, 3]

    harness.topic("u2", 1)
    harness.topic("other", 1)
    harness.advance(11)
    harness.beat(member)

    assert member.reads("u2") == [0]
    assert member.reads("other") == []


def test_patterns_are_matched_against_new_topics_every_ten_seconds(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", pattern="u.*").join()
    harness.beat(member)
    harness.topic("u1", 1)

    harness.advance(9)
    harness.beat(member)
    assert member.owned == frozenset()
    harness.advance(2)
    harness.beat(member)

    assert member.reads("u1") == [0]


def test_a_requested_match_skips_the_ten_seconds_once(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", pattern="u.*").join()
    harness.beat(member)
    harness.coordinator.find("g").is_match_requested = True

    for name in ("u1", "u2"):
        harness.topic(name, 1)
        harness.beat(member)

    assert (member.reads("u1"), member.reads("u2")) == ([0], [])


def test_an_unused_pattern_is_removed_from_the_group(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", pattern="t").join()
    harness.beat(member)
    assert set(harness.consumer_group().patterns) == {"t"}

    member.send(subscribed_pattern="", owned=member.owned)
    harness.beat(member)

    assert (harness.consumer_group().patterns, member.owned) == ({}, frozenset())


def test_another_pattern_takes_away_what_it_does_not_match(harness: ConsumerHarness) -> None:
    harness.topic("u", 1)
    member = harness.consumer("a", pattern="t").join()
    harness.beat(member)

    member.send(subscribed_pattern="u", owned=member.owned)
    assert member.owned == frozenset()
    harness.beat(member)

    assert (member.reads("t"), member.reads("u")) == ([], [0])


def test_an_invalid_pattern_gets_invalid_regular_expression(harness: ConsumerHarness) -> None:
    assert isinstance(harness.consumer("a", pattern="(?=a)").join().error, InvalidRegularExpression)
    with pytest.raises(GroupIdNotFound):
        harness.consumer_group()


# -- static members ---------------------------------------------------------------------------------------------------


def test_an_instance_id_in_use_gets_unreleased_instance_id(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t", instance_id="i").join()

    assert isinstance(harness.consumer("b", "t", instance_id="i").join().error, UnreleasedInstanceId)
    assert isinstance(harness.consumer("a", "t", instance_id="other", epoch=2).beat().error, UnknownMemberId)
    assert member.beat().response.member_epoch == 2


def test_a_restarted_static_member_gets_its_earlier_assignment(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t", instance_id="i").join()
    other = harness.consumer("b", "t").join()
    harness.beat(member, other)
    had, epoch = member.reads("t"), harness.consumer_group().group_epoch
    member.leave(-2)
    harness.beat(other)

    returned = harness.consumer("c", "t", instance_id="i").join()

    assert returned.reads("t") == had
    assert harness.consumer_group().group_epoch == epoch
    assert isinstance(member.send(member_epoch=epoch).error, FencedInstanceId)
    assert owners([returned, other], "t").keys() == {0, 1, 2, 3}


def test_a_static_member_that_does_not_come_back_is_removed(harness: ConsumerHarness) -> None:
    harness.consumer("a", "t", instance_id="i").join().leave(-2)
    other = harness.consumer("b", "t").join()
    for _ in range(10):
        harness.advance(5)
        harness.beat(other, rounds=1)

    assert other.reads("t") == [0, 1, 2, 3]
    assert list(harness.consumer_group().members) == ["b"]


# -- leaving and time -------------------------------------------------------------------------------------------------


def test_a_group_that_all_have_left_is_empty_and_keeps_its_epoch(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()
    assert member.leave().response.member_epoch == -1

    group = harness.consumer_group()
    assert (group.state, group.group_epoch, group.assignment_epoch) == (GroupState.EMPTY, 3, 3)
    assert harness.consumer("b", "t").join().epoch == 4


def test_a_silent_member_is_removed_when_its_session_is_over(harness: ConsumerHarness) -> None:
    first, second = pair(harness)
    for _ in range(44):
        harness.advance(1)
        first.beat()
    assert len(harness.consumer_group().members) == 2
    harness.advance(1.1)
    harness.beat(first)

    assert first.reads("t") == [0, 1, 2, 3]
    assert isinstance(second.beat().error, UnknownMemberId)


def test_a_session_may_be_the_groups_own_setting(harness: ConsumerHarness) -> None:
    harness.set_group_config("g", "consumer.session.timeout.ms", "50000")
    harness.set_group_config("g", "consumer.heartbeat.interval.ms", "7000")
    member = harness.consumer("a", "t").join()
    assert member.response.heartbeat_interval_ms == 7000

    harness.advance(49)
    assert harness.consumer_group().members
    harness.advance(2)

    assert not harness.consumer_group().members


def test_a_groups_own_setting_counts_as_far_as_the_broker_allows_it_now(harness: ConsumerHarness) -> None:
    """It was set while the broker's bounds were others: the session at least 45 s, the heartbeat at most 15 s."""
    harness.set_group_config("g", "consumer.session.timeout.ms", "1000")
    harness.set_group_config("g", "consumer.heartbeat.interval.ms", "600000")
    member = harness.consumer("a", "t").join()
    assert member.response.heartbeat_interval_ms == 15_000

    harness.advance(44)
    assert harness.consumer_group().members
    harness.advance(2)

    assert not harness.consumer_group().members


def test_a_member_that_does_not_revoke_within_the_rebalance_timeout_is_removed(harness: ConsumerHarness) -> None:
    first = harness.consumer("a", "t", rebalance_timeout_ms=20_000).join()
    held = first.owned
    second = harness.consumer("b", "t").join()
    for _ in range(19):
        harness.advance(1)
        first.send(owned=held)
        second.beat()
    assert second.owned == frozenset()
    harness.advance(2)
    harness.beat(second)

    assert second.reads("t") == [0, 1, 2, 3]
    assert isinstance(first.beat().error, UnknownMemberId)


def test_targets_are_computed_at_most_once_per_interval() -> None:
    harness = ConsumerHarness(group_consumer_assignment_interval_ms="1000")
    harness.topic("t", 2)
    first = harness.consumer("a", "t").join()
    second = harness.consumer("b", "t").join()
    group = harness.consumer_group()
    assert (group.state, group.group_epoch, group.assignment_epoch) == (GroupState.ASSIGNING, 3, 2)
    assert (second.epoch, second.owned) == (2, frozenset())

    harness.advance(1)
    harness.beat(first, second)

    assert owners([first, second], "t") == {0: "a", 1: "b"}


# -- offsets ----------------------------------------------------------------------------------------------------------


def commit(harness: ConsumerHarness, claim: MemberClaim, *partitions: int) -> list[KafkaError | None]:
    responses: list[KafkaError | None] = []
    offsets = [OffsetToCommit(TopicPartition("t", one), 7, -1, "", harness.topic_ids["t"]) for one in partitions]
    start(harness.coordinator.commit_offsets("g", claim, offsets), responses.extend)
    return responses


def test_members_commit_in_their_epoch(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()

    assert commit(harness, member.claim, 0) == [None]
    for claim, refusal in [
        (member.claim._replace(epoch=9), StaleMemberEpoch),
        (member.claim._replace(knows_member_epochs=False), UnsupportedVersion),
        (MemberClaim("nobody", 2), UnknownMemberId),
        (MemberClaim(), UnknownMemberId),
    ]:
        with pytest.raises(refusal):
            commit(harness, claim, 0)


def test_a_commit_of_an_earlier_epoch_is_good_for_partitions_that_were_kept(harness: ConsumerHarness) -> None:
    """KIP-1251: a commit that was under way while the epoch rose is no mistake of the member."""
    first, second = pair(harness)
    assert first.epoch == 3

    assert commit(harness, first.claim._replace(epoch=2), 0, 1) == [None, None]
    for claim, partitions in [
        (first.claim._replace(epoch=2), (0, 3)),
        (first.claim._replace(epoch=1), (0,)),
        (second.claim._replace(epoch=2), (2,)),
    ]:
        with pytest.raises(StaleMemberEpoch):
            commit(harness, claim, *partitions)


def test_members_read_offsets_in_their_epoch_and_others_without_one(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()

    harness.coordinator.check_offset_fetch("g", member.claim)
    harness.coordinator.check_offset_fetch("g", MemberClaim())
    with pytest.raises(StaleMemberEpoch):
        harness.coordinator.check_offset_fetch("g", member.claim._replace(epoch=1))
    with pytest.raises(UnknownMemberId):
        harness.coordinator.check_offset_fetch("g", MemberClaim("nobody", 1))


def test_an_empty_group_takes_offsets_from_anybody_and_can_be_deleted(harness: ConsumerHarness) -> None:
    member = harness.consumer("a", "t").join()
    assert isinstance(harness.delete_group()[0], NonEmptyGroup)
    member.leave()
    assert commit(harness, MemberClaim(), 0) == [None]

    assert harness.delete_group() == [None]

    assert harness.coordinator.find("g") is None
    assert harness.restarted().coordinator.find("g") is None


# -- restarts ---------------------------------------------------------------------------------------------------------


def test_a_restart_restores_all_group_state(harness: ConsumerHarness) -> None:
    first, second = pair(harness)
    harness.consumer("c", "t", instance_id="i", group_id="other", rack_id="r").join().leave(-2)
    harness.consumer("d", pattern="t", group_id="by-pattern").join()
    harness.advance(0)

    again = harness.restarted()

    for group_id in ("g", "other", "by-pattern"):
        before, after = harness.consumer_group(group_id), again.consumer_group(group_id)
        before.hashed_version = after.hashed_version
        assert [getattr(after, name) for name in before.__slots__] == [
            getattr(before, name) for name in before.__slots__
        ]
    first.harness = second.harness = again
    again.beat(first, second)
    assert owners([first, second], "t") == {0: "a", 1: "a", 2: "b", 3: "b"}
    assert again.consumer_group().group_epoch == 3


def test_members_have_a_new_session_after_a_restart(harness: ConsumerHarness) -> None:
    first, second = pair(harness)
    harness.clock.advance(40)
    again = harness.restarted()
    first.harness = second.harness = again

    again.advance(40)
    assert first.beat().response.member_epoch == 3
    again.advance(6)

    assert list(again.consumer_group().members) == ["a"]


def test_a_pending_revocation_still_times_out_after_a_restart(harness: ConsumerHarness) -> None:
    first = harness.consumer("a", "t", rebalance_timeout_ms=5000).join()
    held = first.owned
    second = harness.consumer("b", "t").join()
    first.send(owned=held)
    again = harness.restarted()
    second.harness = again
    assert again.consumer_group().members["a"].state is MemberState.UNREVOKED_PARTITIONS

    again.advance(6)
    again.beat(second)

    assert second.reads("t") == [0, 1, 2, 3]


def test_a_heartbeat_response_waits_until_its_records_are_durable(harness: ConsumerHarness) -> None:
    harness.store.is_slow = True
    member = harness.consumer("a", "t").join()
    assert member.responses == []

    harness.store.settle()

    assert member.response.member_epoch == 2


def test_a_heartbeat_that_changes_nothing_writes_nothing(harness: ConsumerHarness) -> None:
    first, second = pair(harness)
    written = len(harness.store.records())

    harness.beat(first, second)

    assert len(harness.store.records()) == written


# -- any order of events ----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_no_partition_ever_has_two_owners_and_in_the_end_each_has_one(seed: int) -> None:
    """Members join, leave, fall silent and come back in any order, over restarts, while topics grow."""
    chance = random.Random(seed)
    harness = ConsumerHarness()
    sizes = {"t": 3, "u": 2}
    for name, size in sizes.items():
        harness.topic(name, size)
    consumers: dict[str, Consumer] = {}
    for step in range(120):
        match chance.randrange(12):
            case 0 | 1 if len(consumers) < 5:
                name = f"m{step}"
                consumers[name] = harness.consumer(name, *chance.choice([["t"], ["u"], ["t", "u"]])).join()
            case 2 if consumers:
                consumers.pop(chance.choice(list(consumers))).leave()
            case 3 if consumers:  # killed: its session decides
                consumers.pop(chance.choice(list(consumers)))
                for _ in range(10):
                    harness.advance(5)
                    harness.beat(*consumers.values(), rounds=1)
            case 4:
                name = chance.choice(["t", "u"])
                sizes[name] = min(sizes[name] + 1, 6)
                harness.topic(name, sizes[name])
            case 5:
                harness = harness.restarted()
                for consumer in consumers.values():
                    consumer.harness = harness
            case _ if consumers:
                chance.choice(list(consumers.values())).beat()
        for topic in sizes:
            owners(list(consumers.values()), topic)
    harness.beat(*consumers.values(), rounds=8)
    for topic, size in sizes.items():
        wanted = any(topic in consumer.topics for consumer in consumers.values())
        assert len(owners(list(consumers.values()), topic)) == (size if wanted else 0)


def test_a_description_is_not_affected_by_changes_between_its_steps():
    harness = ConsumerHarness()
    harness.topic("t", 2)
    first, second = harness.consumer("a", "t").join(), harness.consumer("b", "t").join()
    harness.beat(first, second)
    members = harness.coordinator.describe_consumer("g").members()
    described = [next(members)]
    second.leave()
    harness.beat(first)
    described += members
    assert [len(topic.partitions) for one in described for topic in one.target] == [1, 1]
