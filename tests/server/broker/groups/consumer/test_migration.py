"""Live migration (KIP-848): classic groups become consumer groups and back, and members of both kinds share one."""

import pytest

from ottla.common.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
    ConsumerProtocolSubscription,
    ConsumerProtocolSubscriptionTopicPartition,
)
from ottla.common.protocol.internal.framing import decode_versioned, encode_versioned
from ottla.errors import (
    FencedInstanceId,
    GroupIdNotFound,
    IllegalGeneration,
    InconsistentGroupProtocol,
    KafkaError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
)
from ottla.model import TopicPartition
from ottla.server.broker.groups.classic.group import ClassicState
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.modern.ownership import GroupState
from ottla.server.broker.groups.offsets import OffsetToCommit
from tests.server.broker.groups.consumer_harness import ConsumerHarness
from tests.server.broker.groups.harness import Member, subscription
from tests.support.turns import start


@pytest.fixture
def harness() -> ConsumerHarness:
    made = ConsumerHarness(group_min_session_timeout_ms="1000")
    made.topic("t", 4)
    return made


def assignment(*partitions: int) -> bytes:
    topics = [ConsumerProtocolAssignmentTopicPartition(topic="t", partitions=list(partitions))]
    return encode_versioned(ConsumerProtocolAssignment(assigned_partitions=topics), 1)


def owning(*partitions: int) -> bytes:
    owned = [ConsumerProtocolSubscriptionTopicPartition(topic="t", partitions=list(partitions))]
    return encode_versioned(ConsumerProtocolSubscription(topics=["t"], owned_partitions=owned), 1)


def assigned(member: Member) -> list[int]:
    """What a classic member was handed last."""
    topics = decode_versioned(ConsumerProtocolAssignment, member.syncs[-1].assignment).assigned_partitions
    return sorted(partition for topic in topics for partition in topic.partitions)


def classic_pair(harness: ConsumerHarness) -> tuple[Member, Member]:
    """A stable classic group whose members share topic t."""
    leader, follower = (harness.member().join() for _ in range(2))
    harness.advance(0)
    leader.sync(**{leader.member_id: assignment(0, 1), follower.member_id: assignment(2, 3)})
    follower.sync()
    return leader, follower


def commit(harness: ConsumerHarness, claim: MemberClaim, partition: int) -> list[KafkaError | None]:
    responses: list[KafkaError | None] = []
    offset = OffsetToCommit(TopicPartition("t", partition), 7, -1, "", harness.topic_ids["t"])
    start(harness.coordinator.commit_offsets("g", claim, [offset]), responses.extend)
    return responses


def rejoin(member: Member, *owned: int) -> Member:
    """Go through JoinGroup and SyncGroup as a cooperative consumer that owns these."""
    member.protocols = [("range", owning(*owned))]
    return member.join().sync()


def test_an_upgrade_keeps_classic_assignments_until_they_are_revoked(harness: ConsumerHarness) -> None:
    first, second = classic_pair(harness)
    newcomer = harness.consumer("n", "t").join()

    group = harness.consumer_group()
    assert (group.group_epoch, len(group.members)) == (first.joined.generation_id + 1, 3)
    assert newcomer.owned == frozenset()
    assert isinstance(first.heartbeat(), RebalanceInProgress)

    rejoin(first, 0, 1)
    assert assigned(first) == [0, 1]
    rejoin(second, 2, 3)
    assert assigned(second) == [2]
    rejoin(second, 2)
    newcomer.beat()
    assert newcomer.reads("t") == [3]
    assert harness.consumer_group().state is GroupState.STABLE
    assert (first.heartbeat(), second.heartbeat()) == (None, None)


def test_an_upgrade_ends_waiting_joins_with_rebalance_in_progress(harness: ConsumerHarness) -> None:
    classic_pair(harness)
    waiting = harness.member().join()
    assert not waiting.joins

    harness.consumer("n", "t").join()

    assert isinstance(waiting.joined.error, RebalanceInProgress)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"group_consumer_migration_policy": "downgrade"}, {}),
        ({"group_consumer_migration_policy": "disabled"}, {}),
        ({"group_consumer_max_size": "1"}, {}),
        ({}, {"protocol_type": "connect"}),
        ({}, {"protocols": [("range", b"no subscription")]}),
    ],
)
def test_a_classic_group_that_cannot_be_upgraded_gives_group_id_not_found(
    settings: dict[str, str], said: dict[str, object]
) -> None:
    harness = ConsumerHarness(None, None, group_min_session_timeout_ms="1000", **settings)
    harness.topic("t", 4)
    leader, follower = (harness.member(**said).join() for _ in range(2))
    harness.advance(0)
    leader.sync()
    follower.sync()

    assert isinstance(harness.consumer("n", "t").join().error, GroupIdNotFound)

    assert harness.group().state is ClassicState.STABLE


def test_an_empty_classic_group_becomes_a_consumer_group_with_its_offsets(harness: ConsumerHarness) -> None:
    harness.commit(("t", 0, 5))

    assert harness.consumer("n", "t").join().epoch == 2

    assert harness.committed() == {("t", 0): 5}
    assert harness.restarted().consumer_group().group_epoch == 2


def test_an_empty_consumer_group_becomes_a_classic_group_with_its_offsets(harness: ConsumerHarness) -> None:
    harness.consumer("n", "t").join().leave()
    harness.commit(("t", 0, 5))

    harness.stable_group(1)

    assert harness.states() == {"g": "Stable"}
    assert harness.committed() == {("t", 0): 5}
    assert harness.restarted().states() == {"g": "Stable"}


def test_the_group_downgrades_when_its_last_consumer_member_leaves(harness: ConsumerHarness) -> None:
    first, second = classic_pair(harness)
    newcomer = harness.consumer("n", "t").join()
    rejoin(first, 0, 1)
    rejoin(second, 2, 3)
    epoch = harness.consumer_group().group_epoch

    newcomer.leave()

    group = harness.group()
    assert group.generation_id == epoch
    assert harness.restarted().group().generation_id == epoch
    assert group.state is ClassicState.PREPARING_REBALANCE
    assert set(group.members) == {first.member_id, second.member_id}
    assert isinstance(first.heartbeat(), RebalanceInProgress | IllegalGeneration)
    first.join()
    second.join()
    harness.advance(0)
    assert first.joined.generation_id == second.joined.generation_id == epoch + 1


def test_the_group_downgrades_when_its_last_consumer_member_times_out(harness: ConsumerHarness) -> None:
    first, second = classic_pair(harness)
    harness.consumer("n", "t").join()
    for _ in range(23):
        harness.advance(2)
        for member in (first, second):
            if isinstance(member.heartbeat(), RebalanceInProgress):
                rejoin(member, 0)

    assert isinstance(harness.group().state, ClassicState)


def test_the_upgrade_policy_prevents_a_downgrade() -> None:
    harness = ConsumerHarness(group_min_session_timeout_ms="1000", group_consumer_migration_policy="upgrade")
    harness.topic("t", 4)
    classic_pair(harness)

    harness.consumer("n", "t").join().leave()

    assert len(harness.consumer_group().members) == 2


# -- classic members of a consumer group ------------------------------------------------------------------------------


def test_a_classic_member_joins_a_consumer_group(harness: ConsumerHarness) -> None:
    resident = harness.consumer("n", "t").join()
    member = harness.member(must_know_member_id=True).join()
    assert isinstance(member.joined.error, MemberIdRequired)
    member.join()
    assert (member.joined.generation_id, member.joined.protocol_name, member.joined.leader) == (3, "range", "")
    member.sync()
    assert assigned(member) == []

    harness.beat(resident)
    assert isinstance(member.heartbeat(), RebalanceInProgress)
    rejoin(member)

    assert assigned(member) == [2, 3]
    assert member.heartbeat() is None
    assert next(harness.coordinator.describe_consumer("g").members()).member.classic is not None


def test_classic_members_of_a_consumer_group_get_classic_errors(harness: ConsumerHarness) -> None:
    resident = harness.consumer("n", "t").join()
    member = rejoin(harness.member())
    generation = member.joined.generation_id

    def heartbeat(member_id: str, generation_id: int) -> None:
        harness.coordinator.heartbeat("g", member_id, None, generation_id)

    with pytest.raises(UnknownMemberId):
        heartbeat(resident.member_id, resident.epoch)
    with pytest.raises(UnknownMemberId):
        heartbeat("nobody", generation)
    with pytest.raises(IllegalGeneration):
        heartbeat(member.member_id, generation + 1)
    for stranger in (
        harness.member(protocol_type="connect"),
        harness.member(protocols=[("other", subscription("t"))]),
        harness.member(protocols=[("range", b"no subscription")]),
        harness.member(protocols=[]),
    ):
        assert isinstance(stranger.join().joined.error, InconsistentGroupProtocol), stranger.protocols


def test_a_static_classic_member_takes_its_place_back(harness: ConsumerHarness) -> None:
    harness.consumer("n", "t").join()
    member = rejoin(harness.member(instance_id="i"))
    epoch = harness.consumer_group().group_epoch

    returned = rejoin(harness.member(instance_id="i"))

    assert returned.member_id != member.member_id
    assert harness.consumer_group().group_epoch == epoch
    assert isinstance(member.heartbeat(), FencedInstanceId)


def test_a_replaced_static_member_cannot_make_its_successor_leave(harness: ConsumerHarness) -> None:
    harness.consumer("n", "t").join()
    replaced = rejoin(harness.member(instance_id="i"))
    successor = rejoin(harness.member(instance_id="i"))

    assert isinstance(replaced.leave(), FencedInstanceId)
    assert isinstance(harness.member(member_id=successor.member_id, instance_id="other").leave(), UnknownMemberId)
    assert set(harness.consumer_group().members) == {"n", successor.member_id}

    assert harness.member(instance_id="i").leave() is None  # an administrator names only the instance
    assert set(harness.consumer_group().members) == {"n"}


def test_a_classic_static_member_that_replaces_the_last_consumer_member_downgrades_the_group(
    harness: ConsumerHarness,
) -> None:
    """Nothing moves, so nobody has to rebalance."""
    harness.consumer("n", "t", instance_id="i").join().leave(-2)

    returned = rejoin(harness.member(instance_id="i"))

    assert returned.joined.generation_id == 2
    assert harness.group().state is ClassicState.STABLE
    assert assigned(returned) == [0, 1, 2, 3]


def test_classic_members_commit_retained_partitions_in_an_earlier_generation(harness: ConsumerHarness) -> None:
    first, _ = classic_pair(harness)
    harness.consumer("n", "t").join()
    rejoin(first, 0, 1)
    claim = first.claim

    assert claim.epoch == 2
    assert commit(harness, claim, 0) == [None]
    assert commit(harness, claim._replace(epoch=1), 0) == [None]
    for wrong, partition in ((claim._replace(epoch=3), 0), (claim._replace(epoch=1), 3)):
        with pytest.raises(IllegalGeneration):
            commit(harness, wrong, partition)


def test_classic_members_that_do_not_sync_or_rejoin_are_removed(harness: ConsumerHarness) -> None:
    resident = harness.consumer("n", "t").join()
    never_syncs = harness.member(rebalance_timeout_ms=5000, session_timeout_ms=60_000).join()
    never_rejoins = rejoin(harness.member(rebalance_timeout_ms=5000, session_timeout_ms=60_000))
    harness.beat(resident)
    for _ in range(6):
        harness.advance(1)
        never_rejoins.heartbeat()
        resident.beat()

    assert isinstance(never_syncs.heartbeat(), UnknownMemberId)
    assert isinstance(never_rejoins.heartbeat(), UnknownMemberId)
    harness.beat(resident)
    assert resident.reads("t") == [0, 1, 2, 3]


def test_members_of_both_kinds_leave_through_leave_group(harness: ConsumerHarness) -> None:
    """Administrators remove members this way."""
    resident = harness.consumer("n", "t").join()
    member = rejoin(harness.member())
    stranger = harness.member(member_id="nobody")

    assert isinstance(stranger.leave(), UnknownMemberId)
    assert member.leave() is None
    assert list(harness.consumer_group().members) == ["n"]
    assert harness.member(member_id=resident.member_id).leave() is None

    assert harness.consumer_group().state is GroupState.EMPTY


def test_classic_members_alone_in_a_consumer_group_rejoin_once_an_assignment_is_due() -> None:
    harness = ConsumerHarness(group_consumer_migration_policy="upgrade", group_consumer_assignment_interval_ms="5000")
    harness.topic("t", 4)
    resident = harness.consumer("n", "t").join()
    member = rejoin(harness.member())
    resident.leave()
    assert member.heartbeat() is None

    harness.advance(5)

    assert isinstance(member.heartbeat(), RebalanceInProgress)
    assert assigned(rejoin(member)) == [0, 1, 2, 3]
    assert member.heartbeat() is None


def test_a_static_upgrade_assigns_partitions_that_the_classic_leader_has_not_seen(harness: ConsumerHarness) -> None:
    leader = harness.member(instance_id="i").join()
    harness.advance(0)
    leader.sync(**{leader.member_id: assignment(0, 1, 2, 3)})
    harness.topic("t", 5)

    assert harness.consumer("n", "t", instance_id="i").join().reads("t") == [0, 1, 2, 3, 4]


def test_a_static_member_restarts_in_a_full_group_with_either_protocol() -> None:
    harness = ConsumerHarness(group_consumer_max_size="1")
    harness.topic("t", 2)
    harness.consumer("old", "t", instance_id="i").join().leave(-2)

    assert harness.consumer("new", "t", instance_id="i").join().reads("t") == [0, 1]
    assert assigned(rejoin(harness.member(instance_id="i"))) == [0, 1]


# -- mixtures that Kafka refuses --------------------------------------------------------------------------------------


@pytest.mark.parametrize(("user_data", "is_admitted"), [(b"state", False), (b"", True), (None, True)])
def test_a_group_is_not_upgraded_if_its_assignor_keeps_data(harness, user_data, is_admitted) -> None:
    leader = harness.member().join()
    harness.advance(0)
    leader.sync(**{leader.member_id: encode_versioned(ConsumerProtocolAssignment(user_data=user_data), 1)})

    newcomer = harness.consumer("n", "t").join()

    if is_admitted:
        assert newcomer.beat().reads("t")
    else:
        assert isinstance(newcomer.error, GroupIdNotFound)


@pytest.mark.parametrize("policy", ["disabled", "upgrade", "downgrade", "bidirectional"])
def test_a_classic_member_joins_a_consumer_group_unless_migration_is_disabled(policy) -> None:
    harness = ConsumerHarness(group_consumer_migration_policy=policy)
    harness.topic("t", 4)
    harness.consumer("n", "t").join()

    error = harness.member().join().joined.error

    assert isinstance(error, InconsistentGroupProtocol) == (policy == "disabled")
